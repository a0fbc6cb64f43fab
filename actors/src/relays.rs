//! The actors and tasks that implement relays, links and circuits on a node.
//!
//! - [`context`]: the state shared by these actors
//! - `component`: starts, updates and stops the actors as snapshots change
//! - `session`: the session with one relay
//! - `peer`: the circuits to one other node
//! - [`circuits`]: the established circuits, and the choice of circuit for a new flow
//! - [`pairs`]: the relays assigned to each peer
//! - `setbacks`: persists the failure history of those relays
//! - `link`: the listener of one link
//! - [`flow`]: open connections
//! - [`flow_stats`]: statistics about those connections
//! - `carrier`: the interface offered to the capability that routes links
//! - `service`: this node's relay service
//! - `notices`: the relay service's notifications to nodes
//! - `grants` and [`admissions`]: authorization of tunnels
//! - `revocations`: stores and forwards the list of revoked routes
//! - `revoke`: closes the local flows of revoked routes
//! - [`status`] and `problems`: the relay sections of `status`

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
