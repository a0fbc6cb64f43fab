//! Builds and exports images on the machine where the CLI runs. The engine is accessed through the `docker` command, so
//! that Docker contexts and environment variables apply just as they do to a build.

use std::{
    env,
    fs::{self, File, OpenOptions},
    io::{self, BufReader},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use postroad_cluster::{printable::cleaned, workload::container::PinnedImage};
use postroad_core::time::Entropy as _;
use postroad_host::{output::errors::Failure, system::entropy::SystemEntropy};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    REASON_CHARS_MAX,
    archive::{Archive, CHUNK_BYTES},
    pin::{engine_name, upstream},
    push::{self, failed},
    reference::Reference,
    store::LocalImage,
};
use crate::workload::docker::inspect::{items, text};

/// The variable that selects the target platform for both `docker build` and the Compose tool.
const PLATFORM_VARIABLE: &str = "DOCKER_DEFAULT_PLATFORM";

/// An image that was exported from the engine.
#[derive(Debug)]
pub struct Exported {
    pub image: PinnedImage,
    /// Whether the image appears to be available from its registry.
    pub is_from_registry: bool,
    pub(super) archive: Arc<Archive>,
}

/// Why `docker image save` did not produce a usable archive.
#[derive(Debug, thiserror::Error)]
enum SaveError {
    /// The containerd store can run a pulled image without having all of its files. It skips the download of a layer
    /// that it has already unpacked, and of every platform that was not requested.
    #[error("the engine has only part of the image")]
    Incomplete,
    #[error("docker save failed: {0}")]
    Failed(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn docker(words: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command.args(words).stdin(Stdio::null());
    command
}

/// Runs `docker`, and returns its output or its error message.
fn run_docker(words: &[&str]) -> Result<String, String> {
    let output = docker(words).output().map_err(|error| format!("could not run docker: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(cleaned(String::from_utf8_lossy(&output.stderr).trim(), REASON_CHARS_MAX))
}

/// # Errors
/// Fails if this machine has no responding engine.
pub fn require_engine() -> Result<(), Failure> {
    run_docker(&["version"]).map(drop).map_err(|reason| {
        failed(&format!("--push and --build need Docker on this machine: {reason}")).hint(
            "Install and start Docker so that `docker version` succeeds. Alternatively, omit both flags and use images \
             that the hosts can pull from a registry",
        )
    })
}

/// Returns the native platform of this machine's engine, such as `linux/amd64`.
pub fn platform() -> Option<String> {
    run_docker(&["version", "--format", "{{.Server.Os}}/{{.Server.Arch}}"]).ok()
}

/// Returns whether the engine has this volume, or `false` if there is no engine.
pub fn has_volume(name: &str) -> bool {
    run_docker(&["volume", "inspect", "--", name]).is_ok()
}

/// Returns the name of a running container that mounts this path.
pub fn user_of(path: &str) -> Option<String> {
    let names = run_docker(&["ps", "--format", "{{.Names}}", &format!("--filter=volume={path}")]).ok()?;
    names.lines().next().map(str::to_owned)
}

/// Builds an image from the Dockerfile in a directory.
///
/// # Errors
/// See [`run_build`].
pub fn build(reference: &str, directory: &Path, platform: Option<&str>) -> Result<(), Failure> {
    let mut command = docker(&["build", &format!("--tag={reference}")]);
    // A buildx builder with any driver except `docker` keeps the result in its own cache unless it gets this flag, so
    // an older image with the same tag would be deployed. The classic builder rejects the flag, and does not need it.
    if run_docker(&["build", "--help"]).is_ok_and(|help| help.split_whitespace().any(|word| word == "--load")) {
        command.arg("--load");
    }
    command.arg(Path::new(".").join(directory));
    run_build(command, platform)
}

/// Runs a build without a timeout, because the operator is watching it. The build's output goes to standard error,
/// because standard output is reserved for the command's result. `platform` is the hosts' platform, if it differs from
/// the engine's.
///
/// # Errors
/// Fails if the build cannot be started or does not succeed.
pub(crate) fn run_build(mut command: Command, platform: Option<&str>) -> Result<(), Failure> {
    let mut hint = "No workload was changed. See the build output above for the cause".to_owned();
    if let Some(platform) = platform
        && env::var_os(PLATFORM_VARIABLE).is_none_or(|chosen| chosen.is_empty())
    {
        command.env(PLATFORM_VARIABLE, platform);
        hint = format!(
            "{hint}. Building for the hosts' platform {} requires buildx, and QEMU to run commands. Docker Desktop \
             includes both. On Debian or Ubuntu, install docker-buildx and qemu-user-static",
            cleaned(platform, REASON_CHARS_MAX)
        );
    }
    let reason = match command.stdin(Stdio::null()).stdout(io::stderr()).status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("the build failed with {status}"),
        Err(error) => format!("could not run {}: {error}", command.get_program().display()),
    };
    Err(Failure::failed("BUILD_FAILED", reason).hint(hint))
}

/// Exports the image with this name, or returns `None` if the engine does not have it. For a multi-platform image, one
/// of `platforms` is selected.
///
/// # Errors
/// Fails if the name is malformed or the engine cannot export the image.
pub fn export(reference: &str, platforms: &[&str]) -> Result<Option<Exported>, Failure> {
    export_image(reference, platforms, false)
}

/// Like [`export`], but also returns `None` if the engine has only part of the image. Such an image was pulled, so a
/// host can pull it too.
#[doc(hidden)]
pub fn export_if_complete(reference: &str, platforms: &[&str]) -> Result<Option<Exported>, Failure> {
    export_image(reference, platforms, true)
}

fn export_image(reference: &str, platforms: &[&str], skips_incomplete: bool) -> Result<Option<Exported>, Failure> {
    let name = engine_name(reference).map_err(|error| Failure::usage(error.message))?;
    let about: Value = match run_docker(&["image", "inspect", &name]) {
        Ok(message) => serde_json::from_str(&message).unwrap_or_default(),
        Err(reason)
            if ["no such image", "image not known"].iter().any(|phrase| reason.to_lowercase().contains(phrase)) =>
        {
            return Ok(None);
        }
        Err(reason) => return Err(failed(&format!("could not inspect {name} on this machine: {reason}"))),
    };
    let id = text(&about[0]["Id"]);
    let saved = save_for(platforms, |option| {
        let mut command = docker(&["image", "save"]);
        command.args(option).arg(id);
        save(command)
    });
    let (archive, platform) = match saved {
        Ok(saved) => saved,
        Err(SaveError::Incomplete) if skips_incomplete => return Ok(None),
        Err(SaveError::Io(error)) if error.kind() == io::ErrorKind::StorageFull => {
            let hint =
                format!("Free some space in {}, or set TMPDIR to another directory", spool_directory().display());
            return Err(failed(&format!("could not export {name} on this machine: {}", error.kind())).hint(hint));
        }
        Err(error) => {
            let hint = format!("Check that `docker save {name}` works. If it fails, pull or build the image again");
            return Err(failed(&format!("could not export {name} on this machine: {error}")).hint(hint));
        }
    };
    let digests = items(&about[0]["RepoDigests"]).iter().map(text).filter_map(Reference::parse).collect();
    let known = LocalImage { id: id.to_owned(), digests, ..LocalImage::default() };
    let upstream =
        Reference::parse(reference).and_then(|parsed| upstream(&parsed, &known, archive.is_from_docker_hub, false));
    let digest = archive.manifest.digest().to_string();
    let size = archive.manifest.size();
    let image = PinnedImage { reference: reference.to_owned(), digest, upstream: None, platform, size };
    Ok(Some(Exported { image, is_from_registry: upstream.is_some(), archive: Arc::new(archive) }))
}

/// Saves the engine's default variant of an image. If that variant is incomplete or does not suit the hosts, tries the
/// hosts' platform. `save` receives the `--platform` option, which only the containerd store supports.
fn save_for<T>(
    platforms: &[&str],
    save: impl Fn(Option<String>) -> Result<(T, String), SaveError>,
) -> Result<(T, String), SaveError> {
    let default = save(None);
    let needs_other = match &default {
        Ok((_, platform)) => !platforms.contains(&platform.as_str()),
        Err(error) => matches!(error, SaveError::Incomplete),
    };
    // An engine that has not responded yet has no platform.
    let Some(requested) = platforms.iter().find(|platform| needs_other && !platform.is_empty()) else { return default };
    save(Some(format!("--platform={requested}"))).or(default)
}

/// Runs a `docker image save` command, and returns the archive and the image's platform.
fn save(mut command: Command) -> Result<(Archive, String), SaveError> {
    let spool = spool()?;
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let read = child.stdout.take().map(|tar| -> io::Result<Option<Archive>> {
        let mut tar = BufReader::with_capacity(CHUNK_BYTES, tar);
        let archive = Archive::read(&mut tar, Some(spool))?;
        // Read the trailing padding, or the command could fail on a closed pipe.
        io::copy(&mut tar, &mut io::sink())?;
        Ok(archive)
    });
    let output = child.wait_with_output()?;
    let Some(archive) = read.transpose()?.flatten() else {
        let reason = String::from_utf8_lossy(&output.stderr);
        // Depending on which file is missing, the engine either reports it or leaves it out of the archive.
        if output.status.success() || reason.contains("content digest") && reason.contains("not found") {
            return Err(SaveError::Incomplete);
        }
        let reason = if reason.trim().is_empty() { output.status.to_string() } else { reason.trim().to_owned() };
        return Err(SaveError::Failed(cleaned(&reason, REASON_CHARS_MAX)));
    };
    let blob = archive.manifest.config;
    let mut config = Vec::new();
    for position in (0..blob.size).step_by(CHUNK_BYTES) {
        config.extend(archive.chunk(blob.digest, position)?);
    }
    let config: Value = serde_json::from_slice(&config).map_err(io::Error::from)?;
    Ok((archive, format!("{}/{}", text(&config["os"]), text(&config["architecture"]))))
}

/// Returns the directory for spool files. The default avoids `/tmp`, which is often in memory.
fn spool_directory() -> PathBuf {
    env::var_os("TMPDIR").filter(|directory| !directory.is_empty()).map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

/// Creates an unlinked temporary file.
pub(super) fn spool() -> io::Result<File> {
    let mut random = [0; 8];
    SystemEntropy.fill(&mut random);
    let path = spool_directory().join(format!("postroad-{:x}", u64::from_le_bytes(random)));
    let opened = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path);
    let file = opened.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    fs::remove_file(path).map(|()| file)
}

impl Exported {
    /// Sends a host the layers that it requests, and returns whether that host can serve the image to other hosts.
    /// `sent` is called with the size of each chunk.
    ///
    /// # Errors
    /// Fails if the host rejects the image or the connection breaks.
    pub async fn send(&self, host: impl AsyncRead + AsyncWrite, sent: &mut dyn FnMut(u64)) -> Result<bool, Failure> {
        push::send(&self.archive, host, sent).await
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::archive::tests::{config, saved},
        *,
    };

    #[test]
    fn build_receives_the_hosts_platform() {
        let build = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run_build(command, Some("linux/arm64"))
        };
        let chosen = env::var(PLATFORM_VARIABLE).ok().filter(|chosen| !chosen.is_empty());
        let expected = chosen.as_deref().unwrap_or("linux/arm64");
        build(&format!("test \"$DOCKER_DEFAULT_PLATFORM\" = {expected}")).unwrap();
        assert_eq!(build("false").unwrap_err().hint.unwrap().contains("QEMU"), chosen.is_none());
    }

    #[test]
    fn saves_the_hosts_platform_if_the_default_variant_is_missing_or_unsuitable() {
        const OWN: &str = "linux/arm64";
        const OTHER: &str = "linux/amd64";
        for (stored, hosts, expected) in [
            (&[OWN, OTHER][..], &[OWN][..], Some(OWN)),
            (&[OWN, OTHER], &[OTHER], Some(OTHER)),
            (&[OWN], &[OTHER], Some(OWN)),
            (&[OTHER], &[OTHER], Some(OTHER)),
            (&[OTHER], &["", OTHER], Some(OTHER)),
            (&[OTHER], &[OWN], None),
        ] {
            let result = save_for(hosts, |option| match option {
                None if stored.contains(&OWN) => Ok(((), OWN.to_owned())),
                None => Err(SaveError::Incomplete),
                Some(option) => {
                    let found = stored.iter().find(|platform| option == format!("--platform={platform}"));
                    let missing = || SaveError::Failed("no suitable export target found".to_owned());
                    found.map(|platform| ((), (*platform).to_owned())).ok_or_else(missing)
                }
            });
            match result {
                Ok(((), platform)) => assert_eq!(Some(platform.as_str()), expected, "{stored:?} {hosts:?}"),
                Err(error) => assert!(expected.is_none() && matches!(error, SaveError::Incomplete), "{error}"),
            }
        }
    }

    #[test]
    fn distinguishes_an_incomplete_image_from_a_failed_export() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("complete"), saved(&config(&[b"layer"]), &[b"layer"])).unwrap();
        fs::write(directory.path().join("partial"), saved(&config(&[b"layer"]), &[])).unwrap();
        let incomplete = SaveError::Incomplete.to_string();
        for (script, expected) in [
            ("cat complete", None),
            ("cat partial", Some(incomplete.as_str())),
            (
                "echo 'unable to create manifests file: NotFound: content digest sha256:1: not found' >&2; exit 1",
                Some(incomplete.as_str()),
            ),
            ("cat partial; echo 'unexpected EOF' >&2; exit 1", Some("docker save failed: unexpected EOF")),
        ] {
            let mut command = Command::new("sh");
            command.args(["-c", script]).current_dir(directory.path());
            assert_eq!(save(command).err().map(|error| error.to_string()).as_deref(), expected, "{script}");
        }
    }
}
