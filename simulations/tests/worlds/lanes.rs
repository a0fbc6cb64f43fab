//! Tests that large flows use lanes, and that their data arrives intact whatever happens to the lane.

use std::time::Duration;

use postroad_actors::relays::status::Lanes;
use postroad_cluster::{command::Action, relays::drain::Phase};
use postroad_simulations::{lanes::Tampering, network::PathCondition};
use tokio::time::{Instant, sleep};

use crate::support::{
    AMS, End, FAR_PORT, Fleet, Flow, NEAR_PORT, cases, ended, fill, ms, receive, receive_some, run, seconds, send,
    shut, until, within,
};

const MIB: usize = 1 << 20;

/// The number of bytes that a paced transfer sends every two milliseconds.
const PIECE: usize = 16 << 10;

fn lanes(fleet: &Fleet, index: usize) -> Lanes {
    fleet.status(index).flows.lanes
}

/// The host of the relay that carries the consumer's lane, once it has one.
async fn lane_relay(fleet: &Fleet) -> usize {
    until("the flow has a lane", seconds(5), || lanes(fleet, fleet.web).open == 1).await;
    let name = lanes(fleet, fleet.web).paths.remove(0).relay;
    fleet.world.hosts.iter().position(|host| host.name.as_str() == name).unwrap()
}

/// Sends `bytes` to the target at 8 MB/s and verifies them there. Returns the longest time without data.
async fn transfer(flow: &mut Flow, bytes: usize) -> Duration {
    let sending = async {
        for offset in (0..bytes).step_by(PIECE) {
            send(&mut *flow.near.write, 9, offset, PIECE).await.unwrap();
            sleep(ms(2)).await;
        }
    };
    let receiving = async {
        let mut offset = 0;
        let mut longest = Duration::ZERO;
        while offset < bytes {
            let began = Instant::now();
            offset += within("the transfer continues", seconds(5), receive_some(&mut *flow.far.read, 9, offset))
                .await
                .unwrap();
            longest = longest.max(began.elapsed());
        }
        longest
    };
    tokio::join!(sending, receiving).1
}

#[test]
fn large_flow_switches_to_lane_and_back_when_idle() {
    run(|| async {
        let mut fleet = Fleet::new(210, PathCondition::default(), 2).await;
        let web = fleet.web;
        let db = fleet.db;
        let mut flow = fleet.open().await;
        transfer(&mut flow, MIB / 2).await;
        assert!(!lanes(&fleet, web).are_used(), "a short flow needs no lane");
        assert!(transfer(&mut flow, 4 * MIB).await <= ms(20));
        assert!(lanes(&fleet, db).received_bytes > 3 * MIB as u64);
        assert!(flow.busy(seconds(3)).await <= ms(20));
        let returned = lanes(&fleet, web);
        assert_eq!((returned.memory_bytes, returned.ended["idle"]), (0, 1), "small messages are back on the circuit");

        // Test the other direction alone, after a half-close, with the end of file directly after the data.
        let Flow { mut near, mut far, .. } = flow;
        shut(&mut *near.write).await;
        assert_eq!(ended(&mut *far.read).await, End::File);
        let sending = async {
            send(&mut *far.write, 9, 0, 12 * MIB).await.unwrap();
            shut(&mut *far.write).await;
        };
        assert_eq!(tokio::join!(sending, receive(&mut *near.read, 9, 0, 12 * MIB)).1, Ok(()));
        assert_eq!(within("end of file", ms(10), ended(&mut *near.read)).await, End::File);
        until("the lane is closed", seconds(1), || lanes(&fleet, db).ended.contains_key("finished")).await;
    });
}

