//! Tests that change routes or the kernel's timers, and so need a network namespace of their own.

use std::{env, process::Command};

use super::{again, skip::skip};

/// Set in the process that has the namespace.
const INSIDE: &str = "POSTROAD_TEST_NAMESPACE";

/// Whether this process has a new network namespace, whose loopback is up. If not, the current test has been run in one
/// that has, or was skipped.
pub fn enter() -> bool {
    let is_inside = env::var_os(INSIDE).is_some();
    if is_inside {
        run("ip link set lo up");
    } else if rustix::process::geteuid().is_root() {
        again::run(Command::new("unshare").arg("--net").arg(env::current_exe().unwrap()).env(INSIDE, "1"));
    } else {
        skip("network namespaces need root");
    }
    is_inside
}

/// Runs a program of the system.
pub fn run(words: &str) {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().unwrap());
    assert!(command.args(words).status().unwrap().success(), "{command:?}");
}
