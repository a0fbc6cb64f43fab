//! Tests revoked routes. Their flows are closed at both ends regardless of what the relays know, new grants work, and
//! other routes are not affected.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use postroad_cluster::{
    command::Action,
    id::{Generation, LinkId, Role, TunnelId, Version},
    limits::CALL_TIMEOUT,
    refusal::{Code, code},
    relays::{
        revocation::{Revocation, RevocationList, Revocations},
        wire::session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
    },
};
use postroad_simulations::{network::PathCondition, world::HostPlan};
use postroad_transport::network::{Network as _, TcpListener};
use postroad_trust::sign_revocations;
use tokio::time::Instant;

use crate::support::{
    AMS, End, FAR_PORT, Fleet, Flow, NEAR_PORT, ended, listen, ms, receive, run, seconds, send, within,
};

/// The ports of the second link, which is revoked.
const NEAR: u16 = NEAR_PORT + 1;
const FAR: u16 = FAR_PORT + 1;

struct Revoked {
    fleet: Fleet,
    target: Arc<dyn TcpListener>,
    /// A flow of the first link, which must not be affected.
    bystander: Flow,
    link: LinkId,
    made: u64,
}

impl Revoked {
    async fn new(seed: u64) -> Self {
        let mut fleet = Fleet::new(seed, PathCondition::default(), 1).await;
        let target = listen(&fleet.world, fleet.db, FAR);
        let bystander = fleet.open().await;
        let mut this = Self { fleet, target, bystander, link: LinkId(0), made: 0 };
        this.grant().await;
        this
    }

    /// Creates the link, or recreates it after it was removed.
    async fn grant(&mut self) {
        self.made += 1;
        let name = format!("other-{}", self.made);
        let web = self.fleet.web;
        let db = self.fleet.db;
        self.link = self.fleet.world.link(&name, &[web], NEAR, db, FAR).await.unwrap();
    }

    async fn revoke(&self) {
        self.fleet.world.propose(Action::LinkRemove { link: self.link }).await.unwrap();
    }

    /// Opens a flow on the link that will be revoked, and verifies that it works.
    async fn open(&self) -> Flow {
        within("a flow of the new grant opens", seconds(5), async {
            loop {
                let web = &self.fleet.world.hosts[self.fleet.web];
                let address = SocketAddr::new(web.host.ip(), NEAR);
                let Ok(mut near) = web.applications.tcp_connect(address).await else {
                    tokio::time::sleep(ms(50)).await;
                    continue;
                };
                send(&mut *near.write, 9, 0, 8).await.unwrap();
                let mut far = self.target.accept().await.unwrap();
                assert_eq!(receive(&mut *far.read, 9, 0, 8).await, Ok(()));
                return Flow { near, far, number: 9 };
            }
        })
        .await
    }

    /// Asserts that both ends of the flow are reset and the bystander survives. Returns how long the reset took.
    async fn ends(&mut self, mut flow: Flow) -> Duration {
        let began = Instant::now();
        let ends = async { tokio::join!(ended(&mut *flow.near.read), ended(&mut *flow.far.read)) };
        assert_eq!(within("the flow ends", seconds(90), ends).await, (End::Reset, End::Reset));
        let took = began.elapsed();
        within("the other route is untouched", seconds(1), self.bystander.echo()).await;
        took
    }
}

// A busy link has tunnels that were admitted in advance. They cannot be used once their route is revoked.
#[test]
fn preadmitted_tunnels_cannot_use_revoked_route() {
    run(|| async {
        let case = Revoked::new(18).await;
        for _ in 0..20 {
            drop(case.open().await);
        }
        let web = &case.fleet.world.hosts[case.fleet.web];
        let address = SocketAddr::new(web.host.ip(), NEAR);
        let mut taken = web.applications.tcp_connect(address).await.expect("the link listens");
        case.revoke().await;
        // If any connection was established before the revocation, it tries to open its flow now.
        let _ = send(&mut *taken.write, 9, 0, 8).await;
        assert_eq!(within("the connection ends", seconds(5), ended(&mut *taken.read)).await, End::Reset);
        let reaches = async {
            loop {
                // Earlier connections that were opened but never accepted here send no new data.
                let mut far = case.target.accept().await.unwrap();
                if receive(&mut *far.read, 9, 0, 8).await.is_ok() {
                    return;
                }
            }
        };
        assert!(tokio::time::timeout(seconds(15), reaches).await.is_err(), "the connection reached the target");
    });
}

