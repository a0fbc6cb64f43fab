//! Tests rebalancing on real nodes after an upgrade.

use std::{sync::Arc, time::Duration};

use postroad_test_support::{
    clients::{Flow, echo_server},
    hosts::Hosts,
    ports::free_address,
    rebalance::{AMS, DB, FRA, WEB, firewall, has, holds_within},
    releases::{Release, hosts_of, switch},
};
use serde_json::Value;

// The second release keeps a link on the nearest relay, even if that is a local relay and the link uses no other.
#[test]
fn an_upgrade_moves_a_link_from_the_local_relay_to_a_far_remote_one() {
    let mut hosts = hosts_of(Release::Second, 4);
    hosts.init_cluster();
    let far = firewall(hosts.address(FRA).parse().unwrap(), Duration::from_millis(50), Arc::default());
    hosts.cli(FRA, &format!("{} --advertise {far}", Hosts::join(&hosts.token("relay"), "fra-1"))).done();
    hosts.start(FRA);
    for (host, name) in [(WEB, "web-1"), (DB, "db-1")] {
        hosts.join_as(host, name, "node");
    }
    hosts.until(AMS, "status", |status| status["relays"]["ready"] == 2);
    let link = free_address();
    hosts.cli(AMS, &format!("link add db --from web-1={link} --to db-1={} --spread 1", echo_server())).done();
    // The flow is on this relay, and both relays are measured paths.
    let is_on = |status: &Value, relay: &str| {
        has(&status["circuits"], |circuit| {
            let is_path = |name: &&str| {
                has(&circuit["channels"], |channel| channel["name"] == *name && channel["candidate"] == true)
            };
            circuit["flows"] == 1 && circuit["relay_name"] == relay && ["ams-1", "fra-1"].iter().all(is_path)
        })
    };
    let flow = Flow::open(link);
    assert!(holds_within(&hosts, WEB, "status", 100, |status| is_on(status, "ams-1")), "{}", hosts.log(WEB));
    drop(flow);

    for host in [FRA, WEB, DB, AMS] {
        switch(&mut hosts, host, Release::This);
    }
    let mut flow = Flow::open(link);
    let is_assigned =
        |page: &Value| has(&page["assignment"], |row| row["relay"] == "fra-1" && row["role"] == "primary");
    assert!(holds_within(&hosts, WEB, "explain db", 100, is_assigned), "{}", hosts.log(WEB));
    assert!(holds_within(&hosts, WEB, "status", 100, |status| is_on(status, "fra-1")), "{}", hosts.log(WEB));
    assert!(flow.echoes());
}
