//! Tests that an ordered stop has its own timeout, and that the lease is renewed during the stop.

use super::*;

fn deadline(ms: u64) -> Deadline {
    Deadline { until: at(ms), grace: Terms::FAST.grace, kill: Terms::FAST.kill }
}

const fn wake(ms: u64) -> keeper::Effect {
    keeper::Effect::WakeAt { at: at(ms) }
}

/// A keeper whose lease ends at 8 s, and whose replica has 30 s for a planned stop.
fn keeper() -> Keeper {
    let mut keeper = Keeper::new(at(0), deadline(8_000)).unwrap();
    on(&mut keeper, 0, keeper::Event::StopTimeoutSet { timeout: Duration::from_secs(30) });
    keeper
}

#[test]
fn a_keeper_waits_for_the_timeout_but_never_beyond_the_lease() {
    let extended = |ms| keeper::Event::Extended { deadline: deadline(ms) };
    let mut stopping = keeper();
    assert_eq!(on(&mut stopping, 1_000, keeper::Event::Stop), [keeper::Effect::Terminate, wake(6_000)]);
    assert_eq!(
        on(&mut stopping.clone(), 6_000, keeper::Event::Timer)[0],
        keeper::Effect::Kill,
        "the lease was not renewed"
    );
    assert_eq!(on(&mut stopping, 5_000, extended(12_000)), [wake(10_000)]);
    assert_eq!(
        on(&mut stopping, 9_000, keeper::Event::Stop),
        [wake(10_000)],
        "the stop signal should be sent only once"
    );
    assert_eq!(on(&mut stopping, 9_500, extended(60_000)), [wake(31_000)]);
    assert_eq!(on(&mut stopping, 31_000, keeper::Event::Timer)[0], keeper::Effect::Kill);

    let mut lost = keeper();
    assert_eq!(on(&mut lost, 4_000, keeper::Event::Timer), [keeper::Effect::Terminate, wake(6_000)]);
    assert_eq!(on(&mut lost, 4_100, keeper::Event::Stop), [wake(6_000)]);
    assert_eq!(on(&mut lost, 4_200, extended(60_000)), [wake(6_000)], "a lost lease keeps its deadline");
}

#[test]
fn hung_keeper_is_killed_before_its_lease_expires() {
    let mut keeper = keeper();
    assert_eq!(keeper.killed_at(at(0)), at(7_000));
    on(&mut keeper, 1_000, keeper::Event::Stop);
    on(&mut keeper, 1_000, keeper::Event::Extended { deadline: deadline(9_000) });
    assert_eq!(keeper.killed_at(at(1_000)), at(8_000));
    on(&mut keeper, 7_000, keeper::Event::Timer);
    assert_eq!(keeper.killed_at(at(7_000)), at(17_000), "the keeper gets extra time to confirm the kill");
}

/// The requests that a node sends when its timer fires.
fn renewals(node: &mut Claimant, ms: u64, number: u64) -> Vec<Ask> {
    let asks = on(node, ms, claimant::Event::Timer { number }).into_iter().filter_map(|effect| match effect {
        claimant::Effect::Ask { ask, .. } => Some(*ask),
        _ => None,
    });
    asks.collect()
}

#[test]
fn a_holder_renews_while_its_replica_stops_until_a_majority_refuses() {
    let changed =
        |wanted| claimant::Event::PolicyChanged { policy: Box::new(LeasePolicy { revision: 2, wanted, ..policy() }) };
    for (event, revision) in [
        (changed(Wanted::Stopped), 2),
        (changed(Wanted::OnlyOn(OTHER)), 2),
        (claimant::Event::Withdrawn { version: 5 }, 1),
    ] {
        let (mut node, epoch) = holding();
        assert_eq!(on(&mut node, 1_200, event), [claimant::Effect::Stop]);
        let number = node.timer;
        let asks = renewals(&mut node, 1_500, number);
        assert!(asks.len() == 3 && asks.iter().all(|ask| ask.is_stopping() && ask.revision == revision), "{asks:?}");
        answer(&mut node, 1_510, VOTERS[0], epoch, Reply::Yes);
        let extended = answer(&mut node, 1_520, VOTERS[1], epoch, Reply::Yes);
        assert!(matches!(extended[..], [claimant::Effect::Extend { .. }]) && !node.may_serve(at(1_520)));

        let number = node.timer;
        renewals(&mut node, 2_000, number);
        let number = node.timer;
        answer(&mut node, 2_010, VOTERS[0], epoch, Reply::Closed);
        assert_eq!(answer(&mut node, 2_020, VOTERS[1], epoch, Reply::Closed), [claimant::Effect::Kill]);
        assert_eq!(renewals(&mut node, 2_500, number), []);
    }
}

/// A voter that promised this node until 8 s, and then received a different policy.
fn voter(changed: LeasePolicy) -> Voter {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    assert_eq!(decide(&mut voter, 0, ask(ME, 5)), Reply::Yes);
    on(&mut voter, 1, voter::Event::PolicyChanged { policy: Box::new(changed) });
    let number = voter.written;
    on(&mut voter, 1, voter::Event::Stored { number });
    voter
}

fn stopping(revision: u64) -> Ask {
    Ask { revision, is_first: false, usable: Duration::ZERO, ..ask(ME, 5) }
}

#[test]
fn withdrawn_holder_can_renew_while_its_voter_set_is_current() {
    for (voters_version, known, reply) in [(1, 1, Reply::Yes), (4, 4, Reply::Yes), (4, 3, Reply::Outdated)] {
        let mut voter = voter(LeasePolicy { revision: 9, voters_version, candidates: vec![OTHER], ..policy() });
        assert_eq!(decide(&mut voter, 2, stopping(known)), reply, "{voters_version} {known}");
        assert_eq!(decide(&mut voter, 2, Ask { node: OTHER, ..stopping(known) }), Reply::Outdated);
    }
}

// The leader treats the expiry of these promises as proof of a stop.
#[test]
fn expired_promise_to_a_stopped_workload_cannot_be_renewed() {
    let mut voter = voter(LeasePolicy { revision: 2, wanted: Wanted::Stopped, ..policy() });
    assert_eq!(decide(&mut voter, 7_000, stopping(2)), Reply::Yes);
    assert_eq!(decide(&mut voter, 15_000, stopping(2)), Reply::Closed);
    let mut restarted = Voter::new(voter.record.clone(), 8, at(16_000));
    assert_eq!(decide(&mut restarted, 16_001, stopping(2)), Reply::Closed);
}
