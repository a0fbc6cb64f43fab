//! Tests relay assignment and automatic rebalancing while relays are killed, drained, loaded, cut off and flapping.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::problem::{Problem, Severity};
use postroad_cluster::{
    command::Action,
    id::{NodeId, Role},
    limits::REBALANCE_AFTER,
    relays::{assignment::RelayRole, circuit::MoveReason},
    update::{UpdateAction, record::Options},
    workload::{WorkloadAction, record::WorkloadSpec},
};
use postroad_simulations::{
    network::{Datagram, PathCondition},
    world::{HostPlan, host},
};
use postroad_transport::{node_socket::CircuitKey, packet};
use tokio::time::{Instant, sleep};

use crate::{
    support::{AMS, FAR_PORT, Fleet, Flow, NEAR_PORT, cases, ms, run, seconds, until, within},
    workload::{self, DB, INGRESS, PORT, WEB},
};

const FRA: usize = 1;
const PAR: usize = 2;

/// Sets the paths between a relay and both ends of the link.
fn set_paths(fleet: &Fleet, relay: usize, condition: PathCondition) {
    for node in [fleet.web, fleet.db] {
        let node = fleet.world.hosts[node].host;
        let relay = fleet.world.hosts[relay].host;
        fleet.world.fabric.set(relay, node, condition);
        fleet.world.fabric.set(node, relay, condition);
    }
}

fn far() -> PathCondition {
    PathCondition { delay: ms(10), ..PathCondition::default() }
}

async fn drain(fleet: &Fleet, relay: usize, draining: bool) {
    fleet.world.propose(Action::RelayDrain { relay: fleet.id(relay), draining }).await.unwrap();
}

/// The relays of the circuits that `web` has dialled.
fn carriers(fleet: &Fleet) -> Vec<NodeId> {
    let socket = &fleet.node(fleet.web).relays().socket;
    socket.circuits().into_iter().filter_map(|key| socket.status(key).ok()?.relay).collect()
}

/// A fleet whose control node is far away and carries no circuit.
async fn near_and_far(seed: u64, near: usize) -> Fleet {
    let mut fleet = Fleet::new(seed, PathCondition::default(), near).await;
    set_paths(&fleet, AMS, far());
    // A restart measures the paths immediately, which would otherwise take most of a minute.
    fleet.world.stop(fleet.web).await;
    fleet.start(fleet.web).await;
    let is_placed = || fleet.assigned_relays().len() == near && !carriers(&fleet).contains(&fleet.id(AMS));
    until("the near relays are assigned", seconds(20), is_placed).await;
    fleet
}

fn problem(fleet: &Fleet, code: &str) -> Option<Problem> {
    fleet.fleet_status().problems.into_iter().find(|problem| problem.code == code)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Killed,
    Drained,
    /// The relay's packets are queued, and some are lost.
    Loaded,
    CutOff,
}

/// Runs flows under faults. Checks that each flow survives, and that a fault justifies each move of its circuit.
struct Watch {
    fleet: Fleet,
    flows: Vec<Flow>,
    placed: BTreeMap<CircuitKey, usize>,
    faults: BTreeMap<usize, Fault>,
    /// When the last fault of each relay ended.
    healed: BTreeMap<usize, Instant>,
    moves: Vec<(usize, usize, MoveReason)>,
}

impl Watch {
    async fn new(seed: u64, near: usize) -> Self {
        let mut fleet = near_and_far(seed, near).await;
        fleet.settled().await;
        let flows = vec![fleet.open().await, fleet.open().await];
        let placed = BTreeMap::new();
        let faults = BTreeMap::new();
        let healed = BTreeMap::new();
        let mut watch = Self { fleet, flows, placed, faults, healed, moves: Vec::new() };
        watch.check_moves();
        watch
    }

    async fn begin(&mut self, relay: usize, fault: Fault) {
        self.faults.insert(relay, fault);
        match fault {
            Fault::Killed => self.fleet.crash(relay),
            Fault::Drained => drain(&self.fleet, relay, true).await,
            Fault::Loaded => set_paths(&self.fleet, relay, PathCondition { delay: ms(20), loss: 0.01, ..far() }),
            Fault::CutOff => set_paths(&self.fleet, relay, PathCondition { cut: true, ..PathCondition::default() }),
        }
    }

