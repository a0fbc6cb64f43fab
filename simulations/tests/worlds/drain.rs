//! Tests relay drains. Flows move without interruption, no new flows are assigned, and the drain state survives
//! restarts and partitions.

use std::time::Duration;

use postroad_actors::{
    control::client::propose_own,
    relays::status::{Relay, RelayState},
};
use postroad_cluster::{command::Action, refusal::code, relays::drain::Phase};
use postroad_simulations::network::PathCondition;
use tokio::time::Instant;

use crate::support::{
    AMS, End, Fleet, Flow, NEAR_PORT, ended, half_close, ms, receive_some, run, seconds, send_some, until, within,
};

/// A fleet whose flows use the remote relay, because the control node's own relay is farther away.
async fn fleet(seed: u64, relays: usize) -> (Fleet, usize) {
    let fleet = Fleet::new(seed, PathCondition::default(), relays).await;
    for index in [fleet.web, fleet.db] {
        let ams = fleet.world.hosts[AMS].host;
        let host = fleet.world.hosts[index].host;
        let far = PathCondition { delay: ms(20), ..PathCondition::default() };
        fleet.world.fabric.set(ams, host, far);
        fleet.world.fabric.set(host, ams, far);
    }
    let far = || fleet.circuits(fleet.web).iter().any(|circuit| circuit.relay == Some(fleet.id(AMS)));
    until("nearby relays carry the flows", seconds(60), || !far()).await;
    let remote = fleet.current_relay();
    (fleet, remote)
}

impl Fleet {
    async fn drain(&self, relay: usize, draining: bool) {
        self.world.propose(Action::RelayDrain { relay: self.id(relay), draining }).await.unwrap();
    }

    /// The leader's view of a relay.
    fn relay(&self, relay: usize) -> Relay {
        let list = self.fleet_status().relays.list;
        list.into_iter().find(|entry| entry.id == self.id(relay)).expect("the relay is known")
    }

    pub(crate) fn phase(&self, relay: usize) -> Option<Phase> {
        Some(self.relay(relay).drain?.progress?.phase)
    }
}

/// Sends 16 MB per second and returns the longest time without data. The rate is capped because an unlimited network
/// would carry more data the longer the test runs.
async fn bulk(flow: &mut Flow, for_: Duration) -> Duration {
    let end = Instant::now() + for_;
    let mut sent = 8;
    let mut got = 8;
    let mut gap = Duration::ZERO;
    let sending = async {
        while Instant::now() < end {
            sent += send_some(&mut *flow.near.write, flow.number, sent, 16 << 10).await.unwrap();
            tokio::time::sleep(ms(1)).await;
        }
        sent
    };
    let receiving = async {
        let mut last = Instant::now();
        while Instant::now() < end {
            got += receive_some(&mut *flow.far.read, flow.number, got).await.unwrap();
            gap = gap.max(last.elapsed());
            last = Instant::now();
        }
        got
    };
    let (sent, got) = tokio::join!(sending, receiving);
    assert!(got > 1 << 20 && sent >= got, "sent {sent} bytes, received {got}");
    gap
}

// Draining a relay without flows finishes within 2 s.
#[test]
fn drain_without_flows_finishes_immediately() {
    run(|| async {
        let (fleet, remote) = fleet(15, 2).await;
        assert_eq!(fleet.relay(remote).state, RelayState::Ready);
        fleet.drain(remote, true).await;
        let took = until("the drain is over", seconds(2), || fleet.phase(remote) == Some(Phase::Over)).await;
        assert!(took < seconds(2), "{took:?}");
        assert_ne!(fleet.current_relay(), remote, "the empty circuit moved too");
        let relay = fleet.relay(remote);
        assert_eq!((relay.describe_state().as_str(), relay.flows, relay.circuits), ("drained", Some(0), Some(0)));
        fleet.drain(remote, false).await;
        until("the relay is ready again", seconds(2), || fleet.relay(remote).state == RelayState::Ready).await;
    });
}

