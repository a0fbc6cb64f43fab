//! Tests a node of the first release, which cannot read the snapshots of a cluster that has health servers.

use postroad_test_support::{
    clients::{Flow, echo_server, until_closed},
    ports::free_address,
    releases::{Release, hosts_of, switch},
};
use serde_json::Value;

fn lagging(status: &Value) -> Vec<&Value> {
    let problems = status["problems"].as_array().unwrap().iter();
    problems.filter(|problem| problem["code"] == "NODE_SNAPSHOT_BEHIND").map(|problem| &problem["subject"]).collect()
}

#[test]
fn status_reports_node_that_no_longer_applies_snapshots() {
    let mut hosts = hosts_of(Release::First, 2);
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    let link = free_address();
    let echo = echo_server();
    hosts.cli(0, &format!("link add sql --from web-1={link} --to ams-1={echo}")).done();
    switch(&mut hosts, 0, Release::This);
    Flow::open(link);

    hosts.until(0, &format!("health server add shop --address {echo} --route shop"), |_| true);
    hosts.cli(0, "link remove sql").done();
    hosts.until(0, "status", |status| lagging(status) == ["node web-1"]);

    switch(&mut hosts, 1, Release::This);
    until_closed(link);
    hosts.until(1, "health route show shop", |route| route["servers"][0]["name"] == "shop");
    hosts.until(0, "status", |status| lagging(status).is_empty());
}
