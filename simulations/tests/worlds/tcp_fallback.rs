//! Tests nodes in networks that block UDP. Everything falls back to TCP, and returns to UDP when it is unblocked.

use postroad_cluster::id::Role;
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};

use crate::support::{AMS, Fleet, ms, run, seconds, until};

/// Makes a firewall block or unblock a host's UDP traffic.
pub(crate) fn block_udp(world: &World, index: usize, udp_blocked: bool) {
    let host = world.hosts[index].host;
    for other in world.hosts.iter().map(|other| other.host).filter(|other| *other != host) {
        for (from, to) in [(host, other), (other, host)] {
            let condition = world.fabric.condition(from, to);
            world.fabric.set(from, to, PathCondition { udp_blocked, ..condition });
        }
    }
}

/// The number of relays that a node reaches over TCP.
pub(crate) fn over_tcp(fleet: &Fleet, index: usize) -> usize {
    fleet.status(index).sessions.iter().filter(|session| session.up && session.over_tcp_seconds.is_some()).count()
}

// UDP is blocked while flows are open. They continue over TCP, survive the loss of their relay, and return to UDP.
#[test]
fn flows_fall_back_to_tcp_while_udp_is_blocked() {
    run(|| async {
        let mut fleet = Fleet::new(200, PathCondition::default(), 2).await;
        let web = fleet.web;
        let mut flow = fleet.open().await;
        block_udp(&fleet.world, web, true);
        let blocked = flow.busy(seconds(10)).await;
        assert_eq!(over_tcp(&fleet, web), 3);
        assert!(blocked < seconds(5), "{blocked:?}");
        let steady = flow.busy(seconds(60)).await;
        let problems = fleet.status(web).problems;
        assert!(problems.iter().any(|problem| problem.code == "UDP_BLOCKED"), "{problems:?}");
        assert!(steady < ms(100), "probing UDP must not slow the flow: {steady:?}");

        let relay = fleet.current_relay();
        fleet.crash(relay);
        let crashed = flow.busy(seconds(5)).await;
        assert!(crashed < ms(30), "a TCP reset should be detected before the timeout: {crashed:?}");
        fleet.open().await.echo().await;
        fleet.start(relay).await;
        until("the relay is reached over TCP again", seconds(20), || over_tcp(&fleet, web) == 3).await;

        block_udp(&fleet.world, web, false);
        let returned = flow.busy(seconds(40)).await;
        assert_eq!(over_tcp(&fleet, web), 0);
        println!("blocked {blocked:?}, steady {steady:?}, relay crashed {crashed:?}, returned {returned:?}");
        assert!(returned < ms(200), "{returned:?}");
    });
}

#[test]
fn status_reports_which_side_blocks_udp() {
    run(|| async {
        let fleet = Fleet::new(209, PathCondition::default(), 2).await;
        let fra = fleet.relays[1];
        let web = fleet.web;
        let hints = async |index: usize| {
            let look = || if index == AMS { fleet.fleet_status() } else { fleet.status(index) };
            for _ in 0..6 {
                look();
                tokio::time::sleep(seconds(5)).await;
            }
            let blocked = look().problems.into_iter().filter(|problem| problem.code == "UDP_BLOCKED");
            blocked.map(|problem| (problem.local, problem.hint)).collect::<Vec<_>>()
        };
        block_udp(&fleet.world, fra, true);
        for (index, is_own) in [(web, true), (AMS, false)] {
            let found = hints(index).await;
            assert!(
                matches!(&found[..], [(local, hint)] if *local == is_own && hint.contains("firewall on fra")),
                "{found:?}"
            );
        }
        block_udp(&fleet.world, fra, false);
        block_udp(&fleet.world, web, true);
        assert!(matches!(&hints(web).await[..], [(true, hint)] if hint.starts_with("Allow outgoing UDP")));
        let found = hints(AMS).await;
        assert!(matches!(&found[..], [(false, hint)] if hint.starts_with("Allow outgoing UDP from web")), "{found:?}");
    });
}

