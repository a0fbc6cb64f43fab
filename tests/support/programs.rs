//! Finds the external programs that a test needs. If one is missing, the test is skipped and the reason is printed.

use std::path::PathBuf;

use super::skip::skip;

/// Returns the path of each of `wanted`. If one is missing, prints a skip notice and returns `None`, or fails if
/// `POSTROAD_REQUIRE_ALL=1` is set.
#[track_caller]
pub fn find(wanted: &[&str]) -> Option<Vec<PathBuf>> {
    let find = |name: &&str| {
        let found = locate(name);
        if found.is_none() {
            skip(format!("{name} is not installed"));
        }
        found
    };
    wanted.iter().map(find).collect()
}

fn locate(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Debian installs server programs outside `PATH`.
    let extra = ["/usr/lib/postgresql/15/bin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path).chain(extra).map(|directory| directory.join(name)).find(|path| path.is_file())
}

/// Whether a tool is installed. With `POSTROAD_REQUIRE_ALL=1`, a missing tool fails the test.
pub fn there(tool: &str) -> bool {
    find(&[tool]).is_some()
}
