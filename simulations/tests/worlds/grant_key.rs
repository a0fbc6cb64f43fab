//! Tests rotating the grant signing key by replacing its control node, while other nodes are cut off and cannot learn
//! of the change.

use postroad_cluster::{
    command::Action,
    id::{LinkId, NodeId, Role, TunnelId},
    limits::{CALL_TIMEOUT, TUNNEL_TIMEOUT},
    refusal::{Code, code},
    relays::{
        grant::SignedGrant,
        wire::session::{NodeRequest, NodeResponse},
    },
};
use postroad_core::codec;
use postroad_simulations::{network::PathCondition, world::HostPlan};
use postroad_trust::sign_grant;
use tokio::time::{Instant, sleep};

use crate::support::{AMS, Fleet, run, seconds, until_slowly};

const FRA: usize = 1;
const SQL: LinkId = LinkId(1);

/// Adds and promotes two more control nodes. The hosts in `cut_off` are cut off from all control nodes before the
/// promotions, or already before the joins unless `see_joins` is set.
async fn promote_unseen(fleet: &mut Fleet, cut_off: &[usize], see_joins: bool) -> [usize; 2] {
    let later = ["ber", "cph"].map(|name| fleet.world.add(HostPlan { name, role: Role::Control }));
    if see_joins {
        for index in later {
            fleet.world.join(index).await.unwrap();
        }
        let has_seen = |index: &usize| fleet.node(*index).relays().relay(fleet.id(later[1])).is_some();
        until_slowly("the joins are applied", seconds(10), || cut_off.iter().all(has_seen)).await;
    }
    for index in cut_off {
        for control in [AMS, later[0], later[1]] {
            fleet.cut_both(*index, control, true);
        }
    }
    for index in later {
        if !see_joins {
            fleet.world.join(index).await.unwrap();
        }
        fleet.world.promote(index).await.unwrap();
    }
    later
}

async fn demote(fleet: &Fleet, node: NodeId) {
    let leader = fleet.world.leader().expect("there is a leader");
    fleet.node(leader).control().group().unwrap().demote(node).await.unwrap();
}

fn held_grant(fleet: &Fleet, index: usize) -> SignedGrant {
    fleet.node(index).relays().link(SQL).unwrap().grants.last().unwrap().clone()
}

fn signers(fleet: &Fleet, index: usize) -> Vec<NodeId> {
    fleet.node(index).context().snapshot().unwrap().content.issuers.keys().copied().collect()
}

// A rotation does not have to wait for a relay, because a relay that has not applied the new key still admits its
// grants.
#[test]
fn partitioned_relay_and_target_accept_grants_from_new_control_node() {
    for (is_target_cut_off, see_joins) in [(false, false), (true, false), (true, true)] {
        run(move || async move {
            let mut fleet = Fleet::new(390, PathCondition::default(), 1).await;
            let old = fleet.id(AMS);
            let web = fleet.web;
            let db = fleet.db;
            let (cut_off, connected) =
                if is_target_cut_off { (vec![FRA, db], vec![web]) } else { (vec![FRA], vec![web, db]) };
            let mut flow = fleet.open().await;
            let registered = fleet.service(FRA).counters.registered;

            let later = promote_unseen(&mut fleet, &cut_off, see_joins).await;
            sleep(seconds(10)).await;
            fleet.crash(AMS);
            sleep(seconds(15)).await;
            demote(&fleet, old).await;
            fleet.world.propose(Action::NodeRemove { node: old }).await.unwrap();
            let has_rotated =
                |index: &usize| held_grant(&fleet, *index).signer != old && !signers(&fleet, *index).contains(&old);
            until_slowly("the grants have a new signer", seconds(90), || connected.iter().all(has_rotated)).await;

            // Their local relays crash with them, so only the relay that is cut off can admit flows.
            for index in later {
                fleet.crash(index);
            }
            sleep(seconds(15)).await;
            assert!(cut_off.iter().all(|index| signers(&fleet, *index) == [old]));
            // Open enough flows that some are admitted in advance.
            for _ in 0..20 {
                fleet.open().await;
            }
            flow.echo().await;
            sleep(seconds(12)).await;
            let relay = fleet.service(FRA);
            assert_eq!(relay.counters.refused.get("GRANT_UNTRUSTED"), None);
            assert!(
                is_target_cut_off || relay.counters.registered > registered,
                "the target's new grant should be valid"
            );
        });
    }
}

