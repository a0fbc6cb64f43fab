//! Tests that every incoming message gets a response, and that invalid messages have no effect.

use std::time::Duration;

use postroad_cluster::{
    control::wire::raft::{
        self, LogPayload, LogPosition, LogRecord, RaftRequest, RaftResponse, StateSnapshotMeta, VoteRecord,
    },
    id::NodeId,
};
use postroad_core::codec;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::sleep;

use crate::support::{World, node, world};

async fn ask(world: &World, from: NodeId, message: &RaftRequest) -> RaftResponse {
    let bytes = world.member(node(1)).handle(from, codec::encode(message)).await;
    codec::decode(&bytes).unwrap()
}

fn is_refused(response: &RaftResponse) -> bool {
    matches!(response, RaftResponse::Failed { .. })
}

fn leads(term: u64, number: u64) -> VoteRecord {
    VoteRecord { term, node: node(number), granted: true }
}

fn record(term: u64, index: u64) -> Vec<u8> {
    codec::encode(&LogRecord { place: LogPosition { term, index }, payload: LogPayload::Blank })
}

fn append(vote: VoteRecord, previous: Option<LogPosition>, entries: Vec<Vec<u8>>) -> RaftRequest {
    RaftRequest::Append { vote, previous, entries, committed: None }
}

/// One valid message of each kind, as a correct member could send it to a group in term 1.
fn sound() -> Vec<RaftRequest> {
    let place = LogPosition { term: 1, index: 3 };
    let candidate = VoteRecord { term: 2, node: node(2), granted: false };
    let membership = raft::MembershipRecord {
        voters: vec![[node(1), node(2)].into()],
        nodes: [(node(1), "n1:1".to_owned()), (node(2), "n2:1".to_owned())].into(),
    };
    let meta = StateSnapshotMeta { last: place, membership_at: None, membership };
    vec![
        append(leads(1, 2), Some(place), vec![record(1, 4), record(1, 5)]),
        RaftRequest::Vote { vote: candidate, last: Some(place), handed_over: false },
        RaftRequest::PreVote { vote: candidate, last: Some(place) },
        RaftRequest::TransferLeadership { vote: leads(1, 2), to: node(1), last: Some(place) },
        RaftRequest::Snapshot { vote: leads(1, 2), meta, offset: 0, total: 4, chunk: vec![9; 4] },
        RaftRequest::ReadIndex,
    ]
}

#[test]
fn rejects_messages_that_violate_the_protocol() {
    world(51, |world| async move {
        let mut world = world.group(1).await;
        world.propose_some(5).await;
        let last = world.status(node(1));
        let high = u64::MAX;
        let far = LogPosition { term: 9, index: 3 };
        let placed = |message: &RaftRequest| codec::encode(message);
        for bad in [
            // Messages that impersonate another member, or that mix up the leader and candidate roles.
            append(leads(9, 3), None, vec![]),
            append(VoteRecord { granted: false, ..leads(9, 2) }, None, vec![]),
            RaftRequest::Vote { vote: leads(9, 2), last: None, handed_over: true },
            RaftRequest::PreVote { vote: VoteRecord { term: 9, node: node(3), granted: false }, last: None },
            RaftRequest::TransferLeadership { vote: leads(9, 3), to: node(1), last: None },
            // Numbers that overflow.
            append(leads(high, 2), None, vec![]),
            append(leads(9, 2), Some(LogPosition { term: 1, index: high }), vec![]),
            RaftRequest::Vote {
                vote: VoteRecord { term: high, node: node(2), granted: false },
                last: None,
                handed_over: true,
            },
            // Entries with gaps, of future terms, or undecodable.
            append(leads(9, 2), None, vec![record(1, 1)]),
            append(leads(9, 2), None, vec![record(10, 0)]),
            append(leads(9, 2), None, vec![vec![1, 2, 3]]),
            // A history that conflicts with the applied entries.
            append(leads(9, 2), None, vec![record(9, 0)]),
            append(leads(9, 2), Some(far), vec![record(9, 4)]),
        ] {
            let response = ask(&world, node(2), &bad).await;
            assert!(is_refused(&response), "{bad:?} got the response {response:?}");
            // A member also rejects messages that claim to come from itself.
            assert!(is_refused(&ask(&world, node(1), &bad).await), "{:?}", placed(&bad));
        }
        let status = world.status(node(1));
        assert_eq!((status.term, status.leader, status.last_log), (last.term, last.leader, last.last_log));
        world.propose_some(1).await;
        world.check().await;
    });
}

