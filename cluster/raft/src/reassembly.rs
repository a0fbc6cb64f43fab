//! Reassembles a Raft snapshot from its chunks. The size is bounded, and a new snapshot discards any incomplete one.

use postroad_cluster::{
    control::wire::raft::StateSnapshotMeta,
    id::NodeId,
    limits::{RAFT_CHUNK_BYTES, RAFT_SNAPSHOT_BYTES_MAX},
};

/// The snapshot that is being received.
#[derive(Debug, Default)]
pub(crate) struct Reassembly {
    arriving: Option<PartialSnapshot>,
}

#[derive(Debug)]
struct PartialSnapshot {
    from: NodeId,
    term: u64,
    meta: StateSnapshotMeta,
    total: u64,
    data: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChunkResult {
    /// The next chunk is expected at this offset.
    From(u64),
    /// The snapshot is complete.
    Complete(Vec<u8>),
    /// The chunk is invalid. Holds the reason.
    Refused(String),
}

/// A chunk and its sender.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) from: NodeId,
    pub(crate) term: u64,
    pub(crate) meta: StateSnapshotMeta,
    pub(crate) offset: u64,
    pub(crate) total: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Reassembly {
    pub(crate) fn take(&mut self, chunk: Chunk) -> ChunkResult {
        let Chunk { from, term, meta, offset, total, bytes } = chunk;
        let length = bytes.len() as u64;
        let fits = offset.checked_add(length).is_some_and(|end| end <= total);
        if total > RAFT_SNAPSHOT_BYTES_MAX as u64
            || bytes.len() > RAFT_CHUNK_BYTES
            || !fits
            || (length == 0 && total > 0)
        {
            return ChunkResult::Refused(format!(
                "a chunk of {length} bytes at {offset} of a snapshot of {total} bytes"
            ));
        }
        if offset == 0 {
            self.arriving = Some(PartialSnapshot { from, term, meta, total, data: Vec::new() });
        } else if !self.arriving.as_ref().is_some_and(|arriving| arriving.is_same_snapshot(from, term, &meta, total)) {
            return ChunkResult::From(0);
        }
        let Some(arriving) = &mut self.arriving else { return ChunkResult::From(0) };
        if arriving.data.len() as u64 != offset {
            return ChunkResult::From(arriving.data.len() as u64);
        }
        arriving.data.extend_from_slice(&bytes);
        if (arriving.data.len() as u64) < total {
            return ChunkResult::From(arriving.data.len() as u64);
        }
        self.arriving.take().map_or(ChunkResult::From(0), |arriving| ChunkResult::Complete(arriving.data))
    }
}

impl PartialSnapshot {
    fn is_same_snapshot(&self, from: NodeId, term: u64, meta: &StateSnapshotMeta, total: u64) -> bool {
        self.from == from && self.term == term && self.meta == *meta && self.total == total
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::control::wire::raft::{LogPosition, MembershipRecord};

    use super::*;

    fn chunk(from: u64, offset: u64, total: u64, bytes: &[u8]) -> Chunk {
        let meta = StateSnapshotMeta {
            last: LogPosition { term: 1, index: 9 },
            membership_at: None,
            membership: MembershipRecord::default(),
        };
        Chunk { from: NodeId(from), term: 1, meta, offset, total, bytes: bytes.to_vec() }
    }

    #[test]
    fn reassembles_chunks_in_order_and_returns_the_next_offset_for_duplicates() {
        let mut reassembly = Reassembly::default();
        assert_eq!(reassembly.take(chunk(1, 0, 5, b"ab")), ChunkResult::From(2));
        assert_eq!(reassembly.take(chunk(1, 2, 5, b"cd")), ChunkResult::From(4));
        assert_eq!(reassembly.take(chunk(1, 2, 5, b"cd")), ChunkResult::From(4));
        assert_eq!(reassembly.take(chunk(1, 4, 5, b"e")), ChunkResult::Complete(b"abcde".to_vec()));
        assert_eq!(reassembly.take(chunk(1, 4, 5, b"e")), ChunkResult::From(0));
        assert_eq!(reassembly.take(chunk(1, 0, 0, b"")), ChunkResult::Complete(Vec::new()));
    }

    #[test]
    fn different_snapshot_or_sender_restarts_reassembly() {
        let mut reassembly = Reassembly::default();
        assert_eq!(reassembly.take(chunk(1, 0, 5, b"ab")), ChunkResult::From(2));
        assert_eq!(reassembly.take(chunk(2, 2, 5, b"cd")), ChunkResult::From(0));
        assert_eq!(reassembly.take(chunk(1, 2, 6, b"cd")), ChunkResult::From(0));
        let mut newer = chunk(1, 2, 5, b"cd");
        newer.term = 2;
        assert_eq!(reassembly.take(newer), ChunkResult::From(0));
        assert_eq!(reassembly.take(chunk(2, 0, 2, b"xy")), ChunkResult::Complete(b"xy".to_vec()));
    }

    #[test]
    fn rejects_oversized_or_invalid_chunks() {
        let mut reassembly = Reassembly::default();
        for bad in [
            chunk(1, 0, RAFT_SNAPSHOT_BYTES_MAX as u64 + 1, b"a"),
            chunk(1, 0, RAFT_SNAPSHOT_BYTES_MAX as u64, &vec![0; RAFT_CHUNK_BYTES + 1]),
            chunk(1, 4, 5, b"ab"),
            chunk(1, u64::MAX, 5, b"ab"),
            chunk(1, 0, 5, b""),
        ] {
            assert!(matches!(reassembly.take(bad), ChunkResult::Refused(_)));
        }
    }
}
