//! Prepares a release's binary on this host: unpacks it, test-runs it, and marks it as prepared.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{self, ErrorKind, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use postroad_cluster::{
    archive::{Archive, Digest, ReleaseVersion, damaged},
    limits::PROGRAM_TRIAL_TIMEOUT,
    printable::cleaned,
    refusal::{Refusal, code},
};
use tokio::process::Command;

use super::{
    archive::{self, UnpackError},
    directory::{self, Directory, UNPACKED},
};

/// How much of a failing binary's output is reported.
const OUTPUT_CHARS_MAX: usize = 300;

/// The delay before retrying a binary that the kernel reports as still open for writing.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// How long the supervisor waits for a binary to print its version. The wait must not trigger systemd's watchdog.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the path of the marker file, which is written last.
fn mark(directory: &Directory, id: Digest) -> PathBuf {
    directory.path(id, UNPACKED).join("archive.json")
}

/// Returns the archive's metadata if its binary passed every check, is unmodified, and is still executable.
pub(super) fn prepared(directory: &Directory, id: Digest) -> Option<Archive> {
    rustix::fs::access(directory.program(id), rustix::fs::Access::EXEC_OK).ok()?;
    let archive: Archive = serde_json::from_slice(&fs::read(mark(directory, id)).ok()?).ok()?;
    let found = archive::digest(File::open(directory.program(id)).ok()?).ok()?;
    (found == (archive.description.program_sha256, archive.description.program_bytes)).then_some(archive)
}

pub(super) fn mark_prepared(directory: &Directory, archive: &Archive) -> io::Result<()> {
    directory::replace(&mark(directory, archive.id), &serde_json::to_vec(archive)?)
}

pub(super) fn remove(directory: &Directory, id: Digest) -> io::Result<()> {
    directory::removed(fs::remove_dir_all(directory.path(id, UNPACKED)))
}

/// Unpacks the binary from `file`. The caller must have verified the signature.
pub(super) fn unpack(directory: &Directory, archive: &Archive, file: &File) -> Result<(), Refusal> {
    let failed = |error: io::Error| directory.failed(&error);
    let claimed = &archive.description;
    remove(directory, archive.id).map_err(failed)?;
    directory.check_space(claimed.program_bytes)?;
    directory::create(&directory.path(archive.id, UNPACKED)).map_err(failed)?;
    let path = directory.program(archive.id);
    let mut program = OpenOptions::new().write(true).create_new(true).open(path).map_err(failed)?;
    match archive::unpack(file, claimed.program_bytes, &mut program) {
        Ok(found) if found == *claimed => {}
        Ok(_) => return Err(other_release()),
        Err(UnpackError::Damaged(refusal)) => return Err(refusal),
        Err(UnpackError::Write(error)) => return Err(failed(error)),
    }
    // Workload helper processes run this file as other users. The directory's mode keeps everyone else out.
    program.set_permissions(Permissions::from_mode(0o755)).and_then(|()| program.sync_all()).map_err(failed)
}

/// Returns the error for a signed description that differs from the description in the install request.
pub(super) fn other_release() -> Refusal {
    damaged("it contains a different release than the update specifies")
}

/// Checks that the binary runs on this host and reports the expected version.
pub(super) async fn smoke_test(program: &Path, version: &str) -> Result<(), Refusal> {
    const RUN_MANUALLY_HINT: &str = "Unpack the archive on that host, and run bin/postroad --version";
    let (reason, hint) = match tokio::time::timeout(PROGRAM_TRIAL_TIMEOUT, query_version(program)).await {
        Err(_) => (format!("it did not exit within {} s", PROGRAM_TRIAL_TIMEOUT.as_secs()), RUN_MANUALLY_HINT),
        Ok(Err(error)) if error.kind() == ErrorKind::PermissionDenied => {
            (error.to_string(), "Mount the data directory without noexec, or upgrade that node with its package")
        }
        Ok(Err(error)) => (error.to_string(), RUN_MANUALLY_HINT),
        Ok(Ok(Output { status, stdout, stderr })) => {
            let text = |bytes: &[u8]| cleaned(String::from_utf8_lossy(bytes).trim(), OUTPUT_CHARS_MAX);
            if !status.success() {
                (format!("it failed with {status} and printed \"{}\"", text(&stderr)), RUN_MANUALLY_HINT)
            } else if text(&stdout) == format!("postroad {version}") {
                return Ok(());
            } else {
                (format!("it reported its version as \"{}\"", text(&stdout)), RUN_MANUALLY_HINT)
            }
        }
    };
    Err(Refusal::new(code::RELEASE_NOT_STARTING, format!("the {version} binary failed its test run: {reason}"), hint))
}

async fn query_version(program: &Path) -> io::Result<Output> {
    loop {
        match Command::new(program).arg("--version").env_clear().stdin(Stdio::null()).kill_on_drop(true).output().await
        {
            // A child process that another thread is spawning has briefly inherited the open file.
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => tokio::time::sleep(BUSY_PAUSE).await,
            output => return output,
        }
    }
}

/// Returns the version that a binary reports. This blocking variant is for the supervisor, which has no async runtime.
pub(super) fn version_of(program: &Path) -> Option<String> {
    let mut command = std::process::Command::new(program);
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    let deadline = Instant::now() + VERSION_TIMEOUT;
    while matches!(child.try_wait(), Ok(None)) {
        if Instant::now() >= deadline {
            let _ = child.kill();
        }
        thread::sleep(VERSION_TIMEOUT / 1_000);
    }
    // Do not block, because a leftover child of the binary may keep the pipe open.
    let mut output = child.stdout.take()?;
    let mut line = [0; OUTPUT_CHARS_MAX];
    rustix::io::ioctl_fionbio(&output, true).ok()?;
    let length = output.read(&mut line).ok()?;
    let version = str::from_utf8(&line[..length]).ok()?.trim().strip_prefix("postroad ")?;
    ReleaseVersion::parse(version).map(|_| version.to_owned())
}
