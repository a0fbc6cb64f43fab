//! The worker's interface to its supervisor, and the types that both processes share. Without a supervisor, no
//! descriptors are kept and nothing is handed over.
//!
//! - [`worker`]: the worker's life cycle, from its first message to its last
//! - [`orders`]: requests to stop, reload the configuration or hand over
//! - [`kept`]: listeners and locks that outlive a worker
//! - [`parcels`]: connections that one worker passes to the next
//! - [`message`], [`channel`]: the messages between the two processes, and their transport
//! - [`store`]: the descriptors that the supervisor holds
//! - [`inherit`]: state that a process inherits across exec
//! - `link`: the state of the worker's connection to its supervisor

pub mod channel;
pub mod inherit;
pub mod kept;
pub(super) mod link;
pub mod message;
pub mod orders;
pub mod parcels;
pub mod store;
pub mod worker;
