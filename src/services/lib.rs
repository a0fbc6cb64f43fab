//! The parts of the program that carry bytes, probe servers or run programs. No module imports another,
//! except that all may use the handover port.
//!
//! | what | where |
//! |---|---|
//! | the connections that one worker leaves to the next | [`handover`] |
//! | the database balancer | [`balancer`] |
//! | the media balancer | [`media`] |
//! | probes of servers, and their routes over DNS | [`health`] |
//! | replicas of workloads, and the keeper beside each | [`workload`] |
//! | HTTP requests that go to replicas of workloads | [`ingress`] |
//! | what a relay has left of CPU, memory and file descriptors | [`resources`] |
//! | the delivery of alerts | [`alert`] |
//! | signed releases, and which program a node runs | [`release`] |

pub mod alert;
pub mod balancer;
mod deprecated;
pub mod handover;
pub mod health;
pub mod media;
pub mod release;
pub mod resources;
pub mod workload;

// It is a crate of its own, so that it alone is fully optimized.
pub use postroad_ingress as ingress;
