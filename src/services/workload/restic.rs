//! Runs restic commands against one repository. This module knows nothing about a workload's data.
//!
//! - `process`: runs the program once, with limits
//! - `progress`: detects a long run that has stalled
//! - `retries`: repeats a run after fixing the cause of its failure
//! - `cache`: removes corrupt files from restic's cache
//! - `causes`: classifies failures
//! - `integrity`: the commands that verify and repair a repository
//! - `output`: parses restic's output
//! - `tags`: the metadata stored in a snapshot's tags

mod cache;
mod causes;
mod integrity;
mod output;
mod process;
mod progress;
mod retries;
mod tags;

use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
    fs::DirBuilder,
    io,
    os::unix::{ffi::OsStrExt as _, fs::DirBuilderExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use postroad_actors::ports::backup::{Repository, Snapshot};
use postroad_cluster::{
    id::Name,
    workload::backup::{BackupCause, BackupError, BackupResult, MadeBackup, is_snapshot_id, location},
};
use postroad_core::time::WallTime;
use postroad_trust::SecretValue;
use tokio::{process::Command, task::spawn_blocking};

pub(super) use self::{
    causes::failure,
    output::Contents,
    process::{ScratchLock, WorkKind},
    tags::Tags,
};
use self::{
    causes::{Outcome, RunResult},
    output::Release,
};
pub use self::{
    integrity::{index_rebuild_arguments, suggests_damaged_index},
    output::parse_snapshots,
};

/// The subdirectory of the data directory for restic's cache and temporary files.
const DIRECTORY: &str = "restic";

/// The oldest supported version, as in Ubuntu 22.04. Earlier ones may omit a backup's summary or hide restore errors.
const OLDEST: Release = Release(0, 12, 1);

/// The first version that can restore sparse files without filling their holes.
const SPARSE_RESTORE_SINCE: Release = Release(0, 15, 0);

/// The first version that can exclude an extended attribute from a restore.
const EXCLUDES_ATTRIBUTES: Release = Release(0, 18, 0);

/// The tag of the snapshots that count as backups.
const TAG: &str = "postroad";
const WARM_UP_TAG: &str = "postroad-warm-up";

/// The timestamp of warm-up snapshots, which only upload data in advance. It is earlier than any backup, so restic's
/// `latest` skips a leftover warm-up.
const WARM_UP_TIME: WallTime = WallTime(0).after(Duration::from_hours(24));

/// The maximum number of snapshots removed in one night, which limits the length of the command line.
const FORGOTTEN_MAX: usize = 1_000;

/// The host name of the snapshots in the cluster's own repository.
const CLUSTER: &str = "cluster";

/// The environment variables that restic inherits from the node.
const INHERITED_VARIABLES: [&str; 8] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_DIR", "SSL_CERT_FILE", "http_proxy", "https_proxy", "no_proxy"];

/// The restic program on this host, with the settings needed to open one repository.
#[derive(Clone)]
pub(super) struct Restic {
    /// The node's data directory.
    node: PathBuf,
    release: Release,
    repository: String,
    /// The value used as the snapshots' host name, so that they form one series regardless of which host makes them.
    host: String,
    password: SecretValue,
    variables: BTreeMap<String, String>,
    scratch_lock: Option<ScratchLock>,
}

/// One restic invocation.
struct Call<'a> {
    words: Vec<OsString>,
    work_kind: WorkKind,
    /// The working directory. Temporary files go into its parent, because the node's disk may be too small.
    directory: Option<&'a Path>,
    input: &'a [u8],
}

impl Call<'_> {
    fn new(work_kind: WorkKind, words: &[&str]) -> Self {
        Self { words: words.iter().map(OsString::from).collect(), work_kind, directory: None, input: &[] }
    }

    fn with(mut self, word: impl Into<OsString>) -> Self {
        self.words.push(word.into());
        self
    }
}

/// Validates the control plane's settings, because restic can read files and run programs with the node's privileges.
fn checked_variables(repository: &Repository) -> Result<BTreeMap<String, String>, BackupError> {
    let refuse = |what: &str| failure(BackupCause::Other, what, "Set the location again with postroad backups set");
    location::check(&repository.location).map_err(|refusal| refuse(&refusal.message))?;
    // Discard the parser's error, which could reveal a value.
    let variables: BTreeMap<String, String> = serde_json::from_slice(repository.variables.expose())
        .map_err(|_| refuse("the backup environment variables are unreadable"))?;
    if variables.keys().any(|name| !location::VARIABLES.contains(&name.as_str())) {
        return Err(refuse("the backup settings include a variable that this host does not pass to restic"));
    }
    Ok(variables)
}

