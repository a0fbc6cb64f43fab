//! Builds the `status` section for the lanes of this node's large flows.

use std::collections::BTreeMap;

pub use postroad_api::status::relays::{AvoidedPath, Lanes, UsedPath};
use postroad_cluster::limits::LANES_BYTES_MAX;
use postroad_runtime::locks::lock;

use crate::{component::StatusInput, relays::RelaysContext};

/// The maximum number of paths in each list. Longer lists would not be read, and consoles fetch them from every node.
const PATHS_MAX: usize = 32;

pub(super) fn lanes(context: &RelaysContext, input: &StatusInput<'_>) -> Lanes {
    let table = lock(&context.flows.lanes.table);
    let open = || table.lanes().filter(|lane| lane.bytes > 0);
    let mut paths = BTreeMap::<_, (u64, u64)>::new();
    for lane in open() {
        let (lanes, bytes) = paths.entry((lane.path, lane.sends)).or_default();
        *lanes += 1;
        *bytes += lane.bytes;
    }
    let paths = paths.into_iter().map(|((path, sends), (lanes, bytes))| UsedPath {
        peer: input.name(path.peer),
        relay: input.name(path.relay),
        sends,
        lanes,
        bytes,
    });
    let avoided = table.avoided(context.node.now()).map(|(path, reason)| AvoidedPath {
        peer: input.name(path.peer),
        relay: input.name(path.relay),
        reason: reason.to_owned(),
    });
    Lanes {
        open: open().count(),
        paths: paths.take(PATHS_MAX).collect(),
        avoided: avoided.take(PATHS_MAX).collect(),
        memory_bytes: table.lanes().map(|lane| lane.memory_bytes).sum(),
        memory_bytes_max: LANES_BYTES_MAX,
        sent_bytes: table.sent_bytes,
        received_bytes: table.received_bytes,
        ended: table.ended.iter().map(|(reason, count)| (reason.as_str().to_owned(), *count)).collect(),
    }
}
