//! Implements the node's port to workload data on this host. It locates the data's *roots* (volumes and host paths),
//! and checks that the copier, which replicates them to a standby, can copy them safely.
//!
//! - `fitness`: the paths and file systems that are rejected
//! - `users`: the containers that use the data
//! - `sqlite`: databases whose journal is outside the data
//! - `volatile`: databases that keep data only across a clean shutdown
//! - `rights`: the user that the copier acts as
//! - `measure`: estimates the cost of a copy
//! - `scratch`: the temporary files of backups and restores
//! - `staging`: chooses a disk with enough space for those files
//! - `overflow`: stores the copier's packs on another disk
//! - `directory`: restores into a separate directory
//! - `isolation`: keeps the files in that directory from leading back to the live data
//! - `layout`: the paths of the roots in such a directory, and in a staging copy
//! - `backups`: the port to restic

mod backups;
mod directory;
mod fitness;
mod isolation;
mod layout;
mod measure;
mod overflow;
mod rights;
mod scratch;
pub(super) mod sqlite;
mod staging;
mod users;
mod volatile;

use std::{
    env::consts::ARCH,
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use postroad_actors::ports::{
    backup::BackupStore,
    data::{DataHost, DataPurpose, DataRequest, OpenData, Pending, Stage},
    engine::EngineError,
    original::{Measure, Measured},
};
use postroad_cluster::{
    id::Name,
    workload::{
        archivist::view::{RestoreSpace, StrayLink},
        data::DataRoot,
        record::ProgramSpec,
    },
};
use postroad_copier::{Error, files::Files, ports::Threads};
use postroad_host::system::files::{ConfinedFiles, FileUser, SystemFiles, SystemThreads};
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use self::{overflow::OverflowFiles, scratch::Scratches, staging::Disks};
use super::docker::{
    engine::SystemEngine,
    mounts::{storage, users::Access, volume::Volume},
};

/// The subdirectory of the data directory that holds the copier's directory for each workload.
const DIRECTORY: &str = "copies";

/// Two placeholders in that directory: a path that never exists, and a directory that is always empty. Neither is a
/// valid workload name.
const MISSING_PLACEHOLDER: &str = ".nowhere";
const EMPTY: &str = ".empty";

/// The timeout for locating the data. Engine calls time out sooner, but accessing a network share may hang forever.
const OPEN_MAX: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub(super) struct SystemData {
    /// The node's data directory.
    node: PathBuf,
    /// The host's `workload.run` setting. A host that has disabled it still keeps its records.
    is_host: bool,
    /// The host's `workload.users`.
    pub(super) allowed_users: Option<Vec<String>>,
    pub(super) engine: Option<SystemEngine>,
    scratches: Scratches,
    /// Held while restic creates a repository, because two concurrent attempts would corrupt it.
    creating_repository: Arc<Mutex<()>>,
}

/// A root and its location on this host.
#[derive(Clone)]
struct LocatedRoot {
    root: DataRoot,
    /// The path with all symbolic links resolved.
    path: PathBuf,
    refusal: Option<String>,
}

impl LocatedRoot {
    /// Pairs roots with paths other than their real locations.
    fn at(roots: Vec<DataRoot>, paths: Vec<PathBuf>) -> Vec<Self> {
        roots.into_iter().zip(paths).map(|(root, path)| Self { root, path, refusal: None }).collect()
    }
}

/// Data that has passed the checks for its purpose.
struct CheckedData {
    all: Vec<LocatedRoot>,
    user: Option<FileUser>,
    platform: String,
}

fn reject_unsuitable(all: &[LocatedRoot]) -> Result<(), Error> {
    all.iter().find_map(|found| found.refusal.clone()).map(Error::Unsound).map_or(Ok(()), Err)
}

fn engine_failed(error: EngineError) -> Error {
    Error::Failed(error.message)
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Error> {
    let done = spawn_blocking(work).await.map_err(io::Error::other);
    done.flatten().map_err(|error| Error::Failed(format!("could not open the data: {error}")))
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| Error::Failed("locating the data timed out after a minute. Check the host's disks".to_owned());
    timeout(OPEN_MAX, work).await.map_err(late)?
}

/// Creates a directory and its parents, and syncs them so that they survive a power failure.
fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    if path.exists() {
        return Ok(());
    }
    make_directory(parent, mode)?;
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    // Set the mode explicitly, because the node's umask would lock out a replica's user.
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    File::open(parent)?.sync_all()
}

/// Creates a root's parent directory, as the user that the copier uses for that root.
fn make_parent(path: &Path, user: Option<&FileUser>) -> io::Result<()> {
    let Some(user) = user else { return make_directory(path, 0o755) };
    user.act(|| make_directory(path, 0o755)).map_err(|error| {
        let advice = "Create the directory on this host, and make that user its owner";
        io::Error::other(format!("user {} cannot create {}: {error}. {advice}", user.user, path.display()))
    })
}

impl SystemData {
    pub(super) fn new(node: &Path, is_host: bool) -> Self {
        let node = node.canonicalize().unwrap_or_else(|_| node.to_owned());
        Self {
            scratches: Scratches::new(&node),
            node,
            is_host,
            allowed_users: None,
            engine: None,
            creating_repository: Arc::default(),
        }
    }

    fn own_path(&self, name: &str) -> PathBuf {
        self.node.join(DIRECTORY).join(name)
    }

    fn engine(&self) -> Result<&SystemEngine, Error> {
        let advice = "this host has no container engine. Set engine under [workload] in its postroad.toml";
        self.engine.as_ref().ok_or_else(|| Error::Unsound(advice.to_owned()))
    }

    fn require_host(&self) -> Result<(), Error> {
        if self.is_host {
            return Ok(());
        }
        Err(Error::Unsound(
            "this host does not run workloads. Set run under [workload] in its postroad.toml".to_owned(),
        ))
    }

    /// The user that the copier acts as for this program's data, or `None` for the node's own user.
    async fn user_for(&self, program: &ProgramSpec) -> Result<Option<FileUser>, Error> {
        let Some(allowed) = self.allowed_users.clone() else { return Ok(None) };
        if program.workload_kind().needs_engine() {
            // The restriction does not apply to containers, provided that the host allows containers.
            self.engine()?;
            return Ok(None);
        }
        let settings = program.settings.clone();
        on_disk(move || Ok(rights::for_process(&settings, &allowed))).await?
    }

    /// Locates a root, and checks whether its location is suitable. Creates nothing.
    async fn find(&self, workload: &Name, root: &DataRoot) -> Result<LocatedRoot, Error> {
        self.require_host()?;
        let volume = match root {
            DataRoot::Volume(name) => self.engine()?.volume(name).await.map_err(engine_failed)?,
            DataRoot::Path(path) => Volume::Bound(path.into()),
        };
        let this = self.clone();
        let workload = workload.clone();
        let root = root.clone();
        on_disk(move || {
            let (path, refusal) = match volume {
                Volume::Missing => (this.own_path(MISSING_PLACEHOLDER), None),
                // This volume is only mounted while a container uses it, so it cannot be copied. The workload can still
                // run.
                Volume::Elsewhere(what) => (this.own_path(EMPTY), Some(fitness::move_elsewhere_message(&what))),
                Volume::Kept(path) => {
                    let path = fitness::resolve(&path)?;
                    let refusal = fitness::check_file_system(&path)?;
                    (path, refusal)
                }
                Volume::Bound(named) => {
                    let path = fitness::resolve(&named)?;
                    let refusal =
                        fitness::check_location(&path, &this.node, &workload).or(fitness::check_file_system(&path)?);
                    (path, refusal)
                }
            };
            Ok(LocatedRoot { refusal: refusal.map(|reason| format!("{root} {reason}")), root, path })
        })
        .await
    }

    async fn find_all(&self, workload: &Name, roots: &[DataRoot]) -> Result<Vec<LocatedRoot>, Error> {
        let mut all: Vec<LocatedRoot> = Vec::new();
        for root in roots {
            let mut found = self.find(workload, root).await?;
            let is_real = !found.path.starts_with(self.node.join(DIRECTORY));
            let overlaps =
                |other: &&LocatedRoot| other.path.starts_with(&found.path) || found.path.starts_with(&other.path);
            if let Some(other) = all.iter().find(overlaps)
                && is_real
                && found.refusal.is_none()
            {
                let other = &other.root;
                found.refusal =
                    Some(format!("{root} and {other} share files on this host. Mount them under a single name"));
            }
            all.push(found);
        }
        Ok(all)
    }

    async fn platform(&self, program: &ProgramSpec) -> Result<String, Error> {
        if program.workload_kind().needs_engine() {
            return Ok(format!("{ARCH} with {}", self.engine()?.user_mapping().await.map_err(engine_failed)?));
        }
        let settings = program.settings.clone();
        let (user, group) = on_disk(move || Ok(rights::process_ids(&settings))).await??;
        Ok(format!("{ARCH} with the user {user} and the group {group}"))
    }

    async fn files(
        &self,
        own: Option<PathBuf>,
        all: Vec<LocatedRoot>,
        user: Option<FileUser>,
    ) -> Result<Arc<dyn Files>, Error> {
        let empty = self.own_path(EMPTY);
        on_disk(move || {
            own.iter().try_for_each(|own| make_directory(own, 0o700))?;
            if all.iter().any(|found| found.path == empty) {
                make_directory(&empty, 0o700)?;
            }
            let roots = all.into_iter().map(|found| (found.root.to_string(), found.path)).collect();
            let files = SystemFiles::new(own, roots)?;
            Ok(match user {
                Some(user) => Arc::new(ConfinedFiles::new(files, user)) as Arc<dyn Files>,
                None => Arc::new(files),
            })
        })
        .await
    }

    /// Locates the data, rejects it if it is unsuitable for the purpose, and creates anything that the purpose
    /// requires.
    async fn check(
        &self,
        DataRequest { workload, roots, program, purpose }: DataRequest,
    ) -> Result<CheckedData, Error> {
        let mut all = self.find_all(&workload, &roots).await?;
        let mut platform = String::new();
        let user = if all.is_empty() { None } else { self.user_for(&program).await? };
        if purpose != DataPurpose::Inspect && !all.is_empty() {
            let needs_engine = program.workload_kind().needs_engine();
            if purpose != DataPurpose::Send && program.workload_kind().has_services() {
                self.engine()?.disable_leftover_restarts(&program).await.map_err(engine_failed)?;
            }
            // Backup containers often run permanently, so a reader must not block a copy, move or promotion. It does
            // block a discard, because the reader may be rescuing the files that would be deleted.
            let refused = if purpose == DataPurpose::Discard { Access::Reads } else { Access::Writes };
            let running = self.check_users(&workload, &mut all, &[], needs_engine, refused).await?;
            reject_unsuitable(&all)?;
            platform = self.platform(&program).await?;
            if let Some(container) = running
                && purpose != DataPurpose::Send
            {
                return Err(Error::Failed(format!("the container {container} is still running on this host's copy")));
            }
        }
        if purpose == DataPurpose::Receive {
            if roots.iter().any(|root| matches!(root, DataRoot::Volume(_))) {
                self.engine()?.provide_volumes(&roots, &program).await.map_err(engine_failed)?;
                all = self.find_all(&workload, &roots).await?;
                reject_unsuitable(&all)?;
            }
            // Fail if a volume was just pruned, because the copier would create a plain directory in its place.
            if let Some(found) = all.iter().find(|found| found.path == self.own_path(MISSING_PLACEHOLDER)) {
                return Err(Error::Failed(format!("{} was removed immediately after it was created", found.root)));
            }
            let above: Vec<PathBuf> = all.iter().filter_map(|found| found.path.parent().map(Path::to_owned)).collect();
            // Create this directory as private, because release 0.3.0 refuses to start if others can access it.
            let mounts = self.node.join(storage::DIRECTORY);
            if above.iter().any(|path| path.starts_with(&mounts)) {
                on_disk(move || make_directory(&mounts, 0o700)).await?;
            }
            let user = user.clone();
            on_disk(move || above.iter().try_for_each(|path| make_parent(path, user.as_ref()))).await?;
        }
        Ok(CheckedData { all, user, platform })
    }

    async fn open_now(&self, request: DataRequest) -> Result<OpenData, Error> {
        let own = self.own_path(request.workload.as_str());
        let workload = request.workload.clone();
        let CheckedData { all, user, platform } = self.check(request).await?;
        let is_confined = user.is_some();
        let new_volumes = self.paths_of_new_volumes(&workload, &all).await;
        let paths = all.iter().map(|found| found.path.clone()).collect();
        let disks = Disks { node: self.node.clone(), workload, paths };
        let files = self.files(Some(own.clone()), all, user).await?;
        Ok(OpenData { files: OverflowFiles::wrap(files, &own, disks, new_volumes), platform, is_confined })
    }

    async fn open_stage_now(&self, request: DataRequest) -> Result<Stage, Error> {
        let scratch = self.scratches.take(&request.workload).await;
        let roots = request.roots.clone();
        let paths: Vec<PathBuf> =
            layout::relative_paths(&roots)?.iter().map(|path| scratch.files().join(path)).collect();
        let above: Vec<PathBuf> = paths.iter().filter_map(|path| path.parent().map(Path::to_owned)).collect();
        let renewed = scratch.clone();
        let disks = self.disks(&request.workload, &roots).await;
        // This has no timeout, because an earlier staging copy may contain millions of files.
        on_disk(move || {
            renewed.clear()?;
            renewed.renew_in(disks.choose_for_data(scratch::DIRECTORY)?.as_deref())?;
            above.iter().try_for_each(|path| make_directory(path, 0o755))
        })
        .await?;
        with_timeout(async {
            let CheckedData { all, user, .. } = self.check(request).await?;
            let data = self.files(Some(scratch.path.join("sender")), all, user).await?;
            // Only the node can enter the staging directory, so access to it need not be confined.
            let stage = self.files(Some(scratch.path.join("receiver")), LocatedRoot::at(roots, paths), None).await?;
            Ok(Stage { data, stage })
        })
        .await
    }

    /// Deletes the scratch directories that an earlier process left behind. Nothing else would delete them if their
    /// workload has since been removed.
    fn clear_abandoned_scratches(&self) {
        for scratch in self.scratches.take_abandoned() {
            spawn_blocking(move || {
                if let Err(error) = scratch.clear() {
                    tracing::warn!(path = %scratch.path.display(), %error, "could not delete a scratch directory");
                }
            });
        }
    }

    fn list(&self) -> io::Result<Vec<Name>> {
        let entries = match fs::read_dir(self.node.join(DIRECTORY)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut workloads = Vec::new();
        for entry in entries {
            let entry = entry?;
            let Some(workload) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            // Merely inspecting a workload's data leaves an empty directory, which does not count.
            if entry.path().join("record").try_exists()? || entry.path().join("earlier").try_exists()? {
                workloads.push(workload);
            }
        }
        Ok(workloads)
    }
}

impl DataHost for SystemData {
    fn threads(&self) -> Arc<dyn Threads> {
        Arc::new(SystemThreads)
    }

    fn recorded(&self) -> Pending<Result<Vec<Name>, String>> {
        let this = self.clone();
        Box::pin(async move {
            // The node calls this method at startup.
            this.clear_abandoned_scratches();
            on_disk(move || this.list()).await.map_err(|error| error.to_string())
        })
    }

    fn open(&self, request: DataRequest) -> Pending<Result<OpenData, Error>> {
        let this = self.clone();
        Box::pin(async move { with_timeout(Box::pin(this.open_now(request))).await })
    }

    fn open_stage(&self, request: DataRequest) -> Pending<Result<Stage, Error>> {
        let this = self.clone();
        Box::pin(async move { Box::pin(this.open_stage_now(request)).await })
    }

    fn open_directory(&self, request: DataRequest, directory: String) -> Pending<Result<Arc<dyn Files>, Error>> {
        let this = self.clone();
        Box::pin(async move { with_timeout(this.open_directory_now(request, directory)).await })
    }

    fn isolate_directory(&self, request: DataRequest, directory: String) -> Pending<Result<(), Error>> {
        let this = self.clone();
        // This has no timeout, because the directory may contain millions of files.
        Box::pin(async move { this.isolate_directory_now(request, directory).await })
    }

    fn clear_scratch(&self, workload: Name) -> Pending<Result<(), Error>> {
        let scratches = self.scratches.clone();
        let own = self.own_path(workload.as_str());
        Box::pin(async move {
            let scratch = scratches.take(&workload).await;
            let path = scratch.path.clone();
            let clear = move || scratch.clear().and_then(|()| overflow::remove_if_empty(&own));
            let cleared = spawn_blocking(clear).await.map_err(io::Error::other);
            cleared.flatten().map_err(|error| Error::Failed(format!("could not delete {}: {error}", path.display())))
        })
    }

    fn restore_space(&self, request: DataRequest) -> Pending<Option<RestoreSpace>> {
        let this = self.clone();
        Box::pin(async move { this.measure_restore_space(request).await })
    }

    fn has_ample_space(&self, request: DataRequest) -> Pending<bool> {
        let this = self.clone();
        Box::pin(async move { this.fits_twice(request).await })
    }

    fn uncopied_journals(&self, request: DataRequest) -> Pending<Vec<StrayLink>> {
        let this = self.clone();
        Box::pin(async move { with_timeout(this.find_uncopied(request)).await.unwrap_or_default() })
    }

    fn journals(&self, paths: Vec<String>) -> Pending<Result<Vec<StrayLink>, String>> {
        let allowed = self.require_host();
        Box::pin(async move {
            let journal = |path: &String| sqlite::expected_journal(&DataRoot::of_path(path), Path::new(path));
            let finding = async {
                allowed?;
                on_disk(move || Ok(paths.iter().filter_map(journal).collect::<Vec<_>>())).await
            };
            with_timeout(finding).await.map_err(|error| error.to_string())
        })
    }

    fn check_restorable(&self, request: DataRequest) -> Pending<Result<(), Error>> {
        let this = self.clone();
        Box::pin(async move { with_timeout(this.reject_leftover_logs(&request)).await })
    }

    fn backups(&self) -> Option<Arc<dyn BackupStore>> {
        Some(Arc::new(self.clone()))
    }

    fn measure(&self, request: Measure) -> Pending<Result<Measured, String>> {
        let this = self.clone();
        Box::pin(async move { this.measure_now(request).await.map_err(|error| error.to_string()) })
    }
}
