//! Table-driven tests of a node's placement for a workload with several replicas.

use postroad_core::time::MonotonicTime;

use super::*;
use crate::workload::{container::ContainerSpec, health::restart::RestartBackoff, view::ReplicaView};

const PORT: u16 = 8_080;

fn view(version: u64) -> PlacementView {
    let replica = ReplicaView { version: Version(version), ..ReplicaView::default() };
    PlacementView {
        revision: version,
        replica,
        oldest: Version(version),
        is_wanted: true,
        port: Some(PORT),
        drain_seconds: 5,
        has_two_slots: false,
        spare: None,
    }
}

fn on(node: &mut Placement, seconds: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    node.on(Turn { now: MonotonicTime(seconds * 1_000_000_000), ..Turn::default() }, event, &mut effects);
    effects
}

fn changed(view: PlacementView) -> Event {
    Event::Changed { view: Box::new(view) }
}

const fn write(epoch: Epoch, version: u64) -> Effect {
    Effect::Write { epoch, version: Version(version) }
}

/// A node whose replica has been serving since second 0.
fn serving() -> (Placement, Epoch) {
    let mut node = Placement::new(view(7), Epoch(3));
    let epoch = Epoch((7 << 32) + 1);
    assert_eq!(on(&mut node, 0, changed(view(7))), [write(epoch, 7)]);
    let started = on(&mut node, 0, Event::Written { epoch });
    let replica = Box::new(view(7).replica);
    assert_eq!(started, [Effect::Start { epoch, replica }, Effect::Report]);
    assert!(!node.serves());
    on(&mut node, 0, Event::Checked { epoch, accepts: false });
    assert!(!node.serves(), "the replica must not serve before it is ready");
    assert_eq!(on(&mut node, 0, Event::Checked { epoch, accepts: true })[0], Effect::Report);
    assert!(node.serves() && !node.report().is_empty);
    (node, epoch)
}

// A replica that its checker finds unhealthy gets no more connections and is restarted.
#[test]
fn replica_that_accepts_no_connections_is_replaced() {
    let (mut node, epoch) = serving();
    assert_eq!(on(&mut node, 60, Event::Checked { epoch, accepts: false }), [Effect::Report]);
    assert!(!node.serves());
    assert_eq!(on(&mut node, 61, Event::Gone { epoch }), [write(epoch.next(), 7)]);
}

// AV-20: a replica drains before it stops, and is reported as gone only once that is proven.
#[test]
fn av20_a_replica_drains_before_it_stops() {
    let (mut node, epoch) = serving();
    let gone = PlacementView { revision: 9, is_wanted: false, ..view(7) };
    let effects = on(&mut node, 10, changed(gone));
    assert_eq!(effects, [Effect::Close { epoch }, Effect::Report, drained_after(epoch)]);
    assert!(!node.serves() && !node.report().is_empty);
    assert_eq!(on(&mut node, 15, Event::Drained { epoch }), [Effect::Stop]);
    assert!(!node.report().is_empty);
    assert_eq!(on(&mut node, 16, Event::Gone { epoch }), [Effect::Report]);
    assert!(node.report().is_empty);
    assert_eq!(node.report().revision, 9);
}

#[test]
fn new_program_replaces_the_old_one_in_rollout_order() {
    let (mut node, epoch) = serving();
    let later = PlacementView { oldest: Version(7), ..view(8) };
    assert_eq!(on(&mut node, 10, changed(later)), [], "older replicas are replaced first");
    on(&mut node, 20, changed(view(8)));
    let number = node.timer;
    on(&mut node, 25, Event::Timer { number });
    let next = Epoch((8 << 32) + 1);
    assert_eq!(on(&mut node, 26, Event::Gone { epoch }), [write(next, 8)]);
    on(&mut node, 26, Event::Written { epoch: next });
    assert_eq!(node.report().version, Version(8));
}

#[test]
fn crashing_program_is_restarted_with_backoff() {
    let (mut node, mut epoch) = serving();
    let mut waits = Vec::new();
    for _ in 0..10 {
        let effects = on(&mut node, 10, Event::Gone { epoch });
        let next = if let Some(Effect::TimerAfter { number, after }) = effects.first() {
            waits.push(after.as_secs());
            on(&mut node, 10, Event::Timer { number: *number })
        } else {
            effects
        };
        epoch = epoch.next();
        assert_eq!(next, [write(epoch, 7)]);
        on(&mut node, 10, Event::Written { epoch });
    }
    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60, 60]);
    // A different program starts immediately.
    on(&mut node, 10, Event::Gone { epoch });
    assert_eq!(node.phase, Phase::Waiting);
    assert_eq!(on(&mut node, 11, changed(view(8))), [write(Epoch((8 << 32) + 1), 8)]);
}

#[test]
fn restart_delay_applies_from_the_first_failure() {
    let (mut node, epoch) = serving();
    let mut slow = view(7);
    slow.replica.restart = RestartBackoff { delay_seconds: Some(20), delay_max_seconds: None };
    on(&mut node, 1, changed(slow.clone()));
    let effects = on(&mut node, 500, Event::Gone { epoch });
    assert_eq!(effects, [Effect::TimerAfter { number: node.timer, after: Duration::from_secs(20) }]);
    slow.replica.reloaded = Version(9);
    assert_eq!(on(&mut node, 501, changed(slow)), [], "a reload must not shorten the restart delay");
}

