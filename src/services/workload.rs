//! Replicas of workloads on this host, each with a keeper: a small process that stops the replica by its deadline,
//! whether or not the node still runs.
//!
//! - [`runner`]: the port through which the node's actors run replicas
//! - [`replicas`]: what a node does: start a replica, find those that run, talk to their keepers, learn of their end
//! - [`message`]: what is passed between them, among it how a host holds the processes of a replica together
//! - `keeper`: the keeper's process; `countdown`: how it follows [`postroad_cluster::workload::lease::keeper`]
//! - [`activation`]: keepers that systemd starts, each as a unit of its own
//! - `containment`: the ways to hold a program together; `enclosure`: the gate and the cgroups around containers
//! - `first_process`: how a replica's first process comes to be where it belongs
//! - `init`: what that process does while the replica runs
//! - `launch`: how the program gets its user (`account`), its variables (`environment_file`) and its [`secret_files`]
//! - `check`: how the command of a health check runs, and leaves nothing behind
//! - `command`: how an operator's command runs there; `command_streams`: the node's side of it
//! - `listeners`: whether a replica's port is its own; `tcp_table`: which sockets listen
//! - `kill_timer`: how the kernel stops the replica of a keeper that stands still
//! - `freezer`: how a keeper pauses its replica for a copy; `thawer`: who ends that pause if the keeper cannot
//! - `data`: where the data of workloads is, and whether it can be copied
//! - `restic`: the program that stores backups; `backup_file`: the cluster's own backup
//! - `prerequisites`: what a standby lacks for a process
//! - `script`: why the system did not execute a script
//! - [`docker`]: replicas that consist of containers
//! - `connection`, `cgroup`, `descriptors`, `process`, `signals`, `output_log`, `output_times`: parts of these

mod account;
pub mod activation;
#[doc(hidden)]
pub mod backup_file;
mod cgroup;
mod check;
mod command;
mod command_streams;
mod connection;
mod containment;
mod countdown;
mod data;
mod descriptors;
pub mod docker;
mod enclosure;
#[doc(hidden)]
pub mod environment_file;
mod first_process;
mod freezer;
mod init;
mod keeper;
mod kill_timer;
mod launch;
mod listeners;
pub mod message;
pub mod output_log;
mod output_times;
mod prerequisites;
mod process;
pub mod replicas;
mod restic;
pub mod runner;
mod script;
pub mod secret_files;
mod signals;
mod tcp_table;
mod thawer;

use std::{ffi::OsString, process::ExitCode};

use self::process::KEEPER;
pub use self::process::OWN_PROGRAM;
#[doc(hidden)]
pub use self::restic::repository_with_login;
pub use crate::deprecated::in_workload::*;

/// Runs a keeper or a replica's first process, if this process was started as one. They bypass the command line parser,
/// because people never run them and they should stay small.
pub fn run_beside_replica(mut line: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    if line.nth(1)? != KEEPER {
        return None;
    }
    let part = line.next().unwrap_or_default();
    Some(if part.is_empty() {
        keeper::run(docker::fence::keeper::serve)
    } else {
        first_process::run(&part.to_string_lossy())
    })
}