    async fn end(&mut self, relay: usize) {
        match self.faults.remove(&relay) {
            None => return,
            Some(Fault::Killed) => self.fleet.start(relay).await,
            Some(Fault::Drained) => drain(&self.fleet, relay, false).await,
            Some(Fault::Loaded | Fault::CutOff) => set_paths(&self.fleet, relay, PathCondition::default()),
        }
        self.healed.insert(relay, Instant::now());
    }

    /// Uses every flow once per second for `time`.
    async fn run(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            let next = Instant::now() + seconds(1);
            for flow in &mut self.flows {
                within("no flow is lost while a path exists", seconds(3), flow.echo()).await;
            }
            self.check_moves();
            tokio::time::sleep_until(next.min(end)).await;
        }
    }

    fn check_moves(&mut self) {
        let relays = self.fleet.node(self.fleet.web).relays();
        for key in relays.flows.by_circuit().into_keys() {
            let status = relays.socket.status(key).unwrap();
            let to = self.fleet.world.index_of(status.relay.unwrap()).unwrap();
            let Some(from) = self.placed.insert(key, to).filter(|from| *from != to) else { continue };
            let reason = status.reason.unwrap();
            let healthy_for = |relay| self.healed.get(&relay).map_or(Duration::MAX, Instant::elapsed);
            let was_faulty = |within| self.faults.contains_key(&from) || healthy_for(from) < within;
            let is_justified = match reason {
                MoveReason::Nearer | MoveReason::Assigned if from == AMS => healthy_for(to) >= REBALANCE_AFTER,
                // The relay failed and is not trusted again yet, or it was slow, which takes a while to measure.
                MoveReason::Nearer | MoveReason::Assigned => was_faulty(seconds(300)),
                _ => was_faulty(seconds(5)),
            };
            assert!(
                is_justified,
                "unjustified move from {from} to {to} ({reason}); active faults: {:?}, healed: {:?}",
                self.faults, self.healed
            );
            self.moves.push((from, to, reason));
        }
    }

    fn is_on(&self, relay: usize) -> bool {
        self.placed.values().all(|on| *on == relay)
    }
}

#[test]
fn flows_do_not_return_to_relay_killed_every_18_s() {
    run(|| async {
        let mut watch = Watch::new(350, 1).await;
        for _ in 0..3 {
            watch.begin(FRA, Fault::Killed).await;
            watch.run(seconds(5)).await;
            watch.end(FRA).await;
            watch.run(seconds(13)).await;
            assert!(watch.is_on(AMS), "{:?}", watch.moves);
        }
        let web = watch.fleet.node(watch.fleet.web);
        let db = watch.fleet.id(watch.fleet.db);
        let ratings = web.relays().circuits.pairs.ratings(web.context().now(), db);
        let fra = ratings.iter().find(|rated| rated.relay == watch.fleet.id(FRA)).unwrap();
        let deferred = "deferred by a transient condition, retried by itself";
        assert!(fra.role == RelayRole::Spare && fra.why.starts_with(deferred), "{fra:?}");
        assert_eq!(web.relays().circuits.pairs.failing_relays(web.context().now()), [(fra.relay, 3)].into());
        watch.run(seconds(105)).await;
        assert!(watch.is_on(AMS), "three crashes should cause a two-minute backoff: {:?}", watch.moves);
        assert!(watch.fleet.fleet_status().severity < Severity::Degraded, "the pool stays healthy meanwhile");
        watch.run(seconds(12)).await;
        assert!(watch.is_on(FRA), "{:?}", watch.moves);
    });
}

/// Each fault, and whether it is intermittent.
const FAULTS: [(Fault, bool); 5] = [
    (Fault::Killed, false),
    (Fault::Drained, false),
    (Fault::Loaded, false),
    (Fault::CutOff, false),
    (Fault::Killed, true),
];

