//! Tests what clients see during outages, as listed in the tables in `docs/recovery.md` and `docs/reference/links.md`.

use std::time::Duration;

use postroad_actors::control::client::propose_own;
use postroad_cluster::{
    command::Action,
    id::{LinkId, Role},
    refusal::code,
    relays::drain::Phase,
    setting::Setting,
};
use postroad_simulations::{network::PathCondition, world::HostPlan};
use postroad_transport::network::TcpStream;
use tokio::time::{Instant, sleep};

use crate::{
    control::{is_refused, pass},
    support::{
        AMS, End, FAR_PORT, Fleet, Flow, NEAR_PORT, ended, ms, receive, run, seconds, send, shut, until, until_slowly,
        within,
    },
};

const FRA: usize = 1;

/// Adds two more voting control nodes, and returns their hosts.
async fn add_controls(fleet: &mut Fleet) -> [usize; 2] {
    let added = ["ber", "cph"].map(|name| fleet.world.add(HostPlan { name, role: Role::Control }));
    for index in added {
        fleet.world.join(index).await.unwrap();
        fleet.world.promote(index).await.unwrap();
        fleet.relays.push(index);
    }
    fleet.settled().await;
    added
}

/// Opens flows until this relay carries one.
async fn flow_on(fleet: &mut Fleet, relay: usize) -> Flow {
    let mut others = Vec::new();
    loop {
        let flow = fleet.open().await;
        if fleet.current_relay() == relay {
            return flow;
        }
        others.push(flow);
        assert!(others.len() < 8, "host {relay} carries no flow: {:?}", fleet.pair());
    }
}

/// Asserts that a new link is committed, after an election if necessary, and reaches its consumer.
async fn changes_work(fleet: &Fleet) {
    let added = within("the change is accepted", seconds(10), async {
        loop {
            match fleet.world.link("more", &[fleet.web], NEAR_PORT + 1, fleet.db, FAR_PORT).await {
                Ok(link) => return link,
                Err(_) => sleep(ms(200)).await,
            }
        }
    })
    .await;
    until("the consumer has the link", seconds(15), || fleet.node(fleet.web).relays().link(added).is_some()).await;
}

/// Asserts that changes are rejected. With no control node to take a command, a node can only request changes to
/// itself.
async fn changes_are_refused(fleet: &Fleet) {
    let leave = Action::NodeRemove { node: fleet.id(fleet.web) };
    let refusal = within("the rejection", seconds(10), propose_own(fleet.node(fleet.web).control(), leave)).await;
    let refusal = refusal.unwrap_err();
    assert!(refusal.code == code::CONTROL_UNREACHABLE && refusal.message.contains("no control node"), "{refusal}");
}

/// The time until a connection is reset, in whole seconds.
async fn reset_after(tcp: &mut TcpStream) -> u64 {
    let began = Instant::now();
    assert_eq!(within("the connection ends", seconds(90), ended(&mut *tcp.read)).await, End::Reset);
    began.elapsed().as_secs()
}

/// Like [`reset_after`], for a connection that is opened after a delay.
async fn new_one_is_reset_after(fleet: &Fleet, later: Duration) -> u64 {
    sleep(later).await;
    let mut near = fleet.connect(NEAR_PORT).await;
    send(&mut *near.write, 1, 0, 10).await.unwrap();
    reset_after(&mut near).await
}

// Outage: one relay of several. The local relay is only cut off from the link's ends, so that its control node still
// accepts changes.
// RP-71, together with the other tests of this file, one for each row of the table.
#[test]
fn flows_fail_over_when_one_of_several_relays_is_lost() {
    for relay in [FRA, AMS] {
        run(move || async move {
            let mut fleet = Fleet::new(420, PathCondition::default(), 1).await;
            let mut flow = flow_on(&mut fleet, relay).await;
            if relay == AMS {
                fleet.cut_both(fleet.db, AMS, true);
            } else {
                fleet.crash(relay);
            }
            let pause = flow.busy(seconds(1)).await;
            assert!(pause < ms(300), "{pause:?}");
            fleet.open().await;
            assert_ne!(fleet.current_relay(), relay);
            changes_work(&fleet).await;
        });
    }
}

