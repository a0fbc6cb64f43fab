//! Tests sessions: late messages from older sessions, nodes that die and return, and hosts that are dead or only
//! frozen.

use postroad_actors::status::Status;
use postroad_cluster::{
    id::Role,
    limits::{CALL_TIMEOUT, RELAY_CONNECTIONS_PER_NODE_MAX},
    relays::wire::session::{NodeRequest, NodeResponse},
};
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, PORT},
};
use postroad_transport::{
    connection::Connection,
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};
use tokio::time::Instant;

use crate::support::{
    AMS, End, FAR_PORT, Fleet, NEAR_PORT, ended, listen, ms, receive, run, seconds, send, until, within,
};

/// Another connection of a node to a relay, with the node's own certificate.
async fn extra_connection(fleet: &Fleet, node: usize, relay: usize) -> Connection {
    let address = (fleet.world.hosts[relay].host.ip(), PORT).into();
    let expect = ExpectedPeer { node: Some(fleet.id(relay)), role: Role::Relay };
    let outbound = &fleet.node(node).context().outbound;
    outbound
        .connect(address, Protocol::Relay, expect, transport::session())
        .await
        .expect("the node's own identity should be accepted")
}

// A session freezes and the node registers again with a newer one. The old session's goodbye then arrives, either
// immediately or 30 s late. The newer registration keeps serving throughout, and an older session is rejected.
#[test]
fn late_goodbye_from_old_session_does_not_close_new_one() {
    run(|| async {
        let mut fleet = Fleet::new(55, PathCondition::default(), 1).await;
        let fra = fleet.relays[1];
        let db = fleet.db;
        let frozen = fleet.session(db, fra).generation;
        fleet.cut_both(db, fra, true);
        until("the session is dropped", seconds(6), || !fleet.session_is_up(db, fra)).await;
        fleet.cut_both(db, fra, false);
        fleet.settled().await;
        let serves = |fleet: &Fleet| {
            let service = fleet.service(fra);
            let session = service.sessions.get(&fleet.id(db)).and_then(|number| service.connections.get(number));
            let generation = session.and_then(|session| session.session);
            generation.is_some_and(|generation| generation > frozen) && service.registrations.len() == 1
        };
        assert!(serves(&fleet));
        for wait in [seconds(0), seconds(30)] {
            tokio::time::sleep(wait).await;
            let late = extra_connection(&fleet, db, fra).await;
            let goodbye = NodeRequest::Goodbye { session: frozen };
            let response = late.call::<NodeRequest, NodeResponse>(&goodbye, CALL_TIMEOUT).await;
            assert_eq!(response.ok(), Some(NodeResponse::Done));
            tokio::time::sleep(ms(300)).await;
            assert!(serves(&fleet));
            fleet.open().await.echo().await;
            let hello =
                late.call::<NodeRequest, NodeResponse>(&NodeRequest::Hello { session: frozen }, CALL_TIMEOUT).await;
            assert!(!matches!(hello, Ok(NodeResponse::Welcome { .. })), "{hello:?}");
            tokio::time::sleep(ms(300)).await;
            assert!(serves(&fleet));
        }
    });
}

// A node is killed and restarted 100 times in 60 s. Each time it is admitted within 2 s, and it uses only one slot.
#[test]
fn a_node_that_dies_100_times_uses_one_slot() {
    run(|| async {
        let mut fleet = Fleet::new(17, PathCondition::default(), 1).await;
        let web = fleet.web;
        let fra = fleet.relays[1];
        let id = fleet.id(web);
        let sessions = fleet.service(fra).sessions.len();
        let began = Instant::now();
        for round in 1..=100_u32 {
            let boots = u64::from(fleet.node(web).relays().boots);
            fleet.crash(web);
            fleet.start(web).await;
            until("the node is admitted", seconds(2), || {
                let service = fleet.service(fra);
                let session = service.sessions.get(&id).and_then(|number| service.connections.get(number));
                session.and_then(|session| session.session).is_some_and(|session| session.0 >> 32 > boots)
            })
            .await;
            let service = fleet.service(fra);
            let slots = service.connections.values().filter(|connection| connection.node == id).count();
            assert!(slots <= RELAY_CONNECTIONS_PER_NODE_MAX, "{slots} connections");
            assert_eq!(service.sessions.len(), sessions);
            let next = ms(600) * round;
            tokio::time::sleep(next.saturating_sub(began.elapsed())).await;
        }
        fleet.settled().await;
        fleet.open().await.echo().await;
        tokio::time::sleep(seconds(5)).await;
        let service = fleet.service(fra);
        assert_eq!(service.connections.values().filter(|connection| connection.node == id).count(), 1);
    });
}

