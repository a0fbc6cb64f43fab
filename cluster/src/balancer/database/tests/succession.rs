//! Tests how a balancer uses its predecessor's state after a handover.

use super::{super::succession::Predecessor, *};

/// Starts the successor at `ms`, after its predecessor left at 100 ms. Returns the successor and its startup effects.
fn started(predecessor: &Predecessor, nodes: &[&str], ms: u64) -> (DatabaseBalancer, Vec<Effect>) {
    let new = DatabaseBalancer::new(Settings::default(), list(nodes), Memory::default());
    let mut successor = new.succeed(at(ms), predecessor);
    let effects = on(&mut successor, ms, Event::Started);
    (successor, effects)
}

fn left() -> Predecessor {
    settled().as_predecessor(at(100))
}

/// Predecessors whose choice is not trusted, with the time at which the successor starts.
fn untrusted_predecessors() -> [(Predecessor, u64); 3] {
    [(left(), 1_200), (left(), 30_000), (Predecessor { state: vec![200, 1, 2], ..left() }, 200)]
}

#[test]
fn short_handover_keeps_the_primary_until_a_failover() {
    let (mut successor, effects) = started(&left(), &NODES, 300);
    assert_eq!((write(&successor), readers(&successor)), (Ok("a"), vec!["b", "c"]));
    assert_eq!((successor.holds_writes(), closed(&effects), successor.routing.generation), (false, None, 1));
    assert!(effects.contains(&Effect::ExpireAt { at: at(5_000) }), "{effects:?}");
    assert_eq!(closed(&probed(&mut successor, 310, "a", primary("a", 1))), None);
    assert_eq!(closed(&probed(&mut successor, 320, "b", primary("b", 2))), Some(Some("b")));
}

#[test]
fn node_list_change_during_a_handover_closes_no_connections() {
    let (successor, effects) = started(&left(), &["b", "c"], 300);
    assert!(write(&successor).is_err() && !successor.holds_writes());
    assert_eq!(closed(&effects), None);
}

#[test]
fn long_handover_holds_writes_until_every_node_responds() {
    for (predecessor, ms) in untrusted_predecessors() {
        for (b_response, stays) in [(secondary("b", 1), "a"), (primary("b", 2), "b")] {
            let (mut successor, effects) = started(&predecessor, &NODES, ms);
            assert!(successor.holds_writes() && closed(&effects).is_none(), "at {ms}");
            assert_eq!(closed(&probed(&mut successor, ms, "a", primary("a", 1))), None, "a may be the old primary");
            assert_eq!(closed(&probed(&mut successor, ms, "c", secondary("c", 1))), None);
            assert_eq!(closed(&probed(&mut successor, ms, "b", b_response)), Some(Some(stays)), "at {ms}");
            assert!(!successor.holds_writes());
        }
    }
}

#[test]
fn unconfirmed_primary_loses_connections_when_demoted_unreachable_or_unlisted() {
    let with_other_responses = |nodes: &[&str]| {
        let (mut successor, _) = started(&left(), nodes, 30_000);
        let effects = ["b", "c"].map(|node| probed(&mut successor, 30_000, node, secondary(node, 1)));
        (successor, effects.concat())
    };
    let (mut successor, _) = with_other_responses(&NODES);
    assert_eq!(closed(&probed(&mut successor, 30_000, "a", secondary("a", 1))), Some(None));
    let (mut successor, _) = with_other_responses(&NODES);
    let misses = [1, 2, 3].map(|_| probed(&mut successor, 30_000, "a", failed(ProbeErrorKind::Connection)));
    assert_eq!(misses.each_ref().map(|effects| closed(effects)), [None, None, Some(None)]);
    assert_eq!(closed(&with_other_responses(&["b", "c"]).1), Some(None), "the primary is no longer listed");
}

#[test]
fn successor_keeps_a_higher_epoch_from_the_snapshot_or_predecessor() {
    let mut failed_over = settled();
    probed(&mut failed_over, 50, "b", primary("b", 2));
    let (mut successor, _) = started(&failed_over.as_predecessor(at(100)), &NODES, 30_000);
    probed(&mut successor, 30_000, "a", primary("a", 1));
    probed(&mut successor, 30_000, "c", secondary("c", 1));
    probed(&mut successor, 30_000, "b", failed(ProbeErrorKind::Connection));
    assert_eq!(write(&successor), Err(&older(2)));

    let mut without_b = settled();
    for _ in 0..3 {
        probed(&mut without_b, 50, "b", failed(ProbeErrorKind::Connection));
    }
    let mut informed = DatabaseBalancer::new(Settings::default(), list(&NODES), Memory::default());
    informed.agree([("b".into(), KnownEpoch { listed: "b:5432".into(), cluster: Some("7".into()), epoch: 2 })].into());
    assert!(informed.succeed(at(200), &without_b.as_predecessor(at(100))).holds_writes());
}

#[test]
fn unconfirmed_primary_stays_unconfirmed_across_another_handover() {
    let (first, _) = started(&left(), &NODES, 30_000);
    let (second, _) = started(&first.as_predecessor(at(30_010)), &NODES, 30_020);
    assert_eq!(second.doubted.as_deref(), Some("a"));
}
