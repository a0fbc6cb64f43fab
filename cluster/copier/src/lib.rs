//! Copies the files of a running program to another host, as they were at one moment.
//!
//! The *owner* is the host whose program writes the files, and a *standby* is a host that keeps a copy of them. Each
//! keeps an *index* of what its files hold. The owner walks its files, and reads those whose metadata does not prove
//! them unchanged. It then sends *operations* that make the standby's index and files equal to its own.
//!
//! A *root* is one directory or single file of the data. A file's *stamp* is its inode, size and two times. A
//! *generation* is a finished copy. A *term* is a number that the cluster raises when the ownership of the data
//! changes, so that a standby can refuse a former owner. A *move* hands the data to the standby, with a last copy that
//! is read after the program has stopped.
//!
//! Start with [`Site`], which is one workload's data on one host. Its methods send and receive copies.
//!
//! - `send`, `passes`, `scan`: the owner's side, which reads the files until they are those of one moment
//! - `receive`, `intake`, `reserve`, `journal`, `writer`, `recovery`: the standby's side, where a failure or a power cut
//!   leaves either the old copy or the new one
//! - `earlier`: the earlier copies that a host keeps; `restore`, `fetch`: how one is written over the owner's files
//! - `stage`: a copy on the same host, for a backup
//! - `operation`, `wire`: what travels between the two
//! - `record`, `index`: what a host stores beside the data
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
    links::OutwardLink,
    passes::Progress,
    record::{Finished, Generation, Record, Role},
    restore::{Restore, Source, undo_restore},
    send::{Ending, Sending},
    site::{Site, check_copy, check_roots},
    stage::{Staging, stage},
    standby::CheckedCopy,
    stored::with_prefix,
    wire::{Stream, reencode_frame, refuse},
};
