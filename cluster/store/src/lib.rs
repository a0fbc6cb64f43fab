//! What a node stores: three redb databases on the disk port. A crash loses no write that was acknowledged.
//!
//! Start with [`Databases`], which opens all three. Every method is synchronous, and none holds a transaction when it
//! returns.
//!
//! | file            | job                                                                              |
//! |-----------------|----------------------------------------------------------------------------------|
//! | `log.rs`        | `log.redb`: the Raft log and vote                                                |
//! | `state.rs`      | `state.redb`: the snapshot of Raft's state machine                               |
//! | `node.rs`       | `node.redb`: keys, certificates, accepted snapshots, promises and settings       |
//! | `time_floor.rs` | the time below which a node's clock never goes                                   |
//! | `queue.rs`      | queues the writes of a database, and commits them in groups                      |
//! | `database.rs`   | creates, recognizes and opens a database file, and runs its transactions         |
//! | `backend.rs`    | puts redb on a file of the port, and closes a database after its first failure   |
//! | `disk.rs`       | the disk port                                                                    |
//! | `error.rs`      | [`StoreError`], which says what was tried, what was found and what to do         |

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
    /// Opens `log.redb`, `state.redb` and `node.redb` of `disk`, creating them on a new disk. If a crash interrupts
    /// that, the next call starts over.
    ///
    /// # Errors
    /// [`StoreError::Missing`] if `node.redb` is there and another file is not. A node that started with its old
    /// identity and an empty log would have forgotten its vote, and could vote twice.
    ///
    /// [`StoreError::Foreign`], [`StoreError::Corrupt`] and [`StoreError::Disk`] name the file. No file is changed
    /// then, except that one of them may have been repaired after a crash.
    pub fn open(disk: &dyn Disk, writing: WriteMode) -> Result<Self, StoreError> {
        Self::open_reading(disk, writing, Level::NEWEST)
    }

    /// Like [`Databases::open`], for a program that reads the format levels up to `reads`.
    ///
    /// # Errors
    /// Also [`StoreError::Newer`], before any file is opened as a database.
    pub fn open_reading(disk: &dyn Disk, writing: WriteMode, reads: Level) -> Result<Self, StoreError> {
        // `node.redb` is created last, so that its presence means that all three are complete.
        let is_new = !database::is_made(disk, database::Kind::Node, reads)?;
        if !is_new {
            // Only the error matters: it refuses the state of a later release before the log is opened.
            database::is_made(disk, database::Kind::State, reads)?;
        }
        Ok(Self {
            log: LogStore::open(disk, writing, is_new)?,
            state: StateStore::open(disk, writing, is_new)?,
            node: NodeStore::open(disk, writing, is_new)?,
        })
    }

    /// Checks that this program can read the files of `disk`. It reads only their headers, so another process may have
    /// them open.
    ///
    /// # Errors
    /// [`StoreError::Newer`], [`StoreError::Foreign`] and the failures of the disk.
    pub fn check_headers(disk: &dyn Disk) -> Result<(), StoreError> {
        for kind in [database::Kind::Node, database::Kind::State, database::Kind::Log] {
            database::is_made(disk, kind, Level::NEWEST)?;
        }
        Ok(())
    }
}
