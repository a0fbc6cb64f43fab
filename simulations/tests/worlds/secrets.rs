//! Tests secrets on complete nodes. Keys reach only the nodes that may have them, and are as durable as the log.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::{
    control::{
        ControlContext, secret_keys,
        secrets::{self, SecretSet},
    },
    problem::ProblemAges,
    status::status,
};
use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::{Name, Role, SecretKeyId},
    limits::CALL_TIMEOUT,
    refusal::{Refusal, code},
    workload::{
        WorkloadAction,
        record::WorkloadSpec,
        rollout::RolloutState,
        secret::{Ciphertext, Sealed, SecretAction, SecretTarget, SecretUse, limits::KEY_UNUSED_FOR},
    },
};
use postroad_runtime::inspect::ROWS_SECONDS;
use postroad_simulations::{
    network::PathCondition,
    replicas::Defect,
    world::{HostPlan, World, host},
};
use postroad_trust::SecretValue;
use tokio::time::sleep;

use crate::{
    support::{run, seconds, until},
    workload::{AMS, DB, FRA, PAR, WEB, api, change, record, spec, world_with},
};

fn password() -> Name {
    "password".parse().unwrap()
}

fn control(world: &World, index: usize) -> &ControlContext {
    world.hosts[index].node.as_ref().expect("the node runs").control()
}

fn keys(world: &World, index: usize) -> BTreeSet<SecretKeyId> {
    control(world, index).node.keyring.ids()
}

async fn set(world: &World, index: usize, value: &str) -> Result<SecretSet, Refusal> {
    secrets::set(control(world, index), &password(), &SecretValue::new(value.into())).await
}

fn user(world: &World, on: &[usize]) -> Box<WorkloadSpec> {
    let mut spec = WorkloadSpec { prove_after_seconds: Some(5), ..spec(world, on, "one") };
    spec.program.secrets = vec![SecretUse::newest(password(), SecretTarget::Variable("PASSWORD".to_owned()))];
    Box::new(spec)
}

async fn runs_with(world: &World, index: usize, value: &str) {
    let runs = || {
        let all = world.replicas.all(&api());
        all.iter().any(|replica| {
            replica.host == host(index) && replica.secrets.iter().any(|secret| secret.value == value.as_bytes())
        })
    };
    until(&format!("a replica runs on host {index} with {value:?}"), seconds(40), runs).await;
}

async fn rollout_ends(world: &World, state: RolloutState) {
    let has_ended = || record(world).history.rollout().is_some_and(|rollout| rollout.state == state);
    until(&format!("the rollout is {state:?}"), seconds(60), has_ended).await;
}

/// A strict workload on `web`, proven with the secret value `first`. `db` is the standby, and `par` can run workloads.
async fn running(seed: u64) -> World {
    let world = world_with(seed, &[WEB, DB, PAR]).await;
    set(&world, AMS, "first\n").await.unwrap();
    change(&world, WorkloadAction::Put { name: api(), spec: user(&world, &[WEB, DB]), changed: None }).await;
    runs_with(&world, WEB, "first").await;
    rollout_ends(&world, RolloutState::Done).await;
    world
}

