//! Tests of secrets in the replicated state: which nodes see them, which versions are kept, and what is rejected.

use super::*;
use crate::{
    id::SecretKeyId,
    workload::{
        Workload,
        change::{self, RolloutStep, Step},
        record::WorkloadRecord,
        report::ReplicaFailure,
        rollout::FailureKind,
        secret::{
            Ciphertext, Sealed, SecretAction, SecretTarget, SecretUse,
            limits::{BYTES_OF_ALL_MAX, OVERHEAD_BYTES, VALUE_BYTES_MAX},
        },
    },
};

fn of_workloads(action: WorkloadAction) -> Action {
    Action::Capability(action.into())
}

fn of_secrets(action: SecretAction) -> Action {
    of_workloads(WorkloadAction::Secret(action))
}

/// Sets a value of `bytes` bytes, encrypted with the key ID `key`.
fn set(secret: &str, key: u64, bytes: usize, is_text: bool) -> Action {
    let sealed = Sealed { key: SecretKeyId(key), ciphertext: Ciphertext(vec![7; bytes + OVERHEAD_BYTES]) };
    of_secrets(SecretAction::Set { name: name(secret), sealed, is_text })
}

fn variable(text: &str) -> SecretTarget {
    SecretTarget::Variable(text.to_owned())
}

fn file(text: &str) -> SecretTarget {
    SecretTarget::File(text.to_owned())
}

/// A workload on node 3, reached from node 4, that uses the secret `db` in these ways.
fn user(port: u16, targets: &[SecretTarget]) -> Box<WorkloadSpec> {
    let mut spec = workload(port, &[3], &[(4, &format!("127.0.0.1:1{port}"))]);
    spec.program.secrets = targets.iter().map(|target| SecretUse::newest(name("db"), target.clone())).collect();
    spec
}

impl Fleet {
    /// A fleet with the workload `api`, whose revision was proven with the value under key 1.
    fn with_secret() -> Self {
        let mut fleet = Self::with_workloads();
        fleet.done(set("db", 1, 8, true));
        // With a lease, its node sees it although no leader has placed it.
        let newest = core::mem::replace(&mut fleet.state.level, Level(2));
        fleet.done(workload_add("api", user(80, &[variable("PASSWORD")])));
        fleet.state.level = newest;
        fleet.finish_rollout();
        fleet
    }

    fn api(&self) -> &WorkloadRecord {
        &self.state.workloads.workloads[&name("api")]
    }

    fn rollout_step(&mut self, step: RolloutStep) {
        let step = Step { revision: self.api().lease.revision, change: change::Change::Rollout(step) };
        self.done(of_workloads(WorkloadAction::Plan { steps: [(name("api"), step)].into() }));
    }

    fn finish_rollout(&mut self) {
        self.rollout_step(RolloutStep::Proven(self.api().history.current));
        self.rollout_step(RolloutStep::Finished);
    }

    fn keys_seen_by(&self, node: u64) -> Vec<u64> {
        let view = Workload::view(&self.state.workloads, NodeId(node), &self.state);
        view.secrets.values().map(|sealed| sealed.key.0).collect()
    }

    fn keys_kept(&self) -> Vec<u64> {
        self.state.workloads.secrets.versions().map(|version| version.sealed.key.0).collect()
    }
}

#[test]
fn only_a_node_that_may_run_the_workload_sees_its_secret() {
    let mut fleet = Fleet::with_secret();
    fleet.done(set("unused", 2, 8, true));
    assert_eq!(fleet.keys_seen_by(3), [1]);
    // The voters, the consumer and the operator.
    for node in [1, 2, 6, 4, 5] {
        assert_eq!(fleet.keys_seen_by(node), [0; 0], "node {node}");
    }
    let spec = Box::new(WorkloadSpec { on: vec![NodeId(2)], ..fleet.api().spec.clone() });
    fleet.done(of_workloads(WorkloadAction::Put { name: name("api"), spec, changed: Some(fleet.api().changed) }));
    assert_eq!((fleet.keys_seen_by(2), fleet.keys_seen_by(3)), (vec![1], vec![]));
    assert_eq!(codec::decode::<ClusterState>(&codec::encode(&fleet.state)).as_ref(), Ok(&fleet.state));
}

