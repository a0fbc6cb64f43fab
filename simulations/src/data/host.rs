//! The data port for one run of a node's process, and the freezes that the host's keepers perform.

use std::{fmt, future::ready, io, sync::Arc, time::Duration};

use postroad_actors::ports::{
    backup::BackupStore,
    data::{DataHost, DataPurpose, DataRequest, OpenData, Stage},
};
use postroad_cluster::{
    id::Name,
    workload::{data::DataRoot, record::ProgramSpec},
};
use postroad_copier::{
    Error,
    files::{Files, Kind},
    ports::{Freezer, Pending, Threads},
};
use postroad_core::time::Clock as _;
use rand::RngExt as _;
use tokio::time::{Instant, sleep};

use super::{SimData, disk::Disk, files::SimFiles, truth::Freeze};
use crate::{clock::SimClock, network::Host};

/// The prefix of the copier's own directory.
const OWN: &str = "own ";

/// How long an order takes to reach a keeper.
const ORDER_DURATION: Duration = Duration::from_millis(2);

/// The hosts' container engines, as far as backups use them.
pub(crate) trait ImageStore: fmt::Debug + Send + Sync {
    /// Returns the digests of a program's images that the host has and no registry does.
    fn export(&self, host: Host, program: &ProgramSpec) -> Vec<String>;

    fn import(&self, host: Host, digests: Vec<String>);
}

/// The data port of one node process. Every call fails once that process has exited.
#[derive(Clone, Debug)]
pub struct SimDataHost {
    pub(super) data: SimData,
    pub(super) host: Host,
    pub(super) clock: SimClock,
    pub(super) run: u64,
    /// Where backups get their images from, and restores put them.
    pub(crate) images: Option<Arc<dyn ImageStore>>,
}

pub(super) fn root_name(root: &DataRoot) -> String {
    root.to_string()
}

pub(super) fn root_names(wanted: &DataRequest) -> Vec<String> {
    wanted.roots.iter().map(root_name).collect()
}

/// Returns the roots' names on disk when they are inside `directory`. For the live data, `directory` is empty.
pub(super) fn places(directory: &str, roots: &[String]) -> Vec<String> {
    roots.iter().map(|root| format!("{directory}{root}")).collect()
}

pub(super) fn own_directory(workload: &Name) -> String {
    format!("{OWN}{workload}")
}

/// A part of a workload's scratch directory.
pub(super) fn scratch(workload: &Name, part: &str) -> String {
    format!("scratch {workload} {part}")
}

impl SimDataHost {
    /// Returns the files of the workload that the simulation tracks.
    #[must_use]
    pub fn files(&self) -> Arc<dyn Files> {
        self.files_in("")
    }

    /// Returns the same roots inside `directory`.
    pub(super) fn files_in(&self, directory: &str) -> Arc<dyn Files> {
        let workload = self.data.truth().workload.clone().expect("the simulation has data");
        let roots = self.data.truth().roots.clone();
        self.files_of(own_directory(&workload), directory, roots)
    }

    pub(super) fn files_of(&self, own: String, directory: &str, roots: Vec<String>) -> Arc<dyn Files> {
        self.make_directory(&own);
        Arc::new(SimFiles { host: self.clone(), places: places(directory, &roots), roots, own })
    }

    pub(super) fn remove_scratch(&self, workload: &Name) {
        let mut truth = self.data.truth();
        let machine = truth.machine(self.host);
        if machine.run != self.run {
            return;
        }
        let prefix = scratch(workload, "");
        for root in machine.disk.roots().into_iter().filter(|root| root.starts_with(&prefix)) {
            machine.disk.empty(&root);
            machine.disk.remove(&root, b"").expect("the root is empty");
            machine.disk.sync(&root);
        }
    }

    fn make_directory(&self, root: &str) {
        let mut truth = self.data.truth();
        let machine = truth.machine(self.host);
        if machine.run == self.run && machine.disk.create(root, b"", Kind::Directory, b"").is_ok() {
            machine.disk.sync(root);
        }
    }

    pub(super) fn stamp_time(&self) -> i64 {
        self.data.truth().machine(self.host).disk.now
    }

    pub(super) fn call<T>(&self, call: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut truth = self.data.truth();
        if truth.machine(self.host).run == self.run {
            truth.before_call(self.host);
        }
        let machine = truth.machine(self.host);
        if machine.run != self.run {
            return Err(io::Error::other("the process has ended"));
        }
        machine.check_failure()?;
        call(&mut machine.disk)
    }

    pub(super) fn note_write_to_data(&self) {
        self.record_violation("data-kept", "written to the live data");
        let mut truth = self.data.truth();
        let machine = truth.machine(self.host);
        if let Some((calls, cut)) = machine.cut_after_write.take() {
            machine.cut_at = Some((machine.calls + calls, cut));
        }
    }

