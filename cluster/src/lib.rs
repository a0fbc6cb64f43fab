//! Postroad's decision logic: the replicated state, the behaviors of all actors, and the messages between nodes.
//! The code is pure functions over plain data, without clocks, sockets or files. `postroad-actors` does the I/O.
//!
//! To get started, follow a change through the cluster:
//!
//! 1. [`command`] has the actions that may enter the Raft log.
//! 2. [`state`] applies each of them to the state that the control nodes agree on.
//! 3. [`snapshot`] is the part of that state that one node receives, and [`node`] is the behavior that accepts it.
//! 4. [`report`] is what each node sends back to the leader.
//!
//! [`control`] has the behaviors of the leader and of a node's connections to the control nodes. Each capability has
//! one module: [`relays`], [`workload`], [`health`], [`balancer`], [`media`], [`alert`], [`certificate`] and
//! [`update`]. [`capability`] defines the trait that plugs a capability into the state, and [`capabilities`] lists
//! its implementations.
//!
//! | Shared module | Contents |
//! |---|---|
//! | [`id`] | IDs and names of nodes, links and other objects |
//! | [`limits`] | Limits for queues, buffers, retries and timeouts, with their rationale |
//! | [`setting`] | Cluster-wide settings |
//! | [`refusal`] | Error responses and their codes |
//! | [`failure_domain`] | Which nodes could fail together |
//! | [`invariant`] | Properties that must always hold |
//! | [`compat`] | Frozen types of earlier format levels |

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
#[doc(hidden)]
pub mod disks;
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
