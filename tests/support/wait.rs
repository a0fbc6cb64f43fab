//! Polls until a condition is true.

use std::{
    thread,
    time::{Duration, Instant},
};

pub use crate::deprecated::in_wait::*;

/// The timeout for every wait. It is long enough for a loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + WAIT_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < until, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(100));
    }
}