// A flow is closed immediately when its route is revoked, whether the relay is connected, has just restarted, or was
// cut off for 89 or 91 s. The route is then revoked, granted and revoked again within a minute.
#[test]
fn revoking_route_closes_only_its_own_flows() {
    run(|| async {
        let mut case = Revoked::new(11).await;
        let fra = case.fleet.relays[1];
        let flow = case.open().await;
        case.revoke().await;
        assert!(case.ends(flow).await < seconds(1), "the relay is connected");

        case.grant().await;
        let flow = case.open().await;
        case.fleet.crash(fra);
        tokio::time::sleep(seconds(1)).await;
        case.fleet.start(fra).await;
        case.revoke().await;
        assert!(case.ends(flow).await < seconds(1), "the relay was just restarted");
        case.fleet.settled().await;

        for cut_seconds in [89, 91] {
            case.grant().await;
            let flow = case.open().await;
            case.fleet.cut_both(AMS, fra, true);
            tokio::time::sleep(seconds(1)).await;
            case.revoke().await;
            assert!(case.ends(flow).await < seconds(1), "the relay is cut off");
            tokio::time::sleep(seconds(cut_seconds)).await;
            case.fleet.cut_both(AMS, fra, false);
            // The next steps must not depend on the relay's connection to the control node.
            case.grant().await;
            let flow = case.open().await;
            case.revoke().await;
            assert!(case.ends(flow).await < seconds(1), "after a partition of {cut_seconds} s");
        }

        let began = Instant::now();
        for _ in 0..3 {
            case.grant().await;
            let flow = case.open().await;
            case.revoke().await;
            assert!(case.ends(flow).await < seconds(1));
        }
        assert!(began.elapsed() < seconds(60));
        assert_eq!(case.fleet.status(case.fleet.web).flows.open, 1, "only the bystander is left");
    });
}

// Every node forwards the revocations that it has. A node passes them to a relay that is cut off from the control
// nodes, and that relay passes them to another node that is also cut off.
#[test]
fn revocations_reach_nodes_that_are_cut_off() {
    run(|| async {
        let mut case = Revoked::new(12).await;
        let fra = case.fleet.relays[1];
        let web = case.fleet.web;
        let flow = case.open().await;
        // `web` can only reach the second relay, which cannot reach any control node.
        case.fleet.cut_both(AMS, fra, true);
        case.fleet.cut_both(AMS, web, true);
        tokio::time::sleep(seconds(10)).await;
        within("the first route continues", seconds(1), case.bystander.echo()).await;
        case.revoke().await;
        let began = Instant::now();
        let took = case.ends(flow).await;
        assert!(took < seconds(1), "the target should reset the flow: {took:?}");
        let knows = |fleet: &Fleet| fleet.service(fra).revocations.is_revoked(case.link, Generation(1));
        crate::support::until("the relay has the revocation", seconds(15), || knows(&case.fleet)).await;
        assert!(began.elapsed() > seconds(1), "forwarding to the relay should be delayed");
        let notified = || {
            let report = case.fleet.session(web, fra);
            report.revocations > Version(0)
        };
        crate::support::until("the cut-off node was notified by the relay", seconds(3), notified).await;
        // The node's own snapshot still has the link, but no relay admits it and the target would reject it.
        let relays = case.fleet.node(web).relays();
        assert!(relays.link(case.link).is_some());
        case.fleet.world.fabric.heal();
        crate::support::until("the node's snapshot is updated", seconds(40), || {
            case.fleet.node(web).relays().link(case.link).is_none()
        })
        .await;
    });
}

