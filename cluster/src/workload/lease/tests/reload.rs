//! Tests that a lease holder requests longer promises before it replaces its worker.

use super::*;
use crate::workload::limits::RELOAD_LEASE;

const fn reloading(is_reloading: bool) -> claimant::Event {
    claimant::Event::Reloading { is_reloading }
}

fn spans(effects: &[claimant::Effect]) -> Vec<Duration> {
    let span = |effect: &claimant::Effect| match effect {
        claimant::Effect::Ask { ask, .. } => Some(ask.span),
        _ => None,
    };
    effects.iter().filter_map(span).collect()
}

#[test]
fn deadline_extends_only_with_a_majority_of_longer_promises() {
    let (mut node, epoch) = holding();
    let before = node.until;
    assert_eq!(spans(&on(&mut node, 2_000, reloading(true))), [RELOAD_LEASE; 3]);
    answer(&mut node, 2_010, VOTERS[0], epoch, Reply::Yes);
    assert!(!node.outlasts_reload() && node.until < at(10_000), "{:?} after {before:?}", node.until);

    let until = at(2_000).saturating_add(Terms::NORMAL.usable());
    let deadline = Deadline { until, grace: Terms::FAST.grace, kill: Terms::FAST.kill };
    assert_eq!(answer(&mut node, 2_020, VOTERS[1], epoch, Reply::Yes), [claimant::Effect::Extend { deadline }]);
    assert!(node.outlasts_reload());

    assert_eq!(on(&mut node, 2_100, reloading(false)), []);
    let number = node.timer;
    assert_eq!(spans(&on(&mut node, 2_500, claimant::Event::Timer { number })), [Terms::FAST.duration; 3]);
}

#[test]
fn voter_keeps_a_longer_promise_until_it_expires() {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    let renewal = |span| Ask { is_first: false, span, ..ask(ME, 5) };
    decide(&mut voter, 0, ask(ME, 5));
    for (ms, asked, stored) in [(1_000, 15, 15), (7_999, 8, 15), (8_000, 8, 8)] {
        assert_eq!(decide(&mut voter, ms, renewal(Duration::from_secs(asked))), Reply::Yes);
        assert_eq!((voter.record.span.as_secs(), voter.until), (stored, at(16_000)), "at {ms} ms");
    }
}
