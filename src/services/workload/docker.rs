//! Containers on this host's Docker or Podman. The node talks to the engine, and each replica's keeper talks only to the
//! kernel.
//!
//! - [`engine`]: the port through which the node's actors reach the engine
//! - [`client`]: calls to the engine's API; [`names`]: how a node marks what it creates
//! - `inspect`, `events`, `exec`, `output`: the states of containers, their changes, commands in them, what they write
//! - `foreign`: the containers that could be adopted
//! - `early_checks`: the health checks of containers that have just started
//! - `commands`, `attach`: commands that have input or a terminal, and their streams
//! - [`definition`], [`compose`]: what containers are made from; `obstacles`: what keeps them from being a workload
//! - `project`: the names, networks and records of a Compose project; `template`: copies of a container
//! - [`images`]: pinned images, and how they get to this host
//! - [`mounts`]: volumes and bind mounts
//! - [`network`]: sockets inside containers
//! - [`fence`]: the keepers of containers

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
