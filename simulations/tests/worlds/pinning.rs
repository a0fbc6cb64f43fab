//! Tests snapshots from an impersonated, stolen control node that falsely revoke other control nodes. A local relay
//! pins the committed keys again, and a remote relay is marked for re-enrolment.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use postroad_actors::{
    context::NodeContext,
    control::status::leader_facts,
    problem::{Problem, ProblemAges},
    recovery::reenrol::is_needed,
    status::status,
};
use postroad_cluster::{
    command::Action,
    control::wire::control::{ControlRequest, ControlResponse},
    id::{NodeId, Role, Version},
    limits::PINNING_AUDIT_INTERVAL,
    snapshot::{ActiveSnapshot, SignedSnapshot},
};
use postroad_core::{codec, level::Level};
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_store::{KeyWrite, Table};
use postroad_trust::{content_hash, sign_snapshot};
use tokio::time::sleep;

use crate::{
    impostor::impersonate,
    restore::{all_follow, state},
    support::{AMS, Fleet, run, seconds, until, until_slowly, within},
};

type Offers = Arc<Mutex<BTreeMap<NodeId, (Version, SignedSnapshot)>>>;

async fn answer(offers: Offers, from: NodeId, request: ControlRequest) -> ControlResponse {
    let ControlRequest::SnapshotPoll(poll) = request else { return ControlResponse::NoLeader { leader: None } };
    sleep(seconds(4)).await;
    let offer = offers.lock().unwrap().get(&from).filter(|(version, _)| *version > poll.have).cloned();
    offer.map_or(ControlResponse::Unchanged, |(_, signed)| ControlResponse::Snapshot(Box::new(signed)))
}

/// A node's snapshot with its version advanced by `ahead`, and with a control node revoked.
fn falsified(node: &NodeContext, ahead: u64, revoked: NodeId) -> ActiveSnapshot {
    let mut snapshot = ActiveSnapshot::clone(&node.snapshot().unwrap());
    snapshot.content.revoked_nodes.insert(revoked);
    snapshot.content.controls.remove(&revoked);
    snapshot.header.version.0 += ahead;
    snapshot.header.content_hash = content_hash(&codec::encode(&snapshot.content));
    snapshot
}

struct Case {
    fleet: Fleet,
    stolen: Arc<NodeContext>,
    offers: Offers,
}

impl Case {
    /// The stolen control node `ber` can sign but does not vote, so `ams` alone is a quorum.
    async fn new(seed: u64, relays: usize) -> Self {
        let mut fleet = Fleet::new(seed, PathCondition::default(), relays).await;
        let ber = fleet.world.add(HostPlan { name: "ber", role: Role::Control });
        fleet.world.join(ber).await.unwrap();
        fleet.world.promote(ber).await.unwrap();
        fleet.node(AMS).control().group().unwrap().demote(fleet.id(ber)).await.unwrap();
        sleep(seconds(3)).await;
        let stolen = Arc::clone(fleet.node(ber).context());
        let offers = Offers::default();
        fleet.crash(ber);
        let network = Arc::new(fleet.world.fabric.boot(host(ber)));
        let shared = Arc::clone(&offers);
        let handler = move |from, request| answer(Arc::clone(&shared), from, request);
        tokio::spawn(impersonate(Arc::clone(&stolen), network, handler));
        Self { fleet, stolen, offers }
    }

    fn falsified(&self, index: usize, ahead: u64, revoked: NodeId) -> ActiveSnapshot {
        ActiveSnapshot { signer: Some(self.stolen.me), ..falsified(self.fleet.node(index).context(), ahead, revoked) }
    }

    fn offer(&self, index: usize, ahead: u64, revoked: NodeId) {
        let ActiveSnapshot { header, content, .. } = self.falsified(index, ahead, revoked);
        let keys = self.stolen.stored_identity().issuing().unwrap();
        let content = Some(codec::encode(&content));
        let signed =
            sign_snapshot(&keys.snapshot, self.stolen.me, keys.snapshot_key_signature.unwrap(), &header, content);
        self.offers.lock().unwrap().insert(self.fleet.id(index), (header.version, signed));
    }

    fn revokes_any(&self, index: usize) -> bool {
        !self.fleet.node(index).context().credentials.trust.current().revoked_nodes.is_empty()
    }

    fn audited(&self) -> Vec<String> {
        let state = state(&self.fleet.world);
        state.audit.iter().map(|line| line.what.clone()).filter(|what| what.contains("pinned")).collect()
    }

    /// Waits until `count` relays are marked, and returns their problems.
    async fn marked(&self, count: usize) -> Vec<Problem> {
        within(&format!("{count} relays are marked"), seconds(90), async {
            loop {
                let mut marks = self.fleet.fleet_status().problems;
                marks.retain(|problem| problem.code == "RELAY_DISTRUSTS_CLUSTER");
                if marks.len() == count {
                    return marks;
                }
                sleep(seconds(1)).await;
            }
        })
        .await
    }
}

