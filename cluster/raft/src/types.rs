//! Defines openraft's types and converts between them and our wire types. The conversions validate external data and
//! reject out-of-range numbers and invalid memberships.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use openraft::{
    BasicNode, EntryPayload, Membership,
    alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf},
    vote::RaftLeaderId,
};
use postroad_cluster::{
    command::{Command, Outcome},
    control::wire::raft::{LogPayload, LogPosition, LogRecord, MembershipRecord, StateSnapshotMeta, VoteRecord},
    id::NodeId,
    limits::RAFT_NUMBER_MAX,
};
use postroad_core::{
    codec::{self, WireError},
    level::Level,
    trace::TraceId,
};

openraft::declare_raft_types!(
    /// The type configuration for openraft. It uses standard Raft leader IDs, with at most one leader per term.
    pub(crate) Types:
        D = Proposal,
        R = ApplyResult,
        NodeId = u64,
        Node = BasicNode,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::runtime::Runtime,
);

pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type Entry = EntryOf<Types>;
pub(crate) type Meta = SnapshotMetaOf<Types>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
pub(crate) type Members = Membership<u64, BasicNode>;

/// A command that is being proposed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Proposal {
    pub(crate) command: Box<Command>,
    /// The trace that it is part of.
    pub(crate) trace: Option<TraceId>,
    /// The format level of its entry. The leader chooses it, so that every member stores the same bytes.
    pub(crate) level: Level,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // openraft logs entries with this format. A command may contain a secret, so its content is not printed.
        write!(f, "command of {}", self.command.proposer)
    }
}

/// The outcome of an applied entry, or `None` if the entry is not a command.
#[derive(Clone, Debug)]
pub(crate) struct ApplyResult(pub(crate) Option<Outcome>);

/// Why data from another member was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("{0}")]
    Wire(WireError),
    #[error("expected a {what} of at most {max}, found {found}", max = RAFT_NUMBER_MAX)]
    Number { what: &'static str, found: u64 },
    #[error("expected one or two sets of voting control nodes, each with an address; found others")]
    Membership,
    #[error("entry {index} does not follow the one before it")]
    Order { index: u64 },
}

