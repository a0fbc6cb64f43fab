//! Gives a project's containers the same names, labels and life cycle that they would have under Compose.
//!
//! - `creation`: creates the containers with Compose's labels
//! - `naming`: chooses the names of the project and its containers
//! - `networks`: manages the project's own networks
//! - `foreign`: finds the containers that someone else created for the project, and blocks them from starting
//! - `writers`: finds the other containers that mount a workload's data for writing
//! - `reservations`: reserves the container names under which Compose would start a second instance on the data
//! - `exits`: determines why a container exited
//! - `removal`: waits until a removed project's containers and networks are gone
//! - `outdated`: finds the networks and volumes that exist with other settings
//! - `notes`: stores project state on the host and with the project's data
//! - `export`: writes a Compose file that runs the project without Postroad

pub(super) mod creation;
pub(super) mod exits;
pub(super) mod export;
pub(super) mod foreign;
pub(super) mod naming;
mod networks;
pub(super) mod notes;
pub(super) mod outdated;
pub(super) mod removal;
pub(super) mod reservations;
pub(super) mod writers;