#[test]
fn new_secret_value_starts_a_rollout_and_rollback_restores_the_old_value() {
    let mut fleet = Fleet::with_secret();
    fleet.done(set("db", 2, 8, true));
    let version = fleet.state.version;
    assert!(fleet.api().history.rollout_of(version).is_some_and(|rollout| rollout.state.is_under_way()));
    assert_eq!((fleet.keys_seen_by(3), fleet.keys_kept()), (vec![2], vec![1, 2]));
    let again = of_secrets(SecretAction::Reapply { name: name("db"), version });
    assert_eq!(fleet.done(again.clone()), Outcome::Done { version }, "the workload already has this value");

    let failure = Box::new(ReplicaFailure { version, reason: "it exited".to_owned(), ..ReplicaFailure::default() });
    fleet.rollout_step(RolloutStep::ReplicaFailed { node: NodeId(3), failure });
    assert_eq!(fleet.keys_seen_by(3), [1]);
    fleet.done(again.clone());
    assert_eq!(fleet.keys_seen_by(3), [2], "a rolled-back value should be retried");

    // However many values fail to be proven, the one that a rollback returns to stays.
    for key in 3..9 {
        fleet.done(set("db", key, 8, true));
    }
    assert_eq!(fleet.keys_kept(), [1, 6, 7, 8]);
    assert_eq!(fleet.code(again), code::VERSION_CHANGED);
}

#[test]
fn stalled_rollout_with_output_is_still_reported_as_stalled() {
    let mut fleet = Fleet::with_secret();
    fleet.done(set("db", 2, 8, true));
    let output = vec!["waiting for db".to_owned()];
    let failure = Box::new(ReplicaFailure { reason: "no progress".to_owned(), output, ..ReplicaFailure::default() });
    fleet.rollout_step(RolloutStep::ReplicaStalled { node: NodeId(3), failure });
    let rollout = fleet.api().history.rollouts.last().unwrap();
    assert_eq!((rollout.failures[0].kind, rollout.output.as_str()), (FailureKind::Stalled, "waiting for db"));
    assert_eq!(fleet.keys_seen_by(3), [1]);
}

#[test]
fn undoing_a_rotation_requires_the_earlier_value() {
    let mut fleet = Fleet::with_secret();
    for key in 2..=4 {
        fleet.done(set("db", key, 8, true));
        fleet.finish_rollout();
    }
    assert_eq!(fleet.keys_kept(), [2, 3, 4]);
    let rollback = |revision| of_workloads(WorkloadAction::Rollback { name: name("api"), revision });
    assert_eq!(fleet.code(rollback(1)), code::SECRET_UNKNOWN);
    fleet.done(rollback(2));
    assert_eq!(fleet.keys_seen_by(3), [2]);
}

impl Fleet {
    /// Deploys another program, and returns its command.
    fn deploy(&mut self, argument: &str) -> Vec<String> {
        let mut spec = Box::new(self.api().spec.clone());
        spec.program.command.push(argument.to_owned());
        self.done(of_workloads(WorkloadAction::Put { name: name("api"), spec, changed: Some(self.api().changed) }));
        self.finish_rollout();
        self.api().spec.program.command.clone()
    }

    fn rotate(&mut self, key: u64) {
        self.done(set("db", key, 8, true));
        self.finish_rollout();
    }

    /// Rolls back, and returns the current revision, whether it is proven, and the key of its secret.
    fn roll_back(&mut self, revision: u32) -> (u32, bool, u64) {
        self.done(of_workloads(WorkloadAction::Rollback { name: name("api"), revision }));
        let history = &self.api().history;
        let value = self.state.workloads.secrets.of(&self.api().spec.program.secrets[0]).unwrap();
        (history.current, history.is_proven(history.current), value.sealed.key.0)
    }
}

