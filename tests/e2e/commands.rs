//! Runs the commands as an operator would, with real processes on loopback, from an empty host to a cluster that loses
//! a node.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    process::Stdio,
    time::Duration,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::Value;

/// Starts an echo server and returns its port.
fn echo() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut heard = [0; 4_096];
                while let Ok(length @ 1..) = stream.read(&mut heard) {
                    if stream.write_all(&heard[..length]).is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

/// Waits until `status` exits with this code. The code depends on reports that may be a few seconds old.
#[track_caller]
fn until_status_exits(hosts: &Hosts, host: usize, exit: i32) {
    eventually(&format!("status exits with {exit} on host {host}"), || hosts.cli(host, "status").exit == exit);
}

// RP-9, with `a_service_is_installed_and_removed`.
#[test]
fn new_cluster_carries_bytes_through_a_link() {
    let mut hosts = Hosts::new(4);
    let passphrase = hosts.path("empty");
    fs::write(&passphrase, "\n").unwrap();
    let line = |authority: &str, passphrase: &str| {
        let address = hosts.address(0);
        let authority = hosts.path(authority);
        let passphrase = hosts.path(passphrase);
        let authority = authority.display();
        let passphrase = passphrase.display();
        format!("init harbour --advertise {address} --authority {authority} --passphrase-file {passphrase}")
    };
    hosts.cli(0, &line("authority", "empty")).failed(3, "PASSPHRASE_EMPTY");
    assert!(!hosts.path("authority").exists());
    hosts.cli(0, "node").failed(3, "NOT_JOINED");
    let absent = hosts.cli(0, "status").failed(4, "NOT_REACHABLE");
    assert!(
        absent.contains("Start it: postroad --config") && absent.contains(" --data "),
        "the hint should explain how to start the node: {absent}"
    );
    let again = line("authority", "passphrase");
    let second = line("authority-2", "passphrase");
    hosts.init_cluster();
    hosts.cli(0, &again).failed(3, "AUTHORITY_EXISTS");
    // While the first process is running, a second one is rejected regardless of its command.
    let in_use = hosts.cli(0, "node");
    assert_eq!(in_use.exit, 3, "{in_use:?}");
    hosts.cli(0, &second).failed(3, "DATA_IN_USE");
    assert!(!hosts.path("authority-2").exists(), "a failed init should not leave an authority behind");

    // Invalid joins: a mistyped token, another cluster's fingerprint, and used, expired and revoked tokens.
    let token = hosts.token("node");
    let good = Hosts::join(&token, "web-1");
    hosts.cli(1, &good.replace("prt1-", "prt1-a")).failed(2, "TOKEN_MALFORMED");
    let fingerprint = token["fingerprint"].as_str().unwrap();
    let wrong = hosts.cli(1, &good.replace(fingerprint, &"0".repeat(64)));
    assert_eq!(wrong.exit, 3, "joining with the wrong fingerprint should fail: {wrong:?}");
    let joined = hosts.cli(1, &good).done();
    assert_eq!((joined["node"].as_str(), joined["id"].as_u64()), (Some("web-1"), Some(2)));
    let used = hosts.cli(2, &Hosts::join(&token, "db-1")).failed(3, "TOKEN_USED");
    assert!(used.contains("web-1") && used.contains("postroad token create"), "{used}");
    let rejoined = hosts.cli(1, &good).failed(3, "ALREADY_JOINED");
    assert!(rejoined.contains("web-1"), "the error should include the node's name: {rejoined}");
    let expired = hosts.cli(0, "token create --role node --valid-for 1s").done();
    std::thread::sleep(Duration::from_millis(1_100));
    hosts.cli(2, &Hosts::join(&expired, "db-1")).failed(3, "TOKEN_EXPIRED");
    let revoked = hosts.token("node");
    hosts.cli(0, &format!("token revoke {}", revoked["token"].as_str().unwrap())).done();
    hosts.cli(2, &Hosts::join(&revoked, "db-1")).failed(3, "TOKEN_REVOKED");
    hosts.cli(0, "token create --role captain").failed(2, "USAGE");
    let token = hosts.token("node");
    hosts.cli(2, &Hosts::join(&token, "db-1")).done();
    hosts.start(1);
    hosts.start(2);

    // Only a control node can tell that the cluster has no links.
    for (host, wanted) in [(0, "no links yet"), (1, "no links are known to this node")] {
        let listed = hosts.command(host, &["link", "list"]).output().unwrap();
        assert!(listed.stdout.starts_with(wanted.as_bytes()), "{listed:?}");
    }

    // Add a link and send data through it.
    let target = echo();
    let listen = ports::free_address();
    let unknown = hosts.cli(0, &format!("link add db --from web-2={listen} --to db-1=127.0.0.1:{target}"));
    assert!(unknown.failed(3, "NODE_UNKNOWN").contains("did you mean web-1"));
    hosts.cli(0, &format!("link add db --from web-1={listen} --to db-1=127.0.0.1:{target}")).done();
    // The link's spread is limited to a range, and is visible on each of the link's nodes.
    assert_eq!(hosts.cli(0, "link show db").done()["spread"], 2);
    let beyond = hosts.cli(0, "link set db --spread 9").failed(3, "SETTING_OUT_OF_BOUNDS");
    assert!(beyond.contains("must be from 1 to 8"), "{beyond}");
    let set = hosts.cli(0, "link set db --spread 3").done();
    assert_eq!((&set["before"], &set["link"]["spread"]), (&2.into(), &3.into()), "{set}");
    assert_eq!(hosts.cli(0, "link list").done()["links"][0]["spread"], 3);
    hosts.until(1, "status", |status| status["links"][0]["spread"] == 3);
    let links = |status: &Value| status["links"][0]["listener"] == "open" && status["circuits"][0]["connected"] == true;
    let status = hosts.until(1, "status", links);
    assert_eq!(status["circuits"][0]["relay_name"], "ams-1", "{status:#}");
    assert!(status["circuits"][0]["choice"].as_str().unwrap().contains("ams-1"), "no relay choice: {status:#}");
    hosts.until(2, "status", |status| status["links"][0]["registered_at"][0] == "ams-1");
    let mut stream = TcpStream::connect(listen).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let sent: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
    let mut writing = stream.try_clone().unwrap();
    let content = sent.clone();
    let writer = std::thread::spawn(move || {
        writing.write_all(&content).unwrap();
        writing.shutdown(std::net::Shutdown::Write).unwrap();
    });
    let mut received = Vec::new();
    stream.read_to_end(&mut received).unwrap();
    writer.join().unwrap();
    assert!(received == sent, "the echoed data differs: received {} of {} bytes", received.len(), sent.len());

    // Measure the link and simulate the failure of its only relay. Flows wait for the relay, and nothing is lost.
    // Then check the status output and the bounds of settings.
    let measured = hosts.cli(1, "link test db --seconds 1 --kill-relay --yes").done();
    assert!(measured["latency"]["exchanges"].is_u64() && measured["throughput"]["bytes"].is_u64(), "{measured}");
    let death = &measured["relay-loss"];
    assert_eq!((death["relay"].as_str(), death["to"].as_str()), (Some("ams-1"), None), "{death}");
    assert_eq!(death["messages"].as_u64(), death["round_trips_us"].as_array().map(|all| all.len() as u64));
    assert!(death["stall_us"].as_u64() > Some(2_000_000), "{death}");
    // On a busy machine, throughput may be low in any given second.
    hosts.until(1, "link test db --seconds 1", |measured| {
        measured["latency"]["exchanges"].as_u64() > Some(10) && measured["throughput"]["bytes"].as_u64() > Some(1 << 20)
    });
    hosts.cli(1, "link test db --kill-relay").failed(3, "NOT_CONFIRMED");
    hosts.cli(0, "link test db").failed(3, "LINK_NOT_CONSUMED");

    // The control node learns that the link is back from the next reports of both ends.
    let is_back = |status: &Value| status["link_count"] == 1 && status["severity"] == "at-risk";
    let status = hosts.until(0, "status", is_back);
    assert_eq!(status["relays"]["ready"], 1);
    assert_eq!(status["can_lose"]["controls"], 0);
    let problems: Vec<&str> =
        status["problems"].as_array().unwrap().iter().filter_map(|problem| problem["code"].as_str()).collect();
    // The status reports that there is only one relay and one control node.
    assert!(problems.contains(&"RELAYS_ONE") && problems.contains(&"CONTROL_FEW_VOTERS"), "{problems:?}");
    hosts.cli(0, "setting set policy_lease_hours 169").failed(3, "SETTING_OUT_OF_BOUNDS");
    let near = hosts.cli(0, "setting set policy_lease_hour 48").failed(3, "SETTING_UNKNOWN");
    assert!(near.contains("policy_lease_hours"), "{near}");
    hosts.cli(0, "setting set policy_lease_hours 48").done();
    assert_eq!(hosts.cli(0, "setting show policy_lease_hours").done()["value"], 48);
    hosts.cli(1, "setting list").failed(3, "NOT_CONTROL");

    // The printed command either exits with the reason for a rejection, or joins the host as a relay and then runs its
    // node.
    let add = format!("relay add fra-1 --advertise {}", hosts.address(3));
    let revoked = hosts.cli(0, &add).done();
    let line = revoked["command"].as_str().unwrap().replace(" postroad ", " ");
    assert!(line.contains(&hosts.address(0)) && line.contains(fingerprint), "{line}");
    hosts.cli(0, &format!("token revoke {}", revoked["id"].as_str().unwrap())).done();
    hosts.cli(3, &line).failed(3, "TOKEN_REVOKED");
    let relay = hosts.cli(0, &add).done();
    let line = relay["command"].as_str().unwrap();
    let (secret, arguments) = line.split_once(" postroad ").unwrap();
    let arguments: Vec<&str> = arguments.split_whitespace().collect();
    let mut command = hosts.command(3, &arguments);
    command.env("POSTROAD_JOIN_TOKEN", secret.strip_prefix("POSTROAD_JOIN_TOKEN=").unwrap());
    hosts.nodes[3] = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    // The two relays are in different failure domains.
    hosts.until(0, "status", |status| status["relays"]["ready"] == 2 && status["can_lose"]["relays"] == 1);

    drains(&mut hosts, listen);
    short_flows(&hosts, listen);
    retarget(&hosts, listen);

    // A node cannot leave while it has links, and leaving is permanent. SIGTERM stops a node cleanly and removes its
    // socket.
    hosts.cli(1, "leave --yes").failed(3, "NODE_HAS_LINKS");
    hosts.cli(0, "node remove web-1").failed(3, "NOT_CONFIRMED");
    hosts.cli(0, "link remove db").done();
    hosts.cli(1, "leave --yes").done();
    assert_eq!(hosts.nodes[1].as_mut().unwrap().wait().unwrap().code(), Some(0));
    hosts.cli(1, "node").failed(3, "NODE_LEFT");
    assert_eq!(hosts.signal(0, Signal::TERM), Some(0), "{}", hosts.log(0));
    assert!(!hosts.path("data-0/api.sock").exists());
    hosts.cli(0, "status").failed(4, "NOT_REACHABLE");
}

/// A drain moves all circuits and completes, and resuming restores the previous state. Errors report what is missing.
fn drains(hosts: &mut Hosts, listen: SocketAddr) {
    hosts.cli(0, "relay drain web-1").failed(3, "ROLE_MISSING");
    hosts.cli(0, "relay drain fra-2").failed(3, "NODE_UNKNOWN");
    hosts.cli(0, "relay force-disconnect fra-1").failed(3, "NOT_CONFIRMED");
    hosts.cli(0, "relay force-disconnect fra-1 --yes").failed(3, "RELAY_NOT_DRAINING");
    let spare = |status: &Value| {
        let channels = status["circuits"][0]["channels"].as_array().cloned().unwrap_or_default();
        channels.iter().filter(|channel| channel["candidate"] == true).count() == 2
    };
    hosts.until(1, "status", spare);
    hosts.until(2, "status", spare);
    let mut open = TcpStream::connect(listen).unwrap();
    open.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut echoes = |text: &[u8]| {
        let mut back = vec![0; text.len()];
        open.write_all(text).unwrap();
        open.read_exact(&mut back).unwrap();
        assert_eq!(back, text);
    };
    echoes(b"before");
    let carriers = |status: &Value| {
        let circuits = status["circuits"].as_array().cloned().unwrap_or_default();
        let carries = circuits.into_iter().filter(|circuit| circuit["flows"] == 1);
        carries.filter_map(|circuit| Some(circuit["relay_name"].as_str()?.to_owned())).collect::<Vec<_>>()
    };
    // The leader learns about the circuit from a later report, and the circuit may move to a nearer relay meanwhile.
    let mut carrier = String::new();
    eventually("the leader knows which relay carries the connection", || {
        carrier = carriers(&hosts.until(1, "status", |status| !carriers(status).is_empty())).remove(0);
        let shown = hosts.until(0, &format!("relay show {carrier}"), |_| true);
        shown["carries"].as_array().is_some_and(|all| all.iter().any(|circuit| circuit["flows"] == 1))
    });
    let drained = hosts.cli(0, &format!("relay drain {carrier}")).done();
    assert_eq!((drained["over"].as_bool(), drained["flows_left"].as_u64()), (Some(true), Some(0)), "{drained:#}");
    // The two nodes may also have had a circuit without flows.
    let moved = drained["moved"].as_array().cloned().unwrap_or_default();
    assert_eq!(moved.iter().filter_map(|circuit| circuit["flows"].as_u64()).sum::<u64>(), 1, "{drained:#}");
    echoes(b"after");
    hosts.until(1, "status", |status| matches!(&carriers(status)[..], [other] if *other != carrier));
    hosts.until(0, "relay list", |list| list["draining"] == 1);
    hosts.cli(0, &format!("relay drain {carrier}")).done();
    assert_eq!(hosts.cli(0, &format!("relay resume {carrier}")).done()["changed"], true);
    assert_eq!(hosts.cli(0, &format!("relay resume {carrier}")).done()["changed"], false);
    echoes(b"resumed");

    hosts.signal(3, Signal::KILL);
    hosts.until(0, "relay show fra-1", |shown| shown["relay"]["connected"] == false);
    hosts.cli(0, "relay resume fra-1").failed(3, "RELAY_NOT_CONNECTED");
    hosts.cli(0, "relay force-disconnect fra-1 --yes").failed(3, "RELAY_NOT_CONNECTED");
    assert_eq!(hosts.cli(0, "relay drain fra-1").done()["connected"], false);
    hosts.start(3);
    hosts.until(0, "relay show fra-1", |shown| shown["relay"]["drain"]["progress"]["phase"] == "over");
    hosts.cli(0, "relay resume fra-1").done();
}

/// Thousands of short flows leak neither flows nor memory, with a tolerance of 10 %. The first flows warm up the
/// buffers.
fn short_flows(hosts: &Hosts, listen: SocketAddr) {
    const ROUNDS: u32 = 3;
    let flows = |count: usize| {
        let one = move || {
            for _ in 0..count / 8 {
                let mut stream = TcpStream::connect(listen).unwrap();
                stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
                stream.write_all(b"short").unwrap();
                stream.shutdown(std::net::Shutdown::Write).unwrap();
                let mut back = Vec::new();
                stream.read_to_end(&mut back).unwrap();
                assert_eq!(back, b"short");
            }
        };
        let threads: Vec<_> = (0..8).map(|_| std::thread::spawn(one)).collect();
        for thread in threads {
            thread.join().unwrap();
        }
        for host in [1, 2] {
            hosts.until(host, "status", |status| status["flows"]["open"] == 0);
        }
    };
    let pages = |host: usize| {
        let text = fs::read_to_string(format!("/proc/{}/statm", hosts.worker(host))).unwrap();
        text.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
    };
    flows(2_000);
    let mut before = [0, 1, 2, 3].map(pages);
    // Buffers grow the first time that a burst reaches a new size, which may happen late. A real leak shows up in every
    // round.
    for _ in 0..ROUNDS {
        flows(4_000);
        let after = [0, 1, 2, 3].map(pages);
        println!("{before:?} pages, then {after:?}");
        if before.into_iter().zip(after).all(|(before, after)| after * 10 <= before * 11) {
            return;
        }
        before = after;
    }
    panic!("memory grew by more than 10 % in each of {ROUNDS} rounds");
}

/// Retargets a link. Connections to the old target are closed. New connections reach the new target, and are held
/// instead of refused while it is being registered.
fn retarget(hosts: &Hosts, listen: SocketAddr) {
    let before = hosts.cli(0, "link show db").done();
    let address = before["to"]["address"].as_str().unwrap().to_owned();
    let mut old = TcpStream::connect(listen).unwrap();
    old.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    old.write_all(b"old").unwrap();
    old.read_exact(&mut [0; 3]).unwrap();
    let port = echo();
    hosts.cli(0, "link retarget dc --to 127.0.0.1:1").failed(3, "LINK_UNKNOWN");
    hosts.cli(0, "link retarget db --to 127.0.0.1").failed(2, "USAGE");
    let done = hosts.cli(0, &format!("link retarget db --to 127.0.0.1:{port}")).done();
    assert_eq!((done["changed"].as_bool(), done["before"].as_str()), (Some(true), Some(&*address)));
    assert_eq!(done["link"]["generation"], 2);
    let broken = old.read(&mut [0; 8]).unwrap_err();
    assert_eq!(broken.kind(), std::io::ErrorKind::ConnectionReset);
    for _ in 0..20 {
        let mut new = TcpStream::connect(listen).unwrap();
        new.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        new.write_all(b"new").unwrap();
        let mut back = [0; 3];
        new.read_exact(&mut back).unwrap();
        assert_eq!(&back, b"new");
    }
    assert_eq!(hosts.cli(0, &format!("link retarget db --to 127.0.0.1:{port}")).done()["changed"], false);
}

#[test]
fn three_control_nodes_survive_losing_one_and_it_rejoins() {
    let mut hosts = Hosts::new(4);
    hosts.init_cluster();
    for (host, name) in [(1, "ams-2"), (2, "ams-3")] {
        hosts.join_control(host, name);
        let elsewhere = hosts.promote(0, name).failed(3, "CONTROL_OTHER_HOST");
        assert!(elsewhere.contains(&format!("On {name}")), "{elsewhere}");
        let data = hosts.promote(host, name).done();
        assert_eq!((data["certified"].as_bool(), data["voted"].as_bool()), (Some(true), Some(true)));
    }
    // A control node that was never promoted has no log, and leaves like any other node.
    hosts.join_control(3, "ams-4");
    hosts.cli(3, "node list").failed(3, "NOT_CERTIFIED");
    hosts.cli(3, "leave --yes").done();
    assert!(!hosts.cli(0, "node list").text.contains("ams-4"));
    fs::write(hosts.path("passphrase"), "something else").unwrap();
    // A repeated promotion does not open the authority, so the passphrase does not matter.
    assert_eq!(hosts.promote(1, "ams-2").done()["certified"], false);
    let voters = |control: &Value| {
        let members = control["members"].as_array().cloned().unwrap_or_default();
        members.iter().filter(|member| member["votes"] == true && member["live"] == true).count()
    };
    hosts.until(1, "control list", |control| voters(control) == 3);
    hosts.until(2, "status", |status| status["can_lose"]["controls"] == 1);
    until_status_exits(&hosts, 2, 0);

    // Kill the leader. The other nodes elect a new one, and the status shows it.
    hosts.signal(0, Signal::KILL);
    let has_new_leader = |status: &Value| status["control"]["leader"].as_u64().is_some_and(|leader| leader > 1);
    hosts.until(1, "status", has_new_leader);
    hosts.until(1, "setting set flow_wait_seconds 90", |_| true);
    hosts.until(2, "status", |status| {
        let silent = status["problems"].as_array().unwrap().iter().find(|problem| problem["code"] == "CONTROL_SILENT");
        has_new_leader(status)
            && status["can_lose"]["controls"] == 0
            && silent.is_some_and(|problem| problem["subject"] == "control ams-1")
    });
    // Removing another voter would lose quorum.
    hosts.cli(1, "control demote ams-3").failed(3, "QUORUM_WOULD_BE_LOST");

    // The old leader restarts and catches up with the log.
    hosts.start(0);
    hosts.until(0, "setting show flow_wait_seconds", |setting| setting["value"] == 90);
    let is_whole = |control: &Value| voters(control) == 3 && control["leader"].is_u64();
    let before = hosts.until(0, "control list", is_whole)["leader"].as_u64();
    hosts.until(2, "control step-down", |_| true);
    hosts.until(0, "control list", |control| is_whole(control) && control["leader"].as_u64() != before);
    hosts.cli(0, "control remove ams-3 --yes").done();
    hosts.until(1, "control list", |control| voters(control) == 2 && control["members"].as_array().unwrap().len() == 2);
    hosts.until(1, "node list", |list| list["nodes"].as_array().unwrap().iter().all(|node| node["name"] != "ams-3"));
}

/// Checks what monitoring and an operator see on any node when a node dies, and what happens to a removed node.
#[test]
fn dead_node_is_reported_on_any_node_and_removed_node_exits() {
    let mut hosts = Hosts::new(4);
    hosts.init_cluster();
    // Use a token that is tied to a name, and a seed address with a typo.
    let token = hosts.cli(0, "token create --role node --name web-1").done();
    assert!(token["command"].as_str().unwrap().ends_with("--name web-1"), "{token}");
    let typo = Hosts::join(&token, "web-1").replace(&hosts.address(0), "no-such-host.invalid:9443");
    let unresolved = hosts.cli(1, &typo).failed(4, "SEEDS_UNRESOLVED");
    assert!(unresolved.contains("no-such-host.invalid:9443"), "{unresolved}");
    let other = hosts.cli(1, &Hosts::join(&token, "web-2")).failed(3, "TOKEN_OTHER_NAME");
    assert!(other.contains("--name web-1"), "{other}");
    hosts.cli(1, &Hosts::join(&token, "web-1")).done();
    for (host, name) in [(2, "db-1"), (3, "db-2")] {
        hosts.cli(host, &Hosts::join(&hosts.token("node"), name)).done();
    }
    (1..4).for_each(|host| hosts.start(host));
    let listen = ports::free_address();
    hosts.cli(0, &format!("link add db --from web-1={listen} --to db-1=127.0.0.1:1")).done();
    hosts.until(1, "status", |status| status["circuits"][0]["connected"] == true);
    hosts.until(0, "node list", |list| {
        list["nodes"].as_array().unwrap().iter().any(|node| node["name"] == "db-1" && node["alive"] == true)
    });
    until_status_exits(&hosts, 3, 0);

    hosts.signal(2, Signal::KILL);
    let has_problem = |status: &Value, code: &str, subject: &str| {
        let problems = status["problems"].as_array().cloned().unwrap_or_default();
        problems.iter().any(|problem| problem["code"] == code && problem["subject"] == subject)
    };
    // The last host neither uses the link nor is a control node.
    for host in [0, 1, 3] {
        hosts.until(host, "status", |status| {
            has_problem(status, "NODE_SILENT", "node db-1") && has_problem(status, "LINK_DOWN", "link db")
        });
        until_status_exits(&hosts, host, 1);
    }
    hosts.until(0, "node show db-1", |node| node["alive"] == false);

    hosts.cli(0, "link remove db").done();
    hosts.cli(0, "node remove db-1 --yes").done();
    hosts.until(3, "status", |status| !has_problem(status, "NODE_SILENT", "node db-1"));
    until_status_exits(&hosts, 3, 0);
    // One node is removed while it is running, and the other while it is down. Each reports the removal and exits with
    // the status for which systemd does not restart it.
    hosts.cli(0, "node remove db-2 --yes").done();
    assert_eq!(hosts.nodes[3].as_mut().unwrap().wait().unwrap().code(), Some(3));
    assert!(hosts.log(3).contains("db-2 stopped because it was removed from harbour"), "{}", hosts.log(3));
    let away = hosts.cli(2, "node");
    assert_eq!(away.exit, 3, "{away:?}");
    assert!(away.text.contains("db-1 stopped because it was removed from harbour"), "{away:?}");
    // The node can rejoin by following the instructions in that message.
    fs::remove_dir_all(hosts.path("data-2")).unwrap();
    hosts.cli(2, &Hosts::join(&hosts.token("node"), "db-1")).done();
}

#[test]
fn a_changed_address_and_domain_reach_the_cluster_when_the_node_restarts() {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    let line = format!("{} --advertise {}", Hosts::join(&hosts.token("relay"), "fra-1"), hosts.address(1));
    hosts.cli(1, &line).done();
    hosts.start(1);
    hosts.until(0, "status", |status| status["relays"]["ready"] == 2);
    assert_eq!(hosts.signal(1, Signal::TERM), Some(0));
    // The relay moves to a new address and a different zone.
    let moved = hosts.address(2);
    hosts.configure(1, &format!("[relay]\nadvertised = \"{moved}\"\n[domain]\nzone = \"eu\"\n"));
    hosts.ports.swap(1, 2);
    hosts.start(1);
    let shown = hosts.until(0, "relay show fra-1", |shown| {
        let relay = &shown["relay"];
        relay["address"] == moved.as_str() && relay["domain"]["zone"] == "eu" && relay["state"] == "ready"
    });
    assert_eq!(shown["relay"]["domain"]["host"], "host-1", "the existing value should be kept");
    eventually("the node logs the change", || {
        hosts.log(1).contains("the cluster accepted this node's configuration change")
    });

    // If the cluster rejects the change, both the log and the status report it.
    assert_eq!(hosts.signal(1, Signal::TERM), Some(0));
    hosts.configure(1, &format!("[relay]\nadvertised = \"{}\"\n", hosts.address(0)));
    hosts.start(1);
    let refused = |status: &Value| status["problems"].to_string().contains("CONFIGURATION_REFUSED");
    hosts.until(1, "status", refused);
    eventually("the node logs the rejection", || hosts.log(1).contains("ADDRESS_TAKEN"));
    assert_eq!(hosts.signal(1, Signal::TERM), Some(0));
    hosts.configure(1, &format!("[relay]\nadvertised = \"{moved}\"\n"));
    hosts.start(1);
    hosts.until(1, "status", |status| !refused(status) && status["relays"]["ready"] == 2);
}

// The seed responds, but the control node advertises a port on which nothing listens.
// RP-6, with `new_cluster_carries_bytes_through_a_link`.
#[test]
fn joined_relay_that_never_connects_exits_with_the_reason() {
    let mut hosts = Hosts::new(3);
    let [real, own, wrong] = [0, 1, 2].map(|host| hosts.address(host));
    let [authority, passphrase] = ["authority", "passphrase"].map(|name| hosts.path(name).display().to_string());
    let init = format!("--name ams-1 --advertise {wrong} --authority {authority} --passphrase-file {passphrase}");
    hosts.cli(0, &format!("init harbour {init}")).done();
    hosts.start(0);
    let join = Hosts::join(&hosts.token("relay"), "fra-1").replace(&wrong, &real);
    let output = hosts.cli(1, &format!("{join} --advertise {own} --run")).failed(3, "NOT_CONNECTED");
    assert!(output.contains(&wrong), "{output}");
}
