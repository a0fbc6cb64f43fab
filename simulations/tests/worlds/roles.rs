//! Tests nodes that change their role in place while flows and replicas keep running, including crashes during the
//! change.

use std::net::SocketAddr;

use postroad_actors::control::role;
use postroad_cluster::{
    command::{Action, Outcome},
    id::Role,
    invariant,
    limits::DEPARTED_SIGNER_GRACE,
    refusal::{Refusal, code},
    workload::WorkloadAction,
};
use postroad_core::level::Level;
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_transport::network::Network as _;
use tokio::time::{sleep, timeout};

use crate::{
    support::{End, Fleet, NEAR_PORT, ended, ms, run, seconds, until, within},
    workload::{AMS, DB, FRA, PAR, WEB, api, change, moved, record, running, spec},
};

fn new_role(world: &World, index: usize, role: Role) -> Action {
    let host = &world.hosts[index];
    let is_plain = role == Role::Node;
    let advertised = (!is_plain).then(|| format!("{}:9443", host.name));
    Action::NodeRole { node: host.id.unwrap(), role, advertised }
}

async fn propose(world: &World, index: usize, role: Role) -> Result<Outcome, Refusal> {
    world.propose(new_role(world, index, role)).await
}

async fn stored(world: &World, index: usize, wanted: Role) {
    let node = world.hosts[index].node.as_ref().unwrap();
    until("the node has stored its role", seconds(30), || role::stored(node.context()) == wanted).await;
}

/// Removes a control node's vote, which is the first step of the command.
async fn demote(world: &World, index: usize) {
    for _ in 0..50 {
        let leader = world.leader().and_then(|leader| world.hosts[leader].node.as_ref()?.control().consensus.clone());
        if let Some(leader) = leader
            && leader.demote(world.hosts[index].id.unwrap()).await.is_ok()
        {
            return;
        }
        sleep(ms(200)).await;
    }
    panic!("no leader removed the voter");
}

/// Waits until the node is serving in its role, and the cluster state reflects that.
async fn settle(world: &World, index: usize, role: Role) {
    let node = world.hosts[index].node.as_ref().unwrap();
    let id = world.hosts[index].id.unwrap();
    assert_eq!(node.role(), role);
    if role == Role::Control {
        until("the node reaches a control node", seconds(20), || !node.control().connections().is_empty()).await;
        world.promote(index).await.unwrap();
    }
    until("the leader agrees", seconds(40), || {
        let Some(leader) = world.leader() else { return false };
        let group = world.hosts[leader].node.as_ref().unwrap().control().group().unwrap();
        let state = group.state();
        let status = group.status();
        invariant::check_state(&state).unwrap();
        state.nodes[&id].ready == (role != Role::Node)
            && status.voters.contains_key(&id) == (role == Role::Control)
            && !status.learners.contains_key(&id)
    })
    .await;
    let certified = node.context().credentials.identity.current().peer_identity().roles.clone();
    assert_eq!(certified.first(), Some(&role));
    assert_eq!(node.context().stored_identity().issuing().is_some(), role == Role::Control);
}

async fn change_role(world: &mut World, index: usize, role: Role) {
    if world.hosts[index].node.as_ref().unwrap().role() == Role::Control {
        demote(world, index).await;
    }
    propose(world, index, role).await.unwrap();
    stored(world, index, role).await;
    assert_eq!(world.reload(index).await.unwrap().reset, 0);
    settle(world, index, role).await;
    world.hosts[index].role = role;
}

/// A sequence that covers all six role changes.
const ROUND: [Role; 6] = [Role::Relay, Role::Control, Role::Relay, Role::Node, Role::Control, Role::Node];

