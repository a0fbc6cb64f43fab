//! Embeds the release's version, and its commit if known. Also keeps the binary from requiring a glibc newer than 2.35,
//! regardless of the glibc that it is built with.

use std::{env, path::Path, process::Command};

/// For builds from a source archive, which has no repository.
const COMMIT: &str = "POSTROAD_COMMIT";

/// The functions added to glibc after 2.35 that the binary would use if the linker found them. The binary would then
/// fail to start with an older glibc. `.ci/packaging/glibc.sh` fails when one is missing here.
///
/// The linker looks for `__wrap_NAME` in place of each. The standard library refers to them weakly, so it finds
/// nothing, and falls back as it does with an older glibc.
const NEWER_FUNCTIONS: [&str; 3] = ["pidfd_getpid", "pidfd_spawnp", "posix_spawn_file_actions_addchdir"];

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT}");
    let version = env::var("CARGO_PKG_VERSION").expect("set by Cargo");
    let release = match env::var(COMMIT).ok().filter(|commit| !commit.is_empty()).or_else(commit_of_checkout) {
        Some(commit) => format!("{version}+{commit}"),
        None => version,
    };
    println!("cargo::rustc-env=POSTROAD_RELEASE={release}");
    if env::var("TARGET").is_ok_and(|target| target.contains("-linux-gnu")) {
        for function in NEWER_FUNCTIONS {
            println!("cargo::rustc-link-arg-bins=-Wl,--wrap={function}");
        }
    }
}

fn commit_of_checkout() -> Option<String> {
    // An archive may be unpacked inside an unrelated repository.
    Path::new(".git").exists().then_some(())?;
    // Git appends to the log of HEAD whenever HEAD moves to another commit. Only existing files are watched, because
    // Cargo would treat a missing one as changed in every build.
    let watched = ["HEAD", "logs/HEAD"].into_iter().filter_map(|file| git(&["rev-parse", "--git-path", file]));
    for path in watched.filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
