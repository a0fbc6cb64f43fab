//! Combines all workload options into one table, and defines the order in which each output lists them.
//!
//! The help uses the order of [`TABLE`]. In outputs that have their own order, unlisted options appear at the `*`.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::id::Name;

use super::{Entry, addresses, containers, data, health, mounts, policy, ports, process, program, secrets, traffic};
use crate::options::{self, Argument, Line, arranged};

const GROUPS: [&[Entry]; 11] = [
    containers::OPTIONS,
    mounts::OPTIONS,
    ports::OPTIONS,
    program::OPTIONS,
    addresses::OPTIONS,
    policy::OPTIONS,
    data::OPTIONS,
    process::OPTIONS,
    health::OPTIONS,
    traffic::OPTIONS,
    secrets::OPTIONS,
];

/// All options, in help order.
pub static TABLE: [Entry; options::count(&GROUPS)] = arranged(&options::joined(&GROUPS), &["run", "on", "*"]);

/// The order of the removal flags in the help.
pub const REMOVAL_ORDER: &[&str] = &["on", "env", "from", "*", "link"];

/// The order of the keys in the example file.
#[rustfmt::skip]
pub const FILE_ORDER: &[&str] = &[
    "run", "on", "image", "kind", "compose", "variables", "require-variables", "service", "link", "host", "tie",
    "loopback", "mount", "replicas", "mode", "port", "url", "health", "health-tcp", "health-command", "health-interval",
    "health-timeout", "health-threshold", "health-start-period", "*", "memory", "cpu", "tasks",
];

/// The order of the flags in exported commands, diffs and undo commands.
#[rustfmt::skip]
pub(super) const EXPORT_ORDER: &[&str] = &[
    "image", "kind", "service", "tie", "link", "run", "on", "env", "memory", "cpu", "tasks", "port", "from", "failover",
    "stop-timeout", "replicas", "mode", "failback", "replace-after", "max-unavailable", "surge", "drain", "health",
    "health-tcp", "health-command", "health-interval", "health-timeout", "health-threshold", "health-start-period", "*",
];

/// The order of the lines of `show`.
#[rustfmt::skip]
const SHOW_ORDER: &[&str] = &[
    "kind", "image", "service", "mount", "link", "tie", "run", "env", "memory", "port", "replicas", "mode",
    "replace-after", "max-unavailable", "surge", "drain", "health", "protocol", "reserved", "*", "failback", "from",
];

/// The arguments that describe a workload. They omit defaults, and also Compose files, because the cluster does not
/// know their names.
pub fn export(spec: &WorkloadSpec) -> Vec<Argument> {
    options::export(&arranged(&TABLE, EXPORT_ORDER), spec)
}

/// The command that adds this workload.
pub fn command_line(name: &Name, spec: &WorkloadSpec) -> String {
    format!("postroad workload add {name}{}", written(&export(spec)))
}

/// Quotes arguments for a shell, each with a leading space.
pub fn written(arguments: &[Argument]) -> String {
    arguments.iter().map(Argument::written).collect()
}

/// The lines of `workload show` that describe the definition.
pub fn lines(spec: &WorkloadSpec) -> Vec<Line> {
    options::lines(&arranged(&TABLE, SHOW_ORDER), spec)
}
