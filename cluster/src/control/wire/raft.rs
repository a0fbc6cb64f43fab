//! Raft messages and on-disk records.
//!
//! Postroad defines its own types for these, so that changing the Raft library does not break existing logs or peers.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, trace::TraceId};
use serde::{Deserialize, Serialize};

use crate::{command::Command, id::NodeId};

/// The position of a log entry. Indexes are contiguous. Of two logs, the one with the higher last term is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the leader that proposed it.
    pub term: u64,
    /// The entry's index, starting at 0.
    pub index: u64,
}

impl Message for LogPosition {
    const NAME: &'static str = "place in the log";
}

/// The candidate that a node votes for in a term, or the leader that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    pub term: u64,
    /// The candidate or leader.
    pub node: NodeId,
    /// Whether a quorum granted the vote, which makes `node` the leader for the term.
    pub granted: bool,
}

impl Message for VoteRecord {
    const NAME: &'static str = "vote";
}

/// The members of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipRecord {
    /// One set of voters, or two during a membership change (joint consensus). A decision then needs a majority of both
    /// sets.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Every member with its address. A member that is not in any voter set is a learner.
    pub nodes: BTreeMap<NodeId, String>,
}

/// A log entry, in its stored and wire form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    pub place: LogPosition,
    /// The entry's content.
    pub payload: LogPayload,
}

impl Message for LogRecord {
    const NAME: &'static str = "log entry";
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogPayload {
    /// A no-op entry, which a new leader appends at the start of its term.
    Blank,
    /// A command for the state machine.
    Command(Box<Command>),
    /// A new membership, which takes effect as soon as it is in the log.
    Membership(MembershipRecord),
    /// A command for the state machine that is part of a trace.
    Traced { trace: TraceId, command: Box<Command> },
}

/// The metadata of a state machine snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSnapshotMeta {
    /// The last entry included in the snapshot.
    pub last: LogPosition,
    /// The position of the last membership entry included in the snapshot.
    pub membership_at: Option<LogPosition>,
    pub membership: MembershipRecord,
}

impl Message for StateSnapshotMeta {
    const NAME: &'static str = "description of a state snapshot";
}

/// A request from one member of the Raft group to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftRequest {
    /// The leader replicates entries. An empty list is a heartbeat.
    Append {
        /// The leader's term and ID.
        vote: VoteRecord,
        /// The position of the entry that precedes `entries`.
        previous: Option<LogPosition>,
        /// Encoded [`LogRecord`]s. Each record is decoded under its own size limit. Integers are smaller on the wire
        /// than in memory, so a batch decoded as a whole could exceed the reader's limit.
        entries: Vec<Vec<u8>>,
        /// The last committed position.
        committed: Option<LogPosition>,
    },
    /// A candidate asks for a vote.
    Vote {
        /// The candidate's term and ID.
        vote: VoteRecord,
        /// The last position in the candidate's log.
        last: Option<LogPosition>,
        /// Whether the leader asked the candidate to run, in which case voters ignore the leader's lease.
        handed_over: bool,
    },
    /// A candidate asks whether it would get a vote. The response is not binding.
    PreVote {
        /// The term that the candidate would run in.
        vote: VoteRecord,
        /// The last position in the candidate's log.
        last: Option<LogPosition>,
    },
    /// The leader transfers its leadership.
    TransferLeadership {
        /// The leader's term and ID.
        vote: VoteRecord,
        /// The next leader. For all other members, the message only ends the leader's lease.
        to: NodeId,
        /// The end of the leader's log, which the next leader must have.
        last: Option<LogPosition>,
    },
    /// The leader sends one chunk of a snapshot to a member that is too far behind to catch up from the log.
    Snapshot {
        /// The leader's term and ID.
        vote: VoteRecord,
        /// The snapshot's metadata.
        meta: StateSnapshotMeta,
        /// The offset of this chunk, in bytes. Offset 0 restarts the transfer.
        offset: u64,
        /// The total length of the snapshot, in bytes.
        total: u64,
        chunk: Vec<u8>,
    },
    /// A follower asks which index it must apply before a read can see every acknowledged write.
    ReadIndex,
}

