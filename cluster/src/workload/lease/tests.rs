//! Table-driven tests of each lease role. The simulation tests the protocol as a whole with random faults.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, ReplyId, Turn},
    time::MonotonicTime,
};

use super::{
    claimant::{self, Cause, Claimant, Phase},
    keeper::{self, Deadline, Keeper},
    voter::{self, VoteRecord, Voter},
    *,
};

mod planned_stop;
mod reload;
mod shortening;

const VOTERS: [VoterId; 3] = [VoterId(1), VoterId(2), VoterId(3)];
const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

const fn at(ms: u64) -> MonotonicTime {
    MonotonicTime(ms * 1_000_000)
}

fn policy() -> LeasePolicy {
    LeasePolicy {
        revision: 1,
        terms: Terms::FAST,
        voters: VOTERS.into(),
        voters_version: 1,
        candidates: vec![ME, OTHER],
        wanted: Wanted::Running,
    }
}

fn on<B: Behavior>(behavior: &mut B, ms: u64, event: B::Event) -> Vec<B::Effect> {
    let mut effects = Vec::new();
    behavior.on(Turn { now: at(ms), ..Turn::default() }, event, &mut effects);
    effects
}

fn ask(node: NodeId, epoch: u64) -> Ask {
    Ask {
        revision: 1,
        node,
        epoch: Epoch(epoch),
        round: epoch,
        is_first: true,
        span: Terms::FAST.duration,
        usable: Terms::FAST.usable(),
        covered: None,
    }
}

/// Returns the voter's decision. Disk writes complete immediately.
fn decide(voter: &mut Voter, ms: u64, ask: Ask) -> Reply {
    let mut effects = on(voter, ms, voter::Event::Asked { reply: ReplyId(0), ask });
    if let Some(voter::Effect::Store { number, .. }) = effects.first() {
        let number = *number;
        effects.extend(on(voter, ms, voter::Event::Stored { number }));
    }
    match effects.pop() {
        Some(voter::Effect::Answer { answer, .. }) => answer.reply,
        other => panic!("expected a response: {other:?}"),
    }
}

// AV-54
#[test]
fn rejects_unsafe_lease_timings() {
    for terms in [Terms::FAST, Terms::NORMAL, Terms::SLOW] {
        assert_eq!(terms.check(), Ok(()));
    }
    let slow = Terms { interval: Duration::from_secs(1), ..Terms::FAST };
    assert!(slow.check().unwrap_err().contains("6 renewals"));
    let short_grace = Terms { grace: Duration::from_secs(1), ..Terms::FAST };
    assert!(short_grace.check().unwrap_err().contains("paused host"));
}

#[test]
fn a_voter_promises_one_node_at_a_time() {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    assert_eq!(decide(&mut voter, 1_000, ask(ME, 5)), Reply::Yes);
    assert_eq!(decide(&mut voter, 2_000, ask(OTHER, 6)), Reply::Held { left: Duration::from_secs(7) });
    assert_eq!(decide(&mut voter, 2_000, Ask { is_first: false, ..ask(ME, 5) }), Reply::Yes);
    assert_eq!(decide(&mut voter, 9_999, ask(OTHER, 6)), Reply::Held { left: Duration::from_millis(1) });
    assert_eq!(decide(&mut voter, 10_000, ask(OTHER, 5)), Reply::Lower { highest: Epoch(5) });
    assert_eq!(decide(&mut voter, 10_000, ask(OTHER, 6)), Reply::Yes);
    // The old holder returns, but its epoch has been superseded.
    assert_eq!(decide(&mut voter, 18_000, Ask { is_first: false, ..ask(ME, 5) }), Reply::Lower { highest: Epoch(6) });

    // Only the end of the current replica releases the promise.
    for (ended, expected) in
        [(Ended { node: OTHER, epoch: Epoch(5) }, false), (Ended { node: OTHER, epoch: Epoch(6) }, true)]
    {
        let mut voter = voter.clone();
        decide(&mut voter, 18_000, Ask { is_first: false, ..ask(OTHER, 6) });
        on(&mut voter, 18_001, voter::Event::Ended { ended });
        assert_eq!(decide(&mut voter, 18_002, ask(ME, 7)) == Reply::Yes, expected, "{ended:?}");
    }
}

