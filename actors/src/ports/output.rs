//! The types in which the replica and engine ports return log output.

use std::{future::Future, pin::Pin};

use postroad_core::time::WallTime;

/// A read of the output. Yields `None` if no replica has run here, or the error that the system reported.
pub type OutputFuture = Pin<Box<dyn Future<Output = Result<Option<OutputPart>, String>> + Send>>;

/// A chunk of replica output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutputPart {
    /// The position at which the chunk ends.
    pub position: u64,
    pub lines: Vec<String>,
}

/// Like [`OutputFuture`], with timestamps.
#[doc(hidden)]
pub type TimedOutputFuture = Pin<Box<dyn Future<Output = Result<Option<TimedOutput>, String>> + Send>>;

/// The chunk to read.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputPlace {
    Newest,
    After(u64),
    /// The chunk that follows another chunk, even if the log has been rotated since.
    Following {
        file: String,
        position: u64,
    },
    /// The chunk that another chunk's `earlier` field refers to.
    Before(String),
}

#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimedOutput {
    pub part: OutputPart,
    /// When each line was written, where that is known.
    pub times: Vec<Option<WallTime>>,
    /// The cursor for the previous chunk, if there is one.
    pub earlier: Option<String>,
    /// The log file that the chunk's position refers to.
    pub file: String,
    /// Whether output between the requested place and this chunk has been deleted.
    pub has_gap: bool,
}
