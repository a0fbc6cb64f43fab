//! Runs containers on this host's Docker or Podman. Only the node talks to the engine. A replica's keeper relies only
//! on the kernel.
//!
//! - [`engine`]: the port through which the node's actors use the engine
//! - [`client`]: the engine API client
//! - [`names`]: the names and labels of everything that a node creates
//! - `inspect`, `events`, `exec`, `output`: container state, state changes, commands and logs
//! - `foreign`: lists containers that could be adopted
//! - `early_checks`: runs health checks on containers that have just started
//! - `commands`, `attach`: interactive commands and their streams
//! - [`definition`], [`compose`]: the stored descriptions that containers are created from
//! - `obstacles`: finds settings that prevent a container from becoming a workload
//! - `project`: the names, networks and records of a Compose project
//! - `template`: copies a container
//! - [`images`]: pins images and transfers them to this host
//! - [`mounts`]: volumes and bind mounts
//! - [`network`]: sockets inside containers
//! - [`fence`]: the keeper for containers

mod attach;
pub mod client;
mod commands;
pub mod compose;
pub mod definition;
mod early_checks;
pub mod engine;
mod events;
mod exec;
pub mod fence;
mod foreign;
pub mod images;
mod inspect;
#[doc(hidden)]
pub mod mounts;
pub mod names;
pub mod network;
mod obstacles;
mod one_off;
mod output;
mod project;
mod template;
