//! Tests of bad versions that still pass their health check, and of hosts on which a good version cannot run.

use RolloutState::{Done, Proving, RollbackFailed, RolledBack};

use super::*;
use crate::workload::{
    health::check_plan::{CheckSpec, Probe},
    rollout::RestartState,
    routing::answers::{Tally, TrialReport},
};

const SURGE: Policy = Policy { max_surge: 1, ..THREE };

impl Cluster {
    fn proven_at(level: u8, nodes: u64, policy: Policy) -> Self {
        let mut cluster = Self::new(Level(level), nodes, policy, "one");
        cluster.reach(Done, 70);
        cluster
    }

    /// The number of replicas that have been running since this second or earlier.
    fn older_than(&self, second: u64) -> usize {
        self.running.values().filter(|(_, since)| *since <= second).count()
    }

    fn pass_requests_on(&mut self, addresses: &str) {
        self.edit(|spec| spec.consumers = [(NodeId(4), addresses.to_owned())].into());
    }

    /// The port that must be the replica's own on node 1.
    fn own_port(&self) -> Option<u16> {
        Workload::view(&self.records, NodeId(1), &self.info).placements[&api()].replica.host_port
    }

    /// The origin that the check on node 1 uses.
    fn origin(&self) -> Option<String> {
        let view = Workload::view(&self.records, NodeId(1), &self.info);
        let Probe::Http(check) = view.placements[&api()].replica.check.clone()?.probe else { return None };
        check.origin
    }
}

#[test]
fn a_restart_tries_one_replica_and_halts_if_that_fails() {
    for (policy, spared) in
        [(THREE, 2), (Policy { max_unavailable: 2, ..THREE }, 2), (SURGE, 3), (Policy::AVAILABLE, 1)]
    {
        let mut cluster = Cluster::proven_at(3, 5, policy);
        let began = cluster.fleet.now;
        let wanted = policy.replicas as usize;
        cluster.spoiled = Some(began);
        for _ in 0..3 {
            cluster.order(ReplicaOrder::Restart);
            cluster.pass(400);
            cluster.elect();
            cluster.pass(20);
            assert!(matches!(cluster.record().restart_state(), Some(RestartState::Halted(_))), "{policy:?}");
            assert_eq!(cluster.older_than(began), spared, "{policy:?}");
        }
        assert!(policy.surge() == 0 || cluster.running.len() == wanted, "the failed extra replica is gone");

        cluster.spoiled = None;
        cluster.order(ReplicaOrder::Restart);
        cluster.pass(10);
        assert_eq!(cluster.older_than(began), spared, "{policy:?}");
        cluster.pass(25);
        let found = (cluster.older_than(began), cluster.running.len(), cluster.record().restart_state());
        assert_eq!(found, (0, wanted, None), "{policy:?}");
    }
}

#[test]
fn below_level_3_a_restart_has_no_trial() {
    let mut cluster = Cluster::proven_at(2, 3, THREE);
    let began = cluster.fleet.now;
    cluster.order(ReplicaOrder::Restart);
    assert_eq!(cluster.record().history.restart, None);
    cluster.pass(9);
    assert_eq!(cluster.older_than(began), 0);
}

#[test]
fn failed_rollback_is_not_the_fallback_of_the_next_rollout() {
    for (level, is_on_trial, expected) in [(2, false, 1), (3, false, 2), (3, true, 2)] {
        for policy in [THREE, Policy::STRICT] {
            let mut cluster = Cluster::proven_at(level, 3, policy);
            cluster.set("two");
            cluster.reach(Done, 90);
            if is_on_trial {
                cluster.set("three");
                cluster.pass(5);
            }
            cluster.broken.extend((1..=3).map(|node| ("one", node)));
            cluster.roll_back(1).unwrap();
            cluster.reach(RollbackFailed, 10);
            cluster.set("crash");
            assert_eq!(cluster.rollout().fallback, Some(expected), "{level} {policy:?}");
            cluster.reach(if expected == 2 { RolledBack } else { RollbackFailed }, 20);
        }
    }
}

#[test]
fn health_check_keeps_its_proven_origin_while_the_workload_has_that_address() {
    for (addresses, expected) in [
        ("http://* http://a.org/shop https://b.org", Some("https://b.org")),
        ("https://*.a.org http://a.org", Some("http://a.org")),
        ("https://*.a.org", Some("https://127.0.0.1")),
        ("http://*", None),
        ("127.0.0.1:81", None),
    ] {
        let mut cluster = Cluster::new(Level(3), 4, THREE, "one");
        cluster.edit(|spec| spec.health = Some("/up".to_owned()));
        cluster.pass_requests_on(addresses);
        cluster.reach(Done, 70);
        assert_eq!(cluster.origin().as_deref(), expected, "{addresses}");
        cluster.edit(|spec| _ = spec.consumers.insert(NodeId(3), "https://c.org".to_owned()));
        assert_eq!(cluster.origin().as_deref(), expected, "{addresses}");
        cluster.pass_requests_on("https://c.org");
        assert_eq!(cluster.origin().as_deref(), expected.map(|_| "https://c.org"), "{addresses}");
    }
}

