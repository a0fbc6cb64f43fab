//! Programs that tests need from the machine: found, or the test is skipped with a printed reason.

use std::path::PathBuf;

use super::skip::skip;

/// Where each of `wanted` is, or `None` with a printed reason. With `POSTROAD_REQUIRE_ALL=1` a missing one fails.
#[track_caller]
pub fn find(wanted: &[&str]) -> Option<Vec<PathBuf>> {
    let find = |name: &&str| {
        let found = locate(name);
        if found.is_none() {
            skip(format!("{name} is not on this machine"));
        }
        found
    };
    wanted.iter().map(find).collect()
}

fn locate(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Debian keeps the server's own programs out of the path.
    let extra = ["/usr/lib/postgresql/15/bin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path).chain(extra).map(|directory| directory.join(name)).find(|path| path.is_file())
}

/// Whether a tool is installed; if everything is required, it must be.
pub fn there(tool: &str) -> bool {
    find(&[tool]).is_some()
}
