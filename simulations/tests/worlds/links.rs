//! Tests links that change while in use, links whose target fails, and large numbers of links.

use std::{net::SocketAddr, sync::Arc};

use postroad_actors::{problem::Severity, status::Status};
use postroad_cluster::{
    command::{Action, LinkChange},
    id::{LinkId, Role},
    limits::{CALLS_PER_PEER_MAX, TARGET_RECENT},
    relays::session::Session,
};
use postroad_simulations::{network::PathCondition, world::HostPlan};
use postroad_transport::network::{Network as _, TcpListener, TcpStream};

use crate::support::{
    AMS, End, FAR_PORT, Fleet, Flow, NEAR_PORT, ended, listen, ms, receive, run, seconds, send, until, within,
};

const LINK: LinkId = LinkId(1);

async fn set(fleet: &Fleet, change: LinkChange) {
    fleet.world.propose(Action::LinkSet { link: LINK, change }).await.unwrap();
}

fn near(fleet: &Fleet, index: usize) -> SocketAddr {
    SocketAddr::new(fleet.world.hosts[index].host.ip(), NEAR_PORT)
}

/// Adds another node as a consumer of the link.
async fn add_consumer(fleet: &mut Fleet) -> usize {
    let app = fleet.world.add(HostPlan { name: "app", role: Role::Node });
    fleet.world.join(app).await.unwrap();
    let add = [(fleet.id(app), near(fleet, app).to_string())].into();
    set(fleet, LinkChange { add, ..LinkChange::default() }).await;
    app
}

/// Connects an application on a host as soon as the link is listening there.
async fn connect(fleet: &Fleet, index: usize) -> TcpStream {
    let is_open =
        || fleet.status(index).links.iter().any(|link| link.id == LINK && link.listener.as_deref() == Some("open"));
    until("the link is listening", seconds(10), is_open).await;
    fleet.world.hosts[index].applications.tcp_connect(near(fleet, index)).await.unwrap()
}

/// Opens a flow from a host. `accepted` yields the target's end.
async fn open(fleet: &Fleet, index: usize, accepted: impl Future<Output = TcpStream>) -> Flow {
    let mut near = connect(fleet, index).await;
    send(&mut *near.write, 77, 0, 8).await.unwrap();
    let mut far = within("the target gets the connection", seconds(10), accepted).await;
    receive(&mut *far.read, 77, 0, 8).await.unwrap();
    Flow { near, far, number: 77 }
}

async fn is_reset(tcp: &mut TcpStream) -> bool {
    within("the connection ends", seconds(5), ended(&mut *tcp.read)).await == End::Reset
}

// The removed consumer cannot reach a control node, and another link keeps its circuit to the target open.
#[test]
fn adding_and_removing_consumer_keeps_other_connections_open() {
    run(|| async {
        let mut fleet = Fleet::new(311, PathCondition::default(), 1).await;
        let mut stays = fleet.open().await;
        let app = add_consumer(&mut fleet).await;
        fleet.world.link("other", &[app], NEAR_PORT + 1, fleet.db, FAR_PORT + 1).await.unwrap();
        let mut goes = open(&fleet, app, fleet.accept()).await;
        assert!(stays.busy(seconds(3)).await < ms(50));
        fleet.cut_both(app, AMS, true);
        goes.busy(seconds(10)).await;

        set(&fleet, LinkChange { remove: [fleet.id(app)].into(), ..LinkChange::default() }).await;
        assert!(is_reset(&mut goes.far).await && is_reset(&mut goes.near).await);
        assert!(is_reset(&mut connect(&fleet, app).await).await);
        assert!(tokio::time::timeout(seconds(15), fleet.accept()).await.is_err(), "the connection reached the target");
        assert!(stays.busy(seconds(3)).await < ms(50));

        fleet.cut_both(app, AMS, false);
        until("the link stops listening", seconds(30), || fleet.status(app).links.iter().all(|link| link.id != LINK))
            .await;
    });
}