#[test]
fn manual_rollback_keeps_the_current_secret_unless_it_only_undoes_the_rotation() {
    // Revision 1 has key 1. Each step adds a revision: `d` deploys, and `r` rotates to the key of that number.
    for (steps, target, expected) in [
        ("dr", 1, (4, false, 3)),
        ("rd", 1, (2, true, 2)),
        ("drd", 2, (3, true, 3)),
        ("drrrr", 1, (7, false, 6)),
        ("dr", 2, (2, true, 1)),
        ("rr", 1, (1, true, 1)),
        ("d", 1, (1, true, 1)),
    ] {
        let mut fleet = Fleet::with_secret();
        for (number, step) in (2..).zip(steps.chars()) {
            if step == 'r' {
                fleet.rotate(number);
            } else {
                fleet.deploy("next");
            }
        }
        let command = fleet.api().history.revision(target).unwrap().template.program.command.clone();
        assert_eq!(fleet.roll_back(target), expected, "{steps} {target}");
        assert_eq!(fleet.api().spec.program.command, command, "{steps} {target}");
        assert_eq!(fleet.roll_back(target), expected, "{steps} {target}, repeated");
        fleet.finish_rollout();
        assert_eq!(fleet.roll_back(target), (expected.0, true, expected.2), "{steps} {target}, repeated later");
    }
}

#[test]
fn rollback_with_current_secrets_has_a_trial_but_runs_no_migration() {
    let mut fleet = Fleet::with_secret();
    let command = fleet.deploy("next");
    fleet.rotate(2);
    let spec = Box::new(WorkloadSpec { before_rollout: vec!["/srv/migrate".to_owned()], ..fleet.api().spec.clone() });
    fleet.done(of_workloads(WorkloadAction::Put { name: name("api"), spec, changed: Some(fleet.api().changed) }));
    assert_eq!(fleet.roll_back(1), (4, false, 2));
    assert!(!fleet.api().is_command_due() && fleet.api().spec.before_rollout == ["/srv/migrate"]);

    let version = fleet.state.version;
    let failure = Box::new(ReplicaFailure { version, reason: "it exited".to_owned(), ..ReplicaFailure::default() });
    fleet.rollout_step(RolloutStep::ReplicaFailed { node: NodeId(3), failure });
    assert_eq!((fleet.api().history.current, fleet.keys_seen_by(3)), (3, vec![2]));
    assert_eq!(fleet.api().spec.program.command, command);
}

#[test]
fn rollback_gives_the_newest_value_of_a_secret_that_the_workload_had_dropped() {
    let mut fleet = Fleet::with_secret();
    let changed = Some(fleet.api().changed);
    fleet.done(of_workloads(WorkloadAction::Put { name: name("api"), spec: user(80, &[]), changed }));
    fleet.finish_rollout();
    fleet.done(set("db", 2, 8, true));
    assert_eq!(fleet.roll_back(1), (3, false, 2));
}

#[test]
fn stepping_back_through_programs_skips_a_rotation() {
    let mut fleet = Fleet::with_secret();
    fleet.deploy("second");
    fleet.rotate(2);
    fleet.deploy("third");
    let default = |fleet: &Fleet| fleet.state.workloads.default_rollback(fleet.api(), &fleet.state);
    assert_eq!(default(&fleet), Some(3));
    fleet.roll_back(3);
    assert_eq!(default(&fleet), Some(1));
}

#[test]
fn level_5_applies_a_rollback_with_the_earlier_value() {
    let mut fleet = Fleet::with_secret();
    fleet.state.level = Level(5);
    fleet.deploy("next");
    fleet.rotate(2);
    assert_eq!(fleet.roll_back(1), (1, true, 1));
}

#[test]
fn a_secret_is_removed_only_when_no_replica_can_need_it() {
    let mut fleet = Fleet::with_secret();
    let remove = of_secrets(SecretAction::Remove { name: name("db") });
    assert_eq!(fleet.code(remove.clone()), code::SECRET_IN_USE);
    let changed = Some(fleet.api().changed);
    fleet.done(of_workloads(WorkloadAction::Put { name: name("api"), spec: user(80, &[]), changed }));
    assert_eq!(fleet.code(remove.clone()), code::SECRET_IN_USE, "a rollback would need the secret");
    fleet.finish_rollout();
    fleet.done(remove.clone());
    assert_eq!((fleet.code(remove), fleet.keys_kept()), (code::SECRET_UNKNOWN, vec![]));
}

#[test]
fn unknown_secret_lists_the_most_similar_names_first() {
    let mut fleet = Fleet::with_workloads();
    for (key, secret) in (1..).zip(["a", "b", "c", "db-password"]) {
        fleet.done(set(secret, key, 8, true));
    }
    let refusal = fleet.state.workloads.secrets.newest(&name("db-pasword")).unwrap_err();
    assert!(refusal.hint.contains("(db-password, a, b and 1 more)"), "{refusal}");
}