// Outage: a relay that was drained first.
#[test]
fn losing_drained_relay_does_not_stall_flows() {
    run(|| async {
        let mut fleet = Fleet::new(421, PathCondition::default(), 1).await;
        let mut flow = flow_on(&mut fleet, FRA).await;
        let usual = flow.busy(seconds(1)).await;
        let lose = async {
            fleet.world.propose(Action::RelayDrain { relay: fleet.id(FRA), draining: true }).await.unwrap();
            until_slowly("the drain is over", seconds(2), || fleet.phase(FRA) == Some(Phase::Over)).await;
            fleet.crash(FRA);
        };
        let (slowest, ()) = tokio::join!(flow.busy(seconds(4)), lose);
        assert!(slowest < usual * 2, "slowest: {slowest:?}, baseline: {usual:?}");
        fleet.open().await;
        assert_eq!(fleet.current_relay(), AMS);
        changes_work(&fleet).await;
    });
}

// Outage: every relay that both ends can reach. The consumer reaches either no relay, or one that the target cannot.
#[test]
fn without_a_common_relay_connections_wait_and_are_then_reset() {
    for reaches_one in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(422, PathCondition::default(), 1).await;
            let mut flow = fleet.open().await;
            fleet.crash(FRA);
            fleet.cut_both(if reaches_one { fleet.db } else { fleet.web }, AMS, true);
            let new = |later| new_one_is_reset_after(&fleet, seconds(later));
            let (near, far, early, late, after) =
                tokio::join!(reset_after(&mut flow.near), reset_after(&mut flow.far), new(5), new(45), new(70));
            assert!([near, far].iter().all(|waited| (60..65).contains(waited)), "{near} and {far} s");
            assert!([early, late, after].iter().all(|waited| (8..=60).contains(waited)), "{early}, {late}, {after} s");
            fleet.world.link("more", &[fleet.web], NEAR_PORT + 1, fleet.db, FAR_PORT).await.unwrap();
        });
    }
}

// Outage: a minority of the control nodes. The lost node is the leader, and its local relay carries the flow.
#[test]
fn losing_minority_of_control_nodes_causes_no_outage() {
    run(|| async {
        let mut fleet = Fleet::new(423, PathCondition::default(), 0).await;
        let mut flow = fleet.open().await;
        add_controls(&mut fleet).await;
        assert_eq!((fleet.world.leader(), fleet.current_relay()), (Some(AMS), AMS));
        fleet.crash(AMS);
        let pause = flow.busy(seconds(1)).await;
        assert!(pause < ms(300), "{pause:?}");
        fleet.open().await;
        changes_work(&fleet).await;
    });
}

