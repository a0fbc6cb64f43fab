//! Times and numbers as commands and pages write them, and the present time of this host.

pub use postroad_api::format::*;
use postroad_core::time::WallTime;

/// The present time, for relative times.
pub fn now() -> WallTime {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    WallTime(since.as_millis() as u64)
}
