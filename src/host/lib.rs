//! What every part of the program needs of the Linux host that it runs on: the real ports, configuration and output.
//!
//! Start with [`system`] for the ports, or with [`config`] for a key of the configuration. A module imports only those
//! above it in this list.
//!
//! | what | where |
//! |---|---|
//! | the output of commands, and how times and numbers are written | [`output`] |
//! | reading the files that people write: text, secrets, certificates | [`input`] |
//! | a node's configuration, with the reason for every key | [`config`] |
//! | the real clock, disk and network; threads, logs, and a worker's side of a handover | [`system`] |
//! | what a node's API and a balancer's admin port share, such as Unix sockets | [`api`] |

#[cfg(not(target_os = "linux"))]
compile_error!(
    "postroad runs on Linux: its clock, sockets and locks are Linux's; use a container or a virtual machine"
);

pub mod api;
pub mod config;
mod deprecated;
pub mod input;
pub mod output;
pub mod system;
