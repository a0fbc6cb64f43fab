//! Everything that Postroad decides: the replicated state, the behaviors of all actors, and the messages between nodes.
//! The code is pure functions over plain data, without clocks, sockets or files. `postroad-actors` carries it out.
//!
//! Start with the way of a change through the cluster:
//!
//! 1. [`command`] has the actions that may enter the Raft log.
//! 2. [`state`] applies each of them to the state that the control nodes agree on.
//! 3. [`snapshot`] is the part of that state which one node gets, and [`node`] is the behavior that accepts it.
//! 4. [`report`] is what each node tells the leader in return.
//!
//! [`control`] has the behaviors of the leader and of a node's connections to the control nodes. Each capability has
//! one module: [`relays`], [`workload`], [`health`], [`balancer`], [`media`], [`alert`], [`certificate`] and
//! [`update`]. [`capability`] is the trait by which one plugs into the state, and [`capabilities`] lists those that do.
//!
//! | module | what all of these share |
//! |---|---|
//! | [`id`] | the numbers and names of nodes, links and everything else |
//! | [`limits`] | the bounds of queues, buffers, retries and waits, each with its reason |
//! | [`setting`] | the settings of the whole cluster |
//! | [`refusal`] | the errors with which a request is refused, and their codes |
//! | [`failure_domain`] | which nodes could fail together |
//! | [`invariant`] | the properties that must always hold |
//! | [`compat`] | the frozen types of earlier format levels |

pub mod address;
pub mod alert;
pub mod archive;
pub mod balancer;
pub mod capabilities;
pub mod capability;
pub mod certificate;
pub mod command;
pub mod compat;
pub mod control;
pub mod delta;
mod deprecated;
pub mod failure_domain;
pub mod health;
pub mod histogram;
pub mod id;
pub mod invariant;
pub mod limits;
pub mod media;
#[doc(hidden)]
pub mod mutation;
pub mod node;
pub mod printable;
pub mod refusal;
pub mod relays;
pub mod report;
pub mod sealed;
pub mod setting;
pub mod shared;
pub mod snapshot;
pub mod state;
pub mod update;
pub mod verified;
pub mod vote;
pub mod workload;