// Outage: all control nodes, or a majority. No new links, routes, revocations, enrolments, management changes or grants
// are possible.
// RP-28, together with `existing_and_new_flows_work_without_control_plane`.
#[test]
fn quorum_loss_blocks_changes_but_links_work_until_lease_expires() {
    run(|| async {
        let mut fleet = Fleet::new(424, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        for control in add_controls(&mut fleet).await {
            fleet.crash(control);
        }
        sleep(seconds(10)).await;
        let began = Instant::now();
        let link = LinkId(1);
        let mut refusals = vec![
            fleet.world.link("more", &[fleet.web], NEAR_PORT + 1, fleet.db, FAR_PORT).await.unwrap_err(),
            fleet.world.token(Role::Relay, seconds(600)).await.map(drop).unwrap_err(),
        ];
        for action in [
            Action::LinkRetarget { link, target_address: format!("db:{FAR_PORT}") },
            Action::LinkRemove { link },
            Action::RelayDrain { relay: fleet.id(FRA), draining: true },
            Action::SettingSet { setting: Setting::HealthProbeSeconds(10) },
        ] {
            refusals.push(fleet.world.propose(action).await.unwrap_err().to_string());
        }
        let has_reason = |refusal: &String| refusal.contains("has had no leader with a quorum");
        assert!(refusals.iter().all(has_reason) && began.elapsed() < ms(10), "{refusals:#?}");

        // The remaining control node cannot extend a lease on its own.
        let ends = fleet.status(FRA).renewals.lease_ends;
        pass(&fleet, Duration::from_hours(71));
        within("the flow continues", seconds(10), flow.echo()).await;
        sleep(seconds(70)).await;
        fleet.open().await;
        assert_eq!(fleet.status(FRA).renewals.lease_ends, ends);
        pass(&fleet, Duration::from_hours(1));
        within("the flow continues", seconds(10), flow.echo()).await;
        is_refused(&fleet).await;
    });
}

// Outage: all control nodes, and then a relay.
#[test]
fn relay_failover_works_without_control_nodes() {
    run(|| async {
        let mut fleet = Fleet::new(425, PathCondition::default(), 2).await;
        fleet.crash(AMS);
        sleep(seconds(10)).await;
        changes_are_refused(&fleet).await;
        let mut flow = fleet.open().await;
        let relay = fleet.current_relay();
        fleet.crash(relay);
        within("the flow continues", ms(300), flow.echo()).await;
        fleet.open().await;
        assert_ne!(fleet.current_relay(), relay);
        changes_are_refused(&fleet).await;
    });
}

// Outage: the only control node, whose local relay is the only relay. A 3 s restart does not fail any connection.
// RP-4, together with `pool_is_at_risk_until_it_has_two_independent_relays_outside_control_nodes`.
#[test]
fn links_fail_when_control_node_with_only_relay_is_lost() {
    run(|| async {
        let mut fleet = Fleet::new(426, PathCondition::default(), 0).await;
        let mut flow = fleet.open().await;
        fleet.world.stop(AMS).await;
        let mut held = fleet.connect(NEAR_PORT).await;
        send(&mut *held.write, 5, 0, 100).await.unwrap();
        sleep(seconds(3)).await;
        fleet.start(AMS).await;
        let mut far = within("the held connection goes through", seconds(3), fleet.accept()).await;
        assert_eq!(receive(&mut *far.read, 5, 0, 100).await, Ok(()));
        within("the flow continues", seconds(2), flow.echo()).await;

        fleet.crash(AMS);
        let (open, new) = tokio::join!(reset_after(&mut flow.near), new_one_is_reset_after(&fleet, seconds(1)));
        assert!((60..65).contains(&open) && (55..=60).contains(&new), "{open} and {new} s");
        changes_are_refused(&fleet).await;
    });
}

// Outage: the target service.
#[test]
fn target_outage_propagates_close_and_reset_and_resets_new_connections() {
    run(|| async {
        let mut fleet = Fleet::new(427, PathCondition::default(), 0).await;
        let mut closed = fleet.open().await;
        let mut reset = fleet.open().await;
        fleet.target_stops();
        shut(&mut *closed.far.write).await;
        reset.far.write.reset();
        assert_eq!(within("the end of file", seconds(1), ended(&mut *closed.near.read)).await, End::File);
        assert_eq!(reset_after(&mut reset.near).await, 0);
        assert_eq!(new_one_is_reset_after(&fleet, Duration::ZERO).await, 0);
        changes_work(&fleet).await;
    });
}

// Outage: the target node. A plain link's flows wait the full minute, although relays report that the node is gone.
#[test]
fn connections_to_a_lost_node_wait_and_are_then_reset() {
    run(|| async {
        let mut fleet = Fleet::new(428, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        fleet.crash(fleet.db);
        let new = |later| new_one_is_reset_after(&fleet, seconds(later));
        let (open, early, after) = tokio::join!(reset_after(&mut flow.near), new(5), new(70));
        assert!((60..65).contains(&open), "{open} s");
        assert!([early, after].iter().all(|waited| (8..=60).contains(waited)), "{early} and {after} s");
        changes_work(&fleet).await;
    });
}

// Outage: a clean restart of the target node. New connections are held for a limited time.
#[test]
fn a_clean_restart_of_the_target_node_resets_open_connections_and_holds_new_ones() {
    run(|| async {
        let mut fleet = Fleet::new(429, PathCondition::default(), 1).await;
        let db = fleet.db;
        let mut flow = fleet.open().await;
        fleet.world.stop(db).await;
        assert_eq!(reset_after(&mut flow.near).await, 0);
        let mut held = fleet.connect(NEAR_PORT).await;
        send(&mut *held.write, 5, 0, 100).await.unwrap();
        changes_work(&fleet).await;
        sleep(seconds(6)).await;
        fleet.start(db).await;
        let mut far = within("the held connection goes through", seconds(4), fleet.accept()).await;
        assert_eq!(receive(&mut *far.read, 5, 0, 100).await, Ok(()));

        fleet.world.stop(db).await;
        let waited = new_one_is_reset_after(&fleet, ms(200)).await;
        assert!((8..=60).contains(&waited), "{waited} s");
    });
}
