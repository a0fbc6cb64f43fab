//! The socket I/O for lanes, which carry a flow's bulk data over TCP through a relay. The protocol decisions are made
//! in [`postroad_cluster::relays::lane`].
//!
//! - [`record`]: encrypted records and authenticated acknowledgments
//! - `ring`: the sender's buffer of unacknowledged records
//! - `parts`: the building blocks of both ends
//! - `sending`, `receiving`: the two ends
//! - `trunk`: a lane that the flows of a circuit share

mod parts;
mod receiving;
pub mod record;
mod ring;
mod sending;
#[doc(hidden)]
pub mod trunk;

use std::sync::Arc;

use tokio::task::JoinHandle;

pub(crate) use self::{
    parts::LaneError,
    receiving::{LaneOutlet, LaneQueue, Receiving},
    sending::Sending,
};
pub use self::{
    parts::{Lane, LaneOwner},
    receiving::{LaneSlot, ReservedSlot},
};

/// The task that opens a lane, which returns `None` if it fails. It keeps running while the flow waits on its stream.
pub type OpeningLane = JoinHandle<Option<Box<Lane>>>;

/// Provides lanes to a flow.
pub trait LaneSource: Send + Sync {
    /// How many bytes the flow must send within a second to get a lane.
    fn after_bytes(&self) -> u64;
    /// Opens a lane for outgoing data.
    fn open(&self) -> OpeningLane;
    /// The slot that receives the lanes that the other end opens.
    fn slot(&self) -> &LaneSlot;

    /// Returns the trunk to use for a large read of the given size, if the flow's circuit has one.
    #[doc(hidden)]
    fn trunk(&self, _bytes: usize) -> Option<Arc<trunk::Outbox>> {
        None
    }

    /// Whether the flow can use a trunk now or will be able to soon.
    #[doc(hidden)]
    fn has_trunk(&self) -> bool {
        false
    }

    /// Whether the flow's circuit has a trunk or qualifies for one.
    #[doc(hidden)]
    fn shares(&self) -> bool {
        false
    }
}
