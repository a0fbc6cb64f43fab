//! Tests `setup` and `node add` on servers that have only IPv6 and are given by name.

use std::fmt::Write as _;

use postroad_test_support::{
    datacenter::{Datacenter, LAPTOP, shop::UNATTENDED},
    skip,
};

#[test]
fn servers_that_have_only_ipv6_form_a_cluster_by_name() {
    if !std::path::Path::new("/proc/net/if_inet6").exists() {
        return skip::note("this host has no IPv6");
    }
    let Some(datacenter) = Datacenter::start(4) else { return };
    let hosts: Vec<&str> = datacenter.servers().iter().copied().chain(["laptop"]).collect();
    for (index, host) in hosts.iter().enumerate() {
        // As on Debian, a host's own name resolves to an IPv4 loopback address. Docker's bridge keeps its IPv4 address.
        let mut names = format!("127.0.0.1 localhost\n127.0.1.1 {host}\n");
        for (index, other) in hosts.iter().enumerate().filter(|(_, other)| *other != host) {
            writeln!(names, "2001:db8::{} {other}", index + 1).unwrap();
        }
        let script = format!(
            "sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0; ip -4 address flush dev eth0
            ip address add 2001:db8::{}/64 dev eth0 nodad; printf '{names}' >/etc/hosts",
            index + 1
        );
        datacenter.run(&format!("root@{host}"), &script);
    }
    datacenter.run(LAPTOP, &format!("postroad setup harbour root@ams-1 root@fra-1 root@par-1 {UNATTENDED}"));
    datacenter.run(LAPTOP, &format!("postroad node add root@lon-1 {UNATTENDED}"));
    datacenter.until_json(LAPTOP, "node list", |list| {
        let nodes = list["nodes"].as_array().unwrap();
        nodes.len() == 4 && nodes.iter().all(|node| node["alive"] == true)
    });
}
