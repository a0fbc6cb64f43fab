//! What gives the containers of a project the life that they have under Compose.
//!
//! - `creation`: creates them with Compose's labels
//! - `naming`: the names of the project and its containers; `networks`: the project's own networks
//! - `exits`: why a container has exited
//! - `notes`: what the host remembers of a project, and what its data does
//! - `export`: a Compose file with which the project runs without Postroad

pub(super) mod creation;
pub(super) mod exits;
pub(super) mod export;
pub(super) mod naming;
mod networks;
pub(super) mod notes;