// AV-51
#[test]
fn promise_is_persisted_before_the_response_and_survives_a_restart() {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    let effects = on(&mut voter, 0, voter::Event::Asked { reply: ReplyId(1), ask: ask(ME, 5) });
    let [voter::Effect::Store { number: 1, record }] = &effects[..] else { panic!("{effects:?}") };
    // A request that arrives during the write sees the decision that was already made.
    let other = on(&mut voter, 1, voter::Event::Asked { reply: ReplyId(2), ask: ask(OTHER, 6) });
    assert!(matches!(&other[..], [voter::Effect::Answer { answer, .. }] if matches!(answer.reply, Reply::Held { .. })));
    let answered = on(&mut voter, 5, voter::Event::Stored { number: 1 });
    assert!(
        matches!(&answered[..], [voter::Effect::Answer { reply: ReplyId(1), answer }] if answer.reply == Reply::Yes)
    );

    let mut again = Voter::new((**record).clone(), 8, at(100));
    assert_eq!(decide(&mut again, 8_099, ask(OTHER, 6)), Reply::Held { left: Duration::from_millis(1) });
    assert_eq!(decide(&mut again, 8_099, Ask { is_first: false, ..ask(ME, 5) }), Reply::Yes);
}

// A candidate that won one vote but no majority leaves its higher epoch with that voter.
#[test]
fn renewal_with_a_recent_mark_lets_a_voter_support_the_holder_again() {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    assert_eq!(decide(&mut voter, 1_000, ask(OTHER, 6)), Reply::Yes);
    on(&mut voter, 1_500, voter::Event::Ended { ended: Ended { node: OTHER, epoch: Epoch(6) } });
    let renewal = |covered| Ask { is_first: false, covered, ..ask(ME, 5) };
    let mark = |start, ms| Some(Mark { start, at: at(ms) });
    for (covered, expected) in [(None, false), (mark(7, 1_500), false), (mark(6, 1_600), false), (mark(7, 1_600), true)]
    {
        assert_eq!(decide(&mut voter.clone(), 2_000, renewal(covered)) == Reply::Yes, expected, "{covered:?}");
    }
}

#[test]
fn a_stopped_workload_gets_no_new_promise() {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    assert_eq!(decide(&mut voter, 0, ask(ME, 5)), Reply::Yes);
    let stopped = LeasePolicy { revision: 2, wanted: Wanted::Stopped, ..policy() };
    on(&mut voter, 1, voter::Event::PolicyChanged { policy: Box::new(stopped) });
    let number = voter.written;
    on(&mut voter, 1, voter::Event::Stored { number });
    assert_eq!(decide(&mut voter, 2, ask(ME, 6)), Reply::Outdated);
    assert_eq!(decide(&mut voter, 2, Ask { revision: 2, ..ask(ME, 6) }), Reply::Closed);
    assert_eq!(
        decide(&mut voter, 2, Ask { revision: 2, is_first: false, ..ask(ME, 5) }),
        Reply::Yes,
        "the holder may renew while it stops"
    );
    assert_eq!(decide(&mut voter, 2, Ask { revision: 3, ..ask(ME, 6) }), Reply::Behind);
    let started = LeasePolicy { revision: 3, wanted: Wanted::OnlyOn(OTHER), ..policy() };
    on(&mut voter, 3, voter::Event::PolicyChanged { policy: Box::new(started) });
    let with = |node| Ask { revision: 3, ..ask(node, 6) };
    assert_eq!(decide(&mut voter, 9_000, with(ME)), Reply::Closed);
    assert_eq!(decide(&mut voter, 9_000, with(OTHER)), Reply::Yes);
}

// A node that may not run the workload, or that requests more time than a replica needs, could lock out all other
// nodes.
#[test]
fn voter_rejects_unknown_nodes_unbounded_spans_and_the_maximum_epoch() {
    let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
    let renewal = |node| Ask { is_first: false, ..ask(node, 5) };
    assert_eq!(decide(&mut voter, 0, renewal(NodeId(9))), Reply::Closed, "an unknown node must be rejected");
    assert_eq!(
        decide(&mut voter, 0, Ask { span: Duration::MAX, ..ask(ME, 5) }),
        Reply::Closed,
        "an unbounded span must be rejected"
    );
    assert_eq!(decide(&mut voter, 0, ask(ME, u64::MAX)), Reply::Closed, "the maximum epoch must be rejected");
    assert_eq!(decide(&mut voter, 0, ask(ME, 5)), Reply::Yes);
}

