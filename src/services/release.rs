//! Stores, verifies and installs signed releases on this host. `docs/reference/updates.md` describes the archive format
//! and the directory layout.
//!
//! - [`signature`]: keys and signatures in minisign's format
//! - [`archive`]: reads and writes release archives
//! - `directory`: the layout of the release directory, and its disk space check
//! - `spool`: stores archives as they are transferred
//! - `program`: unpacks and test-runs a release's binary
//! - [`choice`]: selects the binary that the supervisor starts
//! - `record`: the installation state that the supervisor and the worker share
//! - [`store`]: implements the node's release port

pub mod archive;
pub mod choice;
mod directory;
mod program;
mod record;
pub mod signature;
mod spool;
pub mod store;
