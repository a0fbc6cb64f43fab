//! Tests the database balancer with as many open connections as a large fleet of applications has.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::mpsc,
};

use postroad_test_support::{
    balancer::Balancer,
    mysql_node::{CUSTOM, MysqlNode},
    namespace,
    servers::WAIT_TIMEOUT,
    skip,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Half of the connections go to each port and database server, so that loopback has enough ports for each destination.
const CONNECTIONS: u64 = 20_000;

/// The file descriptors that this process and the balancer need in addition to connections and pipes.
const SPARE_DESCRIPTORS: u64 = 400;

/// The probe timeout is long, because a probe that is delayed on a busy machine would close the write connections.
const MONITOR: &str =
    "user = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\nperiod_ms = 300\ntimeout_ms = 30000";

/// How many connections the hard file descriptor limit allows. Each takes two in the balancer and two in this process.
fn connections_allowed() -> u64 {
    let Some(limit) = getrlimit(Resource::Nofile).maximum else { return CONNECTIONS };
    let for_pipes = limit / 16;
    let left = (limit - for_pipes).saturating_sub(SPARE_DESCRIPTORS);
    CONNECTIONS.min(left / 2)
}

fn count_threads(process: u32) -> usize {
    fs::read_dir(format!("/proc/{process}/task")).unwrap().count()
}

/// Sends a number from one end of a connection, and expects it at the other.
#[track_caller]
fn assert_passes(mut from: &TcpStream, mut to: &TcpStream, number: usize) {
    let sent = number.to_be_bytes();
    from.write_all(&sent).unwrap();
    let mut received = [0; size_of::<usize>()];
    to.read_exact(&mut received).unwrap();
    assert_eq!(received, sent, "connection {number}");
}

// DB-44, together with `balancer_uses_clusters_database_list_even_without_control_plane` for a list from the
// cluster.
#[test]
fn twenty_thousand_connections_need_no_threads_and_survive_server_list_change() {
    let count = connections_allowed();
    if count < CONNECTIONS {
        skip::note(format!("the hard limit of file descriptors allows only {count} of its {CONNECTIONS} connections"));
    }
    // Use a separate process and network, so that this test takes no descriptors or ports from other tests.
    if !namespace::enter() {
        return;
    }
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();

    let primary = MysqlNode::start("n1", "PRIMARY", "n2,n3");
    let old_replica = MysqlNode::start("n2", "SECONDARY", "");
    let new_replica = MysqlNode::start("n3", "SECONDARY", "");
    let (taker, taken) = mpsc::channel();
    primary.says.lock().unwrap().taker = Some(taker.clone());
    old_replica.says.lock().unwrap().taker = Some(taker);
    let routing = format!("proxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}");
    let list = [primary.line(), old_replica.line()].concat();
    let balancer = Balancer::start("engine = \"custom\"", &list, MONITOR, &routing);
    balancer.settle("n1", &["n2"]);
    let threads_before = count_threads(balancer.pid());

    let mut connections = Vec::new();
    for number in 0..count {
        let port = if number.is_multiple_of(2) { balancer.rw } else { balancer.ro };
        let client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let server: TcpStream = taken.recv_timeout(WAIT_TIMEOUT).unwrap();
        client.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        server.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        connections.push((client, server));
    }
    let threads = count_threads(balancer.pid());
    assert!(threads < threads_before + 20, "the thread count grew from {threads_before} to {threads}");

    // Remove the replica that has the read connections from the list, and add another one.
    balancer.relist(&[primary.line(), new_replica.line()].concat());
    balancer.settle("n1", &["n3"]);
    for (number, (client, server)) in connections.iter().enumerate() {
        assert_passes(client, server, number);
        assert_passes(server, client, number);
    }
}