// A new leader reports no commit index, so only the term of an entry shows whether the member has caught up.
#[test]
fn member_campaigns_only_after_receiving_an_entry_of_the_leaders_term() {
    for (term, stands) in [(1, false), (3, true)] {
        world(54, move |mut world| async move {
            world.start(node(1)).await;
            let alone =
                raft::MembershipRecord { voters: vec![[node(1)].into()], nodes: [(node(1), "n1:1".to_owned())].into() };
            let first = LogRecord { place: LogPosition { term: 0, index: 0 }, payload: LogPayload::Membership(alone) };
            let entries = vec![codec::encode(&first), record(term, 1)];
            assert_eq!(ask(&world, node(2), &append(leads(3, 2), None, entries)).await, RaftResponse::Appended);
            sleep(Duration::from_secs(5)).await;
            assert_eq!(world.member(node(1)).is_leader(), stands, "an entry of term {term}");
        });
    }
}

#[test]
fn rejects_an_unreadable_snapshot() {
    world(52, |mut world| async move {
        world.start(node(1)).await;
        let snapshot = sound().remove(4);
        let response = ask(&world, node(2), &snapshot).await;
        assert!(is_refused(&response), "{response:?}");
        assert_eq!(world.status(node(1)).stopped, None);
    });
}

#[test]
fn corrupt_messages_get_a_response_and_do_not_stop_the_member() {
    for seed in 60..64 {
        world(seed, move |world| async move {
            let mut world = world.group(1).await;
            world.propose_some(8).await;
            let mut generator = StdRng::seed_from_u64(seed);
            for round in 0..2_000 {
                let mut bytes = codec::encode(&sound()[round % 6]);
                for _ in 0..generator.random_range(1..6) {
                    let at = generator.random_range(0..bytes.len());
                    match generator.random_range(0..3) {
                        0 => bytes[at] = generator.random(),
                        1 => bytes.truncate(at.max(1)),
                        _ => bytes.insert(at, generator.random()),
                    }
                }
                let from = node(generator.random_range(0..4));
                let response = world.member(node(1)).handle(from, bytes).await;
                codec::decode::<RaftResponse>(&response).unwrap();
            }
            let status = world.status(node(1));
            assert_eq!(status.stopped, None);
            assert_eq!(world.contradictions(), Vec::<String>::new());
        });
    }
}

async fn vote(world: &World, candidate: u64) -> bool {
    let vote = VoteRecord { term: 10, node: node(candidate), granted: false };
    let message = RaftRequest::Vote { vote, last: None, handed_over: false };
    match ask(world, node(candidate), &message).await {
        RaftResponse::Voted { vote: counts, .. } => counts == vote,
        response => panic!("{response:?}"),
    }
}

#[test]
fn member_votes_once_per_term_even_across_a_crash() {
    world(53, |mut world| async move {
        world.start(node(1)).await;
        assert!(vote(&world, 2).await);
        world.restart(node(1)).await;
        assert!(!vote(&world, 3).await);
        assert!(vote(&world, 2).await);
    });
}

#[test]
#[cfg_attr(not(any(debug_assertions, feature = "mutations")), ignore = "a release build has no planted defects")]
fn skipping_the_vote_sync_causes_a_double_vote() {
    world(54, |mut world| async move {
        postroad_raft::mutation::skip_vote_sync(true);
        world.start(node(1)).await;
        assert!(vote(&world, 2).await);
        assert!(!vote(&world, 3).await);
        world.restart(node(1)).await;
        assert!(vote(&world, 3).await, "the mutation should cause a double vote");
    });
}
