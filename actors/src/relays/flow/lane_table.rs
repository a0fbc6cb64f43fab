//! The lane state shared by all flows of a node.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::relays::lane::table::LaneTable;
use postroad_transport::{lane::LaneSlot, node_socket::CircuitKey};

/// The lanes of a node's flows.
#[derive(Debug, Default)]
pub(crate) struct NodeLanes {
    pub(crate) table: Mutex<LaneTable>,
    /// The slots in which incoming lanes are passed to their flows, by circuit and stream number.
    pub(super) slots: Mutex<BTreeMap<(CircuitKey, u64), LaneSlot>>,
}
