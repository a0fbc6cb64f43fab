//! Tests hosts with two addresses, names that resolve to several addresses, and failing resolvers.

use std::net::IpAddr;

use postroad_cluster::{
    command::{Action, LinkChange},
    id::{LinkId, Role},
};
use postroad_simulations::{
    network::{Host, PathCondition},
    world::HostPlan,
};

use crate::support::{AMS, End, FAR_PORT, Fleet, NEAR_PORT, ended, ms, run, seconds, until, within};

/// An address that drops all packets sent to it.
fn silent_address(fleet: &Fleet) -> IpAddr {
    let nobody = Host(999);
    for host in (1..20).map(Host) {
        fleet.world.fabric.set(host, nobody, PathCondition { cut: true, ..PathCondition::default() });
    }
    nobody.ip()
}

/// A fleet whose only relay now advertises its second address and is reached there.
async fn with_floating_relay(seed: u64, while_it_returns: impl FnOnce(&Fleet)) -> Fleet {
    let mut fleet = Fleet::new(seed, PathCondition::default(), 0).await;
    fleet.world.stop(AMS).await;
    fleet.world.advertise_second_address(AMS);
    while_it_returns(&fleet);
    fleet.start(AMS).await;
    tokio::time::sleep(seconds(15)).await;
    fleet.settled().await;
    fleet
}

fn is_over_tcp(fleet: &Fleet) -> bool {
    fleet.status(fleet.web).sessions.iter().any(|session| session.over_tcp_seconds.is_some())
}

/// Points the link's target at a host name.
async fn retarget(fleet: &Fleet, name: &str) {
    let action = Action::LinkRetarget { link: LinkId(1), target_address: format!("{name}:{FAR_PORT}") };
    fleet.world.propose(action).await.unwrap();
    tokio::time::sleep(seconds(1)).await;
}

#[test]
fn a_relay_forwards_from_the_address_that_was_dialled() {
    run(|| async {
        let mut fleet = with_floating_relay(301, |_| {}).await;
        let session = fleet.node(fleet.web).relays().session(fleet.id(AMS)).unwrap();
        assert_eq!(session.address.ip().to_canonical(), fleet.world.hosts[AMS].host.second_ip());
        assert!(fleet.open().await.busy(seconds(5)).await < ms(50));
        assert!(!is_over_tcp(&fleet));
    });
}

#[test]
fn session_upgrades_from_tcp_to_udp_on_the_dialled_address() {
    let block_udp = |fleet: &Fleet, udp_blocked| {
        let web = fleet.world.hosts[fleet.web].host;
        let ams = fleet.world.hosts[AMS].host;
        for (from, to) in [(web, ams), (ams, web)] {
            fleet.world.fabric.set(from, to, PathCondition { udp_blocked, ..PathCondition::default() });
        }
    };
    run(move || async move {
        let mut fleet = with_floating_relay(302, |fleet| block_udp(fleet, true)).await;
        assert!(is_over_tcp(&fleet));
        let mut flow = fleet.open().await;
        let session = fleet.session(fleet.web, AMS).generation;
        block_udp(&fleet, false);
        let stall = flow.busy(seconds(60)).await;
        assert!(stall < seconds(1), "{stall:?}");
        assert!(!is_over_tcp(&fleet));
        assert_eq!(fleet.session(fleet.web, AMS).generation, session, "the session should not have reconnected");
    });
}

#[test]
fn a_target_is_reached_although_its_first_address_drops_packets() {
    run(|| async {
        let mut fleet = Fleet::new(303, PathCondition::default(), 1).await;
        let addresses = [silent_address(&fleet), fleet.world.hosts[fleet.db].host.ip()];
        fleet.world.fabric.name_addresses("database", &addresses);
        retarget(&fleet, "database").await;
        within("a connection", ms(400), fleet.open()).await.echo().await;
        assert!(tokio::time::timeout(seconds(15), fleet.accept()).await.is_err(), "the target got a second connection");
    });
}

#[test]
fn reaches_seeds_control_nodes_and_relays_whose_first_address_drops_packets() {
    run(|| async {
        let mut fleet = Fleet::new(304, PathCondition::default(), 0).await;
        let silent = silent_address(&fleet);
        // Three consecutive timeouts would exceed the time limit of a dial.
        fleet.world.fabric.name_addresses("ams", &[silent, silent, silent, fleet.world.hosts[AMS].host.ip()]);
        let new = fleet.world.add(HostPlan { name: "new", role: Role::Node });
        // The first seed address in every simulation is down, and takes 4 s to time out.
        Box::pin(within("the join", seconds(6), fleet.world.join(new))).await.unwrap();
        until("the new node has a snapshot and a session", seconds(3), || fleet.session_is_up(new, AMS)).await;
    });
}

#[test]
fn resolver_failure_keeps_connections_open_and_is_reported_until_it_recovers() {
    run(|| async {
        let mut fleet = Fleet::new(305, PathCondition::default(), 1).await;
        retarget(&fleet, "db").await;
        let mut flow = fleet.open().await;
        let db = fleet.world.hosts[fleet.db].host;
        fleet.world.fabric.fail_resolver(db, true);
        for _ in 0..3 {
            assert_eq!(ended(&mut *fleet.connect(NEAR_PORT).await.read).await, End::Reset);
        }
        assert!(flow.busy(seconds(30)).await < ms(50));
        let is_named = |fleet: &Fleet| {
            fleet.fleet_status().problems.iter().any(|problem| problem.message.contains("resolver does not answer"))
        };
        assert!(is_named(&fleet));
        fleet.world.fabric.fail_resolver(db, false);
        fleet.open().await;
        until("the problem is gone", seconds(1), || !is_named(&fleet)).await;
    });
}

// Simulated hosts have no IPv6. The new listener also takes over the port of the old one.
#[test]
fn a_host_without_ipv6_listens_on_localhost() {
    run(|| async {
        let fleet = Fleet::new(306, PathCondition::default(), 0).await;
        let add = [(fleet.id(fleet.web), format!("localhost:{NEAR_PORT}"))].into();
        let change = LinkChange { add, ..LinkChange::default() };
        fleet.world.propose(Action::LinkSet { link: LinkId(1), change }).await.unwrap();
        tokio::time::sleep(seconds(1)).await;
        assert_eq!(fleet.status(fleet.web).links[0].listener.as_deref(), Some("open"));
        let _near = fleet.connect(NEAR_PORT).await;
        within("the target gets the connection", seconds(1), fleet.accept()).await;
    });
}
