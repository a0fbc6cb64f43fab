//! Wire messages sent to and between control nodes.

pub mod control;
pub mod directory;
pub mod join;
pub mod raft;
pub mod update;
