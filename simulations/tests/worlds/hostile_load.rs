//! Tests resource exhaustion by compromised nodes and relays. Each is limited to its own share, and cannot crash the
//! actors of other nodes.

use std::collections::BTreeMap;

use postroad_cluster::{
    command::{Action, Command, Outcome},
    control::wire::control::{ControlRequest, ControlResponse},
    failure_domain::FailureDomain,
    id::{ChannelToken, CircuitId, NodeId, Role, Version},
    limits::{
        CALL_TIMEOUT, CONTROL_CONNECTIONS_PER_NODE_MAX, PROPOSALS_PER_NODE_MAX, REPORT_BYTES_MAX, SNAPSHOT_AGAIN_AFTER,
    },
    relays::{
        drain::Drain,
        service::{Event, Relay},
        wire::session::{NodeResponse, RelayRequest, RelayResponse},
    },
    report::FleetReport,
};
use postroad_core::limits::{ACTOR_TASKS_MAX, ACTOR_TIMERS_MAX};
use postroad_simulations::{network::PathCondition, world::PORT};
use postroad_transport::{
    connection::Connection,
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};

use crate::{
    hostile::with_attacker,
    support::{AMS, Fleet, ms, run, seconds, within},
};

/// How often the actor at a path has failed.
fn failures(fleet: &Fleet, node: usize, path: &str) -> u64 {
    fleet.node(node).registry().view(path).expect("the actor exists").restarts
}

