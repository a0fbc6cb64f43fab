//! Copies the files of a running program to another host as a consistent point-in-time copy.
//!
//! The *owner* is the host whose program writes the files, and a *standby* is a host that keeps a copy of them. Each
//! host keeps an *index* of its files' contents. The owner walks its files, and reads every file whose metadata does
//! not prove that it is unchanged. It then sends *operations* that make the standby's index and files match its own.
//!
//! # Terms
//!
//! - A *root* is one directory or single file of the data.
//! - A file's *stamp* consists of its inode number, size, modification time and change time.
//! - A *generation* is a completed copy.
//! - A *term* is a fencing token. The cluster increases it when the data's ownership changes, so that a standby can
//!   reject a former owner.
//! - A *move* hands the data over to the standby, with a final copy that is taken after the program has stopped.
//!
//! # Modules
//!
//! Start with [`Site`], which represents one workload's data on one host. Its methods send and receive copies.
//!
//! - `send`, `passes`, `scan`: the owner's side, which rereads the files until it has a consistent copy
//! - `receive`, `intake`, `reserve`, `journal`, `writer`, `recovery`: the standby's side, where an error or a power
//!   failure leaves either the old copy or the new one
//! - `earlier`: the earlier copies that a host keeps
//! - `restore`, `fetch`: restoring a copy over the owner's files
//! - `rollback`: asking the standby whether the owner's disk was rolled back
//! - `stage`: a copy on the same host, for a backup
//! - `operation`, `wire`: the protocol between the two hosts
//! - `record`, `index`: the metadata that a host stores next to the data
//! - [`files`], [`ports`]: the ports for files and threads
#![doc(hidden)]

mod changes;
mod earlier;
mod error;
mod estimate;
mod fetch;
pub mod files;
mod index;
mod intake;
mod journal;
mod limits;
mod links;
pub mod mutation;
mod operation;
mod passes;
pub mod ports;
mod receive;
mod record;
mod recovery;
mod reserve;
mod restore;
mod rollback;
mod room;
mod roots;
mod scan;
mod send;
mod site;
mod sources;
mod stage;
mod standby;
mod stored;
#[cfg(test)]
mod tests;
mod walk;
mod wire;
mod work;
mod write_behind;
mod writer;

pub use self::{
    earlier::{CompletionCost, EarlierCopy, Hold, Keeping, Kept, takeover::dropped_by_promotion},
    error::Error,
    estimate::{Estimate, estimate},
    links::{OutwardLink, is_system_link},
    passes::Progress,
    record::{Finished, Generation, Record, Role},
    restore::{Restore, Source, undo_restore},
    rollback::is_rolled_back,
    send::{Ending, Sending},
    site::{Site, check_copy, check_roots},
    stage::{Staging, stage},
    standby::CheckedCopy,
    stored::with_prefix,
    wire::{Stream, reencode_frame, refuse},
};