// A relay that is cut off from the control nodes gets its revocations only from other nodes, and persists them.
#[test]
fn a_relay_that_restarts_keeps_its_revocations() {
    run(|| async {
        let mut case = Revoked::new(15).await;
        let fra = case.fleet.relays[1];
        let policy =
            |fleet: &Fleet| fleet.node(fra).context().snapshot().and_then(|snapshot| snapshot.content.policy.clone());
        let has_link = || policy(&case.fleet).is_some_and(|policy| policy.routes.contains_key(&case.link));
        crate::support::until("the relay has the link", seconds(5), has_link).await;
        tokio::time::sleep(seconds(5)).await;
        case.fleet.cut_both(AMS, fra, true);
        case.revoke().await;
        let knows = |fleet: &Fleet| fleet.service(fra).revocations.is_revoked(case.link, Generation(1));
        crate::support::until("a node has notified the relay", seconds(15), || knows(&case.fleet)).await;
        for node in [case.fleet.web, case.fleet.db] {
            case.fleet.cut_both(node, fra, true);
        }
        tokio::time::sleep(seconds(1)).await;
        case.fleet.crash(fra);
        case.fleet.start(fra).await;
        tokio::time::sleep(seconds(1)).await;
        let routes = policy(&case.fleet).expect("the relay should have a stored snapshot").routes;
        assert!(routes.contains_key(&case.link), "the stored snapshot should have the link: {routes:?}");
        crate::support::until("the relay has the revocations again", seconds(2), || knows(&case.fleet)).await;
    });
}

// A compromised control node revokes a live link, using a log entry that no real revocation will reach. Running relays
// forget the revocation once that node is removed.
#[test]
fn revocations_by_a_removed_control_node_are_forgotten() {
    run(|| async {
        let mut fleet = Fleet::new(16, PathCondition::default(), 1).await;
        let thief = fleet.world.add(HostPlan { name: "ber", role: Role::Control });
        fleet.world.join(thief).await.unwrap();
        fleet.world.promote(thief).await.unwrap();
        let stolen = fleet.node(thief).context().stored_identity();
        let keys = stolen.issuing().unwrap();
        let link = LinkId(1);
        let at = fleet.node(thief).context().wall();
        let version = Version(u64::MAX);
        let mut revocations = Revocations::default();
        revocations.revoke(link, Revocation { below_generation: Generation(u64::MAX), version, at });
        let list = RevocationList { cluster: stolen.cluster.clone(), revocations };
        let certified = keys.snapshot_key_signature.clone().unwrap();
        let signed = Box::new(sign_revocations(&keys.snapshot, fleet.id(thief), certified, &list));

        let fra = fleet.relays[1];
        let session = fleet.node(fleet.web).relays().session(fleet.id(fra)).expect("the session exists").connection;
        let response = session.call::<_, NodeResponse>(&NodeRequest::Revocations { signed }, CALL_TIMEOUT).await;
        assert!(matches!(response, Ok(NodeResponse::Done)), "{response:?}");
        let refuses = |fleet: &Fleet| fleet.service(fra).revocations.is_revoked(link, Generation(1));
        crate::support::until("the relay accepts the revocations", seconds(2), || refuses(&fleet)).await;

        let node = fleet.id(thief);
        fleet.node(AMS).control().consensus.as_ref().unwrap().demote(node).await.unwrap();
        fleet.world.propose(Action::NodeRemove { node }).await.unwrap();
        crate::support::until("the relay drops the revocations", seconds(10), || !refuses(&fleet)).await;
    });
}

// Revocations that a relay has not applied count as pending at first and as stale after 90 s, until the relay returns.
#[test]
fn pending_and_stale_revocations_are_counted() {
    run(|| async {
        let mut case = Revoked::new(13).await;
        let fra = case.fleet.relays[1];
        let counted = |case: &Revoked| {
            let relay = case.fleet.fleet_status().relays.list.into_iter().find(|relay| relay.name == "fra");
            let found = relay.and_then(|relay| relay.revocations).expect("the leader knows");
            (found.pending, found.stale)
        };
        case.fleet.crash(fra);
        case.revoke().await;
        tokio::time::sleep(seconds(12)).await;
        assert_eq!(counted(&case), (1, 0));
        let message = |case: &Revoked, code: &str| {
            let problems = case.fleet.fleet_status().problems;
            problems.into_iter().find(|problem| problem.code == code).map_or_default(|problem| problem.message)
        };
        case.fleet.fleet_status();
        tokio::time::sleep(seconds(11)).await;
        assert_eq!(message(&case, "RELAY_REVOCATION_PENDING"), "revocation of 1 link route pending at relay fra");
        tokio::time::sleep(seconds(69)).await;
        assert_eq!(counted(&case), (0, 1));
        assert!(message(&case, "RELAY_STALE").starts_with("relay fra is stale for 1 link route:"));
        case.fleet.start(fra).await;
        crate::support::until("the relay has applied all revocations", seconds(20), || counted(&case) == (0, 0)).await;
    });
}

