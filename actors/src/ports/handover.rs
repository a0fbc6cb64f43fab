//! The port through which an exiting worker passes connections to the node's next worker.
//!
//! A *parcel* is a set of open connections and the bytes that describe them. Parcels are opaque to whatever holds them
//! between two workers. A connection that no worker picks up is reset.

use std::{fmt, io};

use postroad_cluster::update::view::Restarts;
use postroad_transport::network::TcpStream;

/// Connections, with the state that the next worker needs to resume them.
#[derive(Debug, Default)]
pub struct Parcel {
    /// The next worker may be of an earlier or a later release, so these bytes carry their own version. They may be
    /// several megabytes.
    pub bytes: Vec<u8>,
    /// The connections, in the order in which the next worker receives them. May be empty.
    pub connections: Vec<TcpStream>,
}

/// Holds the state and sockets (parcels) that one worker passes to the next, while the node has no worker.
pub trait Handover: Send + Sync + fmt::Debug + 'static {
    /// Deposits parcels for the next worker, and returns once they will survive this worker's exit. Nothing may read or
    /// write their connections afterward.
    ///
    /// # Errors
    /// Fails if some parcels were not stored. Their connections are reset.
    fn deposit(&self, kind: &str, parcels: Vec<Parcel>) -> io::Result<()>;

    /// Takes the parcels of this kind that the previous worker left, in order. A second call returns nothing. The
    /// connections are registered with the flow runtime, regardless of which runtime calls this.
    fn take(&self, kind: &str) -> Vec<Parcel>;

    /// Whether this worker was started by a reload, as opposed to a service start or the exit of another worker.
    fn is_successor(&self) -> bool {
        false
    }

    /// The workers that recently exited without a handover.
    fn restarts(&self) -> Option<Restarts> {
        None
    }
}

/// The handover port for a node that will have no next worker.
#[derive(Clone, Copy, Debug)]
pub struct NoSuccessor;

impl Handover for NoSuccessor {
    fn deposit(&self, _kind: &str, _parcels: Vec<Parcel>) -> io::Result<()> {
        Err(io::Error::other("this node has no supervisor to keep its connections open"))
    }

    fn take(&self, _kind: &str) -> Vec<Parcel> {
        Vec::new()
    }
}

/// What to do with connections that are not ready for a handover in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stragglers {
    /// Abort the handover and keep every connection.
    Defer,
    /// Reset those connections.
    Reset,
}

/// The effect of a handover on a node's connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Detached {
    /// The number of connections passed to the next worker.
    pub kept: u64,
    /// The number of connections that close with this worker.
    pub reset: u64,
}

impl std::ops::AddAssign for Detached {
    fn add_assign(&mut self, other: Self) {
        self.kept += other.kept;
        self.reset += other.reset;
    }
}

/// The human-readable reason why a handover cannot happen now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deferred(pub String);

impl Deferred {
    /// The prefix of the reason when the disk is full. The CLI matches on it to choose its hint.
    #[doc(hidden)]
    pub const FULL_DISK: &str = "no new worker can start on a full disk";

    /// The reason when the disk does not complete a write. The CLI matches on it too.
    #[doc(hidden)]
    pub const STALLED_DISK: &str = "no new worker can start while the disk is stalled";
}

impl fmt::Display for Deferred {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Deferred {}
