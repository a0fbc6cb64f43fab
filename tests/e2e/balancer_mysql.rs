//! Tests the database balancer against several MySQL releases. A mock server responds like 5.7, 8.0 or 8.4, and rejects
//! statements that the release does not support.

use std::{fs, process::Command};

use postroad_test_support::{balancer::Balancer, mysql_node::MysqlNode, paths, servers::until};

// 8.0.22 renamed the statement that lists replicas. 8.4 removed the old names and renamed the statement for the binary
// log status.
#[test]
fn probes_each_mysql_version_with_its_own_statements() {
    for version in ["5.7.44-log", "8.0.21", "8.0.36", "8.4.3"] {
        let first = MysqlNode::start_as(Some(version), "1", "PRIMARY", "2");
        let second = MysqlNode::start_as(Some(version), "2", "SECONDARY", "");
        let monitor = "user = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\nperiod_ms = 300";
        let nodes = format!("{}{}", first.line(), second.line());
        let balancer = Balancer::start("engine = \"mysql\"", &nodes, monitor, "");
        until(&format!("both nodes of {version} are detected"), || {
            let settled = balancer.primary().as_deref() == Some("1") && balancer.readers() == ["2"];
            settled.then_some(())
        });
        let node = balancer.node("2");
        assert_eq!((&node["lag_bytes"], &node["version"]), (&0.into(), &version.into()), "{node}");
        assert!(node["probe_error"].is_null(), "{node}");
        second.says.lock().unwrap().role = "WRITABLE REPLICA".to_owned();
        until("the writable replica is detected", || (balancer.node("2")["writable"] == true).then_some(()));
        assert_eq!(balancer.primary().as_deref(), Some("1"));
    }
}

// `POSTROAD_CONFIG` applies to all commands, so it may point to a node's configuration file.
#[test]
fn status_finds_balancer_through_node_configuration() {
    let node = MysqlNode::start_as(Some("8.4.3"), "1", "PRIMARY", "");
    let balancer = Balancer::start("engine = \"mysql\"", &node.line(), "user = \"monitor\"", "");
    balancer.settle("1", &[]);
    let directory = tempfile::tempdir().unwrap();
    let own = format!("[proxy]\nadmin = \"127.0.0.1:{}\"\n[monitor]\npassword_file = \"closed\"\n", balancer.admin);
    fs::write(directory.path().join("orders.toml"), own).unwrap();
    let status = |balancers: &str| {
        let file = directory.path().join("postroad.toml");
        let text = format!("[node]\ndata = \"{}\"\n[media]\n[balancers]\n{balancers}", directory.path().display());
        fs::write(&file, text).unwrap();
        let mut command = Command::new(paths::program());
        let output = command.env_clear().env("POSTROAD_CONFIG", file).args(["balancer", "status"]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let printed = status("orders = \"orders.toml\"");
    assert!(printed.contains("writes go to 1"), "{printed}");
    let printed = status("orders = \"orders.toml\"\nstock = \"orders.toml\"");
    assert!(printed.contains(&format!("--admin 127.0.0.1:{} for stock", balancer.admin)), "{printed}");
}
