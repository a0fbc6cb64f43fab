//! Upgrades a cluster from the laptop and rolls it back. The previous release set the cluster up, without a release
//! key.

use postroad::boot::RELEASE;
use postroad_test_support::{
    datacenter::{
        Datacenter, LAPTOP,
        shop::{SETUP, UNATTENDED},
    },
    releases::Release,
};

const CONFIGURATION: &str = "ls -A /etc/postroad; cat /etc/postroad/postroad.toml";

/// Runs `postroad upgrade` until all of these texts have appeared, and then presses Ctrl-C.
#[track_caller]
fn interrupt_after(datacenter: &Datacenter, texts: &[&str]) {
    let mut terminal = datacenter.terminal("postroad upgrade");
    for text in texts {
        let shown = terminal.watch(|screen| screen.contains(text).then_some(()));
        assert!(shown.is_some(), "{text}: {}\n{}", terminal.text(), datacenter.logs());
    }
    terminal.press("\x03");
    println!("{}", terminal.finish().output);
}

#[track_caller]
fn assert_all_run(datacenter: &Datacenter, release: &str) {
    datacenter.until_json(LAPTOP, "node list", |list| {
        list["nodes"].as_array().unwrap().iter().all(|node| node["alive"] == true && node["release"] == release)
    });
    for server in datacenter.servers() {
        assert_eq!(datacenter.run(server, "postroad --version"), format!("postroad {release}"), "{server}");
    }
}

#[test]
fn upgrade_from_previous_release_survives_interruptions_and_both_binaries_roll_back() {
    let Some(datacenter) = Datacenter::start(3) else { return };
    datacenter.copy_to_laptop(&Release::PREVIOUS.program(), "previous");
    let previous = datacenter.run(LAPTOP, "strip previous; chmod +x previous; ./previous --version | cut -d ' ' -f 2");
    datacenter.run(LAPTOP, &format!("{} {UNATTENDED}", SETUP.replacen("postroad", "./previous", 1)));
    let configuration = datacenter.run("fra-1", CONFIGURATION);

    interrupt_after(&datacenter, &["fra-1: adding the temporary signing key"]);
    interrupt_after(&datacenter, &["starting the update", "is preparing", "is under observation"]);
    println!("{}", datacenter.run(LAPTOP, "postroad upgrade --yes 2>&1"));
    assert_all_run(&datacenter, RELEASE);
    assert_eq!(datacenter.run("fra-1", CONFIGURATION), configuration);
    assert!(datacenter.run(LAPTOP, "postroad upgrade").starts_with("No changes were needed"));

    // This puts par-1 in the state that a signed update leaves.
    datacenter.run("par-1", "mv /usr/local/lib/postroad/before-* /usr/local/bin/postroad");
    let status = "postroad --json --node par-1 status || true";
    datacenter.until(LAPTOP, status, |output| output.contains("UPDATE_NODE_BEHIND"));
    println!("{}", datacenter.run(LAPTOP, &format!("{SETUP} {UNATTENDED} --no-restic 2>&1")));
    assert_all_run(&datacenter, RELEASE);
    datacenter.until(LAPTOP, status, |output| output.contains("harbour") && !output.contains("UPDATE_NODE_BEHIND"));

    // From here on, fra-1 runs its host's binary, while the others still run the binary from the update.
    datacenter.run("fra-1", "postroad node reload");
    println!("{}", datacenter.run(LAPTOP, "postroad update restore --yes 2>&1"));
    assert_all_run(&datacenter, &previous);
}
