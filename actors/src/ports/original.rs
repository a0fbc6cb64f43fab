//! Re-exports the types that describe an existing container or Compose project that is to be adopted as a workload.

#[doc(hidden)]
pub use postroad_api::types::comparison::Origin;
#[doc(hidden)]
pub use postroad_api::types::storage::{
    Measure, Measured, MeasuredRoot, SourceState, StorageTask, WantedMount, Writer,
};
pub use postroad_api::types::{Definition, Description, Obstacle, OriginalQuery, RunningOriginal, UsedImage};
