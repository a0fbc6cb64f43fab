//! Tests `postroad update` on real nodes, as an operator uses it.

use std::{
    env::consts::ARCH,
    fs,
    net::{TcpListener, TcpStream},
    os::unix::fs::chown,
};

use postroad::boot::RELEASE;
use postroad_test_support::{
    archives::{Key, program_reading},
    echo,
    hosts::Hosts,
    paths, ports,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::Value;

const CONTROL: usize = 0;
const WEB: usize = 1;
const NEXT: &str = "0.6.1";
const NOBODY: u32 = 65_534;

fn until_all_run(hosts: &Hosts, release: &str) {
    hosts.until(CONTROL, "node list", |list| {
        [CONTROL, WEB].iter().all(|host| list["nodes"][host]["release"] == release)
    });
}

fn column<'a>(nodes: &'a Value, key: &str) -> Vec<&'a str> {
    nodes.as_array().unwrap().iter().map(|node| node[key].as_str().unwrap()).collect()
}

/// Returns a command's human-readable output.
fn printed(hosts: &Hosts, host: usize, line: &str) -> String {
    let output = hosts.command(host, &line.split(' ').collect::<Vec<_>>()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{line}: {text}\n{}\n{}", hosts.log(CONTROL), hosts.log(WEB));
    text
}

// The last good signed release is restored by the update path, and a run is abandoned.
#[test]
fn command_tracks_update_across_own_node_reload_and_connection_stays_open() {
    let mut hosts = Hosts::new(2);
    let key = Key::generate(&hosts.path(""));
    let directory = hosts.path("");
    let newer_config = hosts.path("newer.toml");
    let program = program_reading(&directory, NEXT, &newer_config);
    let archive = key.pack(&directory, NEXT, ARCH, &program).display().to_string();
    fs::write(&newer_config, key.configuration()).unwrap();
    for host in [CONTROL, WEB] {
        hosts.configure(host, &key.configuration());
    }
    hosts.init_cluster();
    hosts.join_as(WEB, "web-1", "node");
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    let listen = ports::free_port();
    hosts.cli(CONTROL, &format!("link add echo --from web-1=127.0.0.1:{listen} --to ams-1={target}")).done();
    let connect = || TcpStream::connect(("127.0.0.1", listen));
    hosts.until(WEB, "status", |_| connect().is_ok_and(|tcp| echo::works(&tcp)));
    let connection = connect().unwrap();
    assert!(echo::works(&connection));
    until_all_run(&hosts, RELEASE);

    assert!(printed(&hosts, WEB, "update status").contains("No update has been started"));
    for verb in ["pause", "abandon"] {
        hosts.cli(CONTROL, &format!("update {verb}")).failed(3, "UPDATE_NONE");
    }
    hosts.cli(WEB, &format!("update start {archive}")).failed(3, "NOT_CONTROL");
    hosts.cli(CONTROL, &format!("update start {archive} --batch 0")).failed(3, "UPDATE_INVALID");
    let plan = hosts.cli(CONTROL, &format!("update plan {archive}")).done();
    assert_eq!(column(&plan["nodes"], "name"), ["web-1", "ams-1"]);
    let interruptions = plan["nodes"][1]["interruptions"].to_string();
    assert!(interruptions.contains("no other relay") && interruptions.contains("commands pause briefly"), "{plan}");

    let text = printed(&hosts, CONTROL, &format!("update start {archive} --observe 0s --wait 5min"));
    println!("{text}");
    let places = [
        "At ams-1: connections through",
        "web-1 is running 0.6.1",
        "ams-1 is running 0.6.1",
        "has finished: 2 of 2 nodes",
    ];
    let places = places.map(|line| text.find(line));
    assert!(places[0].is_some() && places.is_sorted(), "{text}");
    until_all_run(&hosts, NEXT);
    assert!(echo::works(&connection));
    let status = hosts.until(WEB, "update status", |status| status["run"]["state"] == "finished");
    assert_eq!(column(&status["run"]["nodes"], "previous"), [RELEASE; 2]);
    println!("{}", printed(&hosts, CONTROL, "update status"));
    assert!(printed(&hosts, CONTROL, &format!("update start {archive}")).contains("already run 0.6.1"));

    // The host's binary is now older than the node's. It must not reject the new release's configuration keys without
    // saying that it is outdated, and the node must still start with them.
    hosts.configure(WEB, &format!("{}[of_a_later_release]\nkey = 1\n", key.configuration()));
    assert!(hosts.cli(WEB, "config show").failed(1, "CONFIG_INVALID").contains("an update installed 0.6.1"));
    hosts.signal(WEB, Signal::KILL);
    // A release that dies before it can log is reported and retried.
    fs::remove_file(&newer_config).unwrap();
    let errors = fs::File::create(hosts.path("errors")).unwrap();
    hosts.nodes[WEB] = Some(hosts.command(WEB, &["node"]).stderr(errors).spawn().unwrap());
    eventually("the supervisor reports why it has no worker", || {
        let errors = fs::read_to_string(hosts.path("errors")).unwrap();
        errors
            .lines()
            .any(|line| line.contains("restarting ") && line.contains(", because the worker was killed by SIGKILL"))
    });
    fs::write(hosts.path("whole.toml"), key.configuration()).unwrap();
    fs::rename(hosts.path("whole.toml"), &newer_config).unwrap();
    hosts.until(WEB, "status", |_| true);
    let status = String::from_utf8(hosts.command(WEB, &["status", "--verbose"]).output().unwrap().stdout).unwrap();
    let lines = ["because an update installed release 0.6.1", &format!("this command is from release {RELEASE}")];
    assert!(lines.iter().all(|line| status.contains(line)), "{status}");
    let supervisor = format!("/proc/{}/exe", hosts.supervisor(WEB));
    let own = fs::canonicalize(paths::program()).unwrap();
    eventually("the supervisor runs the release too", || fs::read_link(&supervisor).unwrap() != own);

    // Root never runs a binary from another user's directory. If this binary ran, it would reject its file first.
    if rustix::process::geteuid().is_root() {
        hosts.signal(WEB, Signal::KILL);
        fs::write(&newer_config, "[half edited").unwrap();
        chown(hosts.path("data-1"), Some(NOBODY), None).unwrap();
        // Root does not act as the owner below a directory that root does not exclusively control.
        chown(hosts.path(""), Some(NOBODY), None).unwrap();
        hosts.cli(WEB, "node").failed(3, "DATA_OTHER_OWNER");
    }
}