// The relays' packets still arrive, which does not prove that the node's own packets get out.
#[test]
fn outbound_only_udp_block_is_detected_quickly() {
    for after_ms in [2_000, 2_250, 2_500, 2_750] {
        run(move || async move {
            let mut fleet = Fleet::new(205, PathCondition::default(), 2).await;
            let mut flow = fleet.open().await;
            flow.busy(ms(after_ms)).await;
            let World { hosts, fabric, .. } = &fleet.world;
            for relay in &fleet.relays {
                let blocked = PathCondition { udp_blocked: true, ..PathCondition::default() };
                fabric.set(hosts[fleet.web].host, hosts[*relay].host, blocked);
            }
            let stall = flow.busy(seconds(10)).await;
            println!("the flow paused for {stall:?}");
            assert!(stall < seconds(3), "{stall:?}");
            assert_eq!([fleet.web, fleet.db].map(|end| over_tcp(&fleet, end)), [3, 0]);
        });
    }
}

// A node without circuits can only detect the firewall through its session pings.
#[test]
fn node_without_links_detects_outbound_udp_block() {
    for after_ms in (2_000..3_000).step_by(125) {
        run(move || async move {
            let fleet = Fleet::new(206, PathCondition::default(), 1).await;
            let node = fleet.relays[1];
            tokio::time::sleep(ms(after_ms)).await;
            let before = fleet.session(node, AMS).generation;
            let blocked = PathCondition { udp_blocked: true, ..PathCondition::default() };
            fleet.world.fabric.set(fleet.world.hosts[node].host, fleet.world.hosts[AMS].host, blocked);
            let took = until("the node uses TCP", seconds(3), || over_tcp(&fleet, node) == 1).await;
            println!("TCP after {took:?}");
            tokio::time::sleep(seconds(5)).await;
            assert_eq!(fleet.session(node, AMS).generation, before, "the session should not have reconnected");
        });
    }
}

// Failover from a relay that stops responding also works over TCP.
#[test]
fn failover_from_unresponsive_relay_works_over_tcp() {
    run(|| async {
        let mut fleet = Fleet::new(201, PathCondition::default(), 2).await;
        let web = fleet.web;
        block_udp(&fleet.world, web, true);
        until("all traffic uses TCP", seconds(20), || over_tcp(&fleet, web) == 3).await;
        fleet.settled().await;
        let mut flow = fleet.open().await;
        flow.busy(seconds(1)).await;
        let relay = fleet.current_relay();
        fleet.cut_both(web, relay, true);
        let took = flow.busy(seconds(10)).await;
        println!("the flow paused for {took:?}");
        assert!(took < seconds(1), "{took:?}");
    });
}

// A host joins, and its links work, although it has never had UDP.
#[test]
fn a_host_without_udp_joins() {
    run(|| async {
        let mut world = World::new(202, PathCondition::default(), None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        let web = world.add(HostPlan { name: "web", role: Role::Node });
        block_udp(&world, web, true);
        world.init_cluster(AMS).await.unwrap();
        let began = tokio::time::Instant::now();
        world.join(web).await.unwrap();
        println!("joined within {:?}", began.elapsed());
        assert!(began.elapsed() < seconds(8));
        let has_session = || {
            let node = world.hosts[web].node.as_ref().expect("the node is running");
            !node.relays().sessions().is_empty()
        };
        let took = until("a session over TCP", seconds(5), has_session).await;
        println!("a session after {took:?}");
    });
}

// The kernel of a frozen relay accepts connections that then get no response. This must not be mistaken for a firewall.
#[test]
fn frozen_relay_is_not_mistaken_for_firewall() {
    run(|| async {
        let mut fleet = Fleet::new(207, PathCondition::default(), 2).await;
        let web = fleet.web;
        let relay = fleet.relays[1];
        for frozen in [2, 5, 8, 3, 6] {
            fleet.world.pause(relay, seconds(frozen));
            for _ in 0..(frozen + 10) * 10 {
                tokio::time::sleep(ms(100)).await;
                let sessions = fleet.status(web).sessions;
                assert!(sessions.iter().all(|session| session.over_tcp_seconds.is_none()), "{frozen} s: {sessions:?}");
            }
        }
    });
}
