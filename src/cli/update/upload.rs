//! Reads the archives given on the command line, and uploads them to the control nodes.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use data_encoding::BASE64;
use postroad_api::{
    endpoint,
    types::{ArchiveHolder, ArchiveHolders, Held, UploadPart},
};
use postroad_cluster::{
    archive::Archive,
    limits::{ARCHIVE_BYTES_MAX, SIGNATURE_BYTES_MAX},
    refusal::{Refusal, code},
};
use postroad_host::{
    input,
    output::{errors::Failure, format, progress::ProgressOutput},
};
use postroad_services::release::{
    archive,
    signature::{self, Signature},
};

use crate::cli::context::{self, Context};

/// How long to wait for control nodes whose download of an archive has stalled, for example because of a full disk.
const REPLICATION_STALL_MAX: Duration = Duration::from_secs(30);

const REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A local archive. Its signature is well-formed, but has not been verified yet.
#[derive(Clone, Debug)]
pub(super) struct LocalArchive {
    pub(super) path: PathBuf,
    /// The name to use in messages.
    pub(super) name: PathBuf,
    pub(super) archive: Archive,
}

/// Returns the path where minisign stores a file's signature.
pub(super) fn signature_path(archive: &Path) -> PathBuf {
    archive.with_added_extension("minisig")
}

/// Prefixes an error message with the path of the file that caused it.
pub(super) fn with_path(path: &Path, failure: impl Into<Failure>) -> Failure {
    let failure = failure.into();
    Failure { message: format!("{}: {}", path.display(), failure.message), ..failure }
}

fn unreadable(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::failed("RELEASE_UNREADABLE", format!("could not read the archive {}: {why}", path.display()))
}

pub(super) fn open(path: &Path) -> Result<File, Failure> {
    // An archive is read several times, and opening a named pipe would wait for a writer.
    match std::fs::metadata(path).map_err(|error| unreadable(path, error))? {
        found if !found.is_file() => Err(unreadable(path, "it is not a regular file")),
        found if found.len() > ARCHIVE_BYTES_MAX => {
            Err(unreadable(path, format!("it exceeds the limit of {}", format::bytes(ARCHIVE_BYTES_MAX))))
        }
        _ => File::open(path).map_err(|error| unreadable(path, error)),
    }
}

pub(super) fn read_one(path: &Path) -> Result<LocalArchive, Failure> {
    let file = open(path)?;
    let (id, bytes) = archive::digest(&file).map_err(|error| unreadable(path, error))?;
    let description = archive::inspect(&file).map_err(|failure| with_path(path, failure))?;
    let signature_file = signature_path(path);
    let no_signature = |error: io::Error| match error.kind() {
        ErrorKind::NotFound => signature::invalid(&format!("the signature {} is missing", signature_file.display())),
        _ => signature::invalid(&format!("could not read the signature {}: {error}", signature_file.display())),
    };
    let signature = input::read_text(&signature_file, SIGNATURE_BYTES_MAX as u64).map_err(no_signature)?;
    let key = Signature::parse(&signature).map_err(|failure| with_path(&signature_file, failure))?.key();
    let archive = Archive { id, bytes, signature, key, description };
    Ok(LocalArchive { path: path.to_owned(), name: path.to_owned(), archive })
}

/// Reads the archives of one release, one for each architecture.
pub(super) fn read(paths: &[PathBuf]) -> Result<Vec<LocalArchive>, Failure> {
    let mut all: Vec<LocalArchive> = Vec::new();
    for path in paths {
        let next = read_one(path)?;
        for earlier in &all {
            let one = &earlier.archive.description;
            let other = &next.archive.description;
            let both = format!("{} and {}", earlier.path.display(), path.display());
            if (&one.version, one.level) != (&other.version, other.level) {
                let message = format!("{both} contain different releases ({} and {})", one.version, other.version);
                return Err(Failure::usage(message).hint("Use archives of the same release"));
            }
            if one.architecture == other.architecture {
                let message = format!("{both} are both for {}", one.architecture);
                return Err(
                    Refusal::new(code::RELEASE_ARCHITECTURE, message, "Pass one archive per architecture").into()
                );
            }
        }
        all.push(next);
    }
    Ok(all)
}

