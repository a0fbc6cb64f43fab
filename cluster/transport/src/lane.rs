//! Lanes on sockets: the bytes of what [`postroad_cluster::relays::lane`] decides.
//!
//! - [`record`]: records and acknowledgements, sealed
//! - `ring`: records that the sender keeps until they have arrived
//! - `parts`: what both ends are made of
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

/// The task that opens a lane, and yields `None` if it gets none. It runs while the flow waits for its stream.
pub type OpeningLane = JoinHandle<Option<Box<Lane>>>;

/// Where a flow gets lanes from.
pub trait LaneSource: Send + Sync {
    /// How many bytes the flow must send within a second to get a lane.
    fn after_bytes(&self) -> u64;
    /// Opens one for what this end sends.
    fn open(&self) -> OpeningLane;
    /// The slot in which lanes arrive that the other end opens.
    fn slot(&self) -> &LaneSlot;

    /// The trunk for a large read of so many bytes, if the flow's circuit has one.
    #[doc(hidden)]
    fn trunk(&self, _bytes: usize) -> Option<Arc<trunk::Outbox>> {
        None
    }

    /// Whether the flow can use a trunk, or soon can.
    #[doc(hidden)]
    fn has_trunk(&self) -> bool {
        false
    }

    /// Whether the flow's circuit has a trunk or has earned one.
    #[doc(hidden)]
    fn shares(&self) -> bool {
        false
    }
}
