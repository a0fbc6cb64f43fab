//! Measures the file systems of the node's directory, the engine's storage and the workloads' data.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use postroad_actors::ports::{
    data::Pending,
    disks::{DiskMeter, WatchedData},
    engine::EngineError,
};
use postroad_cluster::{
    disks::{DiskRole, DiskUsage},
    id::Name,
    workload::data::DataRoot,
};
use rustix::fs::statvfs;
use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, timeout_at},
};

use super::docker::{engine::SystemEngine, mounts::volume::Volume};

/// How long one measurement waits for the engine, and then for the disks. Both normally respond in milliseconds.
const RESPONSE_WAIT: Duration = Duration::from_secs(1);

/// How long the engine's response about a location is reused. Volumes rarely move, but they may be created at any time.
const LOCATION_TTL: Duration = Duration::from_mins(1);

#[derive(Clone, Debug)]
pub struct SystemDiskMeter {
    directory: PathBuf,
    engine: Option<SystemEngine>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The locations that the engine has reported. They stay in use while the engine is down.
    locations: BTreeMap<Stored, Location>,
    probes: BTreeMap<PathBuf, Probe>,
}

/// Something whose location only the engine knows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stored {
    ImagesAndContainers,
    Volume(String),
}

#[derive(Debug)]
struct Location {
    paths: Vec<PathBuf>,
    expires: Instant,
}

struct WatchedPath {
    path: PathBuf,
    role: DiskRole,
    workload: Option<Name>,
}

/// The measurements of one path. At most one runs at a time, so a hanging disk occupies only one thread.
#[derive(Debug, Default)]
struct Probe {
    running: Option<JoinHandle<io::Result<FileSystem>>>,
    last: Option<io::Result<FileSystem>>,
}

#[derive(Debug)]
struct FileSystem {
    /// The device and its number of blocks. Directories on one device differ in size if they have quotas.
    id: (u64, u64),
    usage: DiskUsage,
}

fn measure_path(path: &Path) -> io::Result<FileSystem> {
    let device = fs::metadata(path)?.dev();
    let found = statvfs(path)?;
    let usable_blocks = found.f_blocks.saturating_sub(found.f_bfree).saturating_add(found.f_bavail);
    let usage = DiskUsage {
        total_bytes: usable_blocks.saturating_mul(found.f_frsize),
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        total_inodes: found.f_files,
        free_inodes: found.f_favail,
        ..DiskUsage::default()
    };
    Ok(FileSystem { id: (device, found.f_blocks), usage })
}

impl Probe {
    fn start(&mut self, measure: impl FnOnce() -> io::Result<FileSystem> + Send + 'static) {
        if self.running.as_ref().is_none_or(JoinHandle::is_finished) {
            self.running = Some(spawn_blocking(measure));
        } else {
            // The previous measurement is still running after a whole interval. Load alone cannot make it that slow, so
            // report the file system as hung.
            self.last = Some(Err(io::Error::new(io::ErrorKind::TimedOut, "the file system does not respond")));
        }
    }

    async fn finish(&mut self, deadline: Instant) {
        let Some(running) = &mut self.running else { return };
        if let Ok(measured) = timeout_at(deadline, running).await {
            self.last = Some(measured.map_err(io::Error::other).flatten());
            self.running = None;
        }
    }
}

async fn ask_engine(engine: &SystemEngine, stored: &Stored) -> Result<Vec<PathBuf>, EngineError> {
    match stored {
        Stored::ImagesAndContainers => engine.storage_directories().await,
        Stored::Volume(name) => match engine.volume(name).await? {
            Volume::Kept(path) | Volume::Bound(path) => Ok(vec![path]),
            Volume::Missing | Volume::Elsewhere(_) => Ok(Vec::new()),
        },
    }
}

impl SystemDiskMeter {
    /// `directory` is the node's data directory.
    #[must_use]
    pub fn new(directory: &Path, engine: Option<SystemEngine>) -> Self {
        let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
        Self { directory, engine, state: Arc::default() }
    }

    async fn locate(&self, state: &mut State, data: WatchedData) -> Vec<WatchedPath> {
        let mut watched = vec![WatchedPath { path: self.directory.clone(), role: DiskRole::Node, workload: None }];
        let mut in_engine = vec![(Stored::ImagesAndContainers, DiskRole::Engine, None)];
        for (workload, root) in data {
            let workload = Some(workload);
            match root {
                DataRoot::Path(path) => watched.push(WatchedPath { path: path.into(), role: DiskRole::Data, workload }),
                DataRoot::Volume(name) => in_engine.push((Stored::Volume(name), DiskRole::Data, workload)),
            }
        }
        let Some(engine) = &self.engine else { return watched };
        state.locations.retain(|known, _| in_engine.iter().any(|(stored, ..)| stored == known));
        let deadline = Instant::now() + RESPONSE_WAIT;
        let mut is_engine_up = true;
        for (stored, role, workload) in in_engine {
            let now = Instant::now();
            if is_engine_up && state.locations.get(&stored).is_none_or(|known| known.expires <= now) {
                // Only log errors here, because engine failures are already reported as a separate problem.
                match timeout_at(deadline, ask_engine(engine, &stored)).await {
                    Ok(Ok(paths)) => {
                        state.locations.insert(stored.clone(), Location { paths, expires: now + LOCATION_TTL });
                    }
                    Ok(Err(error)) => tracing::debug!(?stored, reason = error.message, "cannot locate a disk"),
                    Err(_) => is_engine_up = false,
                }
            }
            for path in state.locations.get(&stored).into_iter().flat_map(|known| &known.paths) {
                watched.push(WatchedPath { path: path.clone(), role, workload: workload.clone() });
            }
        }
        watched
    }

