//! Tests authentication: tokens, foreign clusters, and roles that a certificate does not grant.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::setup::SetupError;
use postroad_cluster::{
    command::Action,
    control::wire::control::{ControlRequest, ControlResponse},
    id::{NodeId, Role, Version},
    limits::{CALL_TIMEOUT, CERTIFICATE_LIFETIME},
};
use postroad_simulations::{
    network::{Datagram, PathCondition},
    world::{HostPlan, PORT},
};
use postroad_transport::{
    endpoint::{ExpectedPeer, transport},
    tls::{Identity, Protocol},
};
use postroad_trust::{SigningKey, Subject};

use crate::support::{AMS, Fleet, run, seconds, until, within};

fn code(result: Result<NodeId, SetupError>) -> &'static str {
    result.err().map_or("none", |error| error.code())
}

// A token admits exactly one host. A token that is used, expired by a second or unknown is rejected with a reason, and
// of two concurrent uses exactly one succeeds. A rejected host may retry with another token.
#[test]
fn a_token_admits_exactly_one_host() {
    run(|| async {
        let mut fleet = Fleet::new(12, PathCondition::default(), 0).await;
        let hosts: Vec<usize> = ["one", "two", "three", "four"]
            .into_iter()
            .map(|name| fleet.world.add(HostPlan { name, role: Role::Node }))
            .collect();
        let token = fleet.world.token(Role::Node, Duration::from_hours(1)).await.unwrap();
        let first = fleet.world.enrolment(hosts[0], token.clone()).unwrap();
        let second = fleet.world.enrolment(hosts[1], token.clone()).unwrap();
        let (first, second) = within("both joins complete", seconds(20), async { tokio::join!(first, second) }).await;
        let (winner, loser) = if first.is_ok() { (first, second) } else { (second, first) };
        assert!(winner.is_ok());
        assert_eq!(code(loser), "TOKEN_USED");
        let third = fleet.world.enrolment(hosts[2], token).unwrap();
        assert_eq!(code(third.await), "TOKEN_USED");

        let old = fleet.world.token(Role::Node, Duration::from_secs(10)).await.unwrap();
        tokio::time::sleep(seconds(11)).await;
        let late = fleet.world.enrolment(hosts[2], old).unwrap();
        assert_eq!(code(late.await), "TOKEN_EXPIRED");
        let unknown = postroad_trust::JoinSecret::parse(
            &postroad_trust::JoinSecret::generate(&postroad_simulations::clock::SimEntropy::new(5)).to_text(),
        );
        let never = fleet.world.enrolment(hosts[2], unknown.unwrap()).unwrap();
        assert_eq!(code(never.await), "TOKEN_UNKNOWN");
        let nodes = fleet.node(AMS).control().consensus.as_ref().unwrap().state().nodes.len();
        assert_eq!(nodes, 4, "expected ams, web, db and one new node");
        fleet.world.join(hosts[2]).await.unwrap();
    });
}