// After 90 s, a relay that has not applied a revocation gets no more requests for that link, while other links keep
// using it. Here every relay ignores the revocation, and both ends still close the flows.
// RP-35, together with `revoking_route_closes_only_its_own_flows` and
// `pending_and_stale_revocations_are_counted`.
#[test]
fn stale_relay_is_not_used_for_revoked_routes() {
    run(|| async {
        let mut case = Revoked::new(14).await;
        let flow = case.open().await;
        postroad_cluster::mutation::ignore_policy_updates(true);
        let target_address = SocketAddr::new(case.fleet.world.hosts[case.fleet.db].host.ip(), FAR + 1).to_string();
        case.fleet.world.propose(Action::LinkRetarget { link: case.link, target_address }).await.unwrap();
        assert!(case.ends(flow).await < seconds(1));
        let stale = |case: &Revoked| {
            let fleet = &case.fleet;
            let is_stale = |node: usize, relay: &usize| fleet.node(node).relays().is_stale(fleet.id(*relay), case.link);
            [fleet.web, fleet.db].map(|node| fleet.relays.iter().filter(|relay| is_stale(node, relay)).count())
        };
        tokio::time::sleep(seconds(88)).await;
        assert_eq!(stale(&case), [0, 0]);
        // The relays' outstanding responses to the consumer are its tunnels, each waiting for a policy that never
        // arrives.
        let asked = |case: &Revoked| {
            let web = case.fleet.id(case.fleet.web);
            let owed = |relay: &usize| {
                let service = case.fleet.service(*relay);
                let session = service.sessions.get(&web).and_then(|number| service.connections.get(number));
                session.map_or(0, |session| session.owed)
            };
            case.fleet.relays.iter().map(owed).sum::<u32>()
        };
        let web = &case.fleet.world.hosts[case.fleet.web];
        let applications = web.applications.clone();
        let address = SocketAddr::new(web.host.ip(), NEAR);
        let early = applications.tcp_connect(address).await.unwrap();
        crate::support::until("relays are asked", seconds(1), || asked(&case) > 0).await;
        tokio::time::sleep(seconds(25)).await;
        assert_eq!((stale(&case), asked(&case)), ([2, 2], 0));
        let late = applications.tcp_connect(address).await.unwrap();
        for _ in 0..20 {
            tokio::time::sleep(ms(250)).await;
            assert_eq!(asked(&case), 0, "a stale relay must not be tried");
        }
        drop((early, late));
        // The target rejects a stale relay's admissions for this link. Flows that are already open through it continue.
        for relay in case.fleet.relays.clone() {
            assert_eq!(admission(&case, relay).await, Some(code::RELAY_STALE));
            within("an open flow continues", seconds(1), case.bystander.echo()).await;
        }
        for _ in 0..3 {
            case.fleet.open().await.echo().await;
        }
        postroad_cluster::mutation::ignore_policy_updates(false);
    });
}

/// The error code that the target returns when it rejects a relay's admission for the revoked link's new route.
async fn admission(case: &Revoked, relay: usize) -> Option<Code> {
    let fleet = &case.fleet;
    let number = fleet.service(relay).sessions[&fleet.id(fleet.db)];
    let connection = fleet.node(relay).context().connections.get(number).expect("the target's session");
    let generation = fleet.node(fleet.db).relays().link(case.link).expect("the new route").generation;
    let tunnel = TunnelId(5);
    let link = case.link;
    let consumer = fleet.id(fleet.web);
    let request = RelayRequest::Admission { tunnel, link, generation, consumer };
    match connection.call::<RelayRequest, RelayResponse>(&request, CALL_TIMEOUT).await {
        Ok(RelayResponse::Refused(refusal)) => Some(refusal.code),
        _ => None,
    }
}