// Both near relays have a fault for 54 s, in every combination, while the far relay always works.
#[test]
fn any_two_faults_lose_no_flows_and_cause_no_unexplained_moves() {
    let mut all: Vec<_> = (0..5).flat_map(|first| (first..5).map(move |second| (first, second))).collect();
    // The first three pairs together cover every fault.
    all.sort_by_key(|pair| ![(0, 2), (1, 3), (2, 4)].contains(pair));
    for (first, second) in all.into_iter().take(cases(3, 15)) {
        run(move || async move {
            let faults = [(FRA, FAULTS[first]), (PAR, FAULTS[second])];
            println!("{faults:?}");
            let mut watch = Watch::new((360 + first * 5 + second) as u64, 2).await;
            for step in 0..12 {
                let (relay, (fault, flaps)) = faults[step % 2];
                if step < 2 || flaps && step % 4 < 2 {
                    watch.begin(relay, fault).await;
                } else if flaps {
                    watch.end(relay).await;
                }
                watch.run(ms(4_500)).await;
            }
            watch.fleet.open().await;
            for relay in [FRA, PAR] {
                watch.end(relay).await;
            }
            watch.run(seconds(25)).await;
            assert!(watch.moves.len() <= 4 * watch.flows.len(), "{:?}", watch.moves);
        });
    }
}

// The period of 100 s is longer than the first backoff delays, and too long for a fixed delay of 30 s to dampen.
// Without exponential backoff there would be 24 moves.
#[test]
fn failback_to_flapping_relay_backs_off_exponentially() {
    run(|| async {
        let mut watch = Watch::new(351, 1).await;
        watch.flows.truncate(1);
        for _ in 0..12 {
            // The cut is too short to close a session, so only the circuit notices it.
            watch.begin(FRA, Fault::CutOff).await;
            watch.run(seconds(2)).await;
            watch.end(FRA).await;
            for _ in 0..7 {
                sleep(seconds(13)).await;
                watch.run(seconds(1)).await;
            }
        }
        println!("{:?}", watch.moves);
        assert!(watch.moves.len() <= 14, "{:?}", watch.moves);
    });
}

// A relay gains capacity for seven pairs, and one pair's link is deleted while its move is pending.
// RP-16, together with `update_pauses_rebalancing_after_a_spread_change_but_not_repair`,
// `rebalancing_moves_link_to_standby` and
// `rebalancing_pauses_during_an_update_while_flows_still_leave_a_drained_relay`.
#[test]
fn rebalancing_moves_open_flows_after_30_s_with_two_probes_at_a_time() {
    run(|| async {
        let mut fleet = near_and_far(352, 1).await;
        drain(&fleet, FRA, true).await;
        let mut links = Vec::new();
        for number in 1..7 {
            let name: &'static str = format!("db-{number}").leak();
            let node = fleet.world.add(HostPlan { name, role: Role::Node });
            fleet.world.join(node).await.unwrap();
            links.push(fleet.world.link(name, &[fleet.web], NEAR_PORT + number, node, FAR_PORT).await.unwrap());
        }
        let mut flow = fleet.open().await;
        sleep(seconds(20)).await;
        let fra = fleet.id(FRA);
        let pairs = &fleet.node(fleet.web).relays().circuits.pairs;
        drain(&fleet, FRA, false).await;
        sleep(seconds(29)).await;
        assert!(!carriers(&fleet).contains(&fra));
        fleet.world.propose(Action::LinkRemove { link: links[0] }).await.unwrap();
        let mut probes_max = 0;
        let moved = until("all pairs have moved", seconds(5), || {
            probes_max = probes_max.max(pairs.probing());
            carriers(&fleet).iter().all(|relay| *relay == fra)
        });
        let (slowest, _) = tokio::join!(flow.busy(seconds(5)), moved);
        assert!(slowest < ms(100), "{slowest:?}");
        assert_eq!((probes_max, pairs.failed_moves().len()), (2, 0));
        assert_eq!(fleet.circuit().and_then(|circuit| circuit.move_reason).as_deref(), Some("another relay is nearer"));
    });
}

#[test]
fn automatic_move_can_be_traced_at_both_ends_ten_minutes_later() {
    run(|| async {
        let mut fleet = near_and_far(353, 1).await;
        drain(&fleet, FRA, true).await;
        let mut flow = fleet.open().await;
        sleep(seconds(20)).await;
        drain(&fleet, FRA, false).await;
        flow.busy(REBALANCE_AFTER + seconds(10)).await;
        sleep(seconds(600)).await;
        let moves = fleet.node(fleet.web).relays().circuits.pairs.moves(fleet.id(fleet.db));
        let last = moves.last().unwrap();
        assert_eq!((last.to, last.reason), (fleet.id(FRA), Some(MoveReason::Nearer)));
        let turns = crate::timeline::traced_turns(&fleet.world, last.trace.unwrap());
        let has = |node: &str, kind: &str| turns.iter().any(|turn| turn.starts_with(node) && turn.ends_with(kind));
        assert!(has("web node/peers/", " rebalanced") && has("db node/peers/", " rerouted"), "{turns:#?}");
    });
}

