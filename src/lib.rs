//! Map of the `postroad` program. Each part imports only those above it in this list.
//!
//! | what | where |
//! |---|---|
//! | output, configuration, and the real side of the ports | [`postroad_host`] |
//! | balancers, ingress, workloads, probes and alerts | [`postroad_services`] |
//! | the API and the console, which know no service | [`postroad_admin`] |
//! | a demonstration: a cluster on one machine | [`demo`] |
//! | a node: its start, its run, its stop | [`boot`] |
//! | the process that starts and replaces the worker of a node or a balancer | `supervisor` |
//! | command line, one file a command | [`cli`] |

pub mod boot;
pub mod cli;
pub mod demo;
mod deprecated;
mod supervisor;
pub mod version;

// Programs that use this crate as a library know these modules by these paths.
pub use postroad_admin::{api, console, model};
pub use postroad_host::{config, output, system};
pub use postroad_services::{alert, balancer, health, ingress as http, media, workload};