// A relay endlessly offers a node circuits from its peer and immediately closes them. The pair keeps working, including
// over other relays.
#[test]
fn flood_of_circuit_offers_from_relay_does_not_crash_peer_actor() {
    run(|| async {
        let mut fleet = Fleet::new(110, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let evil = *fleet.relays.iter().find(|relay| **relay != fleet.current_relay()).expect("there are two relays");
        let (accepts, dials) = if fleet.id(fleet.web) < fleet.id(fleet.db) {
            (fleet.db, fleet.id(fleet.web))
        } else {
            (fleet.web, fleet.id(fleet.db))
        };
        let number = fleet.service(evil).sessions[&fleet.id(accepts)];
        let session = fleet.node(evil).context().connections.get(number).expect("the node's session");
        let mut offering = tokio::task::JoinSet::new();
        let count = ACTOR_TIMERS_MAX as u64 + 500;
        // Offer only a few at a time, so that each is closed before newer ones replace it.
        for part in 0..4 {
            let session = session.clone();
            offering.spawn(async move {
                for number in (part..count).step_by(4) {
                    let circuit = CircuitId(1 << 40 | number);
                    let token_out = ChannelToken(number << 1 | 1 << 50);
                    let token_in = ChannelToken(number << 1 | 1);
                    let offer = RelayRequest::ChannelOffer { circuit, peer: dials, token_out, token_in };
                    let closed = RelayRequest::ChannelClosed { circuit, peer: dials, reason: String::new() };
                    for request in [offer, closed] {
                        let response = session.call::<RelayRequest, RelayResponse>(&request, CALL_TIMEOUT).await;
                        assert_eq!(response, Ok(RelayResponse::Done));
                    }
                }
            });
        }
        within("all offers are sent before any timeout", seconds(50), offering.join_all()).await;
        assert_eq!(failures(&fleet, accepts, &format!("node/peers/peer-{}", dials.0)), 0);
        flow.echo().await;
    });
}

// A relay may have to send more notifications at once than an actor may have tasks. That happens when a node with
// thousands of channels leaves, or when the relay has a thousand sessions.
#[test]
fn relay_can_notify_any_number_of_nodes() {
    run(|| async {
        let mut fleet = Fleet::new(111, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let relay = fleet.current_relay();
        let node = fleet.node(relay);
        let service = node.registry().find::<Relay, NodeResponse>("node/relay").expect("the node is a relay");
        let accepted = node.context().snapshot().expect("the relay has a snapshot");
        let policy = Event::policy(&accepted).expect("the snapshot has a policy for the relay");
        let sessions = fleet.service(relay).sessions.len();
        // Send all policies in a burst, before any node has responded.
        for more in 1..=2 * (ACTOR_TASKS_MAX / sessions) as u64 + 1 {
            let mut newer = policy.clone();
            if let Event::Policy { version, issued, policy, .. } = &mut newer {
                *version = Version(version.0 + more);
                policy.drain = (more % 2 == 1).then(|| Drain::new(*version, *issued));
            }
            service.send(newer).unwrap();
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
        }
        tokio::time::sleep(seconds(2)).await;
        assert_eq!(failures(&fleet, relay, "node/relay"), 0);
        assert!(fleet.node(fleet.web).relays().is_draining(fleet.id(relay)), "the last notification arrived");
        flow.echo().await;
    });
}

async fn ask(control: &Connection, request: ControlRequest) -> ControlResponse {
    control
        .call::<ControlRequest, ControlResponse>(&request, CALL_TIMEOUT)
        .await
        .expect("the control node should respond")
}

// A node sends megabytes of reports, and endlessly requests snapshots, proposes changes and opens connections.
#[test]
fn control_node_limits_resource_use_per_node() {
    run(|| async {
        let (fleet, attacker) = with_attacker(112, 1).await;
        let me = fleet.id(attacker);
        let control = fleet.id(AMS);
        let connection = fleet.node(attacker).control().connections().remove(&control).expect("the node is connected");

        let reason = Err("x".repeat(REPORT_BYTES_MAX));
        let report = FleetReport { relays: BTreeMap::from([(NodeId(99), reason)]), ..FleetReport::default() };
        let response = ask(&connection, ControlRequest::Report(report)).await;
        assert!(matches!(response, ControlResponse::Refused(_)), "{response:?}");

        let began = tokio::time::Instant::now();
        // Claiming a version that does not exist yet does not bypass the delay.
        for have in [0, 0, u64::MAX, u64::MAX].map(Version) {
            let response = ask(&connection, ControlRequest::SnapshotAfter { have, content_hash: None }).await;
            let got = matches!(response, ControlResponse::Snapshot(_) | ControlResponse::SnapshotTraced { .. });
            assert!(got, "{response:?}");
        }
        assert!(began.elapsed() >= 3 * SNAPSHOT_AGAIN_AFTER, "{:?}", began.elapsed());

        let consensus = fleet.node(AMS).control().consensus.clone().expect("the node is a control node");
        let audit = consensus.state().audit.clone();
        let mut changed = 0;
        for number in 0..3 * PROPOSALS_PER_NODE_MAX {
            let host = Some(format!("rack-{number}").parse().unwrap());
            let domain = FailureDomain { host, ..FailureDomain::default() };
            let action = Action::NodeUpdate { node: me, advertised: None, domain };
            let command = Command { at: fleet.node(attacker).context().wall(), proposer: me, expected: None, action };
            let response = ask(&connection, ControlRequest::Propose { command: Box::new(command) }).await;
            changed += usize::from(matches!(response, ControlResponse::Outcome(Outcome::Done { .. })));
        }
        // The node itself also makes proposals, each time restoring what its own configuration specifies.
        assert!((1..=PROPOSALS_PER_NODE_MAX).contains(&changed), "{changed} were accepted");
        assert_eq!(consensus.state().audit[..audit.len()], audit, "other nodes' audit entries must be kept");

        let address = (fleet.world.hosts[AMS].host.ip(), PORT).into();
        let mut open = Vec::new();
        for _ in 0..3 * CONTROL_CONNECTIONS_PER_NODE_MAX {
            let expect = ExpectedPeer { node: Some(control), role: Role::Control };
            let outbound = &fleet.node(attacker).context().outbound;
            let more = outbound.connect(address, Protocol::Control, expect, transport::control()).await;
            open.push(more.expect("any node may connect"));
            tokio::time::sleep(ms(20)).await;
        }
        // One of them is the node's regular connection, which it redials.
        let left = open.iter().filter(|connection| connection.close_reason().is_none()).count();
        assert!((1..=CONTROL_CONNECTIONS_PER_NODE_MAX).contains(&left), "{left} are still open");
    });
}