// The standby would reject every tunnel, but its probes still pass.
#[test]
fn rebalancing_moves_link_to_standby() {
    run(|| async {
        let mut world = workload::world_with(358, &[WEB, DB]).await;
        let app = world.add(HostPlan { name: "app", role: Role::Node });
        for (from, to) in [WEB, DB, app].into_iter().flat_map(|node| [(node, AMS), (AMS, node)]) {
            world.fabric.set(host(from), host(to), far());
        }
        world.join(app).await.unwrap();
        let id = |index: usize| world.hosts[index].id.unwrap();
        let consumers = [(id(app), format!("0.0.0.0:{INGRESS}"))].into();
        let spec = Box::new(WorkloadSpec { port: Some(PORT), consumers, ..workload::spec(&world, &[WEB, DB], "one") });
        workload::change(&world, WorkloadAction::Put { name: workload::api(), spec, changed: None }).await;
        workload::moved(&world, WEB, seconds(10)).await;
        for relay in [FRA, PAR] {
            world.propose(Action::RelayDrain { relay: id(relay), draining: true }).await.unwrap();
        }
        sleep(seconds(20)).await;
        let standby = world.hosts[DB].node.as_ref().unwrap().relays();
        let is_on = |relay: usize| {
            let keys: Vec<_> = standby.socket.circuits().into_iter().filter(|key| key.peer == id(app)).collect();
            let is_there = |key| standby.socket.status(key).is_ok_and(|status| status.relay == Some(id(relay)));
            !keys.is_empty() && keys.into_iter().all(is_there)
        };
        assert!(is_on(AMS));

        world.propose(Action::RelayDrain { relay: id(FRA), draining: false }).await.unwrap();
        let took = until("the standby's link has moved", seconds(35), || is_on(FRA)).await;
        assert!(took >= REBALANCE_AFTER, "{took:?}");
        assert_eq!((workload::place(&world), standby.circuits.pairs.failed_moves().len()), (Some(host(WEB)), 0));
    });
}

// RP-17, together with `transient_error_defers_a_move_with_backoff_and_is_not_a_failure`,
// `failed_move_is_retried_after_5_min_or_immediately_on_request`,
// `flows_do_not_return_to_relay_killed_every_18_s` and
// `rebalancing_moves_open_flows_after_30_s_with_two_probes_at_a_time`.
#[test]
fn a_move_to_a_relay_that_forwards_nothing_degrades_the_pool_until_it_is_retried() {
    run(|| async {
        let mut fleet = near_and_far(353, 1).await;
        let mut flow = fleet.open().await;
        drain(&fleet, FRA, true).await;
        sleep(seconds(20)).await;
        drain(&fleet, FRA, false).await;
        let fra = fleet.world.hosts[FRA].host.ip();
        fleet.world.fabric.tamper(Some(Box::new(move |datagram: Datagram| {
            let is_forwarded = datagram.from.ip() == fra && packet::is_channel_packet(datagram.bytes[0]);
            if is_forwarded { Vec::new() } else { vec![datagram] }
        })));
        sleep(seconds(42)).await;
        let failed = problem(&fleet, "REBALANCE_FAILED").expect("the failure should be reported");
        assert!(failed.severity == Severity::Degraded && failed.message.contains("between web and db"), "{failed:?}");
        fleet.world.fabric.tamper(None);
        sleep(seconds(100)).await;
        within("the flow still works on its old relay", ms(100), flow.echo()).await;
        assert_eq!(fleet.current_relay(), AMS);
        fleet.node(fleet.web).relays().retry_failed_moves();
        until("the flow has moved", seconds(4), || !carriers(&fleet).contains(&fleet.id(AMS))).await;
        sleep(seconds(6)).await;
        assert_eq!(problem(&fleet, "REBALANCE_FAILED"), None);
    });
}

