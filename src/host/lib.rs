//! The interface between Postroad and the Linux host: the real port implementations, configuration and output.
//!
//! Start with [`system`] for the ports, or with [`config`] for the configuration keys. A module may import only the
//! modules that are listed above it.
//!
//! | Module | Contents |
//! |---|---|
//! | [`output`] | Command output, and the formatting of times and numbers |
//! | [`input`] | Reading user-supplied files: text, secrets and certificates |
//! | [`config`] | A node's configuration, with the reason for every key |
//! | [`system`] | The real clock, disk and network, as well as threads, logging and the worker's side of a handover |
//! | [`api`] | Code shared by a node's API and a balancer's admin port, such as Unix sockets |

#[cfg(not(target_os = "linux"))]
compile_error!("postroad requires Linux for its clock, sockets and locks; use a container or a virtual machine");

pub mod api;
pub mod config;
mod deprecated;
pub mod input;
pub mod output;
pub mod system;
