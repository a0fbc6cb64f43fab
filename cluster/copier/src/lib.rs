//! Copies the files of a running program to another host, as they were at one moment.
//!
//! Each host keeps an *index* of what its files hold. The owner walks its files, reads those whose stamp it cannot
//! trust, and sends *operations* that bring the standby's index and files to its own. [`Site`] has every call.
#![doc(hidden)]

mod changes;
mod error;
mod estimate;
pub mod files;
mod index;
mod journal;
mod limits;
pub mod mutation;
mod operation;
mod passes;
pub mod ports;
mod receive;
mod record;
mod room;
mod roots;
mod scan;
mod send;
mod site;
mod standby;
mod stored;
#[cfg(test)]
mod tests;
mod walk;
mod wire;
mod work;
mod writer;

pub use self::{
    error::Error,
    estimate::{Estimate, estimate},
    passes::Progress,
    record::{Finished, Generation, Record, Role},
    send::{Ending, Sending},
    site::{Site, check_roots},
    wire::{Stream, refuse},
};
