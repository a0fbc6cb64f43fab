//! A timeout for the demo's polling loops.

use std::time::{Duration, Instant};

use postroad_host::output::errors::Failure;
use tokio::time::sleep;

use super::{fleet::Fleet, timeouts::WAIT_TIMEOUT};

/// The polling interval. Most polls start a process.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The deadline of a polling loop.
pub(super) struct Deadline<'a> {
    what: &'a str,
    node: &'a str,
    until: Instant,
}

impl<'a> Deadline<'a> {
    /// Starts the timeout. `what` describes the awaited condition, and a failure shows the log of `node`.
    pub(super) fn new(what: &'a str, node: &'a str) -> Self {
        Self { what, node, until: Instant::now() + WAIT_TIMEOUT }
    }

    /// Sleeps until the next poll.
    ///
    /// # Errors
    /// Fails if the deadline has passed or a node has exited.
    pub(super) async fn pause(&self, fleet: &mut Fleet) -> Result<(), Failure> {
        fleet.check_alive()?;
        if Instant::now() > self.until {
            let message = format!("timed out after {} s waiting until {}", WAIT_TIMEOUT.as_secs(), self.what);
            return Err(fleet.with_log(Failure::failed("DEMO_WAITED", message), self.node));
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }
}
