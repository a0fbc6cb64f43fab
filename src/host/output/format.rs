//! Formats times and numbers for commands and console pages, and reads this host's current time.

pub use postroad_api::format::*;
use postroad_core::time::WallTime;

/// Returns the current time, for formatting relative times.
pub fn now() -> WallTime {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    WallTime(since.as_millis() as u64)
}
