//! Runs a test's process workloads as the test's own user, who can read its files. A cluster accepts root only if the
//! workload names it.

use rustix::process::geteuid;

/// Adds `--user root` if the test runs as root and the arguments add a process workload without a user.
pub fn added_to<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    let mut arguments = arguments.to_vec();
    let needs_user = geteuid().is_root()
        && arguments.contains(&"--run")
        && !["--user", "--image", "--compose"].iter().any(|flag| arguments.contains(flag));
    if needs_user && let Some(at) = arguments.windows(2).position(|words| words == ["workload", "add"]) {
        arguments.splice(at + 2..at + 2, ["--user", "root"]);
    }
    arguments
}

/// The line for the `[workload]` section of a workload file.
pub fn key() -> &'static str {
    if geteuid().is_root() { "user = \"root\"\n" } else { "" }
}