/// Uploads the archives to the control node on this host, which verifies them against its own keys, and waits until the
/// other control nodes have them. Returns warnings.
pub(super) fn send(
    context: &Context,
    archives: &[LocalArchive],
    progress: &ProgressOutput,
) -> Result<Vec<String>, Failure> {
    let send_all = || {
        for local in archives {
            upload(context, local, progress).map_err(|failure| with_path(&local.name, failure))?;
        }
        // Distribute only after all uploads succeeded, so that a rejected archive reaches no other node.
        archives.iter().map(|local| await_replication(context, local, progress)).collect::<Result<Vec<_>, _>>()
    };
    let warnings = send_all();
    progress.end_progress();
    Ok(warnings?.concat())
}

fn upload(context: &Context, local: &LocalArchive, progress: &ProgressOutput) -> Result<(), Failure> {
    let LocalArchive { path, name, archive } = local;
    let client = context.client()?;
    let file = open(path)?;
    let id = archive.id;
    let total = archive.bytes;
    context.block_on(async {
        let mut held: Held = context::read(&client.fetch(&endpoint::RELEASE_BEGIN.with(archive)).await?)?;
        while !held.is_whole {
            let offset = held.bytes;
            progress.progress(offset as f64 / total as f64, &format!("uploading {}", name.display()));
            let mut bytes = vec![0; total.saturating_sub(offset).min(UploadPart::BYTES_MAX) as usize];
            file.read_exact_at(&mut bytes, offset).map_err(|error| unreadable(path, error))?;
            let part = UploadPart { total, offset, bytes_base64: BASE64.encode(&bytes) };
            held = context::read(&client.fetch(&endpoint::RELEASE_PART.with(id, &part)).await?)?;
        }
        client.fetch(&endpoint::RELEASE_VERIFY.with(id, archive)).await.map(drop)
    })
}

/// Waits until every reachable control node has the archive. A majority is required, so that the update can continue as
/// long as the cluster has quorum.
fn await_replication(
    context: &Context,
    local: &LocalArchive,
    progress: &ProgressOutput,
) -> Result<Vec<String>, Failure> {
    let name = local.name.display();
    let mut furthest = 0;
    let mut progressed = Instant::now();
    loop {
        let (ArchiveHolders { controls }, _) = context.call(endpoint::RELEASE_SPREAD.request(local.archive.id))?;
        let bytes = controls.iter().fold(0, |sum: u64, control| sum + control.bytes.min(local.archive.bytes));
        if bytes > furthest {
            furthest = bytes;
            progressed = Instant::now();
        }
        let missing: Vec<&ArchiveHolder> = controls.iter().filter(|control| !control.is_whole).collect();
        let is_enough = 2 * missing.len() < controls.len();
        let is_stalled = progressed.elapsed() > REPLICATION_STALL_MAX;
        let why = |control: &&ArchiveHolder| {
            let why = control.error.as_deref().unwrap_or("the transfer has stalled; see its log");
            format!("control node {} does not have {name}: {why}", control.node)
        };
        if is_enough && (is_stalled || missing.iter().all(|control| control.error.is_some())) {
            return Ok(missing.iter().map(why).collect());
        }
        if is_stalled {
            let missing = missing.iter().map(why).collect::<Vec<_>>().join("; ");
            let message = format!("a majority of the control nodes must have the archive, but {missing}");
            let hint = "Start any control nodes that are down, check their free disk space, and run the command again";
            return Err(Refusal::new(code::RELEASE_UNAVAILABLE, message, hint).into());
        }
        let share = bytes as f64 / (local.archive.bytes as f64 * controls.len() as f64);
        progress.progress(share, &format!("copying {name} to the other control nodes"));
        thread::sleep(REPLICATION_POLL_INTERVAL);
    }
}
