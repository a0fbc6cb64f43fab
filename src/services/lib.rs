//! The parts of the binary that forward traffic, probe servers or run programs on the real host. Many of them implement
//! a port of `postroad-actors`, for which the simulation has its own implementation.
//!
//! The modules can be read in any order. They do not import each other, except that any of them may use [`handover`].
//!
//! | Module | Purpose |
//! |---|---|
//! | [`handover`] | The handover port, which passes connections from one worker to the next |
//! | [`balancer`] | The database balancer |
//! | [`media`] | The media balancer |
//! | [`health`] | Server probes, and DNS responses that list the reachable servers |
//! | [`workload`] | Workload replicas, and the keeper that stops each replica by its deadline |
//! | [`ingress`] | The HTTP proxy in front of workload replicas |
//! | [`resources`] | Measures the CPU, memory and file descriptors that a node has left |
//! | [`alert`] | Alert delivery |
//! | [`release`] | Signed releases, and the selection of the binary that a node runs |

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
