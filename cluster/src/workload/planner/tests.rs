//! Table-driven tests of the planner: given the nodes' reports, which changes it proposes.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::time::WallTime;

use super::*;
use crate::{
    failure_domain::FailureDomain,
    id::Version,
    workload::{
        change::Change,
        lease::{Epoch, LeasePolicy, VoterId, Wanted},
        record::{FailoverSpeed, WorkloadSpec},
        revision::History,
        view::{ReplicaReport, RunningReport, VoteReport},
    },
};

mod placements;
mod precedence;
mod rollout;
mod room;
mod voter_moves;

/// A cluster whose first nodes are relays, and whose nodes all run workloads.
struct Fleet {
    planner: Planner,
    now: u64,
    /// The relays that report to the leader but that the holder cannot reach.
    unreached: Vec<u64>,
}

fn api() -> Name {
    "api".parse().unwrap()
}

fn workload(voters: impl IntoIterator<Item = u64>) -> WorkloadRecord {
    let voters: BTreeSet<VoterId> = voters.into_iter().map(VoterId).collect();
    let lease = LeasePolicy {
        revision: 1,
        terms: FailoverSpeed::Fast.terms(),
        voters: voters.clone(),
        voters_version: 1,
        candidates: vec![NodeId(1), NodeId(2)],
        wanted: Wanted::Running,
    };
    WorkloadRecord {
        spec: WorkloadSpec { on: vec![NodeId(1), NodeId(2)], ..WorkloadSpec::default() },
        made: WallTime(0),
        added: Version(1),
        changed: Version(1),
        replica_version: Version(1),
        links_version: Version(1),
        lease,
        former_voters: voters,
        stopped: None,
        placements: BTreeMap::new(),
        history: History::default(),
        standbys: Vec::new(),
        spares: crate::workload::spare::Spares::default(),
        unleased: None,
        ownership: None,
        backups: Box::default(),
        restores: Box::default(),
        predecessor: None,
        avoids_loopback_by_default: false,
        has_container_stop_timeout: false,
        drained_hosts: Vec::new(),
        moves_to: None,
        adoption: None,
        reloaded: Version(0),
    }
}

impl Fleet {
    fn new(relays: u64, nodes: u64, record: WorkloadRecord) -> Self {
        let facts = |node| NodeFacts { may_run: true, may_vote: node <= relays, ..NodeFacts::default() };
        let nodes = (1..=nodes).map(|node| (NodeId(node), facts(node))).collect();
        let agreed = Agreed { workloads: [(api(), record)].into(), nodes, ..Agreed::default() };
        let mut fleet = Self { planner: Planner::default(), now: 0, unreached: Vec::new() };
        fleet.on(Event::StateChanged { agreed: Box::new(agreed) });
        fleet.on(Event::LeadershipChanged { term: Some(1) });
        fleet
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        let now = MonotonicTime(self.now * 1_000_000_000);
        self.planner.on(Turn { now, ..Turn::default() }, event, &mut effects);
        effects
    }

    fn record(&mut self) -> &mut WorkloadRecord {
        self.planner.agreed.workloads.get_mut(&api()).unwrap()
    }

    /// Sends a report from every node except `silent`. Relays report that they support `holder`, which runs the
    /// replica.
    fn report(&mut self, silent: &[u64], holder: u64, left: Duration) {
        let revision = self.record().lease.revision;
        for node in self.planner.agreed.nodes.keys().copied().collect::<Vec<_>>() {
            let running = RunningReport { epoch: Epoch(1), since: WallTime(0), gap: None };
            let runs = node.0 == holder && !left.is_zero();
            let replica = ReplicaReport { running: runs.then_some(running), failure: None };
            let left = if self.unreached.contains(&node.0) { Duration::ZERO } else { left };
            let vote = VoteReport { revision, holder: Some(NodeId(holder)), left };
            let report = WorkloadReport {
                is_host: true,
                replicas: [(api(), replica)].into(),
                votes: [(api(), vote)].into(),
                ..WorkloadReport::default()
            };
            if !silent.contains(&node.0) {
                self.on(Event::Reported { from: node, report });
            }
        }
    }

    /// Returns the change proposed in the next round.
    fn plan(&mut self) -> Option<Change> {
        let effects = self.on(Event::PlanTimer);
        self.on(Event::ProposalDone);
        let Some(Effect::Propose { steps }) = effects.last() else { return None };
        steps.get(&api()).map(|step| step.change.clone())
    }

