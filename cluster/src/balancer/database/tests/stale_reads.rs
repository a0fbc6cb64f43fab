//! Tests when the read connections to a stale node are closed.

use super::*;
use crate::balancer::stale_reads::StaleReads;

/// Returns the first second at which the read connections to `b` are closed. The primary `a` writes every second, and
/// `b` keeps up. `change` alters their responses in each second.
fn closed_at(change: impl Fn(u64, &mut ProbeAnswer, &mut ProbeAnswer)) -> Option<u64> {
    let mut balancer = with(Settings::default(), &["a", "b"]);
    let mut stale = StaleReads::default();
    (0..300_u64).find(|second| {
        let position = Some(Position::bytes(1_000 + second));
        let mut a = ProbeAnswer { position, ..answer("a", Role::Primary, 2) };
        let mut b = ProbeAnswer { position, ..answer("b", Role::Secondary, 2) };
        change(*second, &mut a, &mut b);
        probed(&mut balancer, second * 1_000, "a", Ok(a));
        probed(&mut balancer, second * 1_000, "b", Ok(b));
        stale.find_overdue(at(second * 1_000), &balancer, Duration::from_mins(1)).iter().any(|(node, _)| node == "b")
    })
}

fn stop_replay(replica: &mut ProbeAnswer) {
    replica.position = Some(Position::bytes(1_000));
}

fn join_galera(a: &mut ProbeAnswer, b: &mut ProbeAnswer, state: &str) {
    a.galera = Some(Galera { cluster: "g".into(), size: 2, unsynced: None });
    b.galera = Some(Galera { cluster: "g".into(), size: 2, unsynced: Some(state.into()) });
}

// DB-20. A replica that stops replaying exceeds the lag limit in second 7.
#[test]
fn reads_are_closed_after_a_minute_of_stopped_replication_or_measured_lag() {
    type Change = fn(u64, &mut ProbeAnswer, &mut ProbeAnswer);
    let table: &[(&str, Change, Option<u64>)] = &[
        ("healthy", |_, _, _| {}, None),
        ("lagging", |_, _, b| stop_replay(b), Some(67)),
        ("not streaming", |_, a, _| a.replicas.clear(), Some(60)),
        ("streaming again in between", |second, a, _| a.replicas.retain(|_| second % 50 == 0), None),
        ("unknown lag", |_, _, b| b.position = None, None),
        (
            "unknown lag, and not streaming",
            |_, a, b| {
                a.replicas.clear();
                b.position = None;
            },
            Some(60),
        ),
        ("a former primary", |_, _, b| *b = answer("b", Role::Primary, 1), Some(60)),
        ("full", |_, _, b| b.connections = 100, None),
        (
            "a dump until second 200",
            |second, _, b| {
                stop_replay(b);
                b.sessions.delays_replay = second <= 200;
            },
            Some(260),
        ),
        (
            "a short wait for a query every ten seconds",
            |second, _, b| {
                stop_replay(b);
                b.sessions.delays_replay = second % 10 == 0;
            },
            Some(74),
        ),
        (
            "the only other server is full until second 100",
            |second, a, b| {
                stop_replay(b);
                a.connections = if second < 100 { 100 } else { 1 };
            },
            Some(100),
        ),
        (
            "no primary",
            |second, a, b| {
                stop_replay(b);
                a.writable = second < 30;
            },
            None,
        ),
        ("a Galera node during a backup", |_, a, b| join_galera(a, b, "Donor/Desynced"), None),
        ("a partitioned Galera node", |_, a, b| join_galera(a, b, "non-Primary"), Some(60)),
    ];
    for (case, change, expected) in table {
        assert_eq!(closed_at(change), *expected, "{case}");
    }
}

#[test]
fn missed_probes_do_not_restart_the_timer() {
    for overloaded in [&["a"][..], &["b"], &["a", "b"]] {
        let mut balancer = with(Settings::default(), &["a", "b"]);
        let mut stale = StaleReads::default();
        let closed = (0..300_u64).find(|second| {
            let a = ProbeAnswer { replicas: Vec::new(), ..answer("a", Role::Primary, 2) };
            for (node, response) in [("a", a), ("b", answer("b", Role::Secondary, 2))] {
                let is_missed = overloaded.contains(&node) && second % 50 >= 30;
                if !is_missed {
                    probed(&mut balancer, second * 1_000, node, Ok(response));
                }
            }
            on(&mut balancer, second * 1_000, Event::EvidenceExpired);
            !stale.find_overdue(at(second * 1_000), &balancer, Duration::from_mins(1)).is_empty()
        });
        assert_eq!(closed, Some(60), "{overloaded:?}");
    }
}