impl Message for RaftRequest {
    const NAME: &'static str = "message of the Raft group";
}

/// The response to a [`RaftRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftResponse {
    /// All entries are on disk.
    Appended,
    /// The entry at `previous` is not in the responder's log.
    Conflict,
    /// The responder knows of a newer term or leader.
    Newer { vote: VoteRecord },
    /// The response to a vote or pre-vote request.
    Voted {
        /// The responder's latest vote.
        vote: VoteRecord,
        /// Whether the vote was granted.
        granted: bool,
        /// The last position in the responder's log.
        last: Option<LogPosition>,
    },
    /// The leadership transfer was accepted.
    HandOverTaken,
    /// The chosen member is already in a different term.
    HandOverOutdated { vote: VoteRecord },
    /// The chosen member does not have the leader's complete log on disk.
    HandOverBehind {
        /// The last position that the member has.
        last: Option<LogPosition>,
    },
    /// The responder expects the next chunk to start at `offset`.
    SnapshotFrom {
        /// The offset, in bytes.
        offset: u64,
    },
    /// The snapshot is complete and installed, or the responder already has a newer one.
    SnapshotTaken {
        /// The responder's latest vote.
        vote: VoteRecord,
    },
    /// Every acknowledged write is at or before this index.
    ReadIndex { index: u64 },
    /// The request failed.
    Failed {
        /// A stable error code.
        code: String,
        /// A description of the error.
        message: String,
    },
}

impl Message for RaftResponse {
    const NAME: &'static str = "answer of the Raft group";
}

#[cfg(test)]
mod tests {
    use postroad_core::{
        codec::{decode, encode},
        time::WallTime,
    };

    use super::*;
    use crate::command::Action;

    #[test]
    fn storage_encoding_matches_the_first_release() {
        let vote = VoteRecord { term: 300, node: NodeId(2), granted: true };
        assert_eq!(encode(&vote), [1, 251, 44, 1, 2, 1]);
        let place = LogPosition { term: 3, index: 9 };
        assert_eq!(encode(&place), [1, 3, 9]);
        let command =
            Command { at: WallTime(7), proposer: NodeId(1), expected: None, action: Action::PolicyLeaseRenew };
        let record = LogRecord { place, payload: LogPayload::Command(Box::new(command)) };
        assert_eq!(encode(&record), [1, 3, 9, 1, 7, 1, 0, 13]);
        assert_eq!(encode(&LogRecord { place, payload: LogPayload::Blank }), [1, 3, 9, 0]);
        let command =
            Command { at: WallTime(7), proposer: NodeId(1), expected: None, action: Action::PolicyLeaseRenew };
        let payload = LogPayload::Traced { trace: TraceId::unsampled(7), command: Box::new(command) };
        let bytes = encode(&LogRecord { place, payload });
        assert_eq!((&bytes[..5], &bytes[13..]), (&[1, 3, 9, 3, 253][..], &[7, 1, 0, 13][..]));
        let membership = MembershipRecord {
            voters: vec![BTreeSet::from([NodeId(1)])],
            nodes: BTreeMap::from([(NodeId(1), "a:1".to_owned())]),
        };
        let meta = StateSnapshotMeta { last: place, membership_at: Some(place), membership };
        assert_eq!(encode(&meta), [1, 3, 9, 1, 3, 9, 1, 1, 1, 1, 1, 3, b'a', b':', b'1']);
        assert_eq!(decode::<StateSnapshotMeta>(&encode(&meta)), Ok(meta));
    }

    #[test]
    fn wire_encoding_matches_the_first_release() {
        let vote = VoteRecord { term: 1, node: NodeId(2), granted: true };
        let append = RaftRequest::Append { vote, previous: None, entries: vec![vec![9]], committed: None };
        assert_eq!(encode(&append), [1, 0, 1, 2, 1, 0, 1, 1, 9, 0]);
        assert_eq!(encode(&RaftRequest::ReadIndex), [1, 5]);
        assert_eq!(encode(&RaftResponse::Appended), [1, 0]);
        assert_eq!(encode(&RaftResponse::ReadIndex { index: 4 }), [1, 9, 4]);
    }
}
