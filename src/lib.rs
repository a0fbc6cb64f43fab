//! The top-level crate of the `postroad` binary: the CLI, node startup, the supervisor and the demo.
//!
//! Start with [`cli`] to follow a command, or with [`boot`] to follow a node. `ARCHITECTURE.md` maps the whole
//! workspace. The first three parts below are separate crates. Each part imports only those above it in this list.
//!
//! | what | where |
//! |---|---|
//! | output, configuration, and the real clock, disk and network | [`postroad_host`] |
//! | balancers, ingress, workloads, probes and alerts | [`postroad_services`] |
//! | the API and the console, which do not import the services | [`postroad_admin`] |
//! | the demo: a cluster on one machine | [`demo`] |
//! | how a node starts, runs, and stops or hands over | [`boot`] |
//! | the process that starts and replaces the worker of a node or a balancer | `supervisor` |
//! | the command line, with a file for each command | [`cli`] |

pub mod boot;
pub mod cli;
pub mod demo;
mod deprecated;
mod supervisor;
pub mod version;

// Programs that use this crate as a library know these modules by these paths.
pub use postroad_admin::{api, console, model};
pub use postroad_host::{config, output, system};
pub use postroad_services::{alert, balancer, health, ingress, media, workload};

pub use self::deprecated::in_root::*;
