//! Support for tests that need their own process. The test binary is run again with only that test.

use std::{process::Command, thread};

/// Reruns the current test through `command`, which must start this test binary, and returns the test's output.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    // The test harness names each thread after its test.
    let test = thread::current().name().expect("the test thread should have a name").to_owned();
    let output = command.args(["--exact", &test, "--nocapture"]).output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    // A filter that matches no test also exits successfully.
    assert!(output.status.success() && printed.contains("ok. 1 passed"), "{printed}");
    // Repeat the skip notices. Otherwise a test that the child process skipped would appear to have passed.
    for (_, reason) in printed.lines().filter_map(|line| line.split_once(&format!("skipped {test}: "))) {
        super::skip::note(reason);
    }
    printed
}