// A restarted node keeps its replica, whether or not it can reach any other node.
#[test]
fn rediscovered_replica_keeps_running_unless_outdated() {
    let mut node = Placement::new(view(7), Epoch(0));
    let epoch = Epoch((7 << 32) + 4);
    let effects = on(&mut node, 0, Event::Found { epoch, version: Version(7) });
    assert_eq!(effects, [Effect::Report]);
    assert_eq!(on(&mut node, 0, changed(view(7))), []);
    assert!(node.serves(), "the replica should keep serving");
    let mut node = Placement::new(view(7), Epoch(0));
    on(&mut node, 0, Event::Found { epoch, version: Version(6) });
    assert_eq!(node.phase, Phase::Draining { epoch });
}

fn deployment(version: u64, is_on_trial: bool) -> PlacementView {
    let mut view = PlacementView { has_two_slots: true, ..view(version) };
    view.replica.program.containers = Some(ContainerSpec::default());
    view.replica.prove_after_seconds = is_on_trial.then_some(60);
    view
}

const fn prepared(version: u64) -> Event {
    Event::Prepared { version: Some(Version(version)) }
}

/// A deployment in which version 8 has started alongside version 7, with the epochs of both.
fn overlapping() -> (Placement, Epoch, Epoch) {
    let (mut node, old) = serving();
    let new = Epoch((8 << 32) + 1);
    assert_eq!(on(&mut node, 10, changed(deployment(8, true))), [], "nothing should start before the image is pulled");
    assert_eq!(on(&mut node, 11, prepared(8)), [Effect::SetAside { epoch: old }, write(new, 8)]);
    assert!(node.serves());
    on(&mut node, 11, Event::Written { epoch: new });
    assert_eq!((node.report().serves, node.report().version), (true, Version(7)));
    (node, old, new)
}

const fn drained_after(epoch: Epoch) -> Effect {
    Effect::DrainedAfter { epoch, after: Duration::from_secs(5) }
}

#[test]
fn containers_start_only_when_their_version_is_prepared() {
    let mut node = Placement::new(deployment(7, false), Epoch(0));
    assert_eq!(on(&mut node, 0, changed(deployment(7, false))), []);
    assert_eq!(on(&mut node, 0, prepared(6)), []);
    assert_eq!(on(&mut node, 1, prepared(7)), [write(Epoch((7 << 32) + 1), 7)]);
    on(&mut node, 1, Event::Prepared { version: None });
    assert_eq!(on(&mut node, 1, Event::Written { epoch: Epoch((7 << 32) + 1) }), []);
}

#[test]
fn deployment_switches_when_ready_and_stops_the_old_slot_once_proven() {
    let (mut node, old, new) = overlapping();
    assert_eq!(on(&mut node, 12, Event::Checked { epoch: new, accepts: true }), [Effect::Report]);
    assert_eq!(node.report().version, Version(8));
    assert_eq!(on(&mut node, 72, changed(deployment(8, false))), [Effect::Close { epoch: old }, drained_after(old)]);
    assert_eq!(on(&mut node, 77, Event::Drained { epoch: old }), [Effect::StopFormer]);

    on(&mut node, 77, changed(deployment(9, true)));
    assert_eq!(on(&mut node, 77, prepared(9)), [], "both slots are taken");
    let next = write(Epoch((9 << 32) + 1), 9);
    assert_eq!(on(&mut node, 78, Event::Gone { epoch: old }), [Effect::Report, Effect::SetAside { epoch: new }, next]);
}

#[test]
fn the_old_slot_serves_through_a_failed_update_and_its_rollback() {
    for was_healthy in [false, true] {
        let (mut node, old, new) = overlapping();
        on(&mut node, 12, Event::Checked { epoch: new, accepts: was_healthy });
        on(&mut node, 20, changed(deployment(9, false)));
        let effects = on(&mut node, 20, prepared(9));
        assert_eq!(effects[0], Effect::Close { epoch: new });
        assert_eq!((node.report().serves, node.report().version), (true, Version(7)));
        let back = Epoch((9 << 32) + 1);
        assert_eq!(on(&mut node, 26, Event::Gone { epoch: new }), [write(back, 9)]);
        on(&mut node, 26, Event::Written { epoch: back });
        assert!(node.serves());
        let effects = on(&mut node, 27, Event::Checked { epoch: back, accepts: true });
        assert_eq!(effects, [Effect::Report, Effect::Close { epoch: old }, drained_after(old)]);
    }
}

#[test]
fn a_deployment_is_empty_only_when_both_slots_are() {
    let (mut node, old, new) = overlapping();
    let effects = on(&mut node, 20, changed(PlacementView { is_wanted: false, ..deployment(8, true) }));
    assert!(effects.contains(&Effect::Stop) && effects.contains(&drained_after(old)), "{effects:?}");
    on(&mut node, 21, Event::Gone { epoch: new });
    assert!(!node.serves() && !node.report().is_empty && node.report().drains);
    on(&mut node, 26, Event::Gone { epoch: old });
    assert!(node.report().is_empty);
}

#[test]
fn a_restarted_node_lets_the_old_slot_serve_until_the_new_one_has_passed_a_check() {
    let former = Former { epoch: Epoch(1), version: Version(7), stands_by: true };
    let mut node = Placement { former: Some(former), ..Placement::new(deployment(8, false), Epoch(2)) };
    assert_eq!(on(&mut node, 0, Event::Found { epoch: Epoch(2), version: Version(8) }), [Effect::Report]);
    assert_eq!((node.report().serves, node.report().version), (true, Version(7)));
    assert!(on(&mut node, 1, Event::Checked { epoch: Epoch(2), accepts: true }).contains(&drained_after(Epoch(1))));
}
