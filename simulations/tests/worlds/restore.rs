//! Tests the loss of all control nodes, after which a new host restores a backup that is older than the nodes'
//! snapshots.

use std::sync::Arc;

use postroad_actors::control::secrets;
use postroad_cluster::{
    command::Action,
    id::{LinkId, Role},
    invariant::check_state,
    state::ClusterState,
    workload::{
        WorkloadAction,
        change::ReplicaOrder,
        lease::{VoterId, Wanted},
        secret::{SecretTarget, SecretUse},
    },
};
use postroad_simulations::{
    clock::SimEntropy,
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_trust::{Authority, SecretValue};
use tokio::time::sleep;

use crate::{
    support::{AMS, FAR_PORT, Fleet, run, seconds, until, until_slowly},
    workload::{DB, FRA, PAR, WEB, api, change, moved, order, place, record, running, spec},
};

/// Returns the state of the running control node, and asserts that it is consistent.
#[track_caller]
pub(crate) fn state(world: &World) -> Arc<ClusterState> {
    let state = world.control().unwrap().control().group().unwrap().state();
    assert_eq!(check_state(&state), Ok(()));
    state
}

fn findings(world: &World) -> Vec<String> {
    let restore = state(world).restore.clone().expect("the cluster was restored");
    restore.findings.iter().map(|finding| format!("{} {}", finding.subject, finding.what)).collect()
}

fn follows(world: &World, index: usize, control: usize) -> bool {
    let snapshot = world.hosts[index].node.as_ref().and_then(|node| node.context().snapshot());
    snapshot.is_some_and(|snapshot| snapshot.signer == world.hosts[control].id)
}

pub(crate) async fn all_follow(world: &World, nodes: &[usize], control: usize) {
    for index in nodes {
        let what = format!("{} follows the restored control node", world.hosts[*index].name);
        until(&what, seconds(60), || follows(world, *index, control)).await;
    }
}

/// The relay learns the new address from the control node, and the plain nodes learn it from the relay.
#[test]
fn fleet_finds_restored_control_node_at_new_address_and_reports_lost_changes() {
    run(|| async {
        let mut fleet = Fleet::new(701, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let web = fleet.web;
        let db = fleet.db;
        let stolen = fleet.world.add(HostPlan { name: "stolen", role: Role::Node });
        fleet.world.join(stolen).await.unwrap();
        let gone = fleet.world.link("gone", &[web], 5_001, db, FAR_PORT).await.unwrap();
        let moved = fleet.world.link("moved", &[web], 5_002, db, 7_000).await.unwrap();
        let backup = fleet.world.backup().await.unwrap();

        fleet.crash(stolen);
        let late = fleet.world.add(HostPlan { name: "late", role: Role::Node });
        fleet.world.join(late).await.unwrap();
        let added = fleet.world.link("added", &[web], 5_003, db, 7_001).await.unwrap();
        for action in [
            Action::NodeRemove { node: fleet.id(stolen) },
            Action::LinkRemove { link: gone },
            Action::LinkRetarget { link: moved, target_address: "db:7002".to_owned() },
        ] {
            fleet.world.propose(action).await.unwrap();
        }
        sleep(seconds(2)).await;
        let lost = state(&fleet.world);
        let mut flow = fleet.open().await;
        let dus = fleet.world.add(HostPlan { name: "dus", role: Role::Control });
        let refused = fleet.world.restore(dus, backup.clone()).await.unwrap_err();
        assert!(refused.contains("ams is not lost: it still responds at"), "{refused}");
        fleet.crash(AMS);
        fleet.world.restore(dus, backup).await.unwrap();
        fleet.start(stolen).await;
        all_follow(&fleet.world, &[fra, web, db, late], dus).await;

        flow.busy(seconds(2)).await;
        fleet.open().await.echo().await;
        let now = state(&fleet.world);
        assert!(now.version > lost.version && now.links[&moved].generation > lost.links[&moved].generation);
        assert!(now.revoked_nodes.contains(&fleet.id(stolen)) && now.revoked_nodes.contains(&fleet.id(AMS)));
        assert!(!follows(&fleet.world, stolen, dus) && !now.links.contains_key(&gone));
        let next: LinkId = fleet.world.link("next", &[late], 5_004, db, FAR_PORT).await.unwrap();
        assert!(next > added, "link IDs must not be reused");
        let found = findings(&fleet.world);
        let web = host(web).ip();
        let db = host(db).ip();
        let expected = [
            format!("link added was added: --from web={web}:5003"),
            format!("link added was added: --to db={db}:7001"),
            "link moved was changed: --to db=db:7002".to_owned(),
            "link gone was removed, and stays removed".to_owned(),
            "node late joined, and stays a member".to_owned(),
            "node stolen was removed, and stays removed".to_owned(),
        ];
        assert_eq!(found, expected);
        let is_shown =
            |fleet: &Fleet| fleet.status(dus).problems.iter().any(|problem| problem.code == "RESTORE_NOT_ACCEPTED");
        fleet.world.propose(Action::RestoreAccept { findings: 5 }).await.unwrap();
        assert!(is_shown(&fleet), "the operator has not seen the last finding");
        fleet.world.propose(Action::RestoreAccept { findings: 6 }).await.unwrap();
        assert!(!is_shown(&fleet));

        fleet.start(AMS).await;
        let is_told =
            || fleet.status(AMS).problems.iter().any(|problem| problem.hint.contains("replaced by a restore"));
        until_slowly("the lost control node reports why it was rejected", seconds(30), is_told).await;
    });
}

/// The same backup is restored a second time, after the first restored host is lost too.
#[test]
fn without_relay_nodes_find_restored_control_node_at_old_or_given_address() {
    run(|| async {
        let mut fleet = Fleet::new(702, PathCondition::default(), 0).await;
        let web = fleet.web;
        let db = fleet.db;
        let local = fleet.world.link("local", &[web], 5_001, AMS, 7_000).await.unwrap();
        let backup = fleet.world.backup().await.unwrap();
        fleet.crash(AMS);
        let again = fleet.world.add(HostPlan { name: "ams", role: Role::Control });
        fleet.world.restore(again, backup.clone()).await.unwrap();
        all_follow(&fleet.world, &[web, db], again).await;
        assert_eq!(
            state(&fleet.world).links[&local].spec.target,
            fleet.id(again),
            "the node should inherit the links of its name"
        );

        let first = state(&fleet.world).version;
        fleet.crash(again);
        sleep(seconds(15)).await;
        let dus = fleet.world.add(HostPlan { name: "dus", role: Role::Control });
        fleet.world.restore(dus, backup).await.unwrap();
        assert!(fleet.node(web).connect_control("db:9443").await.is_err());
        for node in [web, db] {
            fleet.node(node).connect_control("dus:9443").await.unwrap();
        }
        all_follow(&fleet.world, &[web, db], dus).await;
        let now = state(&fleet.world);
        assert!(now.version > first && now.revoked_nodes.contains(&fleet.id(again)));

        // The lost control node's link has been waiting for a host.
        let waiting = now.links[&local].spec.target;
        let invitation = fleet.world.reenrolment(waiting, Some("ams")).await.unwrap();
        fleet.world.hosts[again].disk.replace();
        fleet.world.reenrol(again, invitation).await.unwrap();
        fleet.start(again).await;
        fleet.world.promote(again).await.unwrap();
        assert_eq!((fleet.id(again), state(&fleet.world).issuers.len()), (waiting, 2));
    });
}

#[test]
fn replica_survives_restore_and_epochs_keep_increasing() {
    run(|| async {
        let mut world = running(703).await;
        let backup = world.backup().await.unwrap();
        order(&world, ReplicaOrder::Stop).await;
        until("the workload has stopped", seconds(30), || record(&world).stopped.is_some()).await;
        order(&world, ReplicaOrder::Start).await;
        moved(&world, WEB, seconds(20)).await;
        until("any node may take over", seconds(10), || record(&world).lease.wanted == Wanted::Running).await;
        sleep(seconds(2)).await;
        let before = world.replicas.running(&api()).unwrap();
        let lease = record(&world).lease;
        assert!(lease.voters_version > backup.state.workloads.workloads[&api()].lease.voters_version);

        world.crash(AMS);
        let dus = world.add(HostPlan { name: "dus", role: Role::Control });
        world.restore(dus, backup).await.unwrap();
        all_follow(&world, &[FRA, PAR, WEB, DB], dus).await;
        sleep(seconds(10)).await;
        assert_eq!((world.replicas.running(&api()), record(&world).lease), (Some(before.clone()), lease));
        world.crash(WEB);
        moved(&world, DB, seconds(20)).await;
        assert!(world.replicas.running(&api()).unwrap().1 > before.1);
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

/// The hosts move to the new authority one by one, while the remaining hosts still vote under the old one.
#[test]
fn reenrolling_under_new_authority_keeps_workload_and_never_runs_it_twice() {
    run(|| async {
        let mut world = running(706).await;
        let epoch = world.replicas.running(&api()).unwrap().1;
        let mut backup = world.backup().await.unwrap();
        let entropy = SimEntropy::new(1);
        let before = state(&world);
        let authority = Authority::create(before.cluster.as_ref().unwrap(), &entropy, before.time).unwrap();
        backup.replace_authority(&authority, &entropy);
        world.authority = Some(authority);
        let dus = world.add(HostPlan { name: "dus", role: Role::Control });
        assert!(
            world.restore(dus, backup.clone()).await.unwrap_err().contains("ams is not lost: it still responds at")
        );
        world.crash(AMS);
        world.restore(dus, backup).await.unwrap();
        for index in [DB, FRA, PAR] {
            assert_eq!(place(&world).is_some(), index != PAR, "the old voters form a quorum until one is replaced");
            let node = world.hosts[index].id.unwrap();
            assert_ne!(state(&world).nodes[&node].public, before.nodes[&node].public);
            world.stop(index).await;
            world.hosts[index].disk.replace();
            let invitation = world.reenrolment(node, None).await.unwrap();
            world.reenrol(index, invitation).await.unwrap();
            world.start(index).await.unwrap();
            sleep(seconds(15)).await;
        }
        moved(&world, DB, seconds(120)).await;
        assert!(world.replicas.running(&api()).unwrap().1 > epoch && !follows(&world, WEB, dus));
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

/// As far as its old voters know, the workload may have other voters and run on a node that has not connected yet.
#[test]
fn restored_strict_workload_unknown_to_its_voters_stays_stopped() {
    run(|| async {
        let mut world = running(704).await;
        let backup = world.backup().await.unwrap();
        change(&world, WorkloadAction::Remove { name: api(), is_vouched: true }).await;
        until("the workload has stopped", seconds(30), || place(&world).is_none()).await;
        let started = world.replicas.started();
        world.crash(AMS);
        let again = world.add(HostPlan { name: "ams", role: Role::Control });
        world.restore(again, backup).await.unwrap();
        all_follow(&world, &[FRA, PAR, WEB, DB], again).await;
        sleep(seconds(10)).await;
        assert_eq!(world.replicas.started(), started);
        assert!(state(&world).restore.as_ref().unwrap().held.contains(&api()));
        order(&world, ReplicaOrder::Start).await;
        until("the workload starts on request", seconds(20), || place(&world).is_some()).await;
    });
}

#[test]
fn strict_workload_gets_new_voters_after_losing_voting_control_nodes() {
    run(|| async {
        let mut world = World::new(705, PathCondition::default(), None);
        let controls = ["ams", "ber", "cph"].map(|name| world.add(HostPlan { name, role: Role::Control }));
        let web = world.add(HostPlan { name: "web", role: Role::Node });
        world.run_workloads(web);
        world.init_cluster(AMS).await.unwrap();
        for index in [controls[1], controls[2], web] {
            world.join(index).await.unwrap();
        }
        let value = SecretValue::new(b"a password".to_vec());
        secrets::set(world.control().unwrap().control(), &api(), &value).await.unwrap();
        let spec = Box::new(spec(&world, &[], "one"));
        change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        moved(&world, web, seconds(20)).await;
        let epoch = world.replicas.running(&api()).unwrap().1;
        let backup = world.backup().await.unwrap();
        for index in controls {
            world.crash(index);
        }
        let again = world.add(HostPlan { name: "ams", role: Role::Control });
        world.restore(again, backup.clone()).await.unwrap();
        let keys = world.control().unwrap().context().keyring.ids();
        assert_eq!((keys.len(), keys), (1, backup.keys.keys().copied().collect()));
        until("the replica has lost its lease", seconds(10), || place(&world).is_none()).await;
        sleep(seconds(2)).await;
        let relays = ["fra", "par"].map(|name| world.add(HostPlan { name, role: Role::Relay }));
        for index in relays {
            world.join(index).await.unwrap();
        }
        moved(&world, web, seconds(120)).await;
        let voters = [again, relays[0], relays[1]].map(|index| VoterId::of(world.hosts[index].id.unwrap()));
        assert_eq!(record(&world).lease.voters, voters.into());
        assert!(world.replicas.running(&api()).unwrap().1 > epoch);
        state(&world);
    });
}

/// Only the lost control node knew of the removal, and the thief has kept the host running.
#[test]
fn restored_nodes_get_no_new_secrets_until_report_is_accepted() {
    run(|| async {
        let mut world = running(707).await;
        let set = async |world: &World, value: &[u8]| {
            secrets::set(world.control().unwrap().control(), &api(), &SecretValue::new(value.to_vec())).await.unwrap()
        };
        set(&world, b"old").await;
        let backup = world.backup().await.unwrap();
        world.crash(AMS);
        let again = world.add(HostPlan { name: "ams", role: Role::Control });
        world.restore(again, backup).await.unwrap();
        all_follow(&world, &[FRA, PAR, WEB, DB], again).await;
        let holds =
            |world: &World, index: usize| world.hosts[index].node.as_ref().unwrap().context().keyring.ids().len();
        let mut uses = spec(&world, &[WEB, DB], "one");
        uses.program.secrets = vec![SecretUse::newest(api(), SecretTarget::Variable("PASSWORD".to_owned()))];
        change(&world, WorkloadAction::Put { name: "other".parse().unwrap(), spec: Box::new(uses), changed: None })
            .await;
        until("a secret from the backup is delivered", seconds(20), || holds(&world, DB) == 1).await;
        set(&world, b"new").await;
        let asks = |index: usize| {
            let snapshot = world.hosts[index].node.as_ref().unwrap().context().snapshot().unwrap();
            let restored = state(&world).restore.as_ref().unwrap().version;
            snapshot.content.workloads.secrets.keys().any(|version| *version > restored)
        };
        until("a node requests the new secret", seconds(30), || asks(WEB) || asks(DB)).await;
        sleep(seconds(5)).await;
        assert_eq!([WEB, DB].map(|index| holds(&world, index)), [1, 1]);
        world.propose(Action::RestoreAccept { findings: findings(&world).len() as u64 }).await.unwrap();
        set(&world, b"newer").await;
        until("the new secret is delivered", seconds(30), || holds(&world, WEB) > 1 || holds(&world, DB) > 1).await;
    });
}