fn checked_id(snapshot: &str) -> Result<&str, BackupError> {
    if is_snapshot_id(snapshot) {
        return Ok(snapshot);
    }
    Err(failure(BackupCause::Other, "invalid backup id", "Choose another restore point from the list"))
}

/// The node's `PATH` without relative entries, which would resolve to a workload's files.
fn search_path() -> OsString {
    let path = env::var_os("PATH").unwrap_or_default();
    let absolute = env::join_paths(env::split_paths(&path).filter(|directory| directory.is_absolute()));
    absolute.ok().filter(|path| !path.is_empty()).unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into())
}

/// Adds a REST server's credentials to the repository URL, because restic before 0.16.1 has no variables for them.
#[must_use]
pub fn repository_with_login(repository: &str, variables: &BTreeMap<String, String>) -> String {
    if repository.starts_with("rest:")
        && let Some(user) = variables.get("RESTIC_REST_USERNAME")
        && let Some((scheme, rest)) = repository.split_once("://")
    {
        let password = variables.get("RESTIC_REST_PASSWORD").map_or("", String::as_str);
        return format!("{scheme}://{}:{}@{rest}", escaped(user), escaped(password));
    }
    repository.to_owned()
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn not_started(error: &io::Error) -> BackupError {
    if error.kind() == io::ErrorKind::NotFound {
        let advice = "Install the restic package on that host, or run postroad setup again";
        return failure(BackupCause::NoRestic, "restic is not installed on this host", advice);
    }
    let advice = "Check that the node's user can run restic version";
    failure(BackupCause::NoRestic, &format!("could not run restic: {error}"), advice)
}

impl Restic {
    /// Locates restic. This happens on every use, so that restic can be installed while the node is running.
    pub(super) async fn find(node: &Path, repository: &Repository) -> Result<Self, BackupError> {
        let restic = Self {
            node: node.to_owned(),
            release: OLDEST,
            repository: location::repository(&repository.location, repository.workload.as_ref()),
            host: repository.workload.as_ref().map_or(CLUSTER, Name::as_str).to_owned(),
            password: repository.password.clone(),
            variables: checked_variables(repository)?,
            scratch_lock: None,
        };
        let temporary = node.join(DIRECTORY).join("tmp");
        let created = spawn_blocking(move || DirBuilder::new().recursive(true).mode(0o700).create(temporary)).await;
        created.map_err(io::Error::other).flatten().map_err(|error| {
            let what = format!("could not create restic's directory in {}: {error}", node.display());
            failure(BackupCause::Other, &what, "Check that disk")
        })?;

        let mut release = None;
        let call = Call::new(WorkKind::Brief, &["version"]);
        restic.run(&call, |line: &[u8]| release = release.or(Release::parse(line))).await?;
        let advice = format!("Install restic {OLDEST} or later: https://github.com/restic/restic/releases");
        match release {
            Some(release) if release >= OLDEST => Ok(Self { release, ..restic }),
            Some(release) => Err(failure(
                BackupCause::NoRestic,
                &format!("this host has restic {release}, which is too old"),
                &advice,
            )),
            None => Err(failure(BackupCause::NoRestic, "restic on this host did not report its version", &advice)),
        }
    }

    /// Holds this scratch directory lock for as long as a restic process is alive, which may be longer than its call.
    pub(super) fn with_lock(self, scratch_lock: ScratchLock) -> Self {
        Self { scratch_lock: Some(scratch_lock), ..self }
    }

    /// Returns the same settings for a repository at another path.
    pub(super) fn at(&self, repository: String) -> Self {
        Self { repository, ..self.clone() }
    }

    pub(super) fn supports_sparse_restore(&self) -> bool {
        self.release >= SPARSE_RESTORE_SINCE
    }

    fn command(&self, call: &Call<'_>) -> Command {
        let own = self.node.join(DIRECTORY);
        let mut command = Command::new("restic");
        command.args(&call.words).current_dir(call.directory.unwrap_or(&own)).env_clear();
        for name in INHERITED_VARIABLES {
            if let Some(value) = env::var_os(name) {
                command.env(name, value);
            }
        }
        command.envs(&self.variables);
        // A separate home directory prevents restic from finding the credentials of the node's user.
        command.env("PATH", search_path()).env("TZ", "UTC").env("HOME", &own);
        let temporary = call.directory.and_then(Path::parent).map_or_else(|| own.join("tmp"), Path::to_owned);
        command.env("RESTIC_CACHE_DIR", own.join(cache::DIRECTORY)).env("TMPDIR", temporary);
        command.env("RESTIC_REPOSITORY", repository_with_login(&self.repository, &self.variables));
        command.env("RESTIC_PASSWORD", OsStr::from_bytes(self.password.expose()));
        command
    }

    async fn run(&self, call: &Call<'_>, on_line: impl FnMut(&[u8]) + Send) -> Result<RunResult, BackupError> {
        let running = process::run(self.command(call), call.input, call.work_kind, self.scratch_lock.clone(), on_line);
        Box::pin(running).await.map_err(|error| not_started(&error))
    }

    fn secrets(&self) -> Vec<String> {
        let mut secrets = vec![String::from_utf8_lossy(self.password.expose()).into_owned()];
        for value in self.variables.values() {
            secrets.extend([value.clone(), escaped(value)]);
        }
        secrets
    }

    fn explain(&self, ended: &RunResult) -> BackupError {
        causes::explain(ended, &self.node, self.secrets())
    }

    fn require_success(&self, ended: &RunResult) -> Result<(), BackupError> {
        if ended.has_succeeded() { Ok(()) } else { Err(self.explain(ended)) }
    }

    async fn run_and_read(&self, call: Call<'_>) -> Result<Vec<u8>, BackupError> {
        let (ended, response) = self.run_past_stale_locks(&call).await?;
        self.require_success(&ended)?;
        Ok(response)
    }

    /// Opens the repository and takes a lock, which shows that a backup could write to it.
    pub(super) async fn check(&self) -> Result<(), BackupError> {
        self.run_and_read(Call::new(WorkKind::Brief, &["cat", "config"])).await.map(drop)
    }

    pub(super) async fn init(&self) -> Result<(), BackupError> {
        self.run_and_read(Call::new(WorkKind::Brief, &["init"])).await.map(drop)
    }

    fn backup_call<'a>(&self, tag: &str, taken: WallTime, work_kind: WorkKind) -> Call<'a> {
        Call::new(work_kind, &["backup", "--json", "--quiet"])
            .with(format!("--host={}", self.host))
            .with(format!("--tag={tag}"))
            .with(format!("--time={}", output::time_argument(taken)))
    }

    /// Backs up `paths`. Relative paths are stored as they are, without the `directory` prefix.
    pub(super) async fn back_up(
        &self,
        directory: &Path,
        paths: &[PathBuf],
        taken: WallTime,
        tags: &Tags,
        work_kind: WorkKind,
    ) -> BackupResult {
        let call = |options: &[&str]| {
            let mut call = Call { directory: Some(directory), ..self.backup_call(TAG, taken, work_kind) };
            call.words.extend(tags.arguments());
            call.words.extend(options.iter().map(OsString::from));
            call.words.extend(paths.iter().map(OsString::from));
            call
        };
        let (mut ended, mut backup) = self.store(&call(&["--"]), taken).await?;
        if !ended.has_succeeded() && ended.may_have_damaged_parent() {
            // Retry with `--force`, which ignores the previous snapshot. restic then reads every file, and uploads what
            // the repository is missing.
            (ended, backup) = self.store(&call(&["--force", "--"]), taken).await?;
        }
        self.require_success(&ended)?;
        backup.ok_or_else(output::unreadable)
    }

    /// Stores a snapshot that contains a single top-level file.
    pub(super) async fn back_up_bytes(&self, name: &str, bytes: &[u8], taken: WallTime, tags: &Tags) -> BackupResult {
        // Without `--force`, the oldest version would compare the input with the file in the previous snapshot.
        let mut call = self
            .backup_call(TAG, taken, WorkKind::Background)
            .with("--force")
            .with("--stdin")
            .with(format!("--stdin-filename={name}"));
        call.words.extend(tags.arguments());
        let (ended, backup) = self.store(&Call { input: bytes, ..call }, taken).await?;
        self.require_success(&ended)?;
        backup.ok_or_else(output::unreadable)
    }

    /// Runs a backup, and removes the resulting snapshot if it is missing some files.
    async fn store(&self, call: &Call<'_>, taken: WallTime) -> Result<(RunResult, Option<MadeBackup>), BackupError> {
        let (ended, response) = self.run_backup(call).await?;
        let backup = output::parse_backup(&response, taken);
        if ended.outcome == Outcome::INCOMPLETE
            && let Some(backup) = &backup
            && let Err(error) = self.forget(&backup.snapshot).await
        {
            let id = &backup.snapshot[..8];
            let what = format!("restic could not read every file, or remove the partial snapshot: {}", error.reason);
            return Err(failure(BackupCause::Data, &what, &format!("Remove it with restic forget {id}")));
        }
        Ok((ended, backup))
    }

    /// Uploads the contents of these absolute paths without keeping a snapshot. The data remains until the next prune.
    pub(super) async fn warm_up(&self, paths: &[PathBuf]) -> Result<(), BackupError> {
        let mut call = self.backup_call(WARM_UP_TAG, WARM_UP_TIME, WorkKind::Background).with("--");
        call.words.extend(paths.iter().map(OsString::from));
        let (ended, response) = self.run_past_stale_locks(&call).await?;
        // An incomplete snapshot is expected, because files appear and disappear during the upload.
        if ended.outcome != Outcome::INCOMPLETE {
            self.require_success(&ended)?;
        }
        if let Some(backup) = output::parse_backup(&response, WARM_UP_TIME)
            && let Err(error) = self.forget(&backup.snapshot).await
        {
            tracing::debug!(reason = error.reason, "a warm-up snapshot remains until old backups are removed");
        }
        Ok(())
    }

    pub(super) async fn forget(&self, snapshot: &str) -> Result<(), BackupError> {
        self.run_and_read(Call::new(WorkKind::Brief, &["forget", "--quiet", checked_id(snapshot)?])).await.map(drop)
    }

    /// Removes these snapshots and any leftovers from a warm-up.
    ///
    /// Pruning is a separate call. With `forget --prune`, some versions delete the data of a snapshot that they failed
    /// to remove, and that snapshot then remains listed.
    pub(super) async fn expire(&self, mut snapshots: Vec<String>) -> Result<(), BackupError> {
        snapshots.extend(self.snapshots_with(WARM_UP_TAG).await?.into_iter().map(|warm_up| warm_up.id));
        if snapshots.is_empty() {
            return Ok(());
        }
        let mut call = Call::new(WorkKind::Background, &["forget", "--quiet", "--cleanup-cache"]);
        for snapshot in snapshots.iter().take(FORGOTTEN_MAX) {
            call = call.with(checked_id(snapshot)?);
        }
        self.run_and_read(call).await?;
        self.run_and_read(Call::new(WorkKind::Background, &["prune", "--quiet"])).await.map(drop)
    }

    /// Lists the backups, oldest first.
    pub(super) async fn snapshots(&self) -> Result<Vec<Snapshot>, BackupError> {
        self.snapshots_with(TAG).await
    }

    /// Lists the snapshots with this tag. Read-only calls take no lock, so they work on a locked or read-only
    /// repository. A concurrent prune can make one fail but cannot corrupt its result, because restic verifies all
    /// hashes.
    async fn snapshots_with(&self, tag: &str) -> Result<Vec<Snapshot>, BackupError> {
        let call = Call::new(WorkKind::Brief, &["snapshots", "--json", "--no-lock"]);
        let response =
            self.run_and_read(call.with(format!("--host={}", self.host)).with(format!("--tag={tag}"))).await?;
        parse_snapshots(&response).ok_or_else(output::unreadable)
    }

    /// Lists a snapshot's files, and rejects the snapshot if it is not safe to restore.
    pub(super) async fn contents(&self, snapshot: &str) -> Result<Contents, BackupError> {
        let call = Call::new(WorkKind::Awaited, &["ls", "--json", "--no-lock", checked_id(snapshot)?]);
        let (ended, mut listing) = self.run_listing(&call).await?;
        self.require_readable(&ended)?;
        if let Some(id) = listing.ambiguous_snapshot() {
            let call = Call::new(WorkKind::Awaited, &["ls", "--quiet", "--no-lock", id]);
            let ended = self.run(&call, |line: &[u8]| listing.add_plain(line)).await?;
            self.require_readable(&ended)?;
        }
        listing.finish()
    }

    /// Calls `visit` with the path and size of everything in a snapshot except directories.
    pub(super) async fn list_files(
        &self,
        snapshot: &Contents,
        mut visit: impl FnMut(&str, u64) + Send,
    ) -> Result<(), BackupError> {
        let call = Call::new(WorkKind::Awaited, &["ls", "--json", "--no-lock", &snapshot.id]);
        let visit_line = |line: &[u8]| {
            if let Some((path, bytes)) = output::parse_file(line) {
                visit(&path, bytes);
            }
        };
        let ended = self.run(&call, visit_line).await?;
        self.require_readable(&ended)
    }

    /// Reads the first `bytes_max` bytes of a file in a snapshot.
    pub(super) async fn read(&self, snapshot: &Contents, path: &str, bytes_max: usize) -> Result<Vec<u8>, BackupError> {
        let call = Call::new(WorkKind::Brief, &["dump", "--quiet", "--no-lock", &snapshot.id, path]);
        let mut bytes = Vec::new();
        let keep_first = |line: &[u8]| {
            let capacity = bytes_max - bytes.len();
            bytes.extend_from_slice(&line[..line.len().min(capacity)]);
        };
        let ended = self.run(&call, keep_first).await?;
        self.require_readable(&ended)?;
        Ok(bytes)
    }

    /// Restores all files of a snapshot into an empty directory.
    pub(super) async fn restore(&self, snapshot: &Contents, target: &Path) -> Result<(), BackupError> {
        let mut call = Call::new(WorkKind::Awaited, &["restore", "--quiet", "--no-lock", &snapshot.id]);
        if self.supports_sparse_restore() {
            call = call.with("--sparse");
        }
        // Otherwise restic would try to remove the SELinux label of each new file, which the kernel does not allow.
        if self.release >= EXCLUDES_ATTRIBUTES {
            call = call.with("--exclude-xattr=security.selinux");
        }
        call = call.with("--target").with(target);
        let ended = self.run_restore(&call).await?;
        self.require_readable(&ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repository(location: &str, variables: &str) -> Repository {
        Repository {
            location: location.to_owned(),
            workload: None,
            variables: SecretValue::new(variables.as_bytes().to_vec()),
            password: SecretValue::new(b"the password".to_vec()),
            cluster: None,
        }
    }

    #[test]
    fn rejects_locations_and_variables_that_could_run_commands() {
        assert_eq!(checked_variables(&repository("b2:bucket", r#"{"B2_ACCOUNT_ID":"me"}"#)).unwrap().len(), 1);
        for (location, variables) in [
            ("sftp:host:/backups", "{}"),
            ("/mnt/backups", r#"{"RESTIC_PASSWORD_COMMAND":"hunter2"}"#),
            ("/mnt/backups", r#""hunter2""#),
        ] {
            let error = checked_variables(&repository(location, variables)).unwrap_err();
            assert!(!error.reason.contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn passes_secrets_to_restic_only_through_the_environment() {
        let login = r#"{"RESTIC_REST_USERNAME":"me","RESTIC_REST_PASSWORD":"a/b@c"}"#;
        let repository = repository("rest:https://backups.example.org", login);
        let restic = Restic {
            node: PathBuf::from("/var/lib/postroad"),
            release: OLDEST,
            repository: location::repository(&repository.location, None),
            host: CLUSTER.to_owned(),
            variables: checked_variables(&repository).unwrap(),
            password: repository.password,
            scratch_lock: None,
        };
        let command = restic.command(&restic.backup_call(TAG, WallTime(1_767_323_045_678), WorkKind::Awaited));
        let words: Vec<&str> = command.as_std().get_args().filter_map(OsStr::to_str).collect();
        assert_eq!(words[3..], ["--host=cluster", "--tag=postroad", "--time=2026-01-02 03:04:05.678"]);
        let variable = |requested: &str| command.as_std().get_envs().find(|(name, _)| *name == requested)?.1?.to_str();
        assert_eq!(variable("RESTIC_REPOSITORY"), Some("rest:https://me:a%2Fb%40c@backups.example.org/cluster"));
        assert_eq!(variable("RESTIC_PASSWORD"), Some("the password"));
    }
}
