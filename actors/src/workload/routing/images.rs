//! Limits the streams on which this node serves images to other hosts, or receives copies of data from them.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::id::NodeId;
use postroad_runtime::locks::lock;

/// The maximum number of concurrent streams per peer. Each makes this host read entire images, and any peer may be
/// compromised. An engine pulls three layers at a time, and a host may prepare several workloads at once.
const STREAMS_PER_PEER_MAX: usize = 32;

/// The number of open streams per peer.
#[derive(Debug, Default)]
pub(super) struct ImageStreams(Mutex<BTreeMap<NodeId, usize>>);

/// A guard that counts a stream until it is dropped.
pub(super) struct Admitted<'a> {
    streams: &'a ImageStreams,
    peer: NodeId,
}

impl ImageStreams {
    pub(super) fn admit(&self, peer: NodeId) -> Option<Admitted<'_>> {
        let mut streams = lock(&self.0);
        let open = streams.entry(peer).or_default();
        if *open >= STREAMS_PER_PEER_MAX {
            return None;
        }
        *open += 1;
        Some(Admitted { streams: self, peer })
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut streams = lock(&self.streams.0);
        streams.entry(self.peer).and_modify(|open| *open -= 1);
        streams.retain(|_, open| *open > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_streams_are_limited_per_peer() {
        let streams = ImageStreams::default();
        let mut open: Vec<_> = (0..100).filter_map(|_| streams.admit(NodeId(2))).collect();
        assert_eq!(open.len(), STREAMS_PER_PEER_MAX);
        assert!(streams.admit(NodeId(3)).is_some());
        open.pop();
        assert!(streams.admit(NodeId(2)).is_some());
        drop(open);
        assert!(lock(&streams.0).is_empty());
    }
}
