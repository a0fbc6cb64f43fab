//! Volumes and bind mounts. A workload's record names their sources, and a definition names none. They are made before
//! the record is, so a start never makes one, and nothing here removes one that is not scratch.
//!
//! - `described`: the mounts of a Compose service and of a running container
//! - `request`: the mounts of a replica's containers, and its scratch volumes
//! - [`archive`]: local files on their way to a node or into a definition
//! - `storage`: what a host does for a command; `refill`: how an update deploys a writable bind mount
//! - `holder`: keeps volumes from being pruned; `claims`: which volumes those are
//! - `unmounted`: finds a source whose file system is not there
//! - `volume`: where a volume's files are; `users`: who else uses a workload's data

pub mod archive;
pub(super) mod claims;
pub(super) mod described;
pub(super) mod holder;
pub(super) mod refill;
pub(super) mod request;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod unmounted;
pub(crate) mod users;
pub(crate) mod volume;
