//! Map of the `postroad` program: the command line, the configuration, and the real side of every port. A module
//! imports only those above it in this list; [`cli`] uses all.
//!
//! | what | where |
//! |---|---|
//! | the output of commands, and how times and numbers are written | [`output`] |
//! | configuration, every key with its reason | [`config`] |
//! | the real side of the ports, threads and logs | [`system`] |
//! | what each page of the console shows | [`model`] |
//! | the HTTP API, for commands and other control nodes | [`api`] |
//! | the console: pages for a browser, metrics for Prometheus | [`console`] |
//! | the database balancer | [`balancer`] |
//! | the media balancer | [`media`] |
//! | knocks on servers, and their routes over DNS | [`health`] |
//! | copies of workloads, and the keeper beside each | [`workload`] |
//! | HTTP requests that go to copies of workloads | [`http`] |
//! | how people are notified of problems | [`alert`] |
//! | a demonstration: a cluster on one machine | [`demo`] |
//! | a node: its start, its run, its stop | [`boot`] |
//! | command line, one file a command | [`cli`] |

#[cfg(not(target_os = "linux"))]
compile_error!(
    "postroad runs on Linux: its clock, sockets and locks are Linux's; use a container or a virtual machine"
);

pub mod alert;
pub mod api;
pub mod balancer;
pub mod boot;
pub mod cli;
pub mod config;
pub mod console;
pub mod demo;
pub mod health;
pub mod http;
pub mod media;
pub mod model;
pub mod output;
pub mod system;
pub mod workload;