// A relay drops a dead host's node and its registrations after about 3.5 s. The consumer's end of its flows must not
// close as if all data had been sent. A host that is frozen for a second keeps its session.
#[test]
fn relay_drops_dead_host_but_keeps_briefly_frozen_one() {
    run(|| async {
        let mut fleet = Fleet::new(33, PathCondition::default(), 1).await;
        let db = fleet.db;
        let fra = fleet.relays[1];
        let id = fleet.id(db);
        let flow = fleet.open().await;
        let before = fleet.session(db, fra).generation;
        let rest = Instant::now() + ms(1_200);
        fleet.world.fabric.pause_until(fleet.world.hosts[db].host, rest);
        fleet.world.hosts[db].clock.pause_until(rest);
        tokio::time::sleep(seconds(4)).await;
        assert_eq!(fleet.session(db, fra).generation, before, "the session should not have reconnected");
        assert!(fleet.session_is_up(db, fra));

        fleet.crash(db);
        let gone = until("the relay drops the node", seconds(5), || {
            let service = fleet.service(fra);
            !service.sessions.contains_key(&id) && service.registrations.is_empty()
        })
        .await;
        assert!(gone > seconds(2) && gone < ms(4_300), "after {gone:?}");
        drop(flow.far);
        let mut near = flow.near;
        let early = tokio::time::timeout(seconds(20), crate::support::ended(&mut *near.read)).await;
        assert!(early.is_err(), "a plain link's flow waits: {early:?}");
        fleet.start(db).await;
        fleet.settled().await;
        within("a new flow", seconds(3), fleet.open()).await.echo().await;
    });
}

// The path from one relay slows down until replies take 7 s, and then loses a reply. The session survives that. When
// the path fails, the node must not keep the session much longer than the relay does.
#[test]
fn slow_session_survives_but_ends_soon_after_its_path_fails() {
    run(|| async {
        let fleet = Fleet::new(35, PathCondition::default(), 1).await;
        let db = fleet.db;
        let fra = fleet.relays[1];
        let generation = fleet.session(db, fra).generation;
        let [from, to] = [fra, db].map(|index| fleet.world.hosts[index].host);
        for step in 1..=70 {
            let delay = (ms(250) * step).min(seconds(7));
            fleet.world.fabric.set(from, to, PathCondition { delay, cut: step == 45, ..PathCondition::default() });
            tokio::time::sleep(seconds(1)).await;
        }
        let session = fleet.session(db, fra);
        assert!(session.is_up() && session.generation == generation, "{:?}", session.last_error);
        assert!(session.round_trip_us >= Some(7_000_000), "{:?}", session.round_trip_us);

        fleet.cut_both(db, fra, true);
        // Replies that were already on their way may arrive for another 7 s.
        until("the node closes the session", seconds(7 + 8), || !fleet.session_is_up(db, fra)).await;
    });
}

// A node announces a graceful stop, and its flows are reset immediately. Relays keep its registrations for 15 s and
// respond that it is restarting. A connection that arrives in the meantime is held until the node is back.
// RP-34, together with `relay_waits_for_a_restarting_node`.
#[test]
fn graceful_restart_holds_new_connections() {
    run(|| async {
        let mut fleet = Fleet::new(34, PathCondition::default(), 1).await;
        let db = fleet.db;
        let mut flow = fleet.open().await;
        fleet.world.stop(db).await;
        assert_eq!(within("the flow is reset", seconds(1), ended(&mut *flow.near.read)).await, End::Reset);
        tokio::time::sleep(ms(200)).await;
        let gone = |fleet: &Fleet| {
            fleet
                .relays
                .iter()
                .filter(|relay| fleet.service(**relay).registrations.values().any(|known| known.held_until.is_some()))
                .count()
        };
        assert_eq!(gone(&fleet), 2, "both relays should hold the registration");
        let mut held = fleet.connect(NEAR_PORT).await;
        send(&mut *held.write, 5, 0, 100).await.unwrap();
        tokio::time::sleep(seconds(7)).await;
        fleet.start(db).await;
        let mut far = within("the held connection goes through", seconds(4), fleet.accept()).await;
        assert_eq!(receive(&mut *far.read, 5, 0, 100).await, Ok(()));
        fleet.settled().await;
        assert_eq!(gone(&fleet), 0);

        // The relays count from the announcement, which is sent at the start of the stop.
        let announced = Instant::now();
        fleet.world.stop(db).await;
        tokio::time::sleep_until(announced + seconds(14)).await;
        assert_eq!(gone(&fleet), 2);
        tokio::time::sleep(seconds(2)).await;
        assert_eq!(gone(&fleet), 0, "a node that does not return should be dropped");
    });
}

// A new worker reports before it has sent its first ping.
#[test]
fn a_node_that_has_just_reloaded_does_not_report_its_relays_as_unreachable() {
    run(|| async {
        let mut fleet = Fleet::new(349, PathCondition::default(), 1).await;
        for end in [fleet.web, fleet.db] {
            fleet.world.reload(end).await.unwrap();
        }
        for _ in 0..30 {
            tokio::time::sleep(ms(200)).await;
            let relays = fleet.fleet_status().relays;
            for relay in &relays.list {
                assert!(relay.unreachable_from.is_empty(), "{}: {:?}", relay.name, relay.unreachable_from);
            }
            assert_eq!(relays.ready, 2);
        }
    });
}

