//! Waiting until something holds.

use std::{
    thread,
    time::{Duration, Instant},
};

/// The timeout of everything, even on a loaded machine.
pub const PATIENCE: Duration = Duration::from_secs(90);

#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < until, "it never came to be that {what}");
        thread::sleep(Duration::from_millis(100));
    }
}
