//! A node's persistent storage: three redb databases on top of the disk port. A crash loses no acknowledged write.
//!
//! Start with [`Databases`], which opens all three. Every method is synchronous, and no transaction stays open after a
//! method returns.
//!
//! | file            | purpose                                                                        |
//! |-----------------|--------------------------------------------------------------------------------|
//! | `log.rs`        | `log.redb`: the Raft log and vote                                              |
//! | `state.rs`      | `state.redb`: the snapshot of the Raft state machine                           |
//! | `node.rs`       | `node.redb`: keys, certificates, accepted snapshots, promises and settings     |
//! | `time_floor.rs` | the lower bound on a node's trusted time                                       |
//! | `queue.rs`      | queues the writes to a database and commits them in groups                     |
//! | `database.rs`   | creates, identifies and opens a database file, and runs its transactions       |
//! | `backend.rs`    | adapts the disk port to redb, and closes a database after its first failure    |
//! | `disk.rs`       | the disk port                                                                  |
//! | `error.rs`      | [`StoreError`], whose messages give the operation, the cause and the next step |

mod backend;
mod database;
pub mod disk;
pub mod error;
pub mod log;
pub mod node;
mod queue;
pub mod state;
#[cfg(test)]
mod testing;
pub mod time_floor;

use postroad_core::level::Level;

pub use disk::{Disk, DiskFile};
pub use error::StoreError;
pub use log::LogStore;
pub use node::{KeyWrite, NodeStore, Table};
pub use queue::{Done, WriteMode};
pub use state::StateStore;
pub use time_floor::TimeFloor;

/// The three databases of a node.
#[derive(Clone, Debug)]
pub struct Databases {
    /// The Raft log and vote.
    pub log: LogStore,
    /// The state machine's snapshot.
    pub state: StateStore,
    /// Everything else that a node stores.
    pub node: NodeStore,
}

impl Databases {
    /// Opens `log.redb`, `state.redb` and `node.redb` on `disk`, and creates them if the disk is new. If a crash
    /// interrupts the creation, the next call starts over.
    ///
    /// # Errors
    /// Returns [`StoreError::Missing`] if `node.redb` exists but another file does not. A node that started with its
    /// old identity and an empty log would have forgotten its vote, and could vote twice.
    ///
    /// [`StoreError::Foreign`], [`StoreError::Corrupt`] and [`StoreError::Disk`] name the affected file. In these cases
    /// no file is modified, except by crash recovery.
    pub fn open(disk: &dyn Disk, writing: WriteMode) -> Result<Self, StoreError> {
        Self::open_reading(disk, writing, Level::NEWEST)
    }

    /// Like [`Databases::open`], for a release that supports the format levels up to `reads`.
    ///
    /// # Errors
    /// Also returns [`StoreError::Newer`], before any file is opened as a database.
    pub fn open_reading(disk: &dyn Disk, writing: WriteMode, reads: Level) -> Result<Self, StoreError> {
        // `node.redb` is created last, so that its presence means that all three are complete.
        let is_new = !database::is_initialized(disk, database::Kind::Node, reads)?;
        if !is_new {
            // Only the error matters here. It rejects state from a newer release before the log is opened.
            database::is_initialized(disk, database::Kind::State, reads)?;
        }
        Ok(Self {
            log: LogStore::open(disk, writing, is_new)?,
            state: StateStore::open(disk, writing, is_new)?,
            node: NodeStore::open(disk, writing, is_new)?,
        })
    }

    /// Checks that this release can read the files on `disk`. It reads only their headers, so another process may have
    /// them open.
    ///
    /// # Errors
    /// Returns [`StoreError::Newer`], [`StoreError::Foreign`], or a disk error.
    pub fn check_headers(disk: &dyn Disk) -> Result<(), StoreError> {
        for kind in [database::Kind::Node, database::Kind::State, database::Kind::Log] {
            database::is_initialized(disk, kind, Level::NEWEST)?;
        }
        Ok(())
    }
}