// The consumer's node learns from the relays that the link has changed, and only later learns the new target.
#[test]
fn a_connection_waits_for_its_new_route() {
    run(|| async {
        let mut case = Revoked::new(33).await;
        let web = case.fleet.web;
        let db = case.fleet.db;
        let flow = case.open().await;
        case.fleet.cut_both(AMS, web, true);
        let target_address = SocketAddr::new(case.fleet.world.hosts[db].host.ip(), FAR + 1).to_string();
        let moved = listen(&case.fleet.world, db, FAR + 1);
        case.fleet.world.propose(Action::LinkRetarget { link: case.link, target_address }).await.unwrap();
        case.ends(flow).await;
        tokio::time::sleep(seconds(2)).await;
        let address = SocketAddr::new(case.fleet.world.hosts[web].host.ip(), NEAR);
        let mut near = case.fleet.world.hosts[web].applications.tcp_connect(address).await.unwrap();
        send(&mut *near.write, 9, 0, 8).await.unwrap();
        tokio::time::sleep(seconds(3)).await;
        case.fleet.cut_both(AMS, web, false);
        let mut far = within("the connection reaches the new target", seconds(20), moved.accept()).await.unwrap();
        assert_eq!(receive(&mut *far.read, 9, 0, 8).await, Ok(()));
    });
}

// The target learns of the change first, and its reset is the only sign that the consumer's node gets.
#[test]
fn immediately_reconnecting_client_waits_for_new_route() {
    run(|| async {
        let case = Revoked::new(34).await;
        let web = case.fleet.web;
        let db = case.fleet.db;
        let mut flow = case.open().await;
        case.fleet.cut_both(AMS, web, true);
        flow.busy(seconds(2)).await;
        let target_address = SocketAddr::new(case.fleet.world.hosts[db].host.ip(), FAR + 1).to_string();
        let moved = listen(&case.fleet.world, db, FAR + 1);
        let applications = case.fleet.world.hosts[web].applications.clone();
        let address = SocketAddr::new(case.fleet.world.hosts[web].host.ip(), NEAR);
        let reconnects = async {
            assert_eq!(ended(&mut *flow.near.read).await, End::Reset);
            assert!(
                !case.fleet.node(web).relays().is_revoked(case.link, Generation(1)),
                "the revocation arrived too early for this test"
            );
            let mut near = applications.tcp_connect(address).await.unwrap();
            send(&mut *near.write, 9, 0, 8).await.unwrap();
            near
        };
        let retarget = case.fleet.world.propose(Action::LinkRetarget { link: case.link, target_address });
        let (_near, done) = tokio::join!(reconnects, retarget);
        done.unwrap();
        case.fleet.cut_both(AMS, web, false);
        let mut far = within("the connection reaches the new target", seconds(20), moved.accept()).await.unwrap();
        assert_eq!(receive(&mut *far.read, 9, 0, 8).await, Ok(()));
    });
}

// A connection on the new route that arrives before the target's snapshot is held instead of rejected.
#[test]
fn a_new_route_waits_for_its_target() {
    run(|| async {
        let mut case = Revoked::new(31).await;
        let web = case.fleet.web;
        let db = case.fleet.db;
        let flow = case.open().await;
        case.fleet.cut_both(AMS, db, true);
        let target_address = SocketAddr::new(case.fleet.world.hosts[db].host.ip(), FAR + 1).to_string();
        let moved = listen(&case.fleet.world, db, FAR + 1);
        case.fleet.world.propose(Action::LinkRetarget { link: case.link, target_address }).await.unwrap();
        assert!(case.ends(flow).await < seconds(1), "the consumer alone should end the flow");
        tokio::time::sleep(ms(300)).await;
        let address = SocketAddr::new(case.fleet.world.hosts[web].host.ip(), NEAR);
        let mut near = case.fleet.world.hosts[web].applications.tcp_connect(address).await.unwrap();
        send(&mut *near.write, 9, 0, 8).await.unwrap();
        tokio::time::sleep(seconds(3)).await;
        case.fleet.cut_both(AMS, db, false);
        let mut far = within("the connection reaches the new target", seconds(6), moved.accept()).await.unwrap();
        assert_eq!(receive(&mut *far.read, 9, 0, 8).await, Ok(()));
    });
}