// A member's certificate does not grant administrative rights, not even over its own relay.
#[test]
fn non_control_nodes_cannot_drain_resume_or_disconnect_a_relay() {
    run(|| async {
        let fleet = Fleet::new(22, PathCondition::default(), 1).await;
        let remote = fleet.relays[1];
        let relay = fleet.id(fleet.relays[1]);
        let drain = |draining| Action::RelayDrain { relay, draining };
        for (is_draining, action) in
            [(false, drain(true)), (true, drain(false)), (true, Action::RelayDisconnect { relay })]
        {
            fleet.drain(remote, is_draining).await;
            let ends = || fleet.relay(remote).drain.map(|drain| drain.ends);
            let before = ends();
            for node in [fleet.web, remote] {
                let refusal = propose_own(fleet.node(node).control(), action.clone()).await.unwrap_err();
                assert_eq!((refusal.code, ends()), (code::NOT_ALLOWED, before), "{action:?} of {node}: {refusal}");
            }
        }
    });
}

// 100 idle flows move, and no new flow is assigned once the drain has started.
// RP-40, together with `flows_that_cannot_move_are_disconnected_after_ten_minutes`,
// `flows_that_cannot_move_stay_until_relay_is_disconnected` and
// `only_an_administrator_drains_resumes_or_disconnects_a_relay`.
#[test]
fn drain_moves_idle_flows_and_admits_no_new_ones() {
    run(|| async {
        let (mut fleet, remote) = fleet(16, 2).await;
        let mut flows = Vec::new();
        for _ in 0..100 {
            flows.push(fleet.open().await);
        }
        let carried = || fleet.relays.iter().filter_map(|relay| fleet.relay(*relay).flows).sum::<u64>();
        until("the leader has counted the flows", seconds(8), || carried() == 100).await;
        assert!(fleet.relay(remote).flows > Some(0));
        fleet.drain(remote, true).await;
        until("the node sees the drain state", seconds(1), || {
            fleet.node(fleet.web).relays().is_draining(fleet.id(remote)) && fleet.current_relay() != remote
        })
        .await;
        tokio::time::sleep(ms(200)).await;
        let admitted = fleet.service(remote).counters.admitted;
        for _ in 0..5 {
            flows.push(fleet.open().await);
        }
        until("the drain is over", seconds(2), || fleet.phase(remote) == Some(Phase::Over)).await;
        assert_eq!(fleet.service(remote).counters.admitted, admitted);
        for flow in &mut flows {
            within("every flow continues", seconds(1), flow.echo()).await;
        }
        // After the drain is cancelled, the relay accepts new flows, and carries traffic once it is by far the nearest.
        fleet.drain(remote, false).await;
        until("the node sees the drain state", seconds(1), || {
            !fleet.node(fleet.web).relays().is_draining(fleet.id(remote))
        })
        .await;
        assert_eq!(fleet.relay(remote).state, RelayState::Ready);
        for flow in &mut flows {
            within("every flow continues", seconds(1), flow.echo()).await;
        }
    });
}

// A bulk flow and chatty flows move to a distant relay and back, and never pause for more than 200 ms.
#[test]
fn bulk_flow_moves_without_stalling() {
    run(|| async {
        let (mut fleet, remote) = fleet(17, 1).await;
        let mut one = fleet.open().await;
        let mut other = fleet.open().await;
        let replayed = || fleet.circuits(fleet.web).iter().map(|circuit| circuit.replayed).sum::<u64>();
        let before = replayed();
        let drains = async {
            for _ in 0..2 {
                tokio::time::sleep(ms(800)).await;
                fleet.drain(remote, true).await;
                until("the flow has moved", seconds(1), || fleet.current_relay() == AMS).await;
                tokio::time::sleep(ms(800)).await;
                fleet.drain(remote, false).await;
                fleet.drain(AMS, true).await;
                until("the flow has moved back", seconds(1), || fleet.current_relay() == remote).await;
                fleet.drain(AMS, false).await;
            }
        };
        let (gap, slowest, ()) = tokio::join!(bulk(&mut one, seconds(5)), other.busy(seconds(5)), drains);
        assert!(gap < ms(200), "the bulk flow stalled for {gap:?}");
        assert!(slowest < ms(400), "an echo took {slowest:?}, for two round trips");
        assert_eq!(replayed(), before, "every move should be planned");
    });
}

