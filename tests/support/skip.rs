//! Tests that this machine cannot run.

use std::{env, fmt::Display, io::Write, thread};

/// Says that the running test is skipped, and why. With `POSTROAD_REQUIRE_ALL=1` the test fails instead.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_required = env::var_os("POSTROAD_REQUIRE_ALL").is_some_and(|value| value == "1");
    assert!(!is_required, "{reason}, and POSTROAD_REQUIRE_ALL=1 allows no test to be skipped");
    note(reason);
}

/// Says that the running test leaves out something that no machine is required to have.
pub fn note(reason: impl Display) {
    let line = format!("skipped {}: {reason}\n", thread::current().name().unwrap_or("a test"));
    // The harness hides what a passing test prints with `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