#[test]
fn rejects_invalid_secret_values_and_targets() {
    let mut fleet = Fleet::with_workloads();
    assert_eq!(fleet.code(workload_add("files", user(81, &[file("db")]))), code::SECRET_UNKNOWN);
    for bytes in [0, VALUE_BYTES_MAX + 1] {
        assert_eq!(fleet.code(set("db", 1, bytes, true)), code::SECRET_INVALID);
    }
    fleet.done(set("db", 1, 8, true));
    for targets in [
        vec![file("../db")],
        vec![file("..")],
        vec![file("")],
        vec![variable("1A")],
        vec![variable("A=B")],
        vec![file("db"), file("db")],
        vec![file("db"), variable("CREDENTIALS_DIRECTORY")],
    ] {
        assert_eq!(fleet.code(workload_add("files", user(81, &targets))), code::SECRET_INVALID, "{targets:?}");
    }
    // The first workload could take a binary value. Since the second cannot, neither gets it.
    fleet.done(workload_add("files", user(81, &[file("tls.key")])));
    fleet.done(workload_add("variables", user(82, &[variable("KEY")])));
    assert_eq!(fleet.code(set("db", 2, 8, false)), code::SECRET_INVALID);

    let mut old = Fleet::with_workloads();
    old.state.level = Level::FIRST;
    assert_eq!(old.code(set("db", 1, 8, true)), code::LEVEL_TOO_LOW);
}

#[test]
fn values_used_only_by_old_revisions_are_evicted_at_the_size_limit() {
    let mut fleet = Fleet::with_secret();
    let capacity = (BYTES_OF_ALL_MAX / (VALUE_BYTES_MAX + OVERHEAD_BYTES)) as u64;
    for key in 2..=3 {
        fleet.done(set("db", key, VALUE_BYTES_MAX, true));
        fleet.finish_rollout();
    }
    for key in 100..100 + capacity - 2 {
        fleet.done(set(&format!("other-{key}"), key, VALUE_BYTES_MAX, false));
    }
    assert_eq!(fleet.keys_kept()[..3], [1, 2, 3]);
    fleet.done(set("other-last", 200, VALUE_BYTES_MAX, false));
    assert_eq!(fleet.keys_kept()[..2], [3, 100]);
    assert_eq!(fleet.code(set("other-more", 201, VALUE_BYTES_MAX, false)), code::TOO_MANY);
}

/// A fleet with a secret that only control nodes know, an open token, and the second control node 2.
fn with_second_control(level: Level) -> Fleet {
    let mut fleet = Fleet::new();
    fleet.state.level = level;
    fleet.done(set("db", 1, 8, true));
    fleet.done(create(9, &[Role::Node]));
    fleet.done(Action::NodeRole { node: NodeId(2), role: Role::Control, advertised: None });
    fleet.done(Action::IssuerAdd { node: NodeId(2), issuer: issuer(102) });
    fleet
}

#[test]
fn forced_removal_treats_a_long_demoted_node_as_a_control_node() {
    let mut fleet = with_second_control(Level::NEWEST);
    fleet.done(Action::NodeRole { node: NodeId(2), role: Role::Relay, advertised: None });
    for _ in 0..crate::limits::AUDIT_LINES_MAX {
        fleet.quick(Action::AuditNote { who: name("ann"), what: "step down".into(), reason: "a test".into() });
    }
    assert_eq!(fleet.state.forced_removal(NodeId(2)).secrets, [name("db")].into());
    assert!(fleet.state.forced_removal(NodeId(3)).secrets.is_empty());
    fleet.done(Action::NodeRemoveForced { node: NodeId(2) });
    assert_eq!(fleet.code(enrol(9, enrolment("new", 9, None))), code::TOKEN_REVOKED);
}

#[test]
fn level_3_lists_secrets_of_a_demoted_node_and_applies_the_log_unchanged() {
    let mut fleet = with_second_control(Level(3));
    fleet.done(Action::NodeRole { node: NodeId(2), role: Role::Relay, advertised: None });
    assert_eq!(fleet.state.audit.last().unwrap().what, "fra-1 has the role relay now");
    assert_eq!(fleet.state.forced_removal(NodeId(2)).secrets, [name("db")].into());
    fleet.done(Action::NodeRemoveForced { node: NodeId(2) });
    assert!(fleet.state.audit.last().unwrap().what.ends_with("its certificates revoked"));
}
