//! What the flows of a node share about lanes.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::relays::lane::table::LaneTable;
use postroad_transport::{lane::LaneSlot, node_socket::CircuitKey};

/// The lanes of a node's flows.
#[derive(Debug, Default)]
pub(crate) struct NodeLanes {
    pub(crate) table: Mutex<LaneTable>,
    /// Where a lane waits for its flow, by the flow's circuit and the number of its stream.
    pub(super) slots: Mutex<BTreeMap<(CircuitKey, u64), LaneSlot>>,
}