// AV-50: a takeover needs no control node, and neither do its secrets.
#[test]
fn a_restarted_standby_starts_with_its_secret_while_every_control_node_is_down() {
    run(|| async {
        let mut world = running(321).await;
        set(&world, AMS, "second").await.unwrap();
        runs_with(&world, WEB, "second").await;
        rollout_ends(&world, RolloutState::Done).await;
        world.crash(AMS);
        world.crash(DB);
        world.start(DB).await.unwrap();
        sleep(seconds(5)).await;
        world.crash(WEB);
        runs_with(&world, DB, "second").await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

#[test]
fn a_node_gets_a_key_only_once_it_may_run_the_workload() {
    run(|| async {
        let world = running(322).await;
        let ids = keys(&world, AMS);
        assert_eq!((ids.len(), keys(&world, DB)), (1, ids.clone()));
        let given = async |index: usize| {
            let connection = control(&world, index).connections().into_values().next().expect("the node is connected");
            let request = ControlRequest::SecretKeys { ids: ids.clone() };
            let level = control(&world, index).level();
            match connection.call_at(level, &request, CALL_TIMEOUT).await.unwrap() {
                ControlResponse::SecretKeys(keys) => keys.len(),
                other => panic!("{other:?}"),
            }
        };
        for index in [FRA, PAR] {
            let snapshot = control(&world, index).node.snapshot().unwrap();
            assert!(snapshot.content.workloads.secrets.is_empty() && keys(&world, index).is_empty(), "host {index}");
            assert_eq!(given(index).await, 0, "host {index}");
        }
        let changed = Some(record(&world).changed);
        change(&world, WorkloadAction::Put { name: api(), spec: user(&world, &[PAR]), changed }).await;
        runs_with(&world, PAR, "first").await;
        assert_eq!((given(PAR).await, given(DB).await), (1, 0));
    });
}

#[test]
fn failing_secret_is_rolled_back_and_unchanged_secret_restarts_nothing() {
    run(|| async {
        let world = running(323).await;
        let started = world.replicas.started();
        assert!(!set(&world, AMS, "first\n").await.unwrap().is_new);
        sleep(seconds(5)).await;
        assert_eq!(world.replicas.started(), started);

        assert!(set(&world, AMS, "wrong").await.unwrap().is_new);
        runs_with(&world, WEB, "wrong").await;
        world.replicas.afflict(&api(), host(WEB), Some(Defect::Crash));
        rollout_ends(&world, RolloutState::RolledBack).await;
        let running = world.replicas.all(&api());
        assert_eq!(running.iter().map(|replica| replica.secrets[0].value.as_slice()).collect::<Vec<_>>(), [b"first"]);
    });
}

async fn three_controls(seed: u64) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    for name in ["ams", "ber", "cph"] {
        world.add(HostPlan { name, role: Role::Control });
    }
    world.init_cluster(0).await.unwrap();
    for index in [1, 2] {
        world.join(index).await.unwrap();
        world.promote(index).await.unwrap();
    }
    sleep(seconds(5)).await;
    world
}

/// Recovers the cluster with only the third control node.
async fn recover(world: &mut World) {
    (0..3).for_each(|index| world.crash(index));
    world.go_on_alone(2, &["ams", "ber"]).await.unwrap();
    world.start(2).await.unwrap();
    until("the node is the leader", seconds(20), || world.leader() == Some(2)).await;
    sleep(seconds(2)).await;
}

#[test]
fn secret_key_reaches_control_nodes_that_were_down_or_are_promoted_later() {
    run(|| async {
        let mut world = three_controls(324).await;
        world.crash(2);
        set(&world, 1, "first").await.unwrap();
        world.crash(1);
        assert_eq!(set(&world, 0, "lost").await.unwrap_err().code, code::SECRET_KEY_NOT_STORED);
        world.start(2).await.unwrap();
        until("the control node that was down has the key", seconds(30), || !keys(&world, 2).is_empty()).await;
        sleep(seconds(1)).await;

        recover(&mut world).await;
        assert!(!set(&world, 2, "first").await.unwrap().is_new, "the node should decrypt the existing value");
        let new = world.add(HostPlan { name: "dus", role: Role::Control });
        world.run_workloads(new);
        world.join(new).await.unwrap();
        sleep(seconds(5)).await;
        assert_eq!(keys(&world, new), BTreeSet::new(), "a control node token must not give access to the key");
        world.promote(new).await.unwrap();
        until("the promoted node has the key", seconds(20), || keys(&world, new) == keys(&world, 2)).await;

        let mut spec = user(&world, &[new]);
        spec.policy.available_mode = true;
        change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        runs_with(&world, new, "first").await;
    });
}

#[test]
fn missing_key_is_reported_until_secret_is_set_again() {
    run(|| async {
        let mut world = World::new(325, PathCondition::default(), None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        world.init_cluster(AMS).await.unwrap();
        // Store a value whose key no control node has, as after a recovery between writing the entry and sharing the
        // key.
        let ciphertext = Ciphertext(vec![0; 40]);
        let sealed = Sealed { key: SecretKeyId(1), ciphertext };
        let action = SecretAction::Set { name: password(), sealed, is_text: true };
        change(&world, WorkloadAction::Secret(action)).await;
        let node = world.hosts[AMS].node.as_ref().unwrap();
        let seen = ProblemAges::default();
        let is_problem = || {
            let status = status(node.components(), None, &node.registry().rows(ROWS_SECONDS), &seen);
            status.problems.iter().any(|problem| problem.code == "SECRET_KEY_MISSING")
        };
        is_problem();
        sleep(seconds(11)).await;
        assert!(is_problem());
        assert!(set(&world, AMS, "first").await.unwrap().is_new);
        assert!(!is_problem());
    });
}

#[test]
fn the_key_of_a_replaced_value_is_deleted_from_the_disk() {
    run(|| async {
        let mut world = World::new(326, PathCondition::default(), None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        world.init_cluster(AMS).await.unwrap();
        set(&world, AMS, "first").await.unwrap();
        set(&world, AMS, "second").await.unwrap();
        sleep(KEY_UNUSED_FOR / 2).await;
        assert_eq!(keys(&world, AMS).len(), 2);
        sleep(KEY_UNUSED_FOR / 2 + Duration::from_mins(3)).await;
        world.crash(AMS);
        world.start(AMS).await.unwrap();
        until("the node is the leader", seconds(20), || world.leader() == Some(AMS)).await;
        assert_eq!((keys(&world, AMS).len(), secret_keys::without_key(control(&world, AMS))), (1, vec![]));
    });
}
