//! A database balancer as a role of a node, whose writes follow a new primary. Its list of database nodes is the
//! cluster's, and the nodes are stand-ins that speak MySQL's protocol.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Instant,
};

use postroad_test_support::{
    balancer::RolePorts,
    hosts::{Hosts, WAIT_TIMEOUT},
    mysql_node::MysqlNode,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A client that sends `hello` through the balancer on request.
struct Client(TcpStream);

impl Client {
    /// Connects, and returns the node that it reached; nothing while the balancer does not run.
    fn reach(address: SocketAddr) -> Option<(Self, String)> {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.write_all(b"e").ok()?;
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            let mut byte = [0; 1];
            stream.read_exact(&mut byte).ok()?;
            // A refusal is an error packet of MySQL's protocol, whose fifth byte is 255.
            if byte[0] == 0xff {
                return None;
            }
            line.push(byte[0]);
        }
        let line = String::from_utf8(line).ok()?;
        Some((Self(stream), line.split(' ').next()?.to_owned()))
    }

    #[track_caller]
    fn until(address: SocketAddr, node: &str) -> Self {
        let began = Instant::now();
        loop {
            if let Some((client, reached)) = Self::reach(address)
                && reached == node
            {
                return client;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "{address} does not route to {node}");
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }

    fn is_open(&mut self) -> bool {
        let mut back = [0; 5];
        self.0.write_all(b"hello").is_ok() && self.0.read_exact(&mut back).is_ok() && back == *b"hello"
    }
}

fn ids(nodes: &Value, key: &str) -> Vec<String> {
    let is_selected = |node: &&Value| key.is_empty() || node[key] == true;
    let nodes = nodes["nodes"].as_array().into_iter().flatten().filter(is_selected);
    nodes.map(|node| node["node"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn node_runs_balancer_from_the_cluster_list() {
    let mut hosts = Hosts::new(2);
    let ports = RolePorts::free();
    fs::write(hosts.path("orders.toml"), ports.file("")).unwrap();
    hosts.configure(1, "[balancers]\norders = \"orders.toml\"\n");
    let first = MysqlNode::start("n1", "PRIMARY", "n2");
    let second = MysqlNode::start("n2", "SECONDARY", "");
    let one = first.address;
    let two = second.address;
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    let status = format!("balancer status --admin {}", ports.admin);
    // A node answers `status` before it opens its other ports.
    let is_unlisted = |hosts: &Hosts| hosts.cli(1, &status).json["error"]["code"] == "BALANCER_NOT_LISTED";
    eventually("the admin port responds", || is_unlisted(&hosts));
    let waits = hosts.cli(1, &status).failed(3, "BALANCER_NOT_LISTED");
    assert!(waits.contains("postroad balancer add orders --to ID=HOST:PORT --on web-1"), "{waits}");
    assert!(TcpStream::connect(ports.rw).is_err(), "the balancer should not be running yet");

    // Invalid changes are refused by the cluster, with a hint.
    hosts.cli(0, "balancer add orders --to n1=127.0.0.1 --on web-1").failed(2, "USAGE");
    let near = hosts.cli(0, &format!("balancer add orders --to n1={one} --on web-2")).failed(3, "NODE_UNKNOWN");
    assert!(near.contains("did you mean web-1"), "{near}");
    hosts.cli(0, &format!("balancer add orders --to n1={one} --to n2={one} --on web-1")).failed(3, "BALANCER_INVALID");
    hosts.cli(1, &format!("balancer add orders --to n1={one} --on web-1")).failed(3, "NOT_CONTROL");
    let added = hosts.cli(0, &format!("balancer add orders --to n1={one} --on web-1")).done();
    assert_eq!(added["databases"], json!({ "n1": one.to_string() }), "{added}");
    hosts.until(1, &status, |status| status["primary"] == "n1");
    let mut writer = Client::until(ports.rw, "n1");

    // The list grows while a connection is open, which stays.
    let changed = hosts.cli(0, &format!("balancer set orders --to n2={two}")).done();
    assert_eq!((&changed["changed"], &changed["before"]["databases"]), (&json!(true), &added["databases"]));
    let found = hosts.until(1, &status, |status| ids(status, "reads") == ["n2"]);
    assert_eq!(ids(&found, ""), ["n1", "n2"]);
    Client::until(ports.ro, "n2");
    assert!(writer.is_open(), "changing the list should not drop connections");
    let again = hosts.cli(0, &format!("balancer set orders --to n2={two}")).done();
    assert_eq!(again["changed"], false);
    hosts.cli(0, "balancer set orders").failed(2, "USAGE");
    let missed = hosts.cli(0, "balancer set orders --without n3").failed(3, "DATABASE_UNKNOWN");
    assert!(missed.contains("did you mean n"), "{missed}");
    hosts.cli(0, "balancer set orders --off ams-1").failed(3, "BALANCER_NOT_ASSIGNED");
    hosts.cli(0, "balancer show order").failed(3, "BALANCER_UNKNOWN");

    // The node itself shows its state, and the cluster by its reports. What a node shows of its actors may be
    // a tenth of a second old, while the balancer's own port above is not.
    let here = hosts.until(1, "balancer show orders", |shown| shown["here"]["status"]["primary"] == "n1");
    assert_eq!(here["here"]["standing"], "running", "{here}");
    hosts.until(1, "status", |own| own["balancers"][0]["status"]["primary"] == "n1");
    // A node reports every few seconds: until then the cluster has an older list, or a balancer that has just started.
    hosts.until(0, "balancer list", |list| {
        let on = &list["balancers"][0]["on"][0];
        on["current"] == true && on["primary"] == "n1"
    });

    // Without a control node it continues, follows a failover, and restarts with the last snapshot.
    hosts.signal(0, Signal::KILL);
    {
        let mut state = second.says.lock().unwrap();
        state.role = "PRIMARY".to_owned();
        state.epoch = 2;
    }
    Client::until(ports.rw, "n2");
    eventually("the connection to the old primary is closed", || !writer.is_open());
    assert_eq!(hosts.signal(1, Signal::TERM), Some(0), "{}", hosts.log(1));
    assert!(TcpStream::connect(ports.rw).is_err());
    hosts.start(1);
    let mut writer = Client::until(ports.rw, "n2");
    hosts.start(0);
    let took =
        |output: &Value| output["balancer"]["databases"].as_object().is_some_and(|databases| databases.len() == 1);
    hosts.until(0, "balancer set orders --without n1", took);
    hosts.until(1, &status, |status| ids(status, "") == ["n2"]);
    assert!(writer.is_open(), "changing the list should not drop connections");

    // A node without a file for an assigned balancer reports that, also in the cluster's status.
    hosts.cli(0, &format!("balancer add stock --to s1={one} --on web-1 --on ams-1")).done();
    let problems_about = |status: &Value, subject: &str| {
        status["problems"].as_array().into_iter().flatten().filter(|problem| problem["subject"] == subject).count()
    };
    let subjects = ["balancer stock on web-1", "balancer stock on ams-1"];
    hosts.until(1, "status", |status| subjects.iter().all(|subject| problems_about(status, subject) > 0));
    hosts.until(0, "status", |status| subjects.iter().all(|subject| problems_about(status, subject) == 1));
    hosts.cli(0, "balancer remove stock --yes").done();

    // It stops once it is removed.
    hosts.cli(1, "leave --yes").failed(3, "NODE_HAS_BALANCERS");
    hosts.cli(0, "balancer remove orders").failed(3, "NOT_CONFIRMED");
    let removed = hosts.cli(0, "balancer remove orders --yes").done();
    assert_eq!(removed["on"][0]["node"], "web-1");
    hosts.until(1, "balancer list", |list| list["balancers"][0]["on"] == json!([]));
    eventually("the balancer has stopped", || {
        !writer.is_open() && TcpStream::connect(ports.rw).is_err() && is_unlisted(&hosts)
    });
    hosts.cli(1, &status).failed(3, "BALANCER_NOT_LISTED");
}
