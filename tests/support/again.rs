//! Tests that need a process of their own, which is this program with one test.

use std::{process::Command, thread};

/// Runs the current test again by `command`, which starts this program, and returns what the test has printed.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    // The harness names a thread after its test.
    let test = thread::current().name().expect("a test's own thread").to_owned();
    let output = command.args(["--exact", &test, "--nocapture"]).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // A filter that matches no test succeeds too.
    assert!(output.status.success() && said.contains("ok. 1 passed"), "{said}");
    // Otherwise a test that was skipped in the other process would seem to have passed.
    for (_, reason) in said.lines().filter_map(|line| line.split_once(&format!("skipped {test}: "))) {
        super::skip::note(reason);
    }
    said
}
