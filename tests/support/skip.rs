//! Reports tests that cannot run on this machine.

use std::{env, fmt::Display, io::Write, thread};

/// Reports that the current test is skipped, and why. With `POSTROAD_REQUIRE_ALL=1` the test fails instead.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_required = env::var_os("POSTROAD_REQUIRE_ALL").is_some_and(|value| value == "1");
    assert!(!is_required, "{reason}, and POSTROAD_REQUIRE_ALL=1 forbids skipping tests");
    note(reason);
}

/// Reports that the current test skips a part whose prerequisites are optional on every machine.
pub fn note(reason: impl Display) {
    let line = format!("skipped {}: {reason}\n", thread::current().name().unwrap_or("a test"));
    // The test harness hides the `eprintln!` output of a passing test, so write to stderr directly.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
