//! The parts of the program that carry bytes, probe servers or run programs on the real host. Many of them implement a
//! port of `postroad-actors`, which the simulation implements a second time.
//!
//! Start with any module. None imports another, except that all may use [`handover`].
//!
//! | what | where |
//! |---|---|
//! | the handover port, which passes connections from one worker to the next | [`handover`] |
//! | the database balancer | [`balancer`] |
//! | the media balancer | [`media`] |
//! | probes of servers, and DNS answers that name the reachable ones | [`health`] |
//! | replicas of workloads, and the keeper that stops each by its deadline | [`workload`] |
//! | HTTP requests that go to replicas of workloads | [`ingress`] |
//! | how much CPU, memory and file descriptors a node has left | [`resources`] |
//! | the delivery of alerts | [`alert`] |
//! | signed releases, and the choice of the program that a node runs | [`release`] |

pub mod alert;
pub mod balancer;
mod deprecated;
pub mod handover;
pub mod health;
pub mod media;
pub mod release;
pub mod resources;
pub mod workload;

// The ingress is a crate of its own, so that a release build can optimize it for speed and this crate for size.
pub use postroad_ingress as ingress;
