//! Runs workload replicas on this host. Each replica has a keeper: a small watchdog process that stops the replica by
//! its deadline, even if the node is no longer running.
//!
//! In the node:
//!
//! - [`runner`]: the port through which the node's actors run replicas
//! - [`replicas`]: starts replicas, finds running ones, talks to their keepers, and reports exits
//! - [`message`]: the protocol between node and keeper, including the kinds of containment
//! - `command_streams`: the node's side of an operator's command
//! - `listeners`: checks that a replica owns its port; `tcp_table`: lists listening sockets
//! - `data`: locates workload data, and checks whether it can be copied
//! - `disks`: measures the free space of the disks that the node and its workloads use
//! - `restic`: runs restic to store backups; `backup_file`: the backup of the cluster itself
//! - `prerequisites`: checks what a standby is missing to run a process
//!
//! In the keeper and the replica:
//!
//! - `keeper`: the keeper process; `countdown`: runs [`postroad_cluster::workload::lease::keeper`] in it
//! - [`activation`]: keepers that systemd starts as separate units
//! - `containment`: the ways to contain a program's processes; `enclosure`: the gate and cgroups for containers
//! - `first_process`: starts a replica's first process inside its containment
//! - `init`: what the first process does while the replica runs
//! - `launch`: sets up the program's user (`account`), environment (`environment_file`) and [`secret_files`]
//! - `script`: diagnoses a script that could not be executed
//! - `check`: runs a health check command and cleans up after it
//! - `command`: runs an operator's command inside the replica
//! - `kill_timer`: makes the kernel stop the replica if the keeper hangs
//! - `freezer`: pauses a replica for a copy; `thawer`: resumes the replica if the keeper cannot
//!
//! [`docker`] implements container replicas. `connection`, `cgroup`, `descriptors`, `process`, `signals`, `output_log`
//! and `output_times` are shared helpers.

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
#[doc(hidden)]
pub mod disks;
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
mod output_queue;
mod output_times;
mod prerequisites;
mod process;
pub mod replicas;
mod restic;
pub mod runner;
mod script;
pub mod secret_files;
mod signals;
mod task_limit;
mod tcp_table;
mod thawer;

use std::{ffi::OsString, process::ExitCode};

use self::process::KEEPER;
#[doc(hidden)]
pub use self::restic::{index_rebuild_arguments, parse_snapshots, repository_with_login, suggests_damaged_index};
pub use self::{data::sqlite::expected_journal, process::OWN_PROGRAM};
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
