//! The option table for workloads. Each option is one entry in a file under `workload/`. That entry defines its flag,
//! file key, `show` line and MCP parameter, and is used for exports, diffs and undo commands.

pub mod addresses;
pub mod changes;
pub mod containers;
#[doc(hidden)]
pub mod data;
mod flags;
mod health;
#[doc(hidden)]
pub mod mounts;
mod policy;
pub(crate) mod ports;
mod process;
mod program;
mod secrets;
mod table;
mod traffic;
pub mod undo;
pub mod values;

pub use self::{
    flags::Flags,
    table::{FILE_ORDER, REMOVAL_ORDER, TABLE, command_line, export, lines, written},
    values::Entry,
};