    /// Returns the change proposed after `seconds`, during which every node except `silent` reports.
    fn after(&mut self, seconds: u64, silent: &[u64], holder: u64, left: Duration) -> Option<Change> {
        for _ in 0..seconds {
            self.now += 1;
            self.report(silent, holder, left);
            let change = self.plan();
            if change.is_some() {
                return change;
            }
        }
        None
    }
}

const HELD: Duration = Duration::from_secs(8);

#[test]
fn healthy_workload_needs_no_changes() {
    assert_eq!(Fleet::new(3, 4, workload(1..=3)).after(1_000, &[], 1, HELD), None);
    assert_eq!(Fleet::new(3, 4, workload(1..=3)).after(1_000, &[3], 1, HELD), None, "there is no other relay");
}

#[test]
fn voters_change_one_at_a_time_after_a_safe_delay() {
    // Another relay takes the place of an unreachable one.
    let mut fleet = Fleet::new(4, 4, workload(1..=3));
    assert_eq!(fleet.after(599, &[3], 1, HELD), None);
    assert_eq!(fleet.after(2, &[3], 1, HELD), Some(Change::VoterAdded(VoterId(4))));
    let record = fleet.record();
    record.lease.voters.insert(VoterId(4));
    record.lease.revision = 2;
    assert_eq!(fleet.after(41, &[3], 1, HELD), None, "earlier promises may still be valid");
    assert_eq!(fleet.after(2, &[3], 1, HELD), Some(Change::VoterRemoved(VoterId(3))));

    // A draining relay is replaced immediately, and with five relays, all of them vote.
    let mut fleet = Fleet::new(4, 4, workload(1..=3));
    fleet.planner.agreed.nodes.get_mut(&NodeId(1)).unwrap().may_vote = false;
    assert_eq!(fleet.after(60, &[], 2, HELD), Some(Change::VoterAdded(VoterId(4))));
    let mut fleet = Fleet::new(5, 5, workload(1..=3));
    assert_eq!(fleet.after(60, &[], 1, HELD), Some(Change::VoterAdded(VoterId(4))));
}

#[test]
fn nothing_changes_while_the_holder_cannot_reach_the_control_plane() {
    let mut fleet = Fleet::new(5, 5, workload(1..=3));
    assert_eq!(fleet.after(2_000, &[2], 2, HELD), None);
}

// The workload fails back once the first node has been healthy for long enough, and does not fail back again soon.
#[test]
fn workload_fails_back_to_the_preferred_node() {
    let mut record = workload(1..=3);
    record.spec.policy.failback_delay_seconds = Some(300);
    let mut fleet = Fleet::new(3, 3, record.clone());
    assert_eq!(fleet.after(1_000, &[], 1, HELD), None, "the workload is already on the preferred node");
    assert_eq!(fleet.after(290, &[1], 2, HELD), None);
    assert_eq!(fleet.after(300, &[], 2, HELD), None, "the node has only just returned");
    assert_eq!(fleet.after(2, &[], 2, HELD), Some(Change::Returned(NodeId(1))));
    assert_eq!(fleet.after(1_700, &[], 2, HELD), None, "failback to a flapping node should be delayed");
    assert_eq!(fleet.after(101, &[], 2, HELD), Some(Change::Returned(NodeId(1))));

    // A node that has just died is not considered healthy.
    record.spec.policy.failback_delay_seconds = Some(0);
    let mut fleet = Fleet::new(3, 3, record.clone());
    assert_eq!(fleet.after(100, &[], 1, HELD), None);
    assert_eq!(fleet.after(100, &[1], 2, HELD), None);
    assert_eq!(fleet.after(17, &[], 2, HELD), Some(Change::Returned(NodeId(1))));
    record.spec.policy.failback_delay_seconds = Some(300);

    // A flapping node is never healthy for long enough, no matter how quickly it returns.
    for away in [8, 16] {
        let mut fleet = Fleet::new(3, 3, record.clone());
        for _ in 0..50 {
            assert_eq!(fleet.after(100, &[], 2, HELD), None);
            assert_eq!(fleet.after(away, &[1], 2, HELD), None);
        }
    }
}