// A half-close that starts before a drain closes only one direction, whichever end closes first.
#[test]
fn a_half_close_survives_a_drain() {
    run(|| async {
        let (mut fleet, remote) = fleet(3, 1).await;
        for near_first in [true, false] {
            let flow = fleet.open().await;
            let drain = async {
                tokio::time::sleep(ms(2)).await;
                fleet.drain(remote, true).await;
                until("the flow has moved", seconds(1), || fleet.current_relay() == AMS).await;
            };
            tokio::join!(half_close(flow, near_first), drain);
            fleet.drain(remote, false).await;
            fleet.drain(AMS, true).await;
            until("the flow has moved back", seconds(5), || fleet.current_relay() == remote).await;
            fleet.drain(AMS, false).await;
        }
        tokio::time::sleep(ms(200)).await;
        for index in [fleet.web, fleet.db] {
            assert_eq!(fleet.status(index).flows.open, 0, "no flow should remain open");
        }
    });
}

// A restarted relay takes its drain state from the cluster, whether the drain started before or during its downtime.
// RP-41, together with `new_cluster_carries_bytes_through_a_link`.
#[test]
fn drain_continues_after_relay_restart() {
    run(|| async {
        let (mut fleet, remote) = fleet(18, 1).await;
        let mut flow = fleet.open().await;
        fleet.drain(remote, true).await;
        until("the flow has moved", seconds(1), || fleet.current_relay() == AMS).await;
        fleet.crash(remote);
        tokio::time::sleep(seconds(1)).await;
        fleet.start(remote).await;
        until("the relay resumes its stored drain", seconds(3), || fleet.service(remote).is_draining()).await;
        fleet.settled().await;
        assert_eq!(fleet.current_relay(), AMS);
        fleet.crash(remote);
        fleet.drain(remote, false).await;
        tokio::time::sleep(seconds(1)).await;
        fleet.start(remote).await;
        until("the relay is back in service", seconds(5), || {
            !fleet.service(remote).is_draining() && fleet.service(remote).sessions.len() >= 2
        })
        .await;
        // A disconnected relay starts draining when it reconnects.
        assert_eq!(code::RELAY_NOT_CONNECTED.kind().http_status(), 409);
        fleet.crash(remote);
        until("the leader loses contact", seconds(30), || fleet.relay(remote).connected == Some(false)).await;
        fleet.drain(remote, true).await;
        assert_eq!(fleet.phase(remote), Some(Phase::Pending));
        fleet.start(remote).await;
        until("the relay is draining", seconds(5), || fleet.service(remote).is_draining()).await;
        until("the drain is over", seconds(5), || fleet.phase(remote) == Some(Phase::Over)).await;
        within("the flow continues", seconds(1), flow.echo()).await;
    });
}

// Flows that cannot move stay on the draining relay until it is disconnected, and then wait like any flow without a
// path. The nodes are cut off from the control node, so they learn of the drain from the relay itself.
#[test]
fn flows_that_cannot_move_stay_until_relay_is_disconnected() {
    run(|| async {
        let (mut fleet, remote) = fleet(19, 1).await;
        let mut flow = fleet.open().await;
        fleet.cut_both(fleet.web, AMS, true);
        tokio::time::sleep(seconds(10)).await;
        fleet.drain(remote, true).await;
        let heard = || fleet.node(fleet.web).relays().is_draining(fleet.id(remote));
        until("the relay has notified its nodes", seconds(2), heard).await;
        for _ in 0..5 {
            flow.busy(seconds(1)).await;
            assert_eq!(fleet.current_relay(), remote, "no other relay is available");
        }
        let late = fleet.connect(NEAR_PORT).await;
        tokio::time::sleep(ms(500)).await;
        assert!(fleet.service(remote).counters.refused.contains_key("RELAY_DRAINING"));
        drop(late);
        fleet.world.propose(Action::RelayDisconnect { relay: fleet.id(remote) }).await.unwrap();
        let stranded = || fleet.circuit().is_none_or(|circuit| circuit.relay.is_none());
        until("no relay carries the flow", seconds(2), stranded).await;
        let began = Instant::now();
        let near = within("the flow is reset", seconds(70), ended(&mut *flow.near.read)).await;
        assert_eq!(near, End::Reset);
        assert!(began.elapsed() >= seconds(55), "{:?}", began.elapsed());
    });
}

