//! Upgrades a cluster from an earlier release node by node, while it serves traffic and accepts changes.

use std::process::Stdio;

use postroad_core::level::Level;
use postroad_test_support::{
    clients::{Flow, eventually},
    hosts::Hosts,
    releases::{Release, switch},
};
use rustix::process::Signal;
use serde_json::Value;

use crate::fleet::{CONTROLS, DB, NAMES, UpgradedFleet, WEB};

const RAISE: &str = "node raise-level --yes";

/// Changes a node's release. A connection stays open unless the node is one of its endpoints.
fn change_release(fleet: &mut UpgradedFleet, host: usize, release: Release) {
    let mut flow = Flow::open(fleet.link);
    switch(&mut fleet.hosts, host, release);
    assert!(flow.echoes() || [WEB, DB].contains(&host), "a connection was lost with {}", NAMES[host]);
    fleet.assert_serves();
}

/// Upgrades the control nodes. Along the way, each release leads, and accepts changes that the other release forwards.
fn upgrade_controls(fleet: &mut UpgradedFleet) {
    change_release(fleet, 0, Release::This);
    for (leader, follower) in [(1, 0), (0, 1)] {
        fleet.elect(leader);
        fleet.change_everything(follower);
    }
    for control in [1, 2] {
        change_release(fleet, control, Release::This);
    }
}

fn highest_level(list: &Value) -> Option<u64> {
    list["nodes"].as_array()?.iter().filter_map(|node| node["level"].as_u64()).max()
}

/// Asserts that `node list` shows which nodes are outdated, and that the level does not rise without them.
#[track_caller]
fn assert_behind(fleet: &UpgradedFleet, control: usize, behind: &[usize]) {
    let list = fleet.hosts.until(control, "node list", |list| {
        (0..NAMES.len()).all(|host| {
            let node = &list["nodes"][host];
            node["release"].is_string() && (node["release"] == postroad::boot::RELEASE) != behind.contains(&host)
        })
    });
    assert!(list["level"].as_u64() < highest_level(&list), "{list}");
    if !behind.is_empty() {
        let refusal = fleet.hosts.cli(control, RAISE).failed(3, "LEVEL_TOO_LOW");
        assert!(behind.iter().all(|host| refusal.contains(NAMES[*host])), "{refusal}");
    }
}

/// Whether a node logged that it cannot read its stored state. Earlier releases always use the word "unreadable".
pub(crate) fn reports_unreadable_data(log: &str) -> bool {
    ["unreadable", "cannot read the stored", "cannot read the node's identity"].iter().any(|text| log.contains(text))
}

/// Rolls back one node of the upgraded cluster, checks that it works, and upgrades it again.
fn roll_back_node(fleet: &mut UpgradedFleet, host: usize) {
    assert_behind(fleet, 2, &[]);
    change_release(fleet, host, Release::Second);
    assert_behind(fleet, 2, &[host]);
    if CONTROLS.contains(&host) {
        fleet.elect(host);
    }
    fleet.change_everything(2);
    assert!(!reports_unreadable_data(&fleet.hosts.log(host)), "{}", fleet.hosts.log(host));
    change_release(fleet, host, Release::This);
}

/// Asserts that the second release does not start on a stopped node's data.
fn assert_cannot_go_back(hosts: &mut Hosts, host: usize) {
    hosts.programs[host] = Release::Second.program();
    let child = hosts.command(host, &["--json", "node"]).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let child = hosts.nodes[host].insert(child);
    eventually("the second release rejects the data", || child.try_wait().unwrap());
    let output = hosts.nodes[host].take().unwrap().wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && printed.contains("STORE_FOREIGN_FILE"), "{printed}");
    hosts.programs[host] = Release::This.program();
}

/// Raises the level while a connection is open, and checks that everything works, even after every node restarts.
fn raise_level(mut fleet: UpgradedFleet) {
    assert_behind(&fleet, 0, &[]);
    let mut flow = Flow::open(fleet.link);
    let raised = fleet.hosts.until(0, RAISE, |_| true);
    assert!(raised["before"].as_u64() < raised["level"].as_u64(), "{raised}");
    fleet.assert_serves();
    // From this level on, an update waits until its revision is proven.
    fleet.hosts.until(0, "workload set api --prove-after 1", |_| true);
    fleet.change_everything(1);
    assert!(flow.echoes());
    let list = fleet.hosts.cli(2, "node list").done();
    assert_eq!((&list["level"], highest_level(&list)), (&raised["level"], raised["level"].as_u64()));

    for host in 0..NAMES.len() {
        assert_eq!(fleet.hosts.signal(host, Signal::TERM), Some(0));
    }
    for host in 0..NAMES.len() {
        assert_cannot_go_back(&mut fleet.hosts, host);
        fleet.hosts.start(host);
    }
    fleet.assert_serves();
    fleet.stop();
}

#[test]
fn control_nodes_are_upgraded_first_and_one_rolls_back() {
    let mut fleet = UpgradedFleet::of(Release::Second);
    upgrade_controls(&mut fleet);
    assert_behind(&fleet, 0, &[WEB, DB]);
    change_release(&mut fleet, WEB, Release::This);
    fleet.change_everything(0);
    change_release(&mut fleet, DB, Release::This);
    roll_back_node(&mut fleet, 0);
    raise_level(fleet);
}

#[test]
fn control_nodes_are_upgraded_last_and_plain_node_rolls_back() {
    let mut fleet = UpgradedFleet::of(Release::Second);
    change_release(&mut fleet, DB, Release::This);
    fleet.change_everything(0);
    change_release(&mut fleet, WEB, Release::This);
    upgrade_controls(&mut fleet);
    roll_back_node(&mut fleet, WEB);
    raise_level(fleet);
}

/// This release stores nothing that the previous release cannot read, so rollback remains possible.
#[test]
fn previous_release_fleet_upgrades_and_rolls_back_at_its_format_level() {
    upgrade_and_go_back(Release::PREVIOUS, 5);
}

#[test]
fn fifth_release_fleet_upgrades_and_rolls_back_at_its_format_level() {
    upgrade_and_go_back(Release::Fifth, 4);
}

#[test]
fn fourth_release_fleet_upgrades_and_rolls_back_at_its_format_level() {
    upgrade_and_go_back(Release::Fourth, 3);
}

#[test]
fn third_release_fleet_upgrades_and_rolls_back_at_its_format_level() {
    upgrade_and_go_back(Release::Third, 2);
}

fn upgrade_and_go_back(release: Release, level: u64) {
    let mut fleet = UpgradedFleet::of(release);
    change_release(&mut fleet, WEB, Release::This);
    upgrade_controls(&mut fleet);
    change_release(&mut fleet, DB, Release::This);
    fleet.change_everything(2);
    let is_upgraded = |node: &Value| node["release"] == postroad::boot::RELEASE;
    let list = fleet.hosts.until(0, "node list", |list| list["nodes"].as_array().unwrap().iter().all(is_upgraded));
    assert_eq!((list["level"].as_u64(), highest_level(&list)), (Some(level), Some(u64::from(Level::NEWEST.0))));
    for host in [0, DB] {
        change_release(&mut fleet, host, release);
    }
    fleet.elect(0);
    fleet.change_everything(2);
    for host in [0, DB] {
        assert!(!reports_unreadable_data(&fleet.hosts.log(host)), "{}", fleet.hosts.log(host));
    }
    fleet.stop();
}
