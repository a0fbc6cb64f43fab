//! Names the release that is built: its version, and its commit where that is known.

use std::{env, path::Path, process::Command};

/// For builds from a source archive, which has no repository.
const COMMIT: &str = "POSTROAD_COMMIT";

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT}");
    let version = env::var("CARGO_PKG_VERSION").expect("cargo sets it");
    let release = match env::var(COMMIT).ok().filter(|commit| !commit.is_empty()).or_else(commit_of_checkout) {
        Some(commit) => format!("{version}+{commit}"),
        None => version,
    };
    println!("cargo::rustc-env=POSTROAD_RELEASE={release}");
}

fn commit_of_checkout() -> Option<String> {
    // An archive may be unpacked inside the repository of something else.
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
