//! Volumes and bind mounts. Their sources are listed in the workload's record in the cluster state, never in the
//! definition. The sources are created before they are recorded, so starting a replica never creates one. Only scratch
//! volumes are ever removed.
//!
//! - `described`: reads the mounts of a Compose service or a running container
//! - `request`: builds the mounts of a replica's containers, and creates its scratch volumes
//! - [`archive`]: packs local files for a node or a definition
//! - `storage`: storage tasks that a host performs for the CLI
//! - [`selection`]: selects the files of a `config` mount; `unpacked`: provides a large one to containers
//! - [`seed`]: identifies the files that a `data` mount was seeded with
//! - `holder`: protects volumes from pruning; `claims`: records which volumes to protect
//! - `unmounted`: detects a source whose file system is not mounted; `disks`: records which disks hold data
//! - `volume`: locates a volume's files
//! - `users`: finds other users of a workload's data

pub mod archive;
pub(super) mod claims;
pub(super) mod described;
pub(super) mod disks;
pub(super) mod holder;
pub(super) mod request;
pub mod seed;
pub mod selection;
pub(crate) mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod unmounted;
pub(super) mod unpacked;
pub(crate) mod users;
pub(crate) mod volume;
