//! The system's limits on queues, buffers, retries and timeouts, and the reasons for them. There is one file per topic,
//! and all constants are re-exported from this module:
//!
//! - `archive`: size, distribution and retention of release archives
//! - `circuit`: circuit timeouts, probes, the resend buffer and the underlying socket
//! - `connection`: connections and requests between two nodes
//! - `console`: the console, traces and configuration
//! - `credit`: flow control windows and the buffer budget of a node
//! - `fleet`: the cluster state and node reports
//! - `flow`: opening, buffering and measuring flows
//! - `handover`: detaching and reattaching flows during a reload
//! - `lane`: which flows get a lane, how much it buffers, and when it is closed
//! - `overload`: detecting lag, extending timeouts and limiting retries
//! - `raft`: the Raft group
//! - `recovery`: backups, restores and re-enrollment
//! - `relay`: a relay's sessions, requests and forwarding
//! - `session`: a node's relay sessions, reconnects and TCP fallback
//! - `splice`: the data path of balancers, and PROXY headers
//! - `spread`: spreading connections over circuits and relays, and backing off from relays that reject them
//! - `store`: on-disk storage and clocks
//! - `trust`: certificates, the authority and joining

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