#[test]
fn rebalancing_pauses_during_an_update_while_flows_still_leave_a_drained_relay() {
    run(|| async {
        let mut fleet = near_and_far(354, 2).await;
        // The update run stays on this one node, because nothing restarts it.
        let idle = fleet.world.add(HostPlan { name: "idle", role: Role::Node });
        fleet.world.run_releases(idle);
        fleet.world.run_releases(AMS);
        fleet.world.stop(AMS).await;
        fleet.start(AMS).await;
        sleep(seconds(3)).await;
        fleet.world.join(idle).await.unwrap();
        sleep(seconds(6)).await;
        let mut flow = fleet.open().await;
        let archives = vec![fleet.world.upload_release("0.6.1")];
        let options = Options { batch: 1, observe_seconds: 0, force: false };
        fleet.world.propose(Action::Capability(UpdateAction::Start { archives, options }.into())).await.unwrap();
        for relay in [FRA, PAR] {
            drain(&fleet, relay, true).await;
        }
        sleep(seconds(10)).await;
        assert_eq!(fleet.current_relay(), AMS);
        drain(&fleet, FRA, false).await;
        sleep(seconds(60)).await;
        let is_updating = |fleet: &Fleet| fleet.node(fleet.web).context().snapshot().unwrap().content.is_updating();
        assert_eq!((is_updating(&fleet), fleet.current_relay()), (true, AMS));
        fleet.world.propose(Action::Capability(UpdateAction::Abandon.into())).await.unwrap();
        for _ in 0..45 {
            fleet.world.supervise().await;
            sleep(seconds(1)).await;
        }
        assert_eq!((is_updating(&fleet), fleet.current_relay()), (false, FRA));
        flow.echo().await;
    });
}

#[test]
fn gracefully_stopped_relay_is_not_treated_as_crashed() {
    for is_orderly in [true, false] {
        run(move || async move {
            let mut fleet = near_and_far(355, 2).await;
            let fra = fleet.id(FRA);
            if is_orderly {
                fleet.world.stop(FRA).await;
            } else {
                fleet.crash(FRA);
            }
            until("the relay is unassigned", seconds(10), || !fleet.assigned_relays().contains(&fra)).await;
            fleet.start(FRA).await;
            let took =
                until("the relay is assigned again", seconds(45), || fleet.assigned_relays().contains(&fra)).await;
            assert_eq!(took < REBALANCE_AFTER, is_orderly, "{took:?}");
        });
    }
}

#[test]
fn restarting_dialling_node_does_not_reset_relay_backoff() {
    run(|| async {
        let mut fleet = near_and_far(357, 2).await;
        let web = fleet.web;
        let fra = fleet.id(FRA);
        for _ in 0..2 {
            fleet.crash(FRA);
            sleep(seconds(6)).await;
            fleet.start(FRA).await;
            sleep(seconds(12)).await;
        }
        fleet.crash(web);
        fleet.start(web).await;
        let took = until("the relay is assigned again", seconds(60), || fleet.assigned_relays().contains(&fra)).await;
        assert!(
            took > seconds(45),
            "two crashes should cause a one-minute backoff, of which 12 s had passed: {took:?}"
        );
    });
}

// RP-15, together with `assignment_respects_the_spread_and_includes_a_non_control_relay` and
// `an_upgrade_moves_a_link_from_the_local_relay_to_a_far_remote_one`.
#[test]
fn link_uses_relay_outside_control_nodes_or_status_warns() {
    run(|| async {
        let mut fleet = Fleet::new(356, PathCondition::default(), 1).await;
        let mut flow = fleet.open().await;
        fleet.cut_both(fleet.db, FRA, true);
        for _ in 0..5 {
            sleep(seconds(5)).await;
            fleet.fleet_status();
        }
        let warning = problem(&fleet, "LINK_DEPENDS_ON_CONTROL").expect("the status should show a warning");
        let text = "no relay off the control nodes is reachable from db, so the link depends on them";
        // A problem of this severity is never an alert.
        assert_eq!((warning.message.as_str(), warning.severity), (text, Severity::Ok));
        assert!(fleet.fleet_status().severity < Severity::Degraded, "{:#?}", fleet.fleet_status().problems);
        assert_eq!(fleet.assigned_relays(), [fleet.id(AMS)]);
        within("the flow still works on its old relay", ms(50), flow.echo()).await;

        set_paths(&fleet, FRA, far());
        until("the far relay is included", seconds(60), || fleet.assigned_relays().len() == 2).await;
        sleep(seconds(6)).await;
        assert_eq!(problem(&fleet, "LINK_DEPENDS_ON_CONTROL"), None);
        fleet.open().await;
        assert_eq!(fleet.current_relay(), AMS, "the nearby relay should still be preferred");
    });
}