// The reader has stopped while the lane is full, and then writes to a sender that has closed.
#[test]
fn lane_data_is_fully_delivered_after_sender_closes() {
    run(|| async {
        let mut fleet = Fleet::new(219, PathCondition::default(), 2).await;
        let mut flow = fleet.open().await;
        transfer(&mut flow, 4 * MIB).await;
        assert_eq!(lanes(&fleet, fleet.web).open, 1);
        let Flow { mut near, mut far, .. } = flow;
        let sent = fill(&mut *near.write, 9, 0).await;
        shut(&mut *near.write).await;
        drop(near);
        send(&mut *far.write, 4, 0, 100).await.unwrap();
        sleep(seconds(70)).await;
        assert_eq!(fleet.node(fleet.web).relays().flows.views().len(), 0, "the sending node should keep no state");
        assert_eq!(receive(&mut *far.read, 9, 0, sent).await, Ok(()));
        assert_eq!(within("end of file", ms(10), ended(&mut *far.read)).await, End::File);
        until("the flow has ended", seconds(1), || fleet.node(fleet.db).relays().flows.views().is_empty()).await;
    });
}

// A lane's relay dies, becomes unreachable or drains, and the flow continues on a lane through another relay.
#[test]
fn lane_loss_causes_brief_stall_and_no_data_loss() {
    for (reason, gap_max) in [("broken", 20), ("unreachable", 250), ("draining", 10)] {
        run(move || async move {
            let mut fleet = Fleet::new(211, PathCondition::default(), 2).await;
            let mut flow = fleet.open().await;
            let web = fleet.web;
            // Wait until the initial fast probes are over.
            sleep(seconds(2)).await;
            let fault = async {
                let relay = lane_relay(&fleet).await;
                assert_ne!(relay, fleet.current_relay(), "a lane avoids the relay of its circuit");
                sleep(ms(100)).await;
                let drain = Action::RelayDrain { relay: fleet.id(relay), draining: true };
                match reason {
                    "broken" => fleet.crash(relay),
                    "unreachable" => fleet.cut_both(web, relay, true),
                    _ => _ = fleet.world.propose(drain).await.unwrap(),
                }
                relay
            };
            let (gap, before) = tokio::join!(transfer(&mut flow, 12 * MIB), fault);
            println!("{reason}: a gap of {gap:?}");
            assert!(gap <= ms(gap_max), "{reason}: {gap:?}");
            assert_eq!(lanes(&fleet, web).ended, [(reason.to_owned(), 1)].into());
            assert_ne!(lane_relay(&fleet).await, before);

            // The stall that the application experienced appears in the statistics.
            let stalls = fleet.status(web).flows.stalls;
            let counted = stalls.iter().find(|stall| stall.cause == format!("lane-{reason}"));
            assert_eq!(counted.map(|stall| stall.count), (reason != "draining").then_some(1), "{stalls:?}");
            assert!(
                counted.is_none_or(|stall| gap.abs_diff(Duration::from_micros(stall.sum_us)) <= ms(30)),
                "{stalls:?}"
            );
        });
    }
}

#[test]
fn paused_application_on_lane_does_not_block_drain() {
    run(|| async {
        let mut fleet = Fleet::new(221, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        transfer(&mut flow, 2 * MIB).await;
        let relay = lane_relay(&fleet).await;
        let waiting = fill(&mut *flow.near.write, 5, 0).await;
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(relay), draining: true }).await.unwrap();
        until("the drain is over", seconds(10), || fleet.phase(relay) == Some(Phase::Over)).await;
        fleet.crash(relay);
        assert_eq!(within("all data arrives", seconds(5), receive(&mut *flow.far.read, 5, 0, waiting)).await, Ok(()));
    });
}

/// A flow between the control node and `db`, whose near end sends on a lane through the control node's relay.
async fn flow_on_own_lane(relay_sends: bool) -> (Fleet, Flow) {
    let mut fleet = Fleet::new(222, PathCondition::default(), 1).await;
    fleet.world.link("own", &[AMS], NEAR_PORT, fleet.db, FAR_PORT).await.unwrap();
    fleet.web = AMS;
    fleet.settled().await;
    let mut flow = fleet.open().await;
    if !relay_sends {
        std::mem::swap(&mut flow.near, &mut flow.far);
    }
    transfer(&mut flow, 4 * MIB).await;
    assert_eq!(lane_relay(&fleet).await, AMS);
    (fleet, flow)
}

