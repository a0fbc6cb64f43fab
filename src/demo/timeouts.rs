//! How long the demonstration waits for anything.

use std::time::Duration;

/// The timeout of every command and every wait. It only ends a demonstration that hangs, so it leaves room for a build
/// without optimization on a busy machine.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