// A new leader restarts the delay, and a failed failback is retried as soon as the operator requests it.
#[test]
fn failed_failback_is_retried() {
    let mut fleet = Fleet::new(3, 3, workload(1..=3));
    fleet.record().spec.policy.failback_delay_seconds = Some(60);
    assert_eq!(fleet.after(50, &[], 2, HELD), None);
    fleet.on(Event::LeadershipChanged { term: Some(2) });
    assert_eq!(fleet.after(60, &[], 2, HELD), None);
    assert_eq!(fleet.after(2, &[], 2, HELD), Some(Change::Returned(NodeId(1))));
    let mut agreed = Box::new(fleet.planner.agreed.clone());
    fleet.on(Event::StateChanged { agreed: agreed.clone() });
    assert_eq!(fleet.after(100, &[], 2, HELD), None);
    agreed.workloads.get_mut(&api()).unwrap().changed = Version(2);
    fleet.on(Event::StateChanged { agreed });
    assert_eq!(fleet.after(1, &[], 2, HELD), Some(Change::Returned(NodeId(1))));
}

#[test]
fn workload_without_a_node_list_may_run_on_any_node() {
    let mut record = workload(1..=3);
    record.spec.on.clear();
    record.lease.candidates.clear();
    let all = || (1..=4).map(NodeId).collect::<Vec<_>>();
    let mut fleet = Fleet::new(3, 4, record);
    assert_eq!(fleet.after(5, &[], 9, Duration::ZERO), Some(Change::Candidates(all())));
    fleet.record().lease.candidates = all();
    assert_eq!(fleet.after(590, &[4], 1, HELD), None);
    assert_eq!(fleet.after(20, &[4], 1, HELD), Some(Change::Candidates(all()[..3].to_vec())));
    // A workload that has just received its lease does not wait for more candidates.
    fleet.record().lease.candidates.truncate(1);
    assert!(matches!(fleet.after(2, &[], 1, HELD), Some(Change::Candidates(candidates)) if candidates.len() == 4));
}

#[test]
fn voters_confirm_a_stop_and_a_targeted_start_falls_back_to_any_node() {
    let mut fleet = Fleet::new(3, 4, workload(1..=3));
    fleet.record().lease.wanted = Wanted::Stopped;
    assert_eq!(fleet.after(100, &[], 1, HELD), None, "the replica is still running");
    assert_eq!(fleet.after(20, &[2, 3], 1, Duration::ZERO), None, "the unreachable voters may have made promises");
    assert_eq!(fleet.after(20, &[3], 1, Duration::ZERO), Some(Change::StopProved { last: Some(NodeId(1)) }));

    let mut fleet = Fleet::new(3, 4, workload(1..=3));
    fleet.record().lease.wanted = Wanted::OnlyOn(NodeId(2));
    assert_eq!(fleet.after(100, &[], 1, HELD), None, "the last replica is still stopping");
    assert_eq!(fleet.after(12, &[], 1, Duration::ZERO), None);
    assert_eq!(
        fleet.after(1, &[], 1, Duration::ZERO),
        Some(Change::AnyNode),
        "the replica did not start on the target node"
    );
    let mut fleet = Fleet::new(3, 4, workload(1..=3));
    fleet.record().lease.wanted = Wanted::OnlyOn(NodeId(2));
    assert_eq!(fleet.after(1, &[], 2, HELD), Some(Change::AnyNode));
}

// No matter how often the preferred node fails, its workload moves at most four times an hour. AV-23, with
// `failed_failback_is_retried` and `workload_fails_back_to_the_preferred_node`.
#[test]
fn flapping_node_causes_few_moves_at_any_fault_period() {
    for period in [30, 50, 130, 600, 1_000] {
        let mut fleet = Fleet::new(3, 3, workload(1..=3));
        fleet.record().spec.policy.failback_delay_seconds = Some(0);
        let mut holder = 2;
        let mut moves = 0;
        for second in 0..3_600 {
            let before = holder;
            if second % period < 10 {
                holder = 2;
                fleet.after(1, &[1], holder, HELD);
            } else if fleet.after(1, &[], holder, HELD) == Some(Change::Returned(NodeId(1))) {
                holder = 1;
            }
            moves += u32::from(holder != before);
        }
        assert!((1..=4).contains(&moves), "{moves} moves with a fault every {period} s");
    }
}
