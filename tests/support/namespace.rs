//! Runs a test in its own network namespace, so that it can change routes or the kernel's timers.

use std::{env, process::Command};

use super::{again, skip::skip};

/// This variable is set in the process that runs inside the namespace.
const INSIDE: &str = "POSTROAD_TEST_NAMESPACE";

/// Returns true if this process is in a new network namespace with loopback up. Otherwise reruns the current test in
/// such a process, or skips it, and returns false.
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

/// Runs a system command and asserts that it succeeds.
pub fn run(words: &str) {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().unwrap());
    assert!(command.args(words).status().unwrap().success(), "{command:?}");
}
