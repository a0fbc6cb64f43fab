//! Interrupts `setup` in each of its steps, and checks that the same command resumes.

use std::collections::BTreeSet;

use postroad_test_support::datacenter::{
    Datacenter, LAPTOP, Terminal,
    shop::{SETUP, UNATTENDED},
};

/// The endings of the lines that announce the steps.
const STEPS: [&str; 8] = [
    "installing the binary",
    "checking the ports from the other hosts",
    "writing the configuration",
    "creating the cluster",
    "joining",
    "starting the node",
    "promoting it to a voter",
    "waiting for all nodes to become ready",
];

fn next_step(screen: &str, cut_at: &BTreeSet<String>) -> Option<String> {
    let is_new = |line: &&str| STEPS.iter().any(|step| line.ends_with(step)) && !cut_at.contains(*line);
    screen.lines().find(is_new).map(str::to_owned)
}

/// Runs the command repeatedly, interrupting it each time at the first step on a server that was not interrupted
/// before.
fn assert_resumes_after(cut: impl Fn(&Datacenter, &mut Terminal)) {
    let Some(datacenter) = Datacenter::start(3) else { return };
    let mut cut_at = BTreeSet::new();
    let mut failed = 0;
    loop {
        let mut terminal = datacenter.terminal(&format!("{SETUP} {UNATTENDED}"));
        let before = cut_at.len();
        // The command may reconnect automatically, in which case it is interrupted in its next step.
        while let Some(step) = terminal.watch(|text| next_step(text, &cut_at)) {
            cut(&datacenter, &mut terminal);
            cut_at.insert(step);
        }
        let ended = terminal.finish();
        println!("== exit {:?}\n{}", ended.exit, ended.output);
        assert!(!ended.output.contains("panicked"));
        if cut_at.len() == before {
            assert_eq!(ended.exit, Some(0), "{}", datacenter.logs());
            break;
        }
        failed += usize::from(ended.exit != Some(0));
    }
    // A step may finish before it is interrupted, and some steps reconnect automatically.
    assert!(failed >= 3, "only {failed} runs failed after the interruption");
    for step in STEPS {
        assert!(cut_at.iter().any(|line| line.ends_with(step)), "no run was interrupted at {step:?}: {cut_at:?}");
    }
    datacenter.until_complete(LAPTOP, datacenter.servers());
    for server in datacenter.servers() {
        let left = datacenter.run(server, "systemctl --quiet is-enabled postroad; ls -A /etc/postroad /usr/local/bin");
        assert_eq!(left, "/etc/postroad:\npostroad.toml\n\n/usr/local/bin:\npostroad", "{server}");
    }
    // Every node is a voter, so the cluster survives without the first node.
    datacenter.control(&["off", "ams-1"]);
    datacenter.until(LAPTOP, "echo hush | postroad secret set token", |_| true);
}

#[test]
fn setup_resumes_after_ctrl_c_in_each_step() {
    assert_resumes_after(|_, terminal| terminal.press("\x03"));
}

#[test]
fn setup_resumes_after_lost_connection_in_each_step() {
    // These processes hold SSH's shared connections. The laptop sees only its own processes, and there may be none.
    let cut = "kill -KILL $(ps -C ssh -o pid=,args= | awk '$NF == \"[mux]\" { print $1 }')";
    assert_resumes_after(|datacenter, _| drop(datacenter.attempt(LAPTOP, cut)));
}