#[test]
fn single_voter_cannot_dictate_the_next_epoch() {
    let mut node = Claimant::new(ME, policy(), Epoch(0), 0);
    on(&mut node, 0, claimant::Event::Timer { number: 0 });
    for (voter, highest) in VOTERS.into_iter().zip([9, u64::MAX, 9]) {
        let highest = Epoch(highest);
        let view = VoterView { revision: 1, holder: None, left: Duration::ZERO, highest };
        on(&mut node, 10, claimant::Event::Viewed { from: voter, view });
    }
    let number = node.timer;
    let epoch = Epoch::of_voters(1).next();
    assert_eq!(on(&mut node, 990, claimant::Event::Timer { number }), [claimant::Effect::Write { epoch }]);
}

// A node that is cut off from the control nodes keeps its replica, unless the voters have changed or the node may no
// longer run it.
#[test]
fn lease_renews_across_a_missed_policy_change_only_if_it_is_compatible() {
    let epoch = Epoch::of_voters(1).next().0;
    let newer = LeasePolicy { revision: 2, ..policy() };
    for (changed, goes_on) in [
        (LeasePolicy { terms: Terms::SLOW, ..newer.clone() }, true),
        (LeasePolicy { candidates: vec![OTHER], ..newer.clone() }, false),
        (LeasePolicy { voters_version: 2, ..newer.clone() }, false),
        (LeasePolicy { wanted: Wanted::Stopped, ..newer.clone() }, false),
    ] {
        let mut voter = Voter::new(VoteRecord::new(policy()), 7, at(0));
        assert_eq!(decide(&mut voter, 0, ask(ME, epoch)), Reply::Yes);
        on(&mut voter, 1, voter::Event::PolicyChanged { policy: Box::new(changed.clone()) });
        let number = voter.written;
        on(&mut voter, 1, voter::Event::Stored { number });
        let renewal = Ask { is_first: false, ..ask(ME, epoch) };
        assert_eq!(decide(&mut voter, 2, renewal) == Reply::Yes, goes_on, "{changed:?}");
    }
}

// Each poll reports again that the voters are free. A node that lets others go first measures its wait from the first
// such poll.
#[test]
fn last_candidate_eventually_claims_the_lease() {
    let mut node = Claimant::new(OTHER, policy(), Epoch(0), 0);
    let view = VoterView { revision: 1, holder: Some(ME), left: Duration::ZERO, highest: Epoch(9) };
    let mut now = 0;
    let mut number = 0;
    while now < 2_500 {
        let effects = on(&mut node, now, claimant::Event::Timer { number });
        let wake = effects.iter().find_map(|effect| match effect {
            claimant::Effect::TimerAfter { number, after } => Some((*number, after.as_millis() as u64)),
            _ => None,
        });
        let Some((next, after)) = wake else {
            return assert!(matches!(effects[..], [claimant::Effect::Write { .. }]), "{effects:?}");
        };
        for voter in VOTERS {
            on(&mut node, now + 5, claimant::Event::Viewed { from: voter, view: view.clone() });
        }
        now += after;
        number = next;
    }
    panic!("the candidate never claimed the lease");
}

/// Returns a node that requested its first epoch at 1 s, and that epoch.
fn asking() -> (Claimant, Epoch) {
    let mut node = Claimant::new(ME, policy(), Epoch(0), 0);
    let timer_effects = on(&mut node, 0, claimant::Event::Timer { number: 0 });
    assert_eq!(timer_effects.iter().filter(|effect| matches!(effect, claimant::Effect::Look { .. })).count(), 3);
    let view = VoterView { revision: 1, holder: None, left: Duration::ZERO, highest: Epoch(9) };
    for voter in VOTERS {
        on(&mut node, 10, claimant::Event::Viewed { from: voter, view: view.clone() });
    }
    let number = node.timer;
    let effects = on(&mut node, 990, claimant::Event::Timer { number });
    let epoch = Epoch::of_voters(1).next();
    assert_eq!(effects, [claimant::Effect::Write { epoch }]);
    let effects = on(&mut node, 1_000, claimant::Event::Written { epoch });
    assert_eq!(effects.iter().filter(|effect| matches!(effect, claimant::Effect::Ask { .. })).count(), 3);
    (node, epoch)
}

fn answer(node: &mut Claimant, ms: u64, from: VoterId, epoch: Epoch, reply: Reply) -> Vec<claimant::Effect> {
    let mark = Mark { start: from.0, at: at(ms) };
    let answer = Answer { epoch, round: node.promises.round, mark, reply };
    on(node, ms, claimant::Event::Answered { from, answer })
}

