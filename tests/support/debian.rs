//! Builds Debian root file systems with selected packages, so that tests can create images without a registry.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Command, Stdio},
};

use super::paths;

/// Long enough to download a root file system over a slow connection.
const SECONDS_MAX: &str = "900";

/// Builds a minimal Debian with this machine's release and APT sources. The archive is cached between runs.
pub fn debian_root(included: &str) -> PathBuf {
    let cache = paths::cache();
    let suite = run(". /etc/os-release; echo $VERSION_CODENAME");
    let archive = cache.join(format!("debian-{suite}-{included}.tar"));
    // Several tests may need the same archive concurrently.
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

/// Builds the disk of an empty server that runs this Debian release. The directory is cached between runs.
pub fn server_root(suite: &str) -> PathBuf {
    let name = format!("server-{suite}");
    let root = paths::cache().join(&name);
    let turn = File::create(root.with_extension("lock")).unwrap();
    turn.lock().unwrap();
    if !root.exists() {
        let script = paths::repository().join(".ci/server-root");
        run(&format!(
            "rm -rf --one-file-system {name}.partial; '{}' {suite} {name}.partial; mv {name}.partial {name}",
            script.display()
        ));
    }
    root
}

/// Runs a shell script in the cache directory and returns its output.
fn run(script: &str) -> String {
    let mut command = Command::new("timeout");
    command.args([SECONDS_MAX, "bash", "-ec", script]).current_dir(paths::cache());
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