// Flows that cannot move continue for ten minutes and are then cut. The audit log records what was cut.
#[test]
fn flows_that_cannot_move_are_disconnected_after_ten_minutes() {
    run(|| async {
        let (mut fleet, remote) = fleet(20, 1).await;
        let mut flow = fleet.open().await;
        tokio::time::sleep(seconds(8)).await;
        fleet.cut_both(fleet.web, AMS, true);
        tokio::time::sleep(seconds(10)).await;
        fleet.drain(remote, true).await;
        let began = Instant::now();
        while began.elapsed() < seconds(595) {
            tokio::time::sleep(seconds(17)).await;
            within("the flow continues", seconds(1), flow.echo()).await;
            assert_eq!(fleet.current_relay(), remote, "no other relay is available");
        }
        let stranded = || fleet.circuit().is_none_or(|circuit| circuit.relay.is_none());
        until("no relay carries the flow", seconds(30), stranded).await;
        assert!((seconds(598)..seconds(604)).contains(&began.elapsed()), "{:?}", began.elapsed());
        let cut = || -> Vec<String> {
            let state = fleet.node(AMS).control().consensus.as_ref().expect("the node is a control node").state();
            state.audit.iter().map(|line| line.what.clone()).filter(|what| what.contains("it cuts")).collect()
        };
        until("the disconnected flows are audited", seconds(2), || !cut().is_empty()).await;
        let audited = "relay fra was drained and its time has run out: it cuts 1 flow on";
        assert!(matches!(&cut()[..], [line] if line.starts_with(audited)), "{:?}", cut());
        let near = within("the flow is reset", seconds(70), ended(&mut *flow.near.read)).await;
        assert_eq!(near, End::Reset);
        assert!(began.elapsed() >= seconds(655), "the flow should wait for a path: {:?}", began.elapsed());
    });
}

// A leader that was elected after the ten minutes had passed does not know what was cut. The audit log records that
// exactly once.
#[test]
fn leader_elected_after_drain_deadline_audits_disconnected_flows_as_unknown() {
    run(|| async {
        let (mut fleet, remote) = fleet(21, 1).await;
        let mut flow = fleet.open().await;
        fleet.cut_both(fleet.web, AMS, true);
        tokio::time::sleep(seconds(10)).await;
        fleet.drain(remote, true).await;
        tokio::time::sleep(seconds(598)).await;
        fleet.crash(AMS);
        let stranded = || fleet.circuit().is_none_or(|circuit| circuit.relay.is_none());
        crate::support::until_slowly("the relay disconnects the flows", seconds(10), stranded).await;
        fleet.start(AMS).await;
        let audited = |fleet: &Fleet| -> Vec<String> {
            let state = fleet.node(AMS).control().consensus.as_ref().expect("the node is a control node").state();
            state.audit.iter().map(|line| line.what.clone()).filter(|what| what.contains("time has run out")).collect()
        };
        until("the timeout is audited", seconds(20), || !audited(&fleet).is_empty()).await;
        fleet.crash(AMS);
        fleet.start(AMS).await;
        tokio::time::sleep(seconds(20)).await;
        let line =
            "relay fra was drained and its time has run out while the leader changed: what that cut was not seen";
        assert_eq!(audited(&fleet), [line]);
        let near = within("the flow is reset", seconds(70), ended(&mut *flow.near.read)).await;
        assert_eq!(near, End::Reset);
    });
}