    /// Records a forbidden action of the copier as a finding, if the program is running on this host.
    pub(super) fn record_violation(&self, check: &'static str, what: &str) {
        let mut truth = self.data.truth();
        if truth.machine(self.host).program.is_some() {
            truth.find(check, format!("the copier has {what} on {:?}", self.host));
        }
    }
}

impl Threads for SimDataHost {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> Pending<()> {
        let takes = Duration::from_millis(self.data.truth().rng.random_range(0..4));
        let begins = self.clock.sleep_until(self.clock.now().saturating_add(takes));
        let task = tokio::spawn(async move {
            begins.await;
            work();
        });
        Box::pin(async move { task.await.expect("the copier's work does not panic") })
    }
}

impl DataHost for SimDataHost {
    fn threads(&self) -> Arc<dyn Threads> {
        Arc::new(self.clone())
    }

    fn recorded(&self) -> Pending<Result<Vec<Name>, String>> {
        let mut truth = self.data.truth();
        let disk = &truth.machine(self.host).disk;
        let used = disk.roots().into_iter().filter(|root| disk.walk(root).len() > 1);
        Box::pin(ready(Ok(used.filter_map(|root| root.strip_prefix(OWN)?.parse().ok()).collect())))
    }

    fn open(&self, wanted: DataRequest) -> Pending<Result<OpenData, Error>> {
        let volumes = wanted.roots.iter().filter(|root| matches!(root, DataRoot::Volume(_)));
        for volume in volumes.filter(|_| wanted.purpose == DataPurpose::Receive) {
            self.make_directory(&root_name(volume));
        }
        let files = self.files_of(own_directory(&wanted.workload), "", root_names(&wanted));
        Box::pin(ready(Ok(OpenData { files, platform: "simulated".to_owned(), is_confined: false })))
    }

    fn open_stage(&self, wanted: DataRequest) -> Pending<Result<Stage, Error>> {
        let workload = &wanted.workload;
        self.remove_scratch(workload);
        let data = self.files_of(scratch(workload, "sender"), "", root_names(&wanted));
        let stage = self.files_of(scratch(workload, "receiver"), &scratch(workload, "stage"), root_names(&wanted));
        Box::pin(ready(Ok(Stage { data, stage })))
    }

    fn open_directory(&self, wanted: DataRequest, directory: String) -> Pending<Result<Arc<dyn Files>, Error>> {
        let present = self.data.truth().machine(self.host).disk.roots();
        if present.iter().any(|root| root.starts_with(&directory)) {
            return Box::pin(ready(Err(Error::Occupied(format!("{directory} has files")))));
        }
        Box::pin(ready(Ok(self.files_of(own_directory(&wanted.workload), &directory, root_names(&wanted)))))
    }

    fn clear_scratch(&self, workload: Name) -> Pending<Result<(), Error>> {
        self.remove_scratch(&workload);
        Box::pin(ready(Ok(())))
    }

    fn backups(&self) -> Option<Arc<dyn BackupStore>> {
        Some(Arc::new(self.clone()))
    }
}

impl Freezer for SimDataHost {
    fn freeze(&self, at_most: Duration) -> Pending<Result<(), String>> {
        self.data.freeze(self.host, at_most)
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        self.data.thaw(self.host)
    }
}

impl SimData {
    pub(crate) fn freeze(&self, host: Host, at_most: Duration) -> Pending<Result<(), String>> {
        let data = self.clone();
        Box::pin(async move {
            sleep(ORDER_DURATION).await;
            let mut truth = data.truth();
            if truth.machine(host).is_stopping {
                return Err("the replica is stopping".to_owned());
            }
            // A process freezes only when its system call has returned.
            truth.land(host, |_, is_asynchronous| !is_asynchronous);
            let thaws_early = truth.early_thaws;
            let calls_left = truth.rng.random_bool(thaws_early).then(|| truth.rng.random_range(0..40));
            truth.freezes.push(at_most);
            let since = Instant::now();
            truth.machine(host).freeze = Some(Freeze { since, until: since + at_most, calls_left });
            Ok(())
        })
    }

    pub(crate) fn thaw(&self, host: Host) -> Pending<Result<Duration, String>> {
        let data = self.clone();
        Box::pin(async move {
            sleep(ORDER_DURATION).await;
            let mut truth = data.truth();
            truth.advance(host);
            let freeze = truth.machine(host).freeze.take().ok_or("the replica has thawed early")?;
            // Operations that were blocked by the freeze run immediately.
            for _ in 0..4 {
                truth.step(host);
            }
            Ok(freeze.since.elapsed())
        })
    }
}