/// The same node once its replica runs.
fn holding() -> (Claimant, Epoch) {
    let (mut node, epoch) = asking();
    assert_eq!(answer(&mut node, 1_020, VOTERS[0], epoch, Reply::Yes), []);
    let effects = answer(&mut node, 1_100, VOTERS[1], epoch, Reply::Yes);
    let until = at(1_000).saturating_add(Terms::FAST.usable());
    let deadline = Deadline { until, grace: Terms::FAST.grace, kill: Terms::FAST.kill };
    assert_eq!(effects[0], claimant::Effect::Start { epoch, deadline }, "the deadline counts from the request");
    (node, epoch)
}

#[test]
fn quorum_starts_the_replica_and_each_renewal_extends_the_lease() {
    let (mut node, epoch) = holding();
    let number = node.timer;
    on(&mut node, 1_500, claimant::Event::Timer { number });
    assert_eq!(answer(&mut node, 1_510, VOTERS[2], epoch, Reply::Yes), []);
    let effects = answer(&mut node, 1_600, VOTERS[0], epoch, Reply::Yes);
    let until = at(1_500).saturating_add(Terms::FAST.usable());
    assert!(matches!(&effects[..], [claimant::Effect::Extend { deadline }] if deadline.until == until), "{effects:?}");
}

#[test]
fn holder_prunes_obsolete_renewal_rounds() {
    for (answering, kept) in [(3, 2), (2, 11)] {
        let (mut node, epoch) = holding();
        for renewal in 0..10 {
            let ms = 1_500 + renewal * 500;
            let number = node.timer;
            on(&mut node, ms, claimant::Event::Timer { number });
            for voter in &VOTERS[..answering] {
                answer(&mut node, ms + 10, *voter, epoch, Reply::Yes);
            }
            assert_eq!(node.until, at(ms).saturating_add(Terms::FAST.usable()));
        }
        assert_eq!(node.promises.rounds.len(), kept, "{answering} voters respond");
    }
}

#[test]
fn rejection_by_a_majority_kills_the_replica_immediately() {
    let (mut node, epoch) = holding();
    let number = node.timer;
    on(&mut node, 1_500, claimant::Event::Timer { number });
    let refusal = || Reply::Lower { highest: Epoch(epoch.0 + 1) };
    assert_eq!(answer(&mut node, 1_510, VOTERS[2], epoch, refusal()), []);
    assert_eq!(answer(&mut node, 1_520, VOTERS[0], epoch, refusal()), [claimant::Effect::Kill]);
    let effects = on(&mut node, 1_600, claimant::Event::Gone { epoch, cause: Cause::Kept });
    assert_eq!(effects[0], claimant::Effect::SayEnded { epoch });
}

#[test]
fn candidate_without_quorum_releases_its_votes_and_abandons_the_epoch() {
    let (mut node, epoch) = asking();
    answer(&mut node, 1_020, VOTERS[0], epoch, Reply::Yes);
    let number = node.timer;
    let effects = on(&mut node, 1_500, claimant::Event::Timer { number });
    assert_eq!(effects[0], claimant::Effect::SayEnded { epoch });
    // A response that arrives now is too late.
    assert_eq!(answer(&mut node, 1_510, VOTERS[1], epoch, Reply::Yes), []);
    assert_eq!((node.phase, node.asked), (Phase::Looking, epoch));
}

#[test]
fn failing_replica_restarts_locally_then_yields_to_other_nodes() {
    let (mut node, mut epoch) = holding();
    for attempt in 0..3 {
        let effects = on(&mut node, 2_000 + attempt, claimant::Event::Gone { epoch, cause: Cause::Exited });
        if attempt == 2 {
            assert_eq!(effects[0], claimant::Effect::SayEnded { epoch });
            assert_eq!(node.waits_until, at(2_002 + 16_000), "the node should yield to other nodes");
            return;
        }
        assert_eq!(effects, [claimant::Effect::Write { epoch: epoch.next() }]);
        epoch = epoch.next();
        on(&mut node, 2_000 + attempt, claimant::Event::Written { epoch });
        answer(&mut node, 2_000 + attempt, VOTERS[0], epoch, Reply::Yes);
        answer(&mut node, 2_000 + attempt, VOTERS[1], epoch, Reply::Yes);
    }
}

#[test]
fn holder_yields_to_the_node_in_the_policy() {
    let (mut node, epoch) = holding();
    let moved = LeasePolicy { revision: 2, wanted: Wanted::OnlyOn(OTHER), ..policy() };
    assert_eq!(
        on(&mut node, 1_500, claimant::Event::PolicyChanged { policy: Box::new(moved) }),
        [claimant::Effect::Stop]
    );
    assert!(!node.may_serve(at(1_500)));
    let effects = on(&mut node, 1_600, claimant::Event::Gone { epoch, cause: Cause::Kept });
    assert_eq!(effects[0], claimant::Effect::SayEnded { epoch });
}