// A local relay is restored by the cluster.
#[test]
fn local_relay_rejects_forged_policy_repins_keys_and_rate_limits_audit() {
    run(|| async {
        let mut case = Case::new(731, 0).await;
        let ams = case.fleet.id(AMS);
        let ber = case.stolen.me;
        // Only the leader can disprove the revocation of another control node.
        case.offer(AMS, 1_000, ber);
        until("the rejection is audited", seconds(60), || !case.audited().is_empty()).await;
        let line = "relay ams refused a policy of ber that falsely revokes control nodes, and pinned their keys again";
        for ahead in [2_000, 3_000] {
            case.offer(AMS, ahead, ams);
            sleep(seconds(20)).await;
            assert!(!case.revokes_any(AMS));
        }
        sleep(PINNING_AUDIT_INTERVAL.saturating_sub(seconds(45))).await;
        assert_eq!(case.audited(), [line]);
        sleep(seconds(15)).await;
        assert_eq!(case.audited(), [line, line]);
        case.fleet.open().await.echo().await;
    });
}

// The relay runs this release's code, so the test sends it a policy that its own log cannot disprove.
#[test]
fn status_shows_manual_procedure_for_older_local_relay_that_cannot_repin() {
    run(|| async {
        let mut world = World::new(734, PathCondition::default(), None);
        let [_, ber] = ["ams", "ber"].map(|name| world.add(HostPlan { name, role: Role::Control }));
        world.install(ber, Level::FIRST);
        world.init_cluster(AMS).await.unwrap();
        world.join(ber).await.unwrap();
        world.promote(ber).await.unwrap();
        let [ams, old] = [AMS, ber].map(|index| Arc::clone(world.hosts[index].node.as_ref().unwrap().context()));
        world.control().unwrap().control().group().unwrap().demote(old.me).await.unwrap();
        sleep(seconds(6)).await;
        let stored = codec::encode_at(Level::FIRST, &falsified(&old, 1_000, ams.me));
        old.store
            .write(vec![KeyWrite { table: Table::Snapshot, key: b"accepted".to_vec(), value: Some(stored) }])
            .unwrap();
        world.kill(ber);
        world.start(ber).await.unwrap();

        let leader = world.hosts[AMS].node.as_ref().unwrap();
        let seen = ProblemAges::default();
        let mark = || {
            let problems = status(leader.components(), leader_facts(leader.control(), &seen), &[], &seen).problems;
            problems.into_iter().find(|problem| problem.code == "RELAY_DISTRUSTS_CLUSTER")
        };
        until_slowly("the relay is marked", seconds(60), || mark().is_some()).await;
        let procedure = "Release 0.1.0 cannot restore trust in the keys, so update the relays first, starting with a \
                         manual upgrade of ber. Otherwise, remove the node and add it again: postroad control remove \
                         ber";
        assert_eq!(mark().unwrap().hint, procedure);
    });
}

// An older release accepted such a policy and cannot pin the keys again. The updated release does so.
#[test]
fn updated_local_relay_repins_keys_revoked_by_stored_policy() {
    run(|| async {
        let mut case = Case::new(732, 0).await;
        let stored = codec::encode(&case.falsified(AMS, 1_000, case.fleet.id(AMS)));
        let write = KeyWrite { table: Table::Snapshot, key: b"accepted".to_vec(), value: Some(stored) };
        case.fleet.node(AMS).context().store.write(vec![write]).unwrap();
        case.fleet.world.kill(AMS);
        case.fleet.start(AMS).await;
        until("the rejection is audited", seconds(30), || !case.audited().is_empty()).await;
        assert!(!case.revokes_any(AMS));
        case.fleet.world.propose(Action::NodeRemoveForced { node: case.stolen.me }).await.unwrap();
        all_follow(&case.fleet.world, &[AMS, case.fleet.web, case.fleet.db], AMS).await;
    });
}

#[test]
fn a_remote_relay_that_trusts_no_control_node_is_marked_until_it_is_reenrolled() {
    run(|| async {
        let mut case = Case::new(733, 2).await;
        let fra = case.fleet.relays[1];
        let par = case.fleet.relays[2];
        let mut flow = case.fleet.open().await;
        for relay in [fra, par] {
            case.offer(relay, 1_000, case.fleet.id(AMS));
        }
        case.marked(2).await;
        case.fleet.world.propose(Action::NodeRemoveForced { node: case.stolen.me }).await.unwrap();
        sleep(seconds(15)).await;
        let marks = case.marked(2).await;
        assert!(marks.iter().any(|mark| mark.hint.ends_with("postroad relay re-enroll fra")), "{marks:?}");
        assert!(is_needed(&case.fleet.world.hosts[fra].name, true, &marks));
        flow.echo().await;

        // One relay is running during its re-enrolment, and the other is stopped.
        case.fleet.world.stop(par).await;
        for relay in [fra, par] {
            let invitation = case.fleet.world.reenrolment(case.fleet.id(relay), None).await.unwrap();
            case.fleet.world.reenrol(relay, invitation).await.unwrap();
        }
        case.fleet.start(par).await;
        all_follow(&case.fleet.world, &[fra, par], AMS).await;
        case.marked(0).await;
        for relay in [fra, par] {
            until("the relay accepts the control node", seconds(30), || case.fleet.session_is_up(AMS, relay)).await;
            let trust = case.fleet.node(relay).context().credentials.trust.current();
            assert_eq!(trust.revoked_nodes, [case.stolen.me].into());
        }
        flow.busy(seconds(1)).await;
    });
}