/// The consumer's grant as this control node would sign it.
fn signed_by(fleet: &Fleet, control: usize) -> SignedGrant {
    let identity = fleet.node(control).context().stored_identity();
    let keys = identity.issuing().unwrap();
    let grant = codec::decode(&held_grant(fleet, fleet.web).grant).unwrap();
    let key_signature = keys.snapshot_key_signature.clone().unwrap();
    SignedGrant { key_signature, ..sign_grant(&keys.snapshot, fleet.id(control), &grant) }
}

/// The error code that `fra` returns if it rejects the consumer's tunnel for this grant.
async fn refusal(fleet: &Fleet, grant: &SignedGrant) -> Option<Code> {
    let web = fleet.node(fleet.web).relays();
    let session = web.session(fleet.id(FRA)).unwrap().connection;
    let generation = web.link(SQL).unwrap().generation;
    let tunnel = TunnelId(fleet.node(fleet.web).context().wall().0);
    let request = NodeRequest::Admit { tunnel, link: SQL, generation, grant: grant.clone() };
    match session.call_at(session.level(), &request, TUNNEL_TIMEOUT + CALL_TIMEOUT).await.unwrap() {
        NodeResponse::Admitted { .. } => None,
        NodeResponse::Refused(refusal) => Some(refusal.code),
        other => panic!("{other:?}"),
    }
}

// The authority's signature outlasts the right to sign, and must not restore that right.
#[test]
fn new_key_needs_authority_signature_and_is_valid_until_relay_learns_of_removal() {
    for see_joins in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(391, PathCondition::default(), 1).await;
            let [stolen, lost] = promote_unseen(&mut fleet, &[FRA], see_joins).await;
            let [stolen_grant, lost_grant] = [stolen, lost].map(|control| signed_by(&fleet, control));
            let untrusted = Some(code::GRANT_UNTRUSTED);
            assert_eq!(refusal(&fleet, &stolen_grant).await, None);
            for key_signature in [Vec::new(), lost_grant.key_signature.clone()] {
                assert_eq!(refusal(&fleet, &SignedGrant { key_signature, ..stolen_grant.clone() }).await, untrusted);
            }

            // The relay learns of this only from the other nodes.
            let node = fleet.id(stolen);
            demote(&fleet, node).await;
            fleet.world.propose(Action::NodeRemoveForced { node }).await.unwrap();
            let is_revoked = || fleet.node(FRA).context().credentials.trust.current().revoked_nodes.contains(&node);
            until_slowly("the removal is forwarded", seconds(90), is_revoked).await;
            assert_eq!(signers(&fleet, FRA), [fleet.id(AMS)]);
            assert_eq!((refusal(&fleet, &stolen_grant).await, refusal(&fleet, &lost_grant).await), (untrusted, None));

            // In an earlier release, `control recover` left a lost node as a member that may not sign but is not
            // revoked.
            let node = fleet.id(lost);
            demote(&fleet, node).await;
            fleet.world.propose(Action::IssuerRemove { node }).await.unwrap();
            sleep(seconds(2)).await;
            fleet.cut_both(FRA, AMS, false);
            let is_known = || fleet.node(FRA).relays().relay(node).is_some_and(|view| !view.awaits_promotion);
            until_slowly("the relay has a new policy", seconds(90), is_known).await;
            assert_eq!(refusal(&fleet, &lost_grant).await, untrusted);
        });
    }
}

#[test]
fn relay_rejects_padded_and_forged_grants_without_waiting() {
    run(|| async {
        let fleet = Fleet::new(392, PathCondition::default(), 1).await;
        let held = held_grant(&fleet, fleet.web);
        let began = Instant::now();
        assert_eq!(refusal(&fleet, &held).await, None);
        for (signer, bytes) in [(held.signer, 2_000), (NodeId(0), 2_000), (NodeId(u64::MAX), 64)] {
            let grant = SignedGrant { signer, key_signature: vec![1; bytes], ..held.clone() };
            assert_eq!(refusal(&fleet, &grant).await, Some(code::GRANT_UNTRUSTED), "{signer}");
        }
        assert!(began.elapsed() < seconds(5), "a rejection waited for a policy");
    });
}