#[test]
fn keeper_stops_the_replica_before_the_deadline_without_renewals() {
    let deadline = |ms| Deadline { until: at(ms), grace: Duration::from_secs(2), kill: Duration::from_secs(2) };
    assert_eq!(Keeper::new(at(4_000), deadline(8_000)), None, "too late to start");
    let mut keeper = Keeper::new(at(0), deadline(8_000)).unwrap();
    let wake = |ms| keeper::Effect::WakeAt { at: at(ms) };
    assert_eq!(on(&mut keeper, 0, keeper::Event::Timer), [wake(4_000)]);
    assert_eq!(on(&mut keeper, 100, keeper::Event::Extended { deadline: deadline(9_000) }), [wake(5_000)]);
    assert_eq!(on(&mut keeper, 200, keeper::Event::Extended { deadline: deadline(7_000) }), [wake(5_000)]);
    assert_eq!(on(&mut keeper, 5_000, keeper::Event::Timer), [keeper::Effect::Terminate, wake(7_000)]);
    // A stop that has started cannot be undone.
    assert_eq!(on(&mut keeper, 5_100, keeper::Event::Extended { deadline: deadline(20_000) }), [wake(7_000)]);
    assert_eq!(on(&mut keeper, 7_000, keeper::Event::Timer), [keeper::Effect::Kill, wake(7_010)]);
    assert_eq!(on(&mut keeper, 7_010, keeper::Event::Timer), [keeper::Effect::Kill, wake(7_020)]);
    assert_eq!(on(&mut keeper, 7_015, keeper::Event::Emptied), []);

    let mut released = Keeper::new(at(0), deadline(8_000)).unwrap();
    assert_eq!(
        on(&mut released, 1_000, keeper::Event::Released),
        [keeper::Effect::WakeAt { at: MonotonicTime::NEVER }]
    );
    assert_eq!(on(&mut released, 9_000, keeper::Event::Stop), [keeper::Effect::Terminate, wake(11_000)]);
}

#[test]
fn a_node_serves_its_replica_only_while_no_other_can_have_started() {
    assert!(!asking().0.may_serve(at(1_001)), "no quorum has promised yet");
    let (node, epoch) = holding();
    assert!(node.may_serve(at(4_900)));
    assert!(!node.may_serve(at(5_000)), "the replica must not serve past its deadline");

    let mut restarted = Claimant::new(ME, policy(), epoch, 0);
    on(&mut restarted, 2_000, claimant::Event::Found { epoch });
    assert!(!restarted.may_serve(at(2_000)), "no quorum has responded since the node started");
}

// A single relay cannot redirect consumers, regardless of what it reports.
#[test]
fn lease_holder_is_determined_only_by_a_majority() {
    let view = |holder, left| {
        let left = Duration::from_secs(left);
        VoterView { revision: 1, holder: Some(holder), left, highest: Epoch(1) }
    };
    for (shown, holder) in [
        (vec![], None),
        (vec![view(ME, 5)], None),
        (vec![view(ME, 5), view(OTHER, 5)], None),
        (vec![view(ME, 5), view(ME, 0)], None),
        (vec![view(OTHER, 5), view(ME, 5), view(ME, 1)], Some(ME)),
    ] {
        assert_eq!(policy().holder(&shown), holder, "{shown:?}");
    }
}

#[test]
fn node_without_images_keeps_its_lease_but_does_not_request_a_new_one() {
    let (mut node, epoch) = holding();
    assert_eq!(on(&mut node, 1_200, claimant::Event::Prepared { is_prepared: false }), []);
    assert!(node.may_serve(at(1_200)));
    let effects = on(&mut node, 1_300, claimant::Event::Gone { epoch, cause: Cause::Exited });
    assert_eq!(effects[0], claimant::Effect::SayEnded { epoch }, "another node may start immediately");

    let look = |node: &mut Claimant, ms: u64| {
        let view = VoterView { revision: 1, holder: None, left: Duration::ZERO, highest: epoch };
        for voter in VOTERS {
            on(node, ms, claimant::Event::Viewed { from: voter, view: view.clone() });
        }
        let number = node.timer;
        on(node, ms + 500, claimant::Event::Timer { number }).contains(&claimant::Effect::Write { epoch: epoch.next() })
    };
    assert!(!look(&mut node, 2_000));
    on(&mut node, 3_000, claimant::Event::Prepared { is_prepared: true });
    assert!(look(&mut node, 3_000));
}