#[test]
fn a_target_moves_to_a_former_consumer_and_its_old_node_can_be_removed() {
    run(|| async {
        let mut fleet = Fleet::new(312, PathCondition::default(), 1).await;
        let app = add_consumer(&mut fleet).await;
        let mut old = fleet.open().await;
        let target: Arc<dyn TcpListener> = listen(&fleet.world, app, FAR_PORT);
        let change = LinkChange {
            remove: [fleet.id(app)].into(),
            target: Some(fleet.id(app)),
            target_address: Some(format!("127.0.0.1:{FAR_PORT}")),
            ..LinkChange::default()
        };
        set(&fleet, change).await;
        assert!(is_reset(&mut old.near).await && is_reset(&mut old.far).await);
        let mut new = open(&fleet, fleet.web, async { target.accept().await.unwrap() }).await;
        fleet.world.propose(Action::NodeRemove { node: fleet.id(fleet.db) }).await.unwrap();
        assert!(new.busy(seconds(5)).await < ms(50));
    });
}

fn target_problem(status: &Status) -> Option<String> {
    let problem = status.problems.iter().find(|problem| problem.code == "LINK_TARGET_UNREACHABLE")?;
    assert_eq!((problem.subject.as_str(), status.severity), ("link sql", Severity::Failing));
    Some(problem.message.clone())
}

#[test]
fn unreachable_target_is_reported_until_a_connection_succeeds() {
    run(|| async {
        let mut fleet = Fleet::new(313, PathCondition::default(), 1).await;
        let fail = async |fleet: &Fleet| {
            tokio::time::sleep(seconds(1)).await;
            for _ in 0..20 {
                assert!(is_reset(&mut fleet.connect(NEAR_PORT).await).await);
            }
            tokio::time::sleep(seconds(6)).await;
            [fleet.fleet_status(), fleet.status(fleet.db)].map(|status| target_problem(&status).unwrap())
        };
        let retarget = |name: &str| Action::LinkRetarget { link: LINK, target_address: format!("{name}:{FAR_PORT}") };
        fleet.world.propose(retarget("bd")).await.unwrap();
        for message in fail(&fleet).await {
            assert!(message.contains("last 20 connections") && message.contains("no host is named bd"), "{message}");
        }
        fleet.world.propose(retarget("db")).await.unwrap();
        assert_eq!(target_problem(&fleet.fleet_status()), None, "failures of the old target should be ignored");

        fleet.target_stops();
        assert!(fail(&fleet).await.iter().all(|message| message.contains("nothing listens")));
        let problems = || [fleet.fleet_status(), fleet.status(fleet.db)].map(|status| target_problem(&status));
        tokio::time::sleep(2 * TARGET_RECENT).await;
        assert!(problems().iter().all(Option::is_some), "the target is still down");

        let target = listen(&fleet.world, fleet.db, FAR_PORT);
        let _flow = open(&fleet, fleet.web, async { target.accept().await.unwrap() }).await;
        tokio::time::sleep(seconds(6)).await;
        assert_eq!(problems(), [None, None]);
    });
}

#[test]
fn target_registers_more_links_than_concurrent_request_limit() {
    run(|| async {
        let mut fleet = Fleet::new(314, PathCondition::default(), 0).await;
        let web = fleet.web;
        let db = fleet.db;
        let more = 4 * CALLS_PER_PEER_MAX as u16;
        // Stop the nodes, which would otherwise receive a snapshot with all grants for each new link.
        fleet.world.stop(web).await;
        fleet.world.stop(db).await;
        for port in 10_000..10_000 + more {
            fleet.world.link(&format!("link-{port}"), &[web], port, db, port).await.unwrap();
        }
        fleet.start(db).await;
        let path = format!("node/sessions/relay-{}", fleet.id(AMS).0);
        until("all links are registered", seconds(10), || {
            let published = fleet.node(db).registry().find::<Session, ()>(&path).and_then(|handle| handle.published());
            let Some((session, _)) = published else { return false };
            assert_eq!(session.endpoints.values().find_map(|endpoint| endpoint.refusal.as_ref()), None);
            session.endpoints.values().filter(|endpoint| endpoint.registered.is_some()).count() > more.into()
        })
        .await;
    });
}
