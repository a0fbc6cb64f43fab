//! The port for accessing the data that workloads keep on this host.

use std::{fmt, sync::Arc};

use postroad_cluster::{
    id::Name,
    workload::{
        archivist::view::{RestoreSpace, StrayLink},
        data::DataRoot,
        record::ProgramSpec,
    },
};
pub use postroad_copier::ports::Pending;
use postroad_copier::{Error, files::Files, ports::Threads};

use super::{
    backup::BackupStore,
    original::{Measure, Measured},
};

pub trait DataHost: Send + Sync + fmt::Debug + 'static {
    fn threads(&self) -> Arc<dyn Threads>;

    /// The workloads for which this host has a record or earlier copies.
    fn recorded(&self) -> Pending<Result<Vec<Name>, String>>;

    /// Opens the data within a bounded time. A missing root is not an error here, and shows up in that root's `about`
    /// result instead. The engine is not needed if there are no roots. Each root is named by the `Display` text of its
    /// [`DataRoot`].
    fn open(&self, wanted: DataRequest) -> Pending<Result<OpenData, Error>>;

    /// Opens the data for a copy into the workload's scratch directory, which it empties first.
    fn open_stage(&self, wanted: DataRequest) -> Pending<Result<Stage, Error>>;

    /// Opens a directory on this host as a stand-in for the data, using the workload's own copier directory. Each root
    /// maps to a path below `directory` that does not exist yet. Rejects a directory that contains files, or that
    /// belongs to the system or the node.
    fn open_directory(&self, wanted: DataRequest, directory: String) -> Pending<Result<Arc<dyn Files>, Error>>;

    /// Redirects the links and settings in a restored directory that lead back to the live data, so that a database can
    /// be started on the restored files.
    fn isolate_directory(&self, _wanted: DataRequest, _directory: String) -> Pending<Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Deletes what a backup or restore left in the workload's scratch directory.
    fn clear_scratch(&self, workload: Name) -> Pending<Result<(), Error>>;

    /// The free space in which a restore can be staged. `None` if it cannot be measured now.
    #[doc(hidden)]
    fn restore_space(&self, _wanted: DataRequest) -> Pending<Option<RestoreSpace>> {
        Box::pin(std::future::ready(None))
    }

    /// Whether one disk has space for two copies of the current files.
    #[doc(hidden)]
    fn has_ample_space(&self, _wanted: DataRequest) -> Pending<bool> {
        Box::pin(std::future::ready(true))
    }

    /// The journals of single-file databases that are outside the data, and therefore in no copy. Also returns the
    /// volatile data, which a database keeps only across a clean shutdown.
    #[doc(hidden)]
    fn uncopied_journals(&self, _wanted: DataRequest) -> Pending<Vec<StrayLink>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// The journal of each of these paths that is a single-file database.
    fn journals(&self, _paths: Vec<String>) -> Pending<Result<Vec<StrayLink>, String>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Fails if the stopped workload left files outside its data that would undo a restore.
    #[doc(hidden)]
    fn check_restorable(&self, _wanted: DataRequest) -> Pending<Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// The restic backend on this host. Its calls return an error if restic is not installed.
    fn backups(&self) -> Option<Arc<dyn BackupStore>>;

    /// Reports what a copy would include and what would be rejected, without changing anything.
    fn measure(&self, _wanted: Measure) -> Pending<Result<Measured, String>> {
        Box::pin(std::future::ready(Err("this host does not support measuring data".to_owned())))
    }
}

#[derive(Clone, Debug)]
pub struct DataRequest {
    pub workload: Name,
    pub roots: Vec<DataRoot>,
    pub program: ProgramSpec,
    pub purpose: DataPurpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataPurpose {
    /// Opens the data for inspection. Nothing is created, and data that cannot be copied is not rejected.
    Inspect,
    /// Opens the data to send a copy. Data that cannot be copied safely is rejected.
    Send,
    /// Like `Send`, but to receive a copy. Missing volumes, and the parent directories of missing paths, are created.
    Receive,
    /// Opens the data to delete it. Data that a container or another workload uses is rejected.
    Discard,
}

#[derive(Clone, Debug)]
pub struct OpenData {
    pub files: Arc<dyn Files>,
    /// A human-readable description of the architecture and the user ID mapping.
    pub platform: String,
    /// Whether the files are opened with the permissions of the workload's user instead of the node's.
    pub is_confined: bool,
}

/// The source and destination of a local staging copy. Each has a new, empty copier directory.
#[derive(Clone, Debug)]
pub struct Stage {
    pub data: Arc<dyn Files>,
    /// The destination. Its roots have the same names, and do not exist yet.
    pub stage: Arc<dyn Files>,
}
