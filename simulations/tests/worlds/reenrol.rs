//! Tests re-enrolment, in which a host takes over its node's identity with a new key.

use std::time::Duration;

use postroad_actors::{
    control::status::leader_facts, problem::ProblemAges, recovery::reenrol::is_needed, setup::Invitation,
};
use postroad_cluster::{
    command::{Action, Command, Enrolment},
    id::Role,
    limits::TOKEN_LIFETIME_MAX,
    refusal::code,
};
use postroad_simulations::{network::PathCondition, world::HostPlan};
use postroad_trust::Subject;
use tokio::time::sleep;

use crate::{
    restore::state,
    support::{AMS, End, Fleet, NEAR_PORT, ended, run, seconds, until, within},
    workload::{DB, WEB, api, cut, moved, place, running},
};

fn twice(invitation: &Invitation) -> Invitation {
    let Invitation { seeds, fingerprint, secret, name } = invitation;
    Invitation { seeds: seeds.clone(), fingerprint: *fingerprint, secret: secret.clone(), name: name.clone() }
}

// A relay can be re-enrolled only from its own host and only once, and a control node's relay cannot be. The relay
// keeps its place in the cluster. A new session and a new flow through that relay alone prove the recovery.
// RP-52, together with `a_running_relay_keeps_its_identity_until_the_cluster_accepts_the_new_one` and
// `runbook_recovers_fleet_from_every_loss`.
#[test]
fn reinstalled_relay_keeps_its_id_and_address() {
    run(|| async {
        let mut fleet = Fleet::new(711, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let mut flow = fleet.open().await;
        let id = fleet.id(fra);
        let before = state(&fleet.world);
        let local = fleet.world.reenrolment(fleet.id(AMS), None).await;
        assert_eq!(local.err().map(|refusal| refusal.code), Some(code::REENROLL_CONTROL));
        fleet.crash(fra);
        fleet.world.hosts[fra].disk.replace();
        let earlier = fleet.world.reenrolment(id, Some("fra")).await.unwrap();
        let invitation = fleet.world.reenrolment(id, Some("fra")).await.unwrap();
        let other = fleet.world.add(HostPlan { name: "other", role: Role::Relay });
        assert_eq!(fleet.world.reenrol(other, twice(&invitation)).await.unwrap_err().code(), "REENROLL_OTHER_HOST");
        let replaced = fleet.world.reenrol(fra, earlier).await.unwrap_err();
        assert_eq!(replaced.code(), "TOKEN_REVOKED");
        assert!(replaced.refusal().unwrap().hint.starts_with("Use the newer command for fra,"), "{replaced}");
        fleet.world.reenrol(fra, twice(&invitation)).await.unwrap();
        assert_eq!(fleet.world.reenrol(other, invitation).await.unwrap_err().code(), "TOKEN_USED");
        fleet.start(fra).await;
        // Until the other nodes notice that the old relay is gone, their paths through it still look settled.
        sleep(seconds(10)).await;
        fleet.settled().await;
        let old = &before.nodes[&id];
        let new = &state(&fleet.world).nodes[&id];
        assert_eq!((fleet.id(fra), &new.advertised, new.ready), (id, &old.advertised, true));
        assert_ne!(new.public, old.public);
        fleet.crash(AMS);
        flow.busy(seconds(1)).await;
        fleet.open().await.echo().await;
    });
}

// A running relay keeps its identity after every rejected attempt, and sessions switch to its new identity without a
// restart.
#[test]
fn a_running_relay_keeps_its_identity_until_the_cluster_accepts_the_new_one() {
    run(|| async {
        let mut fleet = Fleet::new(712, PathCondition::default(), 2).await;
        let fra = fleet.relays[1];
        let par = fleet.relays[2];
        let mut flow = fleet.open().await;
        let key = |fleet: &Fleet| fleet.node(fra).context().stored_identity().key().public();
        let old = key(&fleet);
        let par_invitation = fleet.world.reenrolment(fleet.id(par), None).await.unwrap();
        let renamed = Invitation { name: fleet.world.hosts[fra].name.clone(), ..twice(&par_invitation) };
        for refused in [par_invitation, renamed] {
            assert_eq!(fleet.world.reenrol(fra, refused).await.unwrap_err().code(), "TOKEN_OTHER_NAME");
        }
        let elsewhere = fleet.world.reenrolment(fleet.id(fra), Some("par")).await.unwrap();
        assert_eq!(fleet.world.reenrol(fra, elsewhere).await.unwrap_err().code(), "REENROLL_OTHER_HOST");
        assert_eq!(key(&fleet), old);
        assert!(fleet.session_is_up(fleet.web, fra));

        let invitation = fleet.world.reenrolment(fleet.id(fra), Some("fra")).await.unwrap();
        fleet.world.reenrol(fra, twice(&invitation)).await.unwrap();
        let new = key(&fleet);
        assert_ne!(new, old);
        assert_eq!(fleet.world.reenrol(fra, invitation).await.unwrap_err().code(), "TOKEN_USED");
        assert_eq!(key(&fleet), new);
        let has_new = || fleet.node(fra).context().snapshot().unwrap().content.me.public == new.0;
        until("the relay gets snapshots for its new key", seconds(20), has_new).await;
        fleet.settled().await;
        flow.busy(seconds(1)).await;

        let late = fleet.world.reenrolment(fleet.id(fra), Some("fra")).await.unwrap();
        let mut state = (*state(&fleet.world)).clone();
        let token = late.secret.id();
        let public = [7; 32];
        let domain = state.nodes[&fleet.id(fra)].domain.clone();
        let enrolment = Enrolment { name: late.name, public, advertised: None, domain };
        let mut enrol = |after: Duration| {
            let action = Action::Enrol { token, enrolment: enrolment.clone() };
            let at = state.time.after(after);
            let proposer = fleet.id(AMS);
            let command = Command { at, proposer, expected: None, action };
            state.apply(state.version.0 + 1, command).refusal().map(|refusal| refusal.code)
        };
        assert_eq!(enrol(TOKEN_LIFETIME_MAX), Some(code::TOKEN_EXPIRED));
        assert_eq!(enrol(TOKEN_LIFETIME_MAX.saturating_sub(seconds(60))), None);
    });
}

/// Whether `re-enroll` accepts a relay without `--force` once its problems have persisted, and whether the leader is
/// receiving its reports.
async fn offered(fleet: &Fleet, relay: usize) -> (bool, bool) {
    for _ in 0..8 {
        fleet.fleet_status();
        sleep(seconds(5)).await;
    }
    let is_heard = leader_facts(fleet.node(AMS).control(), &ProblemAges::default()).unwrap().hears(fleet.id(relay));
    (is_needed(&fleet.world.hosts[relay].name, is_heard, &fleet.fleet_status().problems), is_heard)
}

// `pinning.rs` tests a marked relay.
// RP-56, together with `a_remote_relay_that_trusts_no_control_node_is_marked_until_it_is_reenrolled`,
// `local_relay_rejects_forged_policy_repins_keys_and_rate_limits_audit` and
// `reinstalled_relay_keeps_its_id_and_address`.
#[test]
fn reenrolment_is_offered_for_offline_failed_or_expired_relay() {
    run(|| async {
        let mut fleet = Fleet::new(715, PathCondition::default(), 2).await;
        let fra = fleet.relays[1];
        let par = fleet.relays[2];
        fleet.crash(par);
        assert_eq!(offered(&fleet, par).await, (true, false));
        fleet.world.fabric.name("par", fleet.world.hosts[fleet.db].host);
        // Dials that resolved the name earlier would still reach the relay.
        sleep(seconds(20)).await;
        fleet.start(par).await;
        assert_eq!(offered(&fleet, par).await, (true, true), "the relay is running but unreachable");
        assert_eq!(offered(&fleet, fra).await, (false, true));

        let control = fleet.node(AMS).context();
        let relay = fleet.node(fra).context();
        let own = relay.stored_identity();
        let issuing = control.stored_identity().issuing().unwrap();
        let subject = Subject { node: own.node, roles: own.roles.clone(), lifetime: seconds(1) };
        let issuer = issuing.certified_issuer(&own.cluster).unwrap().unwrap();
        let chain = issuer.issue(&subject, own.key().public(), control.wall(), &*control.entropy).unwrap();
        relay.update_identity(|stored| stored.chain = chain).unwrap();
        fleet.crash(fra);
        fleet.cut_both(fra, AMS, true);
        sleep(seconds(5)).await;
        fleet.start(fra).await;
        assert_eq!(offered(&fleet, fra).await, (true, false));
        let is_expired =
            |fleet: &Fleet| fleet.status(fra).problems.iter().any(|problem| problem.code == "CERTIFICATE_EXPIRED");
        assert!(is_expired(&fleet));
        fleet.cut_both(fra, AMS, false);
        let invitation = fleet.world.reenrolment(fleet.id(fra), Some("fra")).await.unwrap();
        fleet.world.reenrol(fra, invitation).await.unwrap();
        assert_eq!(offered(&fleet, fra).await, (false, true));
        assert!(!is_expired(&fleet) && fleet.session_is_up(fleet.web, fra));
    });
}

// RP-69, together with `reinstalled_relay_keeps_its_id_and_address`,
// `command_tracks_update_across_own_node_reload_and_connection_stays_open`,
// `bad_release_stops_at_first_node_and_hint_resolves_failure` and
// `each_relay_fault_fails_its_check_first_and_suggests_saving_evidence_then_one_fix`.
#[test]
fn wiped_relay_joins_as_new_node_and_open_flow_masks_target_outage() {
    run(|| async {
        let mut fleet = Fleet::new(716, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let mut flow = fleet.open().await;
        let old = fleet.id(fra);
        fleet.crash(fra);
        fleet.world.hosts[fra].disk.replace();
        let token = fleet.world.token(Role::Relay, seconds(600)).await.unwrap();
        let error = fleet.world.enrolment(fra, token).unwrap().await.unwrap_err();
        assert!(error.refusal().unwrap().hint.contains("postroad node re-enroll fra"), "{error}");
        fleet.world.propose(Action::NodeRemove { node: old }).await.unwrap();
        fleet.world.join(fra).await.unwrap();
        assert!(fleet.id(fra) > old && state(&fleet.world).revoked_nodes.contains(&old));

        fleet.target_stops();
        flow.busy(seconds(1)).await;
        let mut new = fleet.connect(NEAR_PORT).await;
        assert_eq!(within("a new flow is rejected", seconds(10), ended(&mut *new.read)).await, End::Reset);
    });
}

// The old identity is rejected within 90 s, although its host is still running. The new host takes over the links.
#[test]
fn old_certificate_is_rejected_after_reenrolment() {
    run(|| async {
        let mut fleet = Fleet::new(713, PathCondition::default(), 1).await;
        let old = fleet.db;
        let mut flow = fleet.open().await;
        let invitation = fleet.world.reenrolment(fleet.id(old), None).await.unwrap();
        let new = fleet.world.add(HostPlan { name: "db-again", role: Role::Node });
        fleet.world.reenrol(new, invitation).await.unwrap();
        fleet.start(new).await;
        let is_disconnected = || fleet.relays.iter().all(|relay| !fleet.session_is_up(old, *relay));
        until("no relay serves the old key", seconds(90), is_disconnected).await;
        let end = ended(&mut *flow.near.read);
        within("the node's flow ends", seconds(90), end).await;
        fleet.db = new;
        fleet.settled().await;
        fleet.open().await.echo().await;
        assert!(fleet.relays.iter().all(|relay| !fleet.session_is_up(old, *relay)));
    });
}

/// The voters' promise is tied to the node id, which the new host shares with the old one.
#[test]
fn a_reinstalled_host_starts_no_replica_while_its_old_one_may_run() {
    run(|| async {
        let mut world = running(714).await;
        let epoch = world.replicas.running(&api()).unwrap().1;
        world.crash(DB);
        let invitation = world.reenrolment(world.hosts[WEB].id.unwrap(), None).await.unwrap();
        let new = world.add(HostPlan { name: "web-again", role: Role::Node });
        world.run_workloads(new);
        cut(&world, WEB, &[AMS], true);
        world.reenrol(new, invitation).await.unwrap();
        world.start(new).await.unwrap();
        sleep(seconds(30)).await;
        assert_eq!(place(&world), None);
        moved(&world, new, seconds(40)).await;
        assert!(world.replicas.running(&api()).unwrap().1 > epoch);
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}
