//! The options of a workload. Each is one entry in a file of `workload/`, from which come its flag, its key in a file,
//! its line of `show`, its export, difference and undo, and its parameter of MCP.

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
