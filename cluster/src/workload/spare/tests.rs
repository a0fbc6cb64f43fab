//! Table-driven tests with two spares and three voters: which nodes each voter sees as missing, and which spare takes
//! over when.

use postroad_core::{
    behavior::{Behavior, ReplyId, Turn},
    time::MonotonicTime,
};

use super::{
    voter::{Effect, Event, SpareVoter, SpareVotes},
    watch::Watch,
    *,
};

const SPARES: [u64; 2] = [8, 9];

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Replicas on the nodes 1 and 2.
fn view() -> SparesView {
    SparesView {
        revision: 5,
        nodes: SPARES.map(NodeId).into(),
        leaving: Vec::new(),
        voters: nodes(&[21, 22, 23]),
        replicas: nodes(&[1, 2]),
        wanted: 2,
        replace_after_seconds: 15,
    }
}

fn on(voter: &mut SpareVoter, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    voter.on(Turn::default(), event, &mut effects);
    effects
}

fn voter(votes: SpareVotes, view: SparesView) -> SpareVoter {
    let mut voter = SpareVoter::new(votes);
    on(&mut voter, Event::Changed { view: Box::new(view) });
    voter
}

fn asked(from: u64, request: SpareRequest, absent: &[u64], has_leader: bool) -> Event {
    Event::Asked { reply: ReplyId(1), from: NodeId(from), request, absent: nodes(absent), has_leader }
}

fn claim(lost: &[u64]) -> SpareRequest {
    SpareRequest::Claim { lost: nodes(lost) }
}

/// The nodes that a voter reports to a spare as missing in a given second, or `None` if no response arrives.
type Misses = fn(u64, usize, u64) -> Option<&'static [u64]>;

/// The spares that take over within a minute, each with the second at which it does.
fn play(all: &SparesView, misses: Misses) -> Vec<(u64, u64)> {
    let mut voters = [(); 3].map(|()| voter(SpareVotes::default(), all.clone()));
    let mut watches = [Watch::NEW, Watch::NEW];
    let mut stepped = Vec::<(u64, u64)>::new();
    for second in 0..60 {
        let now = MonotonicTime(second * 1_000_000_000);
        for (spare, watch) in SPARES.into_iter().zip(&mut watches) {
            let own = SpareView { node: NodeId(spare), named: Version(5), all: all.clone() };
            let stands_in = stepped.iter().any(|(node, _)| *node == spare);
            let request = if stands_in { SpareRequest::Keep } else { watch.request(now, &own, true) };
            let ask = |(index, voter): (usize, &mut SpareVoter)| match on(
                voter,
                asked(spare, request.clone(), misses(second, index, spare)?, false),
            )
            .pop()?
            {
                Effect::Answer { answer, .. } => Some(answer),
                Effect::Store { answer, .. } => Some(answer?.1),
                Effect::Report => None,
            };
            let answers: Vec<SpareAnswer> = voters.iter_mut().enumerate().filter_map(ask).collect();
            if !stands_in && watch.on_responses(now, &own, &answers).is_some() {
                stepped.push((spare, second));
            }
        }
    }
    stepped
}

#[test]
fn one_spare_replaces_each_replica_that_a_majority_cannot_reach_for_long_enough() {
    type Steps = &'static [(u64, u64)];
    let cases: [(&str, Misses, Steps); 11] = [
        ("all replicas are reachable", |_, _, _| Some(&[]), &[]),
        ("one replica is lost", |_, _, _| Some(&[1]), &[(8, 16)]),
        ("one voter is down too", |_, voter, _| (voter > 0).then_some(&[1_u64][..]), &[(8, 16)]),
        ("both replicas are lost", |_, _, _| Some(&[1, 2]), &[(8, 16), (9, 19)]),
        (
            "the second replica is lost later",
            |second, _, _| Some(if second < 10 { &[1] } else { &[1, 2] }),
            &[(8, 16), (9, 29)],
        ),
        ("one voter lies", |_, voter, _| Some(if voter == 0 { &[1, 2] } else { &[] }), &[]),
        ("the voters disagree", |_, voter, _| Some([&[1_u64][..], &[2], &[]][voter]), &[]),
        ("the node keeps returning", |second, _, _| Some(if second % 14 == 0 { &[] } else { &[1] }), &[]),
        ("the spares reach a minority", |_, voter, _| (voter == 0).then_some(&[1_u64, 2][..]), &[]),
        (
            "the spares were partitioned",
            |second, _, _| (!(5..30).contains(&second)).then_some(&[1_u64][..]),
            &[(8, 46)],
        ),
        (
            "the active spare is lost",
            |second, _, spare| if second < 20 { Some(&[1]) } else { (spare == 9).then_some(&[1_u64, 8][..]) },
            &[(8, 16), (9, 39)],
        ),
    ];
    for (what, misses, expected) in cases {
        assert_eq!(play(&view(), misses), expected, "{what}");
    }
    let surging = SparesView { wanted: 1, ..view() };
    assert!(play(&surging, |_, _, _| Some(&[1])).is_empty(), "an extra replica is not replaced");
}

#[test]
fn voter_grants_one_vote_per_replica_that_it_cannot_reach() {
    let mut voter = voter(SpareVotes::default(), view());
    for (what, event, stand_ins) in [
        ("the node is reachable", asked(8, claim(&[1]), &[], false), &[][..]),
        ("the relay reaches a leader", asked(8, claim(&[1]), &[1], true), &[]),
        ("the claimant is not a spare", asked(7, claim(&[1]), &[1], false), &[]),
        ("the spare never had a vote", asked(8, SpareRequest::Keep, &[], false), &[]),
        ("the first claim", asked(8, claim(&[1]), &[1], false), &[8]),
        ("a second claim for the same replica", asked(9, claim(&[1]), &[1, 2], false), &[8]),
        ("a read-only request", asked(8, SpareRequest::Look, &[1], false), &[8]),
        ("the votes were split", asked(8, SpareRequest::Wait, &[1], false), &[]),
        ("the other spare can now claim", asked(9, claim(&[1]), &[1], false), &[9]),
    ] {
        on(&mut voter, event);
        assert_eq!(voter.stand_ins, nodes(stand_ins), "{what}");
    }
    assert_eq!(voter.report().voted, nodes(&SPARES), "a released vote should still be reported");
}

#[test]
fn voter_persists_votes_before_responding_or_reporting() {
    let mut first = voter(SpareVotes::default(), view());
    let voted = SpareVotes { revision: 5, voted: nodes(&[8]) };
    let effects = on(&mut first, asked(8, claim(&[1]), &[1], false));
    assert!(matches!(&effects[..], [Effect::Store { votes, answer: Some(_) }] if *votes == voted));
    assert_eq!(first.report().revision, 0);
    on(&mut first, Event::Stored { revision: 5, answer: None });
    assert_eq!(first.report(), voted);

    let mut restarted = voter(voted.clone(), view());
    on(&mut restarted, asked(8, SpareRequest::Keep, &[], false));
    assert_eq!(restarted.stand_ins, nodes(&[8]));
    let mut outdated = voter(SpareVotes { revision: 6, ..voted }, view());
    on(&mut outdated, asked(9, claim(&[1]), &[1], false));
    assert!(outdated.stand_ins.is_empty(), "the snapshot is older than the voter's report");
}
