//! The handover port: what a worker that leaves passes on to the next worker of the same node.
//!
//! A *parcel* is some open connections with the bytes that describe them. Whoever keeps parcels between two workers
//! does not read them. A connection that no worker takes is reset.

use std::{fmt, io};

use postroad_cluster::update::view::Restarts;
use postroad_transport::network::TcpStream;

/// Connections, with all that the next worker must know to go on with them.
#[derive(Debug, Default)]
pub struct Parcel {
    /// The next worker may be of an earlier or a later release, so these bytes carry their own version. They may be
    /// several megabytes.
    pub bytes: Vec<u8>,
    /// In the order in which the next worker gets them. There may be none.
    pub connections: Vec<TcpStream>,
}

/// Keeps parcels while a node has no worker.
pub trait Handover: Send + Sync + fmt::Debug + 'static {
    /// Leaves parcels for the next worker, and returns once they are safe from the end of this one. Nothing may read or
    /// write their connections afterwards.
    ///
    /// # Errors
    /// Why not all of them were kept. The connections of the others are reset.
    fn deposit(&self, kind: &str, parcels: Vec<Parcel>) -> io::Result<()>;

    /// The parcels of a kind that the last worker has left, in their order, and only once. Their connections belong to
    /// the runtime for flows, whichever runtime calls this.
    fn take(&self, kind: &str) -> Vec<Parcel>;

    /// Whether a reload has started this worker, and neither the start of the service nor the end of another worker.
    fn is_successor(&self) -> bool {
        false
    }

    /// The workers that have lately ended without a handover.
    fn restarts(&self) -> Option<Restarts> {
        None
    }
}

/// The port of a node that no other worker follows.
#[derive(Clone, Copy, Debug)]
pub struct NoSuccessor;

impl Handover for NoSuccessor {
    fn deposit(&self, _kind: &str, _parcels: Vec<Parcel>) -> io::Result<()> {
        Err(io::Error::other("this node has no supervisor that could keep its connections"))
    }

    fn take(&self, _kind: &str) -> Vec<Parcel> {
        Vec::new()
    }
}

/// What becomes of connections that are not ready for a handover in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stragglers {
    /// The handover does not take place, and every connection goes on.
    Defer,
    /// They are reset.
    Reset,
}

/// What a handover does to a node's connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Detached {
    /// How many the next worker gets.
    pub kept: u64,
    /// How many end with this worker.
    pub reset: u64,
}

impl std::ops::AddAssign for Detached {
    fn add_assign(&mut self, other: Self) {
        self.kept += other.kept;
        self.reset += other.reset;
    }
}

/// Why a handover does not take place now, as a sentence for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deferred(pub String);

impl Deferred {
    /// How the reason begins when the disk is full. The command line chooses its hint by it.
    #[doc(hidden)]
    pub const FULL_DISK: &str = "no new worker can start on a full disk";
}

impl fmt::Display for Deferred {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Deferred {}
