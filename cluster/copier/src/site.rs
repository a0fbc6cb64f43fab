//! The data of one workload on one host, and what the host has recorded about it.
#![allow(unused)]

use std::{
    fmt,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use postroad_core::time::{Clock, WallTime};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    files::Files,
    ports::{Freezer, Pending, Threads},
};

/// A finished copy. Later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation {
    pub term: u64,
    pub counter: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The host has owned the data since this term.
    Owner {
        since: u64,
    },
    Standby,
    /// It was the owner, and may have writes that no other host has.
    Replaced,
}

/// What a host stores beside the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Tells the workload from an earlier one with its name.
    pub workload: u64,
    /// The highest term that the host knows. It takes no copy of a lower one.
    pub term: u64,
    pub role: Role,
    /// The copy that a standby has whole, or the last one that an owner has sent.
    pub copy: Option<Finished>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    pub generation: Generation,
    /// The moment that it shows, by this host's clock.
    pub taken: WallTime,
    /// The move whose last copy it is.
    pub ends_move: Option<u64>,
    pub files: u64,
    pub bytes: u64,
    /// How many bytes were sent for it.
    pub sent: u64,
    /// The longest freeze that it took.
    pub pause: Duration,
    /// How many files differed unexpectedly when both hosts last hashed everything. They were sent again.
    pub differences: u64,
}

/// Why something was not done. Each has a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A root is missing, or is not the one that the host has recorded.
    Lost(String),
    /// A root has files that are neither a copy nor discarded.
    Occupied(String),
    /// The other host knows this higher term.
    Superseded(u64),
    /// The data cannot be copied soundly, or not to that host.
    Unsound(String),
    NoRoom(String),
    /// The last pass did not fit into the pause.
    PauseTooShort(String),
    /// Another try may succeed.
    Failed(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        unimplemented!()
    }
}

/// How far a copy has come, in bytes.
#[derive(Debug, Default)]
pub struct Progress {
    /// What it has found to read so far.
    pub total: AtomicU64,
    pub read: AtomicU64,
    pub sent: AtomicU64,
}

pub struct Sending {
    pub term: u64,
    /// The architecture and the mapping of users, which must be the receiver's too.
    pub platform: String,
    pub freezer: Arc<dyn Freezer>,
    pub max_pause: Duration,
    /// Whether both hosts hash everything.
    pub is_thorough: bool,
    pub ending: Ending,
    pub progress: Arc<Progress>,
}

/// How the last pass gets files that stand still.
pub enum Ending {
    Freeze,
    /// `stopped` is first polled when the rest no longer shrinks. It completes once no process runs or can start.
    Move {
        id: u64,
        stopped: Pending<Result<(), String>>,
    },
}

/// What a copy would take.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// The files and the bytes of each root.
    pub roots: Vec<(u64, u64)>,
    /// The size of the files that are being written.
    pub busy_bytes: u64,
    pub pause: Duration,
}

/// Only one may exist for a workload, and its calls do not overlap. Any of them may be dropped, or cut by a power
/// failure. The next call then first waits for the work that was left on a thread, and applies a complete journal.
#[derive(Debug)]
pub struct Site {}

impl Site {
    pub fn new(threads: Arc<dyn Threads>, clock: Arc<dyn Clock>) -> Self {
        unimplemented!()
    }

    /// What the host has recorded. It needs no data, so `files` may have no roots.
    pub async fn record(&mut self, files: &Arc<dyn Files>) -> Result<Option<Record>, Error> {
        unimplemented!()
    }

    /// Records that the host owns whatever the roots hold. It fails if one is missing.
    pub async fn found(&mut self, files: &Arc<dyn Files>, workload: u64, since: u64) -> Result<Record, Error> {
        unimplemented!()
    }

    /// Makes a standby the owner, if it has this generation whole and untouched.
    pub async fn take_over(&mut self, files: &Arc<dyn Files>, of: Generation, since: u64) -> Result<Record, Error> {
        unimplemented!()
    }

    /// Checks that an owner's roots are those that it has recorded. It records new roots, and a higher term.
    pub async fn confirm(&mut self, files: &Arc<dyn Files>, term: u64) -> Result<Record, Error> {
        unimplemented!()
    }

    /// Makes the host a standby that refuses lower terms, and checks that its copy is whole and untouched. Roots that it
    /// has not recorded must be empty or missing. An owner becomes one only if it has sent `moved` as a move's last copy.
    pub async fn stand_by(
        &mut self,
        files: &Arc<dyn Files>,
        workload: u64,
        term: u64,
        moved: Option<Generation>,
    ) -> Result<Record, Error> {
        unimplemented!()
    }

    /// Records that an owner was replaced. Its data stays untouched.
    pub async fn step_down(&mut self, files: &Arc<dyn Files>, term: u64) -> Result<Record, Error> {
        unimplemented!()
    }

    /// Empties the recorded roots of a standby or of a replaced owner. The host is then a standby without a copy.
    pub async fn discard(&mut self, files: &Arc<dyn Files>) -> Result<Option<Record>, Error> {
        unimplemented!()
    }

    /// Sends a copy. It succeeds when the standby has it on its disk.
    pub async fn send(
        &mut self,
        files: &Arc<dyn Files>,
        stream: &mut (dyn Stream + '_),
        sending: Sending,
    ) -> Result<Record, Error> {
        unimplemented!()
    }

    /// Takes a copy as a standby. The caller has checked that the peer is the owner.
    pub async fn receive(
        &mut self,
        files: &Arc<dyn Files>,
        stream: &mut (dyn Stream + '_),
        platform: &str,
    ) -> Result<Record, Error> {
        unimplemented!()
    }
}

/// Tells a sender why this host takes no copy, in place of [`Site::receive`].
pub async fn refuse(stream: &mut (dyn Stream + '_), why: &Error) {
    unimplemented!()
}

/// Measures what a copy would take. It only reads, freezes nothing, needs no `Root::Own`, and takes some seconds.
pub async fn estimate(files: &Arc<dyn Files>, threads: &dyn Threads, clock: &dyn Clock) -> Result<Estimate, Error> {
    unimplemented!()
}

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