/// Adds a host whose disk is a snapshot of another host's disk. Its node is not started yet.
fn add_copy(fleet: &mut Fleet, original: usize) -> usize {
    let copy = fleet.world.add(HostPlan { name: "copy", role: Role::Node });
    for file in ["log.redb", "state.redb", "node.redb"] {
        let bytes = fleet.world.hosts[original].disk.content(file).unwrap();
        fleet.world.hosts[copy].disk.overwrite(file, bytes);
    }
    copy
}

/// Returns the message about a node that runs on two machines.
fn duplicate_problem(status: Status) -> Option<String> {
    status.problems.into_iter().find(|problem| problem.code == "NODE_DUPLICATE").map(|problem| problem.message)
}

// The copy's boot count is higher than, equal to, or lower than the original's, depending on the snapshot's age.
#[test]
fn original_keeps_its_traffic_when_a_disk_snapshot_is_started() {
    for (is_target, restarts) in [(true, 0), (true, 1), (true, 2), (false, 0), (false, 1)] {
        run(move || async move {
            let case = format!("target: {is_target}, restarts: {restarts}");
            let mut fleet = Fleet::new(61, PathCondition::default(), 2).await;
            let original = if is_target { fleet.db } else { fleet.web };
            let copy = add_copy(&mut fleet, original);
            for _ in 0..restarts {
                fleet.crash(original);
                fleet.start(original).await;
                fleet.settled().await;
            }
            fleet.start(copy).await;
            let _stale_target = listen(&fleet.world, copy, FAR_PORT);
            tokio::time::sleep(seconds(5)).await;
            let welcomed = fleet.service(AMS).counters.welcomed;
            for _ in 0..60 {
                fleet.open().await.echo().await;
                tokio::time::sleep(seconds(1)).await;
                let status = fleet.fleet_status();
                assert!(status.problems.iter().all(|problem| problem.code != "LINK_DOWN"), "{case}");
            }
            assert_eq!(fleet.service(AMS).counters.welcomed, welcomed, "{case}: the sessions should not flap");
            let message = duplicate_problem(fleet.fleet_status()).expect(&case);
            let [first, second] = [original, copy].map(|index| fleet.world.hosts[index].host.ip());
            assert!(message.contains(&format!("at {first} and {second}")), "{case}: {message}");
            assert!(duplicate_problem(fleet.status(copy)).is_some(), "{case}");

            fleet.crash(original);
            fleet.start(original).await;
            fleet.settled().await;
            tokio::time::sleep(seconds(60)).await;
            fleet.open().await.echo().await;
            assert!(duplicate_problem(fleet.fleet_status()).is_some(), "{case}");

            fleet.crash(copy);
            tokio::time::sleep(seconds(55)).await;
            assert_eq!(duplicate_problem(fleet.fleet_status()), None, "{case}");
        });
    }
}

#[test]
fn copy_takes_over_and_reports_once_the_original_is_gone() {
    run(|| async {
        let mut fleet = Fleet::new(63, PathCondition::default(), 2).await;
        let db = fleet.db;
        let copy = add_copy(&mut fleet, db);
        // A relay must recognize the copy by its real address, even though each TCP connection has a synthetic one.
        crate::tcp_fallback::block_udp(&fleet.world, copy, true);
        fleet.start(copy).await;
        tokio::time::sleep(seconds(30)).await;
        let message = duplicate_problem(fleet.fleet_status()).unwrap();
        assert!(message.contains(&fleet.world.hosts[copy].host.ip().to_string()), "{message}");
        crate::tcp_fallback::block_udp(&fleet.world, copy, false);
        assert!(fleet.relays.iter().all(|relay| !fleet.session_is_up(copy, *relay)));
        fleet.crash(db);
        let is_connected = || fleet.relays.iter().all(|relay| fleet.session_is_up(copy, *relay));
        until("the copy is admitted", seconds(31), is_connected).await;
        tokio::time::sleep(seconds(50)).await;
        let problems = fleet.fleet_status().problems;
        let has = |code: &str| problems.iter().any(|problem| problem.code == code);
        assert!(!has("NODE_DUPLICATE") && !has("NODE_SILENT"), "{problems:?}");
    });
}

#[test]
fn moved_disk_is_admitted_immediately_and_not_reported() {
    run(|| async {
        let mut fleet = Fleet::new(62, PathCondition::default(), 2).await;
        let db = fleet.db;
        fleet.crash(db);
        let moved = add_copy(&mut fleet, db);
        fleet.start(moved).await;
        let is_connected = || fleet.relays.iter().all(|relay| fleet.session_is_up(moved, *relay));
        until("the new machine is admitted", seconds(1), is_connected).await;
        tokio::time::sleep(seconds(20)).await;
        assert_eq!(duplicate_problem(fleet.fleet_status()), None);
    });
}