    async fn measure_all(self, data: WatchedData) -> Vec<DiskUsage> {
        let mut state = self.state.lock().await;
        let watched = self.locate(&mut state, data).await;
        state.probes.retain(|path, _| watched.iter().any(|watched| watched.path == *path));
        for WatchedPath { path, .. } in &watched {
            state.probes.entry(path.clone()).or_default();
        }
        for (path, probe) in &mut state.probes {
            let path = path.clone();
            probe.start(move || measure_path(&path));
        }
        let deadline = Instant::now() + RESPONSE_WAIT;
        for probe in state.probes.values_mut() {
            probe.finish(deadline).await;
        }
        group_by_file_system(watched, &state.probes)
    }
}

fn group_by_file_system(watched: Vec<WatchedPath>, probes: &BTreeMap<PathBuf, Probe>) -> Vec<DiskUsage> {
    let mut disks: Vec<DiskUsage> = Vec::new();
    let mut positions = BTreeMap::new();
    for WatchedPath { path, role, workload } in watched {
        let Some(measured) = probes.get(&path).and_then(|probe| probe.last.as_ref()) else { continue };
        let (position, usage) = match measured {
            Ok(found) => (*positions.entry(found.id).or_insert(disks.len()), found.usage.clone()),
            Err(error) if role != DiskRole::Node && is_inaccessible(error) => continue,
            Err(error) => (disks.len(), DiskUsage { error: Some(error.to_string()), ..DiskUsage::default() }),
        };
        if position == disks.len() {
            disks.push(DiskUsage { path: path.display().to_string(), ..usage });
        }
        disks[position].roles.insert(role);
        disks[position].workloads.extend(workload);
    }
    disks
}

/// Whether the error is expected, and does not indicate a disk problem. A standby may not have the path yet, and a node
/// without root privileges cannot enter the engine's directories.
fn is_inaccessible(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::PermissionDenied)
}

impl DiskMeter for SystemDiskMeter {
    fn measure(&self, data: WatchedData) -> Pending<Vec<DiskUsage>> {
        Box::pin(self.clone().measure_all(data))
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::mpsc};

    use super::*;

    #[tokio::test]
    async fn paths_on_one_file_system_are_one_disk_and_only_a_missing_node_directory_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("node");
        fs::create_dir(&directory).unwrap();
        let shop: Name = "shop".parse().unwrap();
        let data = WatchedData::from([
            (shop.clone(), DataRoot::Path(root.path().display().to_string())),
            ("blog".parse().unwrap(), DataRoot::Path(root.path().join("missing").display().to_string())),
        ]);
        let meter = SystemDiskMeter::new(&directory, None);
        let disks = meter.measure(data.clone()).await;
        assert_eq!(disks.len(), 1, "{disks:?}");
        assert_eq!(disks[0].roles, BTreeSet::from([DiskRole::Node, DiskRole::Data]));
        assert_eq!(disks[0].workloads, BTreeSet::from([shop]));
        assert!((1..=disks[0].total_bytes).contains(&disks[0].free_bytes), "{disks:?}");

        for exists in [false, true] {
            if exists { fs::create_dir(&directory) } else { fs::remove_dir(&directory) }.unwrap();
            let disks = meter.measure(data.clone()).await;
            assert_eq!(disks[0].error.is_none(), exists, "{disks:?}");
        }
    }

    #[tokio::test]
    async fn hanging_disk_occupies_one_thread_and_is_an_error_from_the_second_measurement() {
        let (release, released) = mpsc::channel::<()>();
        let mut probe = Probe::default();
        probe.start(move || {
            let _ = released.recv();
            measure_path(Path::new("/"))
        });
        probe.finish(Instant::now()).await;
        assert!(probe.last.is_none());
        probe.start(|| panic!("the first measurement is still running"));
        probe.finish(Instant::now()).await;
        assert!(matches!(&probe.last, Some(Err(error)) if error.kind() == io::ErrorKind::TimedOut), "{probe:?}");
        drop(release);
        probe.finish(Instant::now() + Duration::from_secs(20)).await;
        assert!(matches!(probe.last, Some(Ok(_))), "{probe:?}");
    }
}
