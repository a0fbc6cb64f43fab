//! The configuration files of the database balancers that a node runs. `tests/capabilities/databases.rs` tests such a
//! balancer while it runs.

use std::fs;

use postroad_test_support::{balancer::RolePorts, hosts::Hosts};

// `config check` also checks the files of the node's balancers.
#[test]
fn config_check_validates_the_nodes_balancer_files() {
    let hosts = Hosts::new(1);
    let ports = RolePorts::free();
    let check = |files: &str| {
        hosts.configure(0, &format!("[balancers]\n{files}"));
        hosts.cli(0, "config check")
    };
    fs::write(hosts.path("good.toml"), ports.file("")).unwrap();
    check("good = \"good.toml\"\n").done();
    let shown = hosts.cli(0, "config show").done();
    let rows = shown["settings"].as_array().unwrap();
    assert!(rows.iter().any(|row| row["key"] == "balancers.good"), "{shown}");
    fs::write(hosts.path("listed.toml"), ports.file("[nodes]\nn1 = \"127.0.0.1:1\"")).unwrap();
    let output = check("listed = \"listed.toml\"\n").failed(1, "CONFIG_INVALID");
    assert!(output.contains("listed.toml:1:1: remove [nodes]: the cluster manages this balancer's list"), "{output}");
    let output = check("good = \"good.toml\"\nsecond = \"good.toml\"\n").failed(1, "CONFIG_INVALID");
    assert!(output.contains("proxy.rw of second and proxy.rw of good both use"), "{output}");
    check("none = \"nowhere.toml\"\n").failed(1, "CONFIG_UNREADABLE");
    let output = check("No = \"good.toml\"\n").failed(1, "CONFIG_INVALID");
    assert!(output.contains("balancers.No must be a name"), "{output}");
    let path = hosts.path("good.toml");
    hosts.cli(0, &format!("balancer check --role {}", path.display())).done();
    hosts.cli(0, &format!("balancer check {}", path.display())).failed(1, "CONFIG_INVALID");
}
