//! Roots of Debian with chosen packages, from which images are made without a registry.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Command, Stdio},
};

use super::paths;

/// Enough for fetching a root on a slow day.
const SECONDS_MAX: &str = "900";

/// A minimal Debian of this machine's release, from this machine's sources, as an archive that is kept between runs.
pub fn debian_root(included: &str) -> PathBuf {
    let cache = paths::cache();
    let suite = run(". /etc/os-release; echo $VERSION_CODENAME");
    let archive = cache.join(format!("debian-{suite}-{included}.tar"));
    // Several tests may want the same root at once.
    let turn = File::create(archive.with_extension("lock")).unwrap();
    turn.lock().unwrap();
    if !archive.exists() {
        run(&format!(
            "shopt -s nullglob; apt-config dump Acquire >apt.conf
             mmdebstrap --variant=apt --include={included} --aptopt=apt.conf {suite} {included}.partial.tar \
                 /etc/apt/sources.lis[t] /etc/apt/sources.list.d/*.{{list,sources}}"
        ));
        fs::rename(cache.join(format!("{included}.partial.tar")), &archive).unwrap();
    }
    archive
}

/// Runs lines of a shell in the cache, and returns their output.
fn run(script: &str) -> String {
    let mut command = Command::new("timeout");
    command.args([SECONDS_MAX, "bash", "-ec", script]).current_dir(paths::cache());
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
