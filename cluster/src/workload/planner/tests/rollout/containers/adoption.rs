//! Tests of taking over an existing container (the *original*) and giving it back. The original runs on node 1.

use super::*;
use crate::workload::container::original::{AdoptionState, Original, OriginalContainer, OriginalOrder};

fn original(node: u64) -> Original {
    let container = OriginalContainer { id: "a".repeat(64), service: String::new(), restart_policy: "always".into() };
    Original { node: NodeId(node), name: "shop".to_owned(), containers: vec![container] }
}

fn adopt(name: &str, spec: WorkloadSpec, original: Original) -> WorkloadAction {
    let spec = Box::new(spec);
    let original = Some(Box::new(original));
    let definition = sealed(name.len() as u64);
    WorkloadAction::Define { name: name.parse().unwrap(), spec, changed: None, definition, original }
}

impl Cluster {
    fn adopting(policy: Policy) -> Self {
        let mut cluster = Self::empty(Level(2), 4);
        cluster.apply(adopt("api", spec(policy, &[2, 1, 3]), original(1))).unwrap();
        cluster
    }

    fn adopted(policy: Policy) -> Self {
        let mut cluster = Self::adopting(policy);
        cluster.engines.originals.insert(1, OriginalState::Running);
        cluster.reach(Done, 10);
        cluster
    }

    fn adoption(&self) -> AdoptionState {
        self.record().adoption.as_ref().unwrap().state
    }

    fn code_of(&mut self, order: ReplicaOrder) -> String {
        self.apply(WorkloadAction::Order { name: api(), order }).unwrap_err().code.to_string()
    }
}

// AV-10
#[test]
fn av10_no_other_node_starts_before_the_original_is_taken_over() {
    for policy in [Policy::STRICT, Policy::AVAILABLE, THREE] {
        let mut cluster = Cluster::adopting(policy);
        assert_eq!(cluster.view(1).originals[&api()].order, OriginalOrder::TakeOver);
        assert!(cluster.view(2).originals.is_empty());
        cluster.engines.originals.extend([(1, OriginalState::Waiting), (2, OriginalState::Running)]);
        cluster.apply(WorkloadAction::Drain { node: NodeId(1), is_drained: true }).unwrap();
        cluster.pass(30);
        cluster.silent.insert(1);
        cluster.pass(2_000);
        let lease = &cluster.record().lease;
        assert!(cluster.places() == [1] && !lease.admits(NodeId(2)) && !lease.admits(NodeId(3)), "{lease:?}");
        assert_eq!(cluster.code_of(ReplicaOrder::Restart), "AVAILABILITY_ADOPTION_IN_PROGRESS");

        let before = cluster.starts()[0];
        cluster.apply(WorkloadAction::Drain { node: NodeId(1), is_drained: false }).unwrap();
        cluster.silent.clear();
        cluster.engines.originals.insert(1, OriginalState::Running);
        cluster.reach(Done, 10);
        cluster.pass(100);
        assert_eq!((cluster.starts()[0], cluster.places().len()), (before, policy.replicas as usize));
        assert_eq!(cluster.view(1).originals[&api()].order, OriginalOrder::Keep);
        assert_eq!(cluster.record().lease.admits(NodeId(2)), policy.has_lease());
    }
}

#[test]
fn stop_right_after_adoption_waits_for_the_takeover() {
    let mut cluster = Cluster::adopting(Policy::STRICT);
    cluster.order(ReplicaOrder::Stop);
    cluster.pass(20);
    assert_eq!(cluster.record().lease.wanted, Wanted::OnlyOn(NodeId(1)));
    cluster.engines.originals.insert(1, OriginalState::Running);
    cluster.pass(1);
    assert_eq!((cluster.adoption(), cluster.record().lease.wanted), (AdoptionState::Adopted, Wanted::Stopped));
}

// AV-24, AV-60
#[test]
fn the_original_stays_until_another_node_serves() {
    let mut cluster = Cluster::adopted(Policy::AVAILABLE);
    cluster.silent.extend([2, 3]);
    cluster.pass(20);
    cluster.edit(|spec| spec.program.command[1] = "two".to_owned());
    cluster.pass(400);
    assert_eq!(cluster.programs(), ["one"]);
    cluster.silent.clear();
    cluster.reach(Done, 100);
    assert_eq!((cluster.places(), cluster.programs(), cluster.fewest), (vec![2], vec!["two"], 1));
    cluster.edit(|spec| spec.on = vec![NodeId(2), NodeId(3)]);
    cluster.pass(5);
    assert_eq!(
        cluster.view(1).originals[&api()].order,
        OriginalOrder::Keep,
        "the node should keep the original stopped"
    );
}

#[test]
fn nothing_else_runs_while_the_original_is_given_back() {
    for policy in [Policy::STRICT, THREE] {
        let mut cluster = Cluster::adopted(policy);
        for _ in 0..2 {
            cluster.apply(WorkloadAction::GiveBack { name: api() }).unwrap();
            cluster.pass(100);
        }
        assert_eq!(cluster.view(1).originals[&api()].order, OriginalOrder::GiveBack { starts: true });
        assert!(!cluster.record().lease.admits(NodeId(2)));
        for order in [ReplicaOrder::Stop, ReplicaOrder::MoveTo(NodeId(2))] {
            assert_eq!(cluster.code_of(order), "AVAILABILITY_DISABLE_IN_PROGRESS");
        }
        cluster.engines.originals.insert(1, OriginalState::GivenBack);
        cluster.pass(1);
        assert_eq!(cluster.records, WorkloadRecords::default(), "the definition should be removed too");
    }
}

#[test]
fn the_lease_is_closed_before_the_original_starts_again() {
    let mut cluster = Cluster::empty(Level(2), 3);
    cluster.apply(adopt("api", spec(Policy::STRICT, &[]), original(2))).unwrap();
    cluster.engines.originals.insert(2, OriginalState::Stopped);
    cluster.reach(Done, 40);
    cluster.apply(WorkloadAction::GiveBack { name: api() }).unwrap();
    // The voters keep supporting node 1, which is unreachable.
    cluster.silent.insert(1);
    cluster.pass(100);
    assert_eq!(cluster.adoption(), AdoptionState::Closing);
    assert_eq!(cluster.view(2).originals[&api()].order, OriginalOrder::Keep);
}

#[test]
fn rejects_invalid_adoptions() {
    let mut cluster = Cluster::adopting(Policy::STRICT);
    let with = |change: fn(&mut OriginalContainer)| {
        let mut original = original(3);
        change(&mut original.containers[0]);
        original
    };
    for (on, original, code) in [
        (&[2_u64, 3][..], original(4), code::AVAILABILITY_NODE_NOT_LISTED),
        (&[], original(1), code::NAME_TAKEN),
        (&[], Original { containers: Vec::new(), ..original(3) }, code::WORKLOAD_INVALID),
        (&[], Original { name: "..".to_owned(), ..original(3) }, code::WORKLOAD_INVALID),
        (&[], with(|container| container.id = "../images".to_owned()), code::WORKLOAD_INVALID),
        (&[], with(|container| container.restart_policy = "always:1".to_owned()), code::WORKLOAD_INVALID),
    ] {
        let refusal = cluster.apply(adopt("other", spec(Policy::STRICT, on), original)).unwrap_err();
        assert_eq!(refusal.code, code, "{refusal}");
    }
    let retries = with(|container| container.restart_policy = "on-failure:3".to_owned());
    cluster.apply(adopt("other", spec(Policy::STRICT, &[]), retries)).unwrap();
}
