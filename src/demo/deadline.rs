//! Ends a loop of the demonstration that has looked for something for too long.

use std::time::{Duration, Instant};

use postroad_host::output::errors::Failure;
use tokio::time::sleep;

use super::{fleet::Fleet, timeouts::WAIT_TIMEOUT};

/// The time between two looks. Most looks start a process.
const LOOK_INTERVAL: Duration = Duration::from_millis(300);

/// The end of a loop that looks for something again and again.
pub(super) struct Deadline<'a> {
    what: &'a str,
    node: &'a str,
    until: Instant,
}

impl<'a> Deadline<'a> {
    /// Begins to wait until `what`. A failure shows the log of `node`.
    pub(super) fn new(what: &'a str, node: &'a str) -> Self {
        Self { what, node, until: Instant::now() + WAIT_TIMEOUT }
    }

    /// Pauses before the next look.
    ///
    /// # Errors
    /// That the time is up, or that a node has ended.
    pub(super) async fn pause(&self, fleet: &mut Fleet) -> Result<(), Failure> {
        fleet.check_alive()?;
        if Instant::now() > self.until {
            let message = format!("waited {} s until {}", WAIT_TIMEOUT.as_secs(), self.what);
            return Err(fleet.with_log(Failure::failed("DEMO_WAITED", message), self.node));
        }
        sleep(LOOK_INTERVAL).await;
        Ok(())
    }
}
