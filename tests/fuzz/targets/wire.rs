//! Fuzzes the messages of every protocol. A decoded message must survive a round trip through its encoding, and a
//! decoded command must be either applied or rejected.

use std::fmt::Debug;

use postroad_cluster::{
    command::{Command, Outcome},
    control::wire::{control, directory, join, raft},
    media::{
        record::MediaRecords,
        view::{MediaReport, MediaView},
    },
    relays::{
        grant::{Grant, SignedGrant},
        wire::{flow, session},
    },
    snapshot::{ActiveSnapshot, NodeSnapshot, SignedSnapshot, SnapshotHeader},
    state::ClusterState,
};
use postroad_core::codec::{self, Message};

/// Decodes one kind of message, and returns whether the bytes were valid.
type Reader = fn(&[u8]) -> bool;

fn read<M: Message + Debug>(bytes: &[u8]) -> bool {
    match codec::decode::<M>(bytes) {
        Ok(message) => {
            let again = codec::encode(&message);
            // Compare the encodings, because not every message type supports equality.
            let message = codec::decode::<M>(&again).expect("the value should round-trip");
            assert_eq!(codec::encode(&message), again);
            assert!(!format!("{message:?}").is_empty());
            true
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            false
        }
    }
}

fn apply(bytes: &[u8]) -> bool {
    let Ok(command) = codec::decode::<Command>(bytes) else { return false };
    let mut state = ClusterState::default();
    let before = state.clone();
    // A rejected command changes nothing except the entry number.
    if matches!(state.apply(1, command), Outcome::Refused(_)) {
        assert_eq!((&state.nodes, &state.links, &state.tokens), (&before.nodes, &before.links, &before.tokens));
    }
    true
}

/// A reader for every type that is received from the network or read from disk.
pub const READERS: &[Reader] = &[
    read::<Command>,
    apply,
    read::<Outcome>,
    read::<SnapshotHeader>,
    read::<NodeSnapshot>,
    read::<SignedSnapshot>,
    read::<ActiveSnapshot>,
    read::<Grant>,
    read::<SignedGrant>,
    read::<ClusterState>,
    read::<control::ControlRequest>,
    read::<control::ControlResponse>,
    read::<flow::OpenFrame>,
    read::<flow::CertifiedFrame>,
    read::<join::JoinRequest>,
    read::<join::JoinResponse>,
    read::<raft::LogPosition>,
    read::<raft::LogRecord>,
    read::<raft::RaftResponse>,
    read::<raft::RaftRequest>,
    read::<raft::StateSnapshotMeta>,
    read::<raft::VoteRecord>,
    read::<session::NodeRequest>,
    read::<session::NodeResponse>,
    read::<session::RelayRequest>,
    read::<session::RelayResponse>,
    read::<MediaRecords>,
    read::<MediaReport>,
    read::<MediaView>,
    read::<directory::DirectoryRequest>,
    read::<directory::DirectoryResponse>,
];

/// The first byte selects the message type for the remaining bytes.
pub fn run(data: &[u8]) {
    if let Some((kind, bytes)) = data.split_first() {
        READERS[usize::from(*kind) % READERS.len()](bytes);
    }
}
