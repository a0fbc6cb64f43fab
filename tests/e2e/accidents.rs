//! Everyday failures, tested with real processes: a node that is killed under load, a node that loses its network, a
//! burst of connections, a cluster that was off until its certificates expired, and a control node with a wrong
//! address.

mod backups;

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use postroad_test_support::{
    hosts::{Hosts, WAIT_TIMEOUT},
    ports,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// Starts a cluster with a control node, a consumer and a target, and adds a link from the consumer to the target.
fn linked(serve: fn(TcpStream)) -> (Hosts, SocketAddr) {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    for (host, name) in [(1, "web-1"), (2, "db-1")] {
        hosts.join_as(host, name, "node");
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve(stream));
        }
    });
    let listen = ports::free_address();
    hosts.cli(0, &format!("link add db --from web-1={listen} --to db-1={target}")).done();
    await_link(&hosts);
    (hosts, listen)
}

fn await_link(hosts: &Hosts) {
    let works = |status: &Value| status["links"][0]["listener"] == "open" && status["circuits"][0]["connected"] == true;
    hosts.until(1, "status", works);
    hosts.until(2, "status", |status| status["links"][0]["registered_at"][0] == "ams-1");
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Sends data forever, like a database dump that is still in progress.
fn endless(mut stream: TcpStream) {
    while stream.write_all(&[7; 8_192]).is_ok() {}
}

fn echo(mut stream: TcpStream) {
    let mut heard = [0; 4_096];
    while let Ok(length @ 1..) = stream.read(&mut heard) {
        if stream.write_all(&heard[..length]).is_err() {
            return;
        }
    }
}

/// Reads until the stream ends, and returns how it ended.
fn end_of(mut stream: TcpStream) -> io::Result<u64> {
    io::copy(&mut stream, &mut io::sink())
}

// A truncated backup must not look complete, regardless of which node is killed.
#[test]
fn killing_a_node_resets_streams_instead_of_closing_them_cleanly() {
    for killed in [1, 2] {
        let (mut hosts, listen) = linked(endless);
        let mut reading = connect(listen);
        reading.read_exact(&mut vec![0; 1 << 20]).unwrap();
        let reader = std::thread::spawn(move || end_of(reading));
        std::thread::sleep(Duration::from_millis(200));
        hosts.signal(killed, Signal::KILL);
        if killed == 2 {
            // The consumer waits for the target to return. When the consumer is killed too, the client must still see
            // an error.
            std::thread::sleep(Duration::from_secs(1));
            hosts.signal(1, Signal::KILL);
        }
        let end = reader.join().unwrap();
        assert_eq!(
            end.as_ref().map_err(io::Error::kind),
            Err(io::ErrorKind::ConnectionReset),
            "host {killed}: {end:?}"
        );
    }
}

// Each of eight hosts has its own network namespace. One is killed under load, and another loses its network.
// Monitoring on any other host reports both failures, and later their recovery.
#[test]
fn dead_and_partitioned_hosts_are_reported_on_another_host() {
    const NAMES: [&str; 8] = ["ams-1", "fra-1", "web-1", "db-1", "cph-1", "nyc-1", "osl-1", "par-1"];
    let [relay, web, db, cut, observer] = [1, 2, 3, 4, 5];
    let Some(mut hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    let networks = hosts.networks();
    hosts.init_cluster();
    for (host, name) in NAMES.into_iter().enumerate().skip(1) {
        let (role, more) = if host == relay {
            ("relay", format!(" --advertise {}", hosts.address(host)))
        } else {
            ("node", String::new())
        };
        hosts.cli(host, &format!("{}{more}", Hosts::join(&hosts.token(role), name))).done();
        hosts.start(host);
    }
    let listener = networks.on(db, || TcpListener::bind("127.0.0.1:5432").unwrap());
    std::thread::spawn(move || listener.incoming().flatten().for_each(endless));
    hosts.cli(0, "link add db --from web-1=127.0.0.1:5432 --to db-1=127.0.0.1:5432").done();
    hosts.until(web, "status", |status| {
        status["links"][0]["listener"] == "open" && status["circuits"][0]["connected"] == true
    });
    hosts.until(db, "status", |status| status["links"][0]["registered_at"].as_array().is_some_and(|at| at.len() == 2));
    hosts.until(observer, "status", |status| status["severity"] == "at-risk");

    let mut reading = networks.on(web, || connect(([127, 0, 0, 1], 5432).into()));
    reading.read_exact(&mut vec![0; 1 << 20]).unwrap();
    networks.plug(cut, false);
    hosts.signal(web, Signal::KILL);
    let end = end_of(reading);
    assert_eq!(end.as_ref().map_err(io::Error::kind), Err(io::ErrorKind::ConnectionReset), "{end:?}");

    let silent = |status: &Value| {
        let problems = status["problems"].as_array().cloned().unwrap_or_default().into_iter();
        let silent = problems.filter(|problem| problem["code"] == "NODE_SILENT");
        silent.map(|problem| problem["subject"].as_str().unwrap().to_owned()).collect::<BTreeSet<_>>()
    };
    let both = BTreeSet::from(["node web-1".to_owned(), "node cph-1".to_owned()]);
    hosts.until(observer, "status", |status| silent(status) == both);
    assert_eq!(
        hosts.cli(observer, "status").exit,
        1,
        "status should exit with 1, so that monitoring detects the outage"
    );

    networks.plug(cut, true);
    hosts.start(web);
    hosts.until(observer, "status", |status| silent(status).is_empty());
}

// Opens as many concurrent connections as an application's connection pool does after a restart.
#[test]
fn connection_burst_is_queued_without_resets() {
    let (hosts, listen) = linked(echo);
    let mut streams: Vec<TcpStream> = (0..1_000).map(|_| connect(listen)).collect();
    for (number, stream) in streams.iter_mut().enumerate() {
        stream.write_all(&(number as u64).to_be_bytes()).unwrap();
    }
    for (number, stream) in streams.iter_mut().enumerate() {
        let mut back = [0; 8];
        stream.read_exact(&mut back).unwrap_or_else(|error| panic!("connection {number}: {error}\n{}", hosts.log(1)));
        assert_eq!(u64::from_be_bytes(back), number as u64);
    }
}

// Certificates are valid for eight days. After the restart, the clock that counts from boot is three weeks ahead.
#[test]
fn fleet_recovers_automatically_after_weeks_offline() {
    let (mut hosts, listen) = linked(echo);
    for host in [0, 1, 2] {
        hosts.signal(host, Signal::TERM);
    }
    let off = Duration::from_hours(21 * 24);
    if !hosts.start_after(0, off) {
        return;
    }
    hosts.start_after(1, off);
    hosts.start_after(2, off);
    await_link(&hosts);
    let mut stream = connect(listen);
    stream.write_all(b"back").unwrap();
    let mut back = [0; 4];
    stream.read_exact(&mut back).unwrap();
    assert_eq!(&back, b"back");
    assert!(
        hosts.log(1).contains("renewed this node's expired certificate"),
        "the renewal should be logged: {}",
        hosts.log(1)
    );
}

// The other nodes send to the old address, so this node never hears from a leader and has to ask for one.
#[test]
fn unreachable_control_node_can_correct_its_address() {
    let mut hosts = Hosts::new(3);
    hosts.init_cluster();
    for (host, name) in [(1, "ams-2"), (2, "ams-3")] {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    let wrong = "127.0.0.1:9".to_owned();
    let right = hosts.address(2);
    for address in [wrong, right] {
        hosts.signal(2, Signal::TERM);
        hosts.configure(2, &format!("[relay]\nadvertised = \"{address}\"\n"));
        hosts.start(2);
        hosts.until(0, "control list", |control| {
            control["members"].as_array().is_some_and(|members| members.iter().any(|one| one["address"] == *address))
        });
        if address != hosts.address(2) {
            // Change the leader, so that the leader that this node remembers is out of date.
            // The successor is the node with the least lag, which is not always ams-2.
            let mut leader = hosts.until(0, "control list", |control| control["leader"].is_u64())["leader"].clone();
            for _ in 0..10 {
                if leader == 2 {
                    break;
                }
                hosts.cli(0, "control step-down").done();
                let has_changed = |control: &Value| control["leader"].is_u64() && control["leader"] != leader;
                leader = hosts.until(0, "control list", has_changed)["leader"].clone();
            }
            assert_eq!(leader, 2);
        }
    }
    hosts.until(2, "status", |status| status["control"]["leader"].is_u64());
}

#[test]
fn node_joins_through_a_seed_that_is_paused_for_several_seconds() {
    let mut hosts = Hosts::new(2);
    hosts.init_cluster();
    let line = Hosts::join(&hosts.token("node"), "web-1");
    let seed = hosts.worker(0);
    kill_process(seed, Signal::STOP).unwrap();
    let joining = hosts.begin(1, &line);
    std::thread::sleep(Duration::from_secs(7));
    kill_process(seed, Signal::CONT).unwrap();
    joining.end().done();
}
