//! Runs containers on this host's Docker or Podman (the *engine*). Only the node talks to the engine. The keeper, which
//! is the watchdog process that stops a replica by its deadline, relies only on the kernel.
//!
//! An *original* is an existing container or Compose project that a workload adopted. The containers that Postroad
//! creates to replace it are its *clones*. Each container that Postroad creates for a replica mounts the replica's
//! *gate* directory. The keeper closes the gate by renaming that directory, after which the mount fails and the
//! container cannot start.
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
//! - `log_limit`: log rotation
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
mod log_limit;
#[doc(hidden)]
pub mod mounts;
pub mod names;
pub mod network;
mod obstacles;
mod one_off;
mod output;
mod project;
mod template;