#[test]
fn lane_through_own_relay_is_counted_needs_no_self_connection_and_moves_on_drain() {
    for relay_sends in [true, false] {
        run(move || async move {
            let (fleet, mut flow) = flow_on_own_lane(relay_sends).await;
            assert_eq!(fleet.world.lanes.seen().records == 0, relay_sends, "only the other end has connected");
            let at_relay = || fleet.status(AMS).relay_service.unwrap();
            assert_eq!(at_relay().lanes, 1);
            assert!(at_relay().bytes > 3 * MIB as u64, "{}", at_relay().bytes);

            fleet.world.propose(Action::RelayDrain { relay: fleet.id(AMS), draining: true }).await.unwrap();
            let gap = transfer(&mut flow, 8 * MIB).await;
            assert!(gap <= ms(50), "{gap:?}");
            assert_ne!(lane_relay(&fleet).await, AMS);
            assert_eq!(at_relay().lanes, 0);
        });
    }
}

// The two ends are cut off from each other, but each can still reach the other relay.
#[test]
fn lane_through_own_relay_fails_over_to_third_host() {
    for relay_sends in [true, false] {
        run(move || async move {
            let (fleet, mut flow) = flow_on_own_lane(relay_sends).await;
            fleet.cut_both(AMS, fleet.db, true);
            let gap = transfer(&mut flow, 12 * MIB).await;
            assert!(gap <= ms(1_500), "{gap:?}");
            assert_ne!(lane_relay(&fleet).await, AMS);
            until("the relay has no lane", seconds(10), || fleet.status(AMS).relay_service.unwrap().lanes == 0).await;
        });
    }
}

// A relay that carries a flow's data must not be shown as idle.
#[test]
fn flow_is_counted_at_its_lanes_relay() {
    for relays in [0, 1] {
        run(move || async move {
            let mut fleet = Fleet::new(219, PathCondition::default(), relays).await;
            let mut flow = fleet.open().await;
            transfer(&mut flow, 2 * MIB).await;
            // Keep sending fast enough to keep the lane until both ends have reported.
            for _ in 0..12 {
                transfer(&mut flow, MIB / 2).await;
                sleep(ms(450)).await;
            }
            lane_relay(&fleet).await;
            let flows: Vec<_> = fleet.fleet_status().relays.list.iter().map(|relay| relay.flows).collect();
            assert_eq!(flows, vec![Some(1); relays + 1], "the flow should be counted once at each relay");
        });
    }
}

#[test]
fn failure_of_circuits_relay_does_not_affect_lane() {
    run(|| async {
        let mut fleet = Fleet::new(212, PathCondition::default(), 2).await;
        let mut flow = fleet.open().await;
        transfer(&mut flow, 2 * MIB).await;
        fleet.crash(fleet.current_relay());
        assert!(transfer(&mut flow, 4 * MIB).await <= ms(10));
    });
}

