//! Locates the binary under test, the repository and the test cache.
//!
//! Cargo compiles these paths into tests and benchmarks but not into a library, so they are resolved at run time.

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

/// Holds the path of the binary under test. It is set by Cargo, and by tests that copy themselves out of the build
/// directory.
pub const PROGRAM_VARIABLE: &str = "CARGO_BIN_EXE_postroad";

static PROGRAM: LazyLock<String> = LazyLock::new(|| {
    let path = env::var_os(PROGRAM_VARIABLE).map_or_else(program_above_test, PathBuf::from);
    assert!(path.is_file(), "{} is missing: build it, or set {PROGRAM_VARIABLE} to the binary's path", path.display());
    path.into_os_string().into_string().expect("the binary's path should be UTF-8")
});

static CACHE: LazyLock<PathBuf> = LazyLock::new(|| {
    let target = Path::new(program()).ancestors().nth(2).expect("the binary should be in a profile directory");
    let cache = target.join("tmp");
    fs::create_dir_all(&cache).unwrap();
    cache
});

/// The path of the binary under test.
pub fn program() -> &'static str {
    &PROGRAM
}

/// The fallback for a test that Cargo did not start. `postroad` is in the profile's directory, and test binaries are
/// somewhere below it.
fn program_above_test() -> PathBuf {
    let test = env::current_exe().unwrap();
    let mut candidates = test.ancestors().map(|directory| directory.join("postroad"));
    candidates.find(|path| path.is_file()).unwrap_or_else(|| panic!("build postroad, or set {PROGRAM_VARIABLE}"))
}

/// The `tmp` directory of the build, for files that outlive a test.
pub fn cache() -> &'static Path {
    &CACHE
}

/// The root of the repository.
pub(crate) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate should be in tests/support")
}