#[test]
fn flow_and_replica_survive_every_role_change() {
    run(|| async {
        let mut fleet = Fleet::new(480, PathCondition::default(), 2).await;
        let db = fleet.db;
        fleet.world.run_workloads(db);
        fleet.world.reload(db).await.unwrap();
        let spec = Box::new(spec(&fleet.world, &[], "one"));
        change(&fleet.world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        moved(&fleet.world, db, seconds(20)).await;
        let mut flow = fleet.open().await;
        for role in ROUND {
            change_role(&mut fleet.world, db, role).await;
            flow.busy(seconds(2)).await;
            assert_eq!((fleet.world.replicas.started(), fleet.world.replicas.places(&api())), (1, vec![host(db)]));
        }
    });
}

#[test]
fn first_control_node_hands_over_cluster_and_becomes_plain_node() {
    run(|| async {
        let mut fleet = Fleet::new(481, PathCondition::default(), 2).await;
        let mut flow = fleet.open().await;
        assert_eq!(propose(&fleet.world, AMS, Role::Relay).await.unwrap_err().code, code::LAST_CONTROL);
        change_role(&mut fleet.world, FRA, Role::Control).await;
        change_role(&mut fleet.world, AMS, Role::Node).await;
        flow.busy(seconds(2)).await;
        // Its certificates stay valid, and the cluster continues without it.
        fleet.crash(AMS);
        fleet.world.link("other", &[fleet.web], 7_000, fleet.db, 7_001).await.unwrap();
        fleet.open().await.echo().await;
    });
}

#[test]
fn new_flows_open_while_grant_signer_is_demoted() {
    run(|| async {
        let mut fleet = Fleet::new(486, PathCondition::default(), 2).await;
        change_role(&mut fleet.world, FRA, Role::Control).await;
        let web = &fleet.world.hosts[fleet.web];
        let signer = web.node.as_ref().unwrap().context().snapshot().unwrap().signer.unwrap();
        let signer = fleet.world.index_of(signer).unwrap();
        let db = fleet.db;
        // The consumer learns of the change later than the target.
        fleet.cut(if signer == AMS { FRA } else { AMS }, fleet.web, true);
        demote(&fleet.world, signer).await;
        propose(&fleet.world, signer, Role::Relay).await.unwrap();
        for round in 0..200 {
            if round == 50 {
                assert_eq!(fleet.node(db).context().snapshot().unwrap().content.issuers.len(), 1);
                fleet.cut(if signer == AMS { FRA } else { AMS }, fleet.web, false);
            }
            within("a new flow opens", seconds(1), async { fleet.open().await.echo().await }).await;
            sleep(ms(50)).await;
        }
        let held = fleet.node(fleet.web).context().snapshot().unwrap();
        assert!(held.content.issuers.keys().eq(&held.signer), "only the successor should be an issuer");
    });
}

/// Two of three control nodes become relays, including the signer of the consumer's grant. Only the consumer does not
/// learn of the change.
async fn fleet_with_a_departed_signer() -> Fleet {
    let mut fleet = Fleet::new(487, PathCondition::default(), 2).await;
    for index in [FRA, PAR] {
        change_role(&mut fleet.world, index, Role::Control).await;
    }
    let signer = fleet.world.index_of(fleet.node(fleet.web).context().snapshot().unwrap().signer.unwrap()).unwrap();
    let others: Vec<usize> = [AMS, FRA, PAR].into_iter().filter(|index| *index != signer).collect();
    for other in &others {
        fleet.cut(*other, fleet.web, true);
    }
    for (leaving, left) in [(signer, 2), (others[0], 1)] {
        demote(&fleet.world, leaving).await;
        let staying = fleet.node(others[1]).service().unwrap();
        staying.propose(new_role(&fleet.world, leaving, Role::Relay), None).await.unwrap();
        let signers = || fleet.node(fleet.db).context().snapshot().unwrap().content.issuers.len();
        until("the target is notified", seconds(3), || signers() == left).await;
    }
    fleet
}

#[test]
fn grants_of_demoted_control_node_expire_after_grace_period() {
    run(|| async {
        let mut fleet = fleet_with_a_departed_signer().await;
        fleet.open().await.echo().await;
        sleep(DEPARTED_SIGNER_GRACE).await;
        let mut near = fleet.connect(NEAR_PORT).await;
        assert_eq!(within("a new flow is rejected", seconds(20), ended(&mut *near.read)).await, End::Reset);
    });
}

#[test]
fn grants_of_removed_control_node_are_invalid_immediately() {
    run(|| async {
        let mut fleet = Fleet::new(486, PathCondition::default(), 2).await;
        change_role(&mut fleet.world, FRA, Role::Control).await;
        let node = fleet.node(fleet.web).context().snapshot().unwrap().signer.unwrap();
        let signer = fleet.world.index_of(node).unwrap();
        // The consumer keeps its grant, and its path through the third relay.
        fleet.cut(if signer == AMS { FRA } else { AMS }, fleet.web, true);
        demote(&fleet.world, signer).await;
        fleet.world.propose(Action::NodeRemove { node }).await.unwrap();
        let has_heard = |index| fleet.node(index).context().snapshot().unwrap().content.issuers.len() == 1;
        until("the target and the relay are notified", seconds(5), || has_heard(fleet.db) && has_heard(PAR)).await;
        let _near = fleet.connect(NEAR_PORT).await;
        assert!(timeout(DEPARTED_SIGNER_GRACE, fleet.accept()).await.is_err(), "a flow reached the target");
    });
}

#[test]
fn role_change_resumes_after_crash_at_any_step() {
    // Crash before the node learns of the change, while it stores the role, and before its next worker starts.
    for (seed, after_ms) in [(482, None), (483, Some(20)), (484, Some(110)), (485, Some(2_000))] {
        run(move || async move {
            let mut world = Fleet::new(seed, PathCondition::default(), 1).await.world;
            let index = world.hosts.len() - 1;
            for role in ROUND {
                if world.hosts[index].node.as_ref().unwrap().role() == Role::Control {
                    demote(&world, index).await;
                }
                if after_ms.is_none() {
                    world.crash(index);
                }
                propose(&world, index, role).await.unwrap();
                sleep(ms(after_ms.unwrap_or(5_000))).await;
                for crashed in [index, AMS] {
                    world.crash(crashed);
                    world.start(crashed).await.unwrap();
                }
                stored(&world, index, role).await;
                world.crash(index);
                world.start(index).await.unwrap();
                settle(&world, index, role).await;
            }
        });
    }
}

#[test]
fn promotion_waits_for_a_stalled_disk_without_blocking_a_thread() {
    run(|| async {
        let mut world = Fleet::new(486, PathCondition::default(), 1).await.world;
        let index = world.hosts.len() - 1;
        propose(&world, index, Role::Control).await.unwrap();
        stored(&world, index, Role::Control).await;
        world.reload(index).await.unwrap();
        let disk = &world.hosts[index].disk;
        disk.delay_commits(Some(seconds(86_400)));
        let syncs_before = disk.counts().syncs;
        timeout(seconds(10), world.promote(index)).await.expect_err("the promotion waits for the disk");
        assert_eq!(disk.counts().syncs, syncs_before, "a write has blocked a thread");
        disk.delay_commits(None);
        settle(&world, index, Role::Control).await;
    });
}

#[test]
fn relay_keeps_role_until_replaced_as_voter() {
    run(|| async {
        let mut world = running(486).await;
        assert_eq!(propose(&world, FRA, Role::Node).await.unwrap_err().code, code::AVAILABILITY_FEW_RELAYS);
        change_role(&mut world, DB, Role::Relay).await;
        assert_eq!(propose(&world, FRA, Role::Node).await.unwrap_err().code, code::RELAY_NOT_DRAINED);
        let relay = world.hosts[FRA].id.unwrap();
        world.propose(Action::RelayDrain { relay, draining: true }).await.unwrap();
        let votes = |world: &World| record(world).lease.voters.iter().any(|voter| voter.relay() == relay);
        until("the relay is no longer a voter", seconds(120), || !votes(&world)).await;
        change_role(&mut world, FRA, Role::Node).await;
        sleep(seconds(20)).await;
        assert_eq!(world.replicas.started(), 1);
        world.crash(WEB);
        moved(&world, DB, seconds(11)).await;
    });
}

#[test]
fn role_change_waits_until_port_is_free() {
    run(|| async {
        let world = running(487).await;
        let address = SocketAddr::new(host(DB).ip(), 9443);
        let other = world.hosts[DB].applications.udp_bind(address).unwrap();
        propose(&world, DB, Role::Relay).await.unwrap();
        sleep(seconds(5)).await;
        let node = world.hosts[DB].node.as_ref().unwrap();
        assert!(role::stored(node.context()) == Role::Node && role::obstacle(node.control()).is_some());
        drop(other);
        stored(&world, DB, Role::Relay).await;
    });
}

#[test]
fn role_change_requires_level_3() {
    run(|| async {
        let mut world = World::new(488, PathCondition::default(), None);
        for (name, role) in [("ams", Role::Control), ("fra", Role::Node)] {
            let index = world.add(HostPlan { name, role });
            world.install(index, Level(2));
        }
        world.init_cluster(AMS).await.unwrap();
        world.join(FRA).await.unwrap();
        assert_eq!(propose(&world, FRA, Role::Relay).await.unwrap_err().code, code::LEVEL_TOO_LOW);
    });
}
