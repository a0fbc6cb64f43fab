//! Copies the files of a running program to another host, as they were at one moment.
#![doc(hidden)]

pub mod files;
pub mod mutation;
pub mod ports;
mod site;

pub use site::*;