#[test]
fn health_check_from_before_level_3_is_unchanged_until_edited() {
    let mut cluster = Cluster::new(Level(2), 4, THREE, "one");
    cluster.edit(|spec| spec.health = Some("/up".to_owned()));
    cluster.pass_requests_on("https://a.org");
    cluster.reach(Done, 70);
    let spec = Box::new(WorkloadSpec { health: Some("http://b.org/up".to_owned()), ..cluster.record().spec.clone() });
    let with_url = WorkloadAction::Put { name: api(), spec, changed: Some(cluster.record().changed) };
    assert_eq!(cluster.apply(with_url).unwrap_err().code, code::LEVEL_TOO_LOW);
    cluster.info.level = Level(3);
    cluster.set("two");
    cluster.reach(Done, 90);
    assert_eq!((cluster.origin(), cluster.own_port()), (None, None));
    for (health, expected) in [("/ready", "https://a.org"), ("http://b.org/up", "http://b.org")] {
        cluster.edit(|spec| spec.health = Some(health.to_owned()));
        cluster.reach(Done, 90);
        assert_eq!((cluster.origin().as_deref(), cluster.own_port()), (Some(expected), Some(80)));
    }
}

#[test]
fn replica_must_own_its_port_unless_its_check_cannot_fail() {
    for (program, expected) in [("/usr/bin/redis-cli", Some(80)), ("/bin/true", None), ("/usr/bin/true", None)] {
        let mut cluster = Cluster::proven_at(3, 3, THREE);
        let check = CheckSpec { command: Some(vec![program.to_owned()]), ..CheckSpec::default() };
        cluster.edit(|spec| spec.check = Some(check));
        cluster.reach(Done, 90);
        assert_eq!(cluster.own_port(), expected, "{program}");
    }
}

#[test]
fn trial_fails_only_on_ingress_reports_of_errors_from_the_new_replica() {
    for policy in [THREE, Policy::AVAILABLE, Policy::STRICT] {
        let mut cluster = Cluster::proven_at(3, 5, policy);
        cluster.pass_requests_on("http://a.org");
        let earlier = cluster.rollout().entry;
        cluster.set("two");
        cluster.pass(10);
        let entry = Workload::view(&cluster.records, NodeId(4), &cluster.info).trials[&api()].entry;
        for (node, entry, age, fails) in
            [(5, entry, 0, false), (4, earlier, 0, false), (4, entry, 30_000, false), (4, entry, 0, true)]
        {
            let spans = vec![(age, Tally { all: 20, errors: 20 })];
            cluster.answers = [(node, TrialReport { entry, spans, ..TrialReport::default() })].into();
            cluster.pass(2);
            assert_eq!(cluster.rollout().state != Proving, fails, "{policy:?}");
        }
        cluster.reach(RolledBack, 10);
        assert!(Workload::view(&cluster.records, NodeId(4), &cluster.info).trials.is_empty());
    }
}

#[test]
fn replicas_that_cannot_start_move_while_none_serves() {
    for policy in [Policy::AVAILABLE, Policy { replicas: 2, ..THREE }] {
        let mut cluster = Cluster::proven_at(2, 4, policy);
        let before: Vec<u64> = cluster.running.keys().copied().collect();
        cluster.broken.extend(before.iter().map(|node| ("one", *node)));
        cluster.pass(9);
        assert!(cluster.running.keys().eq(&before), "a brief failure must not move replicas");
        cluster.pass(11);
        assert_eq!(cluster.running.len(), before.len(), "{policy:?}");
        assert!(before.iter().all(|node| !cluster.running.contains_key(node)), "{policy:?}");
    }
}

#[test]
fn program_that_fails_everywhere_rarely_moves_and_keeps_its_spares() {
    let mut cluster = Cluster::proven_at(2, 3, Policy::AVAILABLE);
    cluster.broken.extend((1..=3).map(|node| ("one", node)));
    let before = cluster.info.version.0;
    cluster.pass(1_000);
    assert!(cluster.info.version.0 - before < 40, "{} entries", cluster.info.version.0 - before);
    cluster.broken.clear();
    cluster.pass(5);
    cluster.silent.extend(cluster.running.keys());
    cluster.pass(20);
    assert!(cluster.running.keys().any(|node| !cluster.silent.contains(node)));
}

#[test]
fn slow_replica_keeps_running_while_a_second_one_is_tried() {
    let mut cluster = Cluster::new(Level(2), 5, Policy::AVAILABLE, "deaf");
    cluster.pass(5);
    let began = cluster.fleet.now;
    cluster.pass(2_000);
    assert_eq!((cluster.running.len(), cluster.older_than(began)), (2, 1));
}
