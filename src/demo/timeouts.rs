//! The timeout that all of the demo's steps share.

use std::time::Duration;

/// The timeout of every command and wait. It only serves to abort a demo that hangs, so it allows for an unoptimized
/// build on a busy machine.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