#[test]
fn a_lane_leaves_the_relay_of_its_circuit_once_another_is_free() {
    run(|| async {
        let mut fleet = Fleet::new(217, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let other = usize::from(fleet.current_relay() == AMS);
        for draining in [true, false] {
            fleet.world.propose(Action::RelayDrain { relay: fleet.id(other), draining }).await.unwrap();
            assert!(transfer(&mut flow, 8 * MIB).await <= ms(10));
            assert_eq!(lane_relay(&fleet).await == fleet.current_relay(), draining);
        }
    });
}

#[test]
fn lane_notifies_circuit_when_shared_relay_dies() {
    run(|| async {
        let mut fleet = Fleet::new(218, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let shared = fleet.current_relay();
        let relay = fleet.id(usize::from(shared == AMS));
        fleet.world.propose(Action::RelayDrain { relay, draining: true }).await.unwrap();
        transfer(&mut flow, 2 * MIB).await;
        assert_eq!(lane_relay(&fleet).await, shared);
        fleet.crash(shared);
        let gap = transfer(&mut flow, MIB).await;
        assert!(gap <= ms(30), "{gap:?}");
    });
}

// Each step of opening a lane takes a few milliseconds, so these delays hit every step.
#[test]
fn flow_survives_relay_failure_while_switching_to_lane() {
    for after_ms in (0..24).step_by(cases(9, 3)) {
        run(move || async move {
            let mut fleet = Fleet::new(213, PathCondition::default(), 1).await;
            let mut flow = fleet.open().await;
            let other = usize::from(fleet.current_relay() == AMS);
            transfer(&mut flow, MIB - PIECE).await;
            let fault = async {
                sleep(ms(after_ms)).await;
                assert!(after_ms == 0 || lanes(&fleet, fleet.web).memory_bytes > 0, "the lane should be opening");
                fleet.crash(other);
            };
            let (gap, ()) = tokio::join!(transfer(&mut flow, MIB), fault);
            assert!(gap <= ms(20), "after {after_ms} ms: {gap:?}");
        });
    }
}

#[test]
fn hostile_relay_cannot_alter_lane_data_and_lane_moves_away() {
    for tampering in Tampering::ALL.into_iter().step_by(cases(3, 1)) {
        run(move || async move {
            let mut fleet = Fleet::new(214, PathCondition::default(), 1).await;
            let mut flow = fleet.open().await;
            transfer(&mut flow, 2 * MIB).await;
            let hostile = lane_relay(&fleet).await;
            fleet.world.lanes.tamper([(fleet.world.hosts[hostile].host, tampering)].into());
            let gap = transfer(&mut flow, 6 * MIB).await;
            assert!(gap <= ms(if tampering == Tampering::Swallow { 1_100 } else { 60 }), "{tampering:?}: {gap:?}");
            let seen = fleet.world.lanes.seen();
            assert!(seen.tampered > 0 && seen.hijacked == 0, "{tampering:?}: {seen:?}");
            assert_eq!(lane_relay(&fleet).await == hostile, tampering == Tampering::Replay, "{tampering:?}");
        });
    }
}

// The relay is not blamed when an application stops reading or resets its connection.
#[test]
fn relay_is_not_blamed_when_application_pauses_or_resets() {
    run(|| async {
        let mut fleet = Fleet::new(215, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        let web = fleet.web;
        let db = fleet.db;
        transfer(&mut flow, 2 * MIB).await;
        let waiting = fill(&mut *flow.near.write, 5, 0).await;
        assert!(waiting < 8 * MIB, "{waiting}");
        sleep(seconds(20)).await;
        assert_eq!(receive(&mut *flow.far.read, 5, 0, waiting).await, Ok(()));
        transfer(&mut flow, 2 * MIB).await;
        lane_relay(&fleet).await;
        flow.far.write.reset();
        assert_eq!(within("the connection is reset", ms(100), ended(&mut *flow.near.read)).await, End::Reset);
        assert_eq!(lanes(&fleet, web).avoided, []);
        assert_eq!([web, db].map(|end| lanes(&fleet, end).memory_bytes), [0, 0]);
    });
}

// A flow on a lane is closed when its link is removed, and never appears to have completed normally.
#[test]
fn removing_link_closes_its_lane() {
    run(|| async {
        let mut fleet = Fleet::new(216, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        transfer(&mut flow, 2 * MIB).await;
        let relay = lane_relay(&fleet).await;
        let at_relay = |fleet: &Fleet| fleet.status(relay).relay_service.unwrap();
        assert!(at_relay(&fleet).lanes == 1 && at_relay(&fleet).bytes > MIB as u64 / 2);
        let link = fleet.node(fleet.web).relays().flows.views()[0].link;
        fleet.world.propose(Action::LinkRemove { link }).await.unwrap();
        assert_eq!(within("the connection is reset", seconds(1), ended(&mut *flow.far.read)).await, End::Reset);
        until("the relay has no lane", ms(100), || at_relay(&fleet).lanes == 0).await;
    });
}
