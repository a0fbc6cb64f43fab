//! Every bound of the system and its reason: queues, buffers, retries and waits. One file a subject, all of them used
//! by their names alone:
//!
//! - `archive`: the archives of releases: their sizes, how they are passed on, and what a node keeps
//! - `circuit`: circuits: timeouts, probes, the resend buffer, and the socket under them
//! - `connection`: connections and requests between two nodes
//! - `console`: the console, traces and configuration
//! - `credit`: how far a flow may be ahead of its reader, and what all flows of a node may hold
//! - `fleet`: what the fleet agrees on, and what its nodes report
//! - `flow`: flows: how they open, what they hold, and how they are measured
//! - `handover`: how flows detach for a reload, and attach again
//! - `lane`: lanes: which flows get one, what they hold, and when they are given up
//! - `overload`: when a node counts as late, how much longer it then waits, and how often it retries
//! - `raft`: the Raft group
//! - `recovery`: backups, restores and re-enrolment
//! - `relay`: what a relay serves and forwards
//! - `session`: a node's sessions, and how it dials
//! - `splice`: the byte path of balancers, and PROXY headers
//! - `spread`: the circuits of a pair, the relays that take its new connections, and those that refuse
//! - `store`: what is kept on a disk, and clocks
//! - `trust`: certificates, the authority, and joining

mod archive;
mod circuit;
mod connection;
mod console;
mod credit;
mod fleet;
mod flow;
mod handover;
mod lane;
mod overload;
mod raft;
mod recovery;
mod relay;
mod session;
mod splice;
mod spread;
mod store;
mod trust;

pub use self::{
    archive::*, circuit::*, connection::*, console::*, fleet::*, flow::*, handover::*, lane::*, raft::*, recovery::*,
    relay::*, session::*, splice::*, spread::*, store::*, trust::*,
};
#[doc(hidden)]
pub use self::{credit::*, overload::*};
pub use crate::deprecated::in_limits::*;