impl From<WireError> for RecordError {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

fn number(what: &'static str, found: u64) -> Result<u64, RecordError> {
    if found <= RAFT_NUMBER_MAX { Ok(found) } else { Err(RecordError::Number { what, found }) }
}

pub(crate) fn log_id(place: LogPosition) -> Result<LogId, RecordError> {
    Ok(LogId::new_term_index(number("term", place.term)?, number("index", place.index)?))
}

pub(crate) fn optional_log_id(place: Option<LogPosition>) -> Result<Option<LogId>, RecordError> {
    place.map(log_id).transpose()
}

pub(crate) fn log_position(id: &LogId) -> LogPosition {
    LogPosition { term: id.committed_leader_id().term, index: id.index }
}

pub(crate) fn optional_log_position(id: Option<&LogId>) -> Option<LogPosition> {
    id.map(log_position)
}

pub(crate) fn vote(record: VoteRecord) -> Result<Vote, RecordError> {
    let leader = RaftLeaderId::new(number("term", record.term)?, record.node.0);
    Ok(openraft::vote::RaftVote::from_leader_id(leader, record.granted))
}

pub(crate) fn vote_record(vote: &Vote) -> VoteRecord {
    VoteRecord { term: vote.leader_id.term, node: NodeId(vote.leader_id.voted_for), granted: vote.committed }
}

pub(crate) fn membership(record: MembershipRecord) -> Result<Members, RecordError> {
    if !(1..=2).contains(&record.voters.len()) || record.voters.iter().any(BTreeSet::is_empty) {
        return Err(RecordError::Membership);
    }
    let voters = record.voters.into_iter().map(|set| set.into_iter().map(|node| node.0).collect()).collect();
    let nodes: BTreeMap<u64, BasicNode> =
        record.nodes.into_iter().map(|(node, address)| (node.0, BasicNode::new(address))).collect();
    Membership::new(voters, nodes).map_err(|_| RecordError::Membership)
}

pub(crate) fn membership_record(members: &Members) -> MembershipRecord {
    let voters = members.get_joint_config().iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
    let nodes = members.nodes().map(|(node, at)| (NodeId(*node), at.addr.clone())).collect();
    MembershipRecord { voters, nodes }
}

pub(crate) fn entry(bytes: &[u8]) -> Result<Entry, RecordError> {
    let record: LogRecord = codec::decode(bytes)?;
    let level = codec::level_of(bytes);
    let payload = match record.payload {
        LogPayload::Blank => EntryPayload::Blank,
        LogPayload::Command(command) => EntryPayload::Normal(Proposal { command, trace: None, level }),
        LogPayload::Traced { trace, command } => EntryPayload::Normal(Proposal { command, trace: Some(trace), level }),
        LogPayload::Membership(members) => EntryPayload::Membership(membership(members)?),
    };
    Ok(Entry { log_id: log_id(record.place)?, payload })
}

pub(crate) fn entry_bytes(entry: &Entry) -> Vec<u8> {
    let payload = match &entry.payload {
        EntryPayload::Blank => LogPayload::Blank,
        EntryPayload::Normal(Proposal { command, trace: None, .. }) => LogPayload::Command(command.clone()),
        EntryPayload::Normal(Proposal { command, trace: Some(trace), .. }) => {
            LogPayload::Traced { trace: *trace, command: command.clone() }
        }
        EntryPayload::Membership(members) => LogPayload::Membership(membership_record(members)),
    };
    let level = if let EntryPayload::Normal(proposal) = &entry.payload { proposal.level } else { Level::FIRST };
    codec::encode_at(level, &LogRecord { place: log_position(&entry.log_id), payload })
}

/// Decodes entries and checks that they follow `previous` without gaps. Their terms must never decrease or exceed
/// `term`.
pub(crate) fn entries(term: u64, previous: Option<LogPosition>, bytes: &[Vec<u8>]) -> Result<Vec<Entry>, RecordError> {
    let mut before = previous;
    let mut entries = Vec::with_capacity(bytes.len());
    for bytes in bytes {
        let entry = entry(bytes)?;
        let found = log_position(&entry.log_id);
        let (expected, min) = before.map_or((0, 0), |before| (before.index + 1, before.term));
        if found.index != expected || found.term < min || found.term > term {
            return Err(RecordError::Order { index: found.index });
        }
        before = Some(found);
        entries.push(entry);
    }
    Ok(entries)
}

pub(crate) fn meta(record: StateSnapshotMeta) -> Result<Meta, RecordError> {
    let at = optional_log_id(record.membership_at)?;
    Ok(Meta {
        last_log_id: Some(log_id(record.last)?),
        last_membership: StoredMembership::new(at, membership(record.membership)?),
    })
}

/// Returns `None` for an empty snapshot, which is never created.
pub(crate) fn meta_record(meta: &Meta) -> Option<StateSnapshotMeta> {
    Some(StateSnapshotMeta {
        last: log_position(meta.last_log_id.as_ref()?),
        membership_at: optional_log_position(meta.last_membership.log_id().as_ref()),
        membership: membership_record(meta.last_membership.membership()),
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    fn record(term: u64, index: u64) -> Vec<u8> {
        codec::encode(&LogRecord { place: LogPosition { term, index }, payload: LogPayload::Blank })
    }

    #[test]
    fn rejects_out_of_order_entries() {
        let previous = Some(LogPosition { term: 2, index: 4 });
        assert_eq!(entries(3, previous, &[record(2, 5), record(3, 6)]).unwrap().len(), 2);
        assert_eq!(entries(3, None, &[record(0, 0)]).unwrap().len(), 1);
        for (bad, index) in [
            (vec![record(2, 6)], 6),
            (vec![record(1, 5)], 5),
            (vec![record(4, 5)], 5),
            (vec![record(3, 5), record(2, 6)], 6),
        ] {
            assert_eq!(entries(3, previous, &bad), Err(RecordError::Order { index }));
        }
        assert!(matches!(entries(3, None, &[vec![1, 2]]), Err(RecordError::Wire(_))));
    }

    #[test]
    fn rejects_out_of_range_numbers_and_invalid_memberships() {
        let high = RAFT_NUMBER_MAX + 1;
        assert!(log_id(LogPosition { term: high, index: 0 }).is_err());
        assert!(log_id(LogPosition { term: 0, index: high }).is_err());
        assert!(vote(VoteRecord { term: u64::MAX, node: NodeId(1), granted: false }).is_err());
        let one = BTreeSet::from([NodeId(1)]);
        let nodes = BTreeMap::from([(NodeId(1), String::new())]);
        let good = MembershipRecord { voters: vec![one.clone()], nodes: nodes.clone() };
        assert_eq!(membership_record(&membership(good.clone()).unwrap()), good);
        for voters in [vec![], vec![BTreeSet::new()], vec![one.clone(); 3], vec![BTreeSet::from([NodeId(2)])]] {
            assert_eq!(membership(MembershipRecord { voters, nodes: nodes.clone() }), Err(RecordError::Membership));
        }
    }
}
