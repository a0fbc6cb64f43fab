//! What a host says about a container or a Compose project that is to become a workload.

#[doc(hidden)]
pub use postroad_api::types::comparison::Origin;
#[doc(hidden)]
pub use postroad_api::types::storage::{
    Measure, Measured, MeasuredRoot, SourceState, StorageTask, WantedMount, Writer,
};
pub use postroad_api::types::{Definition, Description, Obstacle, OriginalQuery, RunningOriginal, UsedImage};
