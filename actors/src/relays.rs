//! Relays, links and circuits, as a capability of a node.
//!
//! - [`context`]: what its actors share
//! - `component`: what a node starts, changes and stops for it
//! - `session`: the session with one relay
//! - `peer`: the circuits to one other node; [`circuits`]: those that are established, and which serves a new flow
//! - [`pairs`]: the relays that are assigned to each peer; `setbacks`: what is stored of their failures
//! - `link`: the listener of one link; [`flow`]: open connections; [`flow_stats`]: their statistics
//! - `carrier`: what it offers to the capability that routes links
//! - `service`: the relay service of this node; `notices`: what it tells nodes; `grants` and [`admissions`]: who may open what
//! - `revocations`: the revoked routes that this node knows and forwards; `revoke`: how they end here
//! - [`status`] and `problems`: its part of `status`

pub mod admissions;
mod carrier;
pub mod circuits;
mod component;
pub mod context;
pub mod flow;
pub mod flow_stats;
mod grants;
mod lease_calls;
mod link;
mod notices;
pub mod pairs;
mod peer;
mod problems;
mod revocations;
mod revoke;
pub(crate) mod service;
mod session;
mod setbacks;
pub mod status;

pub use self::context::RelaysContext;
pub(crate) use self::peer::{accept_circuit, dispatch_events};
#[doc(hidden)]
pub use self::setbacks::StoredSetbacks;