// Another cluster with the same name responds at a relay's address. The nodes reject it, and flows stay on relays that
// they trust. The other cluster's nodes get no session here either.
// RP-5, together with `a_relay_sends_nothing_to_a_node_that_has_not_dialled_it` and
// `client_with_invalid_certificate_receives_rejection_reason`.
#[test]
fn rejects_relay_of_another_cluster() {
    run(|| async {
        let mut fleet = Fleet::new(51, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let fra = fleet.relays[1];
        let own = fleet.world.authority.take();
        let attacker = fleet.world.add(HostPlan { name: "mole", role: Role::Control });
        fleet.world.init_cluster(attacker).await.unwrap();
        fleet.world.authority = own;
        fleet.crash(fra);
        fleet.world.fabric.name("fra", fleet.world.hosts[attacker].host);
        within("the flow continues", seconds(2), flow.echo()).await;
        let end = |fleet: &Fleet| fleet.session(fleet.web, fra).last_error.clone().unwrap_or_default();
        until("the connection is rejected", seconds(20), || end(&fleet).contains("another cluster")).await;
        flow.busy(seconds(5)).await;
        assert!(!fleet.session_is_up(fleet.web, fra));
        let service = fleet.service(attacker);
        assert!(
            service.sessions.keys().all(|node| *node == NodeId(1)),
            "only the foreign relay's own node may have a session"
        );
        assert_eq!(fleet.current_relay(), AMS);

        let sessions = fleet.service(AMS).sessions.clone();
        let address = (fleet.world.hosts[AMS].host.ip(), PORT).into();
        for (protocol, role) in [(Protocol::Relay, Role::Relay), (Protocol::Control, Role::Control)] {
            let outbound = &fleet.node(attacker).context().outbound;
            let foreign =
                outbound.connect(address, protocol, ExpectedPeer { node: None, role }, transport::session()).await;
            assert!(foreign.is_err(), "{protocol}");
        }
        assert_eq!(fleet.service(AMS).sessions, sessions);
    });
}

// A control node token grants no rights over the cluster. Only the authority can grant those. The node's ordinary
// member requests are served, but it is not sent the log, which contains the proofs of all open tokens.
#[test]
fn a_control_node_has_no_rights_before_its_promotion() {
    run(|| async {
        let mut fleet = Fleet::new(53, PathCondition::default(), 0).await;
        let attacker = fleet.world.add(HostPlan { name: "mole", role: Role::Control });
        fleet.world.join(attacker).await.unwrap();
        tokio::time::sleep(seconds(20)).await;
        let node = fleet.node(attacker);
        let me = fleet.id(attacker);
        assert!(node.control().group().is_none(), "the node must not receive the log");
        let expect = ExpectedPeer { node: Some(fleet.id(AMS)), role: Role::Control };
        let address = (fleet.world.hosts[AMS].host.ip(), PORT).into();
        let control = node.context().outbound.connect(address, Protocol::Control, expect, transport::control()).await;
        let control = control.expect("any node may connect to a control node");
        let command = |action| {
            let at = postroad_simulations::clock::WORLD_BEGINS;
            let command = postroad_cluster::command::Command { at, proposer: me, expected: None, action };
            ControlRequest::Propose { command: Box::new(command) }
        };
        let keys = postroad_cluster::command::IssuerRecord {
            certificate: vec![1; 300],
            snapshot_key: [2; 32],
            snapshot_key_signature: vec![3; 64],
        };
        let requests = [
            ControlRequest::Raft { message: vec![1, 2, 3] },
            ControlRequest::Api { method: "GET".into(), path: "/api/status".into(), body: Vec::new() },
            command(Action::LinkRemove { link: postroad_cluster::id::LinkId(1) }),
            command(Action::IssuerAdd { node: me, issuer: keys }),
        ];
        for request in requests {
            let response = control.call::<ControlRequest, ControlResponse>(&request, CALL_TIMEOUT).await;
            assert!(matches!(response, Ok(ControlResponse::Refused(_))), "{request:?}: {response:?}");
        }
        fleet.world.promote(attacker).await.unwrap();
        assert!(fleet.node(attacker).control().group().is_some());
    });
}

/// Forges what a thief of a control node's keys can create: a certificate for the thief's key in another node's name.
fn mint(fleet: &Fleet, node: usize, roles: &[Role]) -> Identity {
    let stolen = fleet.node(AMS).context().stored_identity();
    let issuer = stolen.issuing().unwrap().certified_issuer(&stolen.cluster).unwrap().unwrap();
    let context = fleet.node(AMS).context();
    let key = SigningKey::generate(&*context.entropy);
    let subject =
        Subject { node: fleet.id(node), roles: roles.iter().copied().collect(), lifetime: CERTIFICATE_LIFETIME };
    let chain = issuer.issue(&subject, key.public(), context.wall(), &*context.entropy).unwrap();
    Identity::new(chain, key, &stolen.anchors()).unwrap()
}

// A forged certificate does not let its holder act as a relay. Relays know the keys of all nodes, and a plain node
// knows the keys of the nodes at the ends of its links.
#[test]
fn nodes_reject_relay_whose_key_differs_from_known_key() {
    run(|| async {
        let mut fleet = Fleet::new(55, PathCondition::default(), 2).await;
        let fra = fleet.relays[1];
        let par = fleet.relays[2];
        let minted = mint(&fleet, fra, &[Role::Relay, Role::Node]);
        fleet.node(fra).context().credentials.identity.replace(minted);
        fleet.crash(par);
        fleet.start(par).await;
        let refused = || {
            let sessions = fleet.status(par).sessions;
            let session = sessions.into_iter().find(|session| session.relay == fleet.id(fra))?;
            assert!(!session.up, "{session:?}");
            session.last_error
        };
        until("the node has dialled the relay", seconds(20), || refused().is_some()).await;
        assert!(refused().unwrap().contains("shows another key"), "{:?}", refused());
        until("other relays are reachable", seconds(20), || fleet.session_is_up(par, AMS)).await;
    });
}

// A thief of a control node's keys can certify a new key for any node. The certificate grants no access, because the
// cluster knows the key with which each node joined.
#[test]
fn certificate_for_another_key_grants_no_access() {
    run(|| async {
        let fleet = Fleet::new(54, PathCondition::default(), 1).await;
        let fra = fleet.node(fleet.relays[1]).context();
        let minted = mint(&fleet, fleet.web, &[Role::Control, Role::Relay, Role::Node, Role::Operator]);
        assert!(
            !minted.peer_identity().roles.contains(&Role::Control),
            "the control role requires the control node's own key"
        );
        fra.credentials.identity.replace(minted);

        let address = (fleet.world.hosts[AMS].host.ip(), PORT).into();
        let expect = ExpectedPeer { node: None, role: Role::Control };
        let control = fra.outbound.connect(address, Protocol::Control, expect, transport::control()).await.unwrap();
        for request in [
            ControlRequest::SnapshotAfter { have: Version(0), content_hash: None },
            ControlRequest::Api { method: "GET".into(), path: "/api/status".into(), body: Vec::new() },
        ] {
            let response = control.call::<ControlRequest, ControlResponse>(&request, CALL_TIMEOUT).await;
            let Ok(ControlResponse::Refused(refusal)) = &response else { panic!("{request:?}: {response:?}") };
            assert_eq!(refusal.code.as_str(), "KEY_OTHER", "{refusal}");
        }
    });
}

// A relay at a control node's address is not accepted as a control node. Requests that are reserved for control nodes
// are rejected when a plain node or a relay sends them.
#[test]
fn certificate_is_valid_only_for_its_roles() {
    run(|| async {
        let fleet = Fleet::new(52, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let address = |index: usize| (fleet.world.hosts[index].host.ip(), PORT).into();
        for index in [fleet.web, fra] {
            let outbound = &fleet.node(index).context().outbound;
            let expect = ExpectedPeer { node: None, role: Role::Control };
            let impersonation = outbound.connect(address(fra), Protocol::Control, expect, transport::control()).await;
            assert!(impersonation.is_err(), "a relay must reject the control protocol");

            let expect = ExpectedPeer { node: Some(fleet.id(AMS)), role: Role::Control };
            let control = outbound.connect(address(AMS), Protocol::Control, expect, transport::control()).await;
            let control = control.expect("any node may connect to a control node");
            let raft = ControlRequest::Raft { message: vec![1, 2, 3] };
            let api = ControlRequest::Api { method: "GET".into(), path: "/api/status".into(), body: Vec::new() };
            let command = postroad_cluster::command::Command {
                at: postroad_simulations::clock::WORLD_BEGINS,
                proposer: fleet.id(index),
                expected: None,
                action: Action::LinkRemove { link: postroad_cluster::id::LinkId(1) },
            };
            let other = postroad_cluster::command::Command { proposer: fleet.id(AMS), ..command.clone() };
            let requests = [
                raft,
                api,
                ControlRequest::Propose { command: Box::new(command) },
                ControlRequest::Propose { command: Box::new(other) },
            ];
            for request in requests {
                let response = control.call::<ControlRequest, ControlResponse>(&request, CALL_TIMEOUT).await;
                assert!(matches!(response, Ok(ControlResponse::Refused(_))), "{response:?}");
            }
        }
        assert_eq!(fleet.node(AMS).control().consensus.as_ref().unwrap().state().links.len(), 1);
    });
}

#[test]
fn a_relay_sends_nothing_to_a_node_that_has_not_dialled_it() {
    run(|| async {
        let mut fleet = Fleet::new(55, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        for index in [fra, fleet.web, fleet.db] {
            fleet.crash(index);
        }
        let [relay, web, db] = [fra, fleet.web, fleet.db].map(|index| fleet.world.hosts[index].host.ip());
        let mut dialled = BTreeSet::new();
        let (sender, unasked) = std::sync::mpsc::channel();
        fleet.world.fabric.tamper(Some(Box::new(move |datagram: Datagram| {
            let from = datagram.from;
            let to = datagram.to;
            dialled.insert((from, to));
            if from.ip() == relay && [web, db].contains(&to.ip()) && !dialled.contains(&(to, from)) {
                let _ = sender.send(to);
            }
            vec![datagram]
        })));
        fleet.start(fra).await;
        tokio::time::sleep(seconds(10)).await;
        for index in [fleet.web, fleet.db] {
            fleet.start(index).await;
        }
        fleet.settled().await;
        fleet.open().await;
        assert_eq!(unasked.try_recv().ok(), None);
    });
}
