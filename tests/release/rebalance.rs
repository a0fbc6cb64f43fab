//! Tests `relay rebalance` on real nodes after a move has failed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_test_support::{
    hosts::Hosts,
    ports::free_address,
    rebalance::{AMS, DB, FRA, WEB, firewall, has, holds_within},
};
use serde_json::{Value, json};

// With a spread of 1 the link has to move to the remote relay, which stops forwarding just before that.
#[test]
fn relay_rebalance_retries_failed_move_immediately() {
    let mut hosts = Hosts::new(4);
    let drops = Arc::new(AtomicBool::new(false));
    hosts.init_cluster();
    for (host, name) in [(WEB, "web-1"), (DB, "db-1")] {
        hosts.join_as(host, name, "node");
    }
    let listen = free_address();
    let target = free_address();
    hosts.cli(AMS, &format!("link add db --from web-1={listen} --to db-1={target} --spread 1")).done();
    let is_primary =
        |page: &Value, relay: &str| has(&page["assignment"], |row| row["relay"] == relay && row["role"] == "primary");
    hosts.until(WEB, "explain db", |page| is_primary(page, "ams-1"));
    let advertised = firewall(hosts.address(FRA).parse().unwrap(), Duration::ZERO, Arc::clone(&drops));
    hosts.cli(FRA, &format!("{} --advertise {advertised}", Hosts::join(&hosts.token("relay"), "fra-1"))).done();
    hosts.start(FRA);

    let is_due = |page: &Value| {
        has(&page["assignment"], |row| (0..4).any(|left| row["why"] == format!("rebalancing assigns it in {left} s")))
    };
    let has_failed = |status: &Value| has(&status["problems"], |problem| problem["code"] == "REBALANCE_FAILED");
    // A busy machine may miss that window, or the pair may detect the firewall before the move. A drain resets the
    // test.
    let failed = (0..4).any(|_| {
        drops.store(holds_within(&hosts, WEB, "explain db", 60, is_due), Ordering::Relaxed);
        let failed = holds_within(&hosts, AMS, "status", 25, has_failed);
        drops.store(false, Ordering::Relaxed);
        if !failed {
            hosts.until(AMS, "relay drain fra-1 --yes", |drain| drain["over"] == true);
            hosts.until(WEB, "explain db", |page| is_primary(page, "ams-1"));
            hosts.until(AMS, "relay resume fra-1", |resumed| resumed["name"] == "fra-1");
        }
        failed
    });
    assert!(failed, "no move failed: {}", hosts.log(WEB));

    assert_eq!(hosts.cli(AMS, "relay rebalance --dry-run").done()["retried"], json!([]));
    hosts.until(AMS, "relay rebalance", |result| result["retried"] == json!(["web-1"]));
    // An automatic retry would only happen after 5 min.
    assert!(holds_within(&hosts, WEB, "explain db", 100, |page| is_primary(page, "fra-1")), "{}", hosts.log(WEB));
    hosts.until(AMS, "status", |status| !has_failed(status));
}
