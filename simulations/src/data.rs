//! Simulates one workload's data: each host's files, the program that writes them, and every state that they have been
//! in. The real copier runs on these files.
#![doc(hidden)]

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use postroad_cluster::{id::Name, workload::data::DataRoot};
use postroad_copier::{EarlierCopy, Error, files::Kind};
use rand::RngExt as _;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

pub(crate) use self::host::ImageStore;
use self::{
    disk::Disk,
    truth::{Machine, Truth},
};
pub use self::{history::Image, host::SimDataHost, program::Edit, storage::SimBackup, truth::Start};
use crate::{clock::SimClock, network::Host};

mod accidents;
mod backups;
mod content;
mod disk;
mod files;
mod history;
mod host;
mod program;
mod storage;
mod truth;
mod twin;

/// The name of the attribute with the record of finished services.
const FINISHED: &[u8] = b"user.postroad.finished";

/// How often the program writes while the copier is idle.
const WRITE_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub struct SimData(Arc<Mutex<Truth>>);

/// Damage to a host's data while the program is not running there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// The first root is gone, as with a disk that is not mounted.
    RootRemoved,
    /// The first root is replaced by a new, empty directory.
    RootReplaced,
    /// The first root is still the same directory, but is empty.
    RootEmptied,
    /// The contents of one file change.
    FileEdited,
    /// The copier's records are gone too, and each root is a new, empty directory.
    DiskReplaced,
}

/// A copy that a host lists, and the result of restoring it.
#[derive(Debug)]
pub struct Listed {
    pub copy: EarlierCopy,
    pub files: Result<Image, Error>,
}

impl fmt::Debug for SimData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimData")
    }
}

impl Default for SimData {
    fn default() -> Self {
        Self::new(0)
    }
}

impl SimData {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Truth::new(seed))))
    }

    fn truth(&self) -> MutexGuard<'_, Truth> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a host an empty disk.
    pub fn add(&self, host: Host, clock: SimClock) {
        self.truth().machines.insert(host, Machine::new(Disk::new(), clock));
    }

    /// Creates the initial files on a host. From now on, this workload's replicas write to them.
    pub fn install(&self, workload: &Name, roots: &[DataRoot], host: Host) {
        let mut truth = self.truth();
        let roots = roots.iter().map(host::root_name).collect::<Vec<_>>();
        assert!(truth.history.is_empty(), "a simulation supports only one workload with data");
        let (machine, rng) = truth.parts(host);
        program::install(&mut machine.disk, &roots, rng).expect("the disk is empty");
        truth.workload = Some(workload.clone());
        truth.roots = roots;
        truth.record_state(host);
        let image = truth.image(host);
        truth.kept.insert(host, image.clone());
        truth.last = Some((host, vec![image]));
    }

    /// Returns the port for a node that is starting. Any background work from the node's previous run fails from now
    /// on.
    #[must_use]
    pub fn on(&self, host: Host) -> SimDataHost {
        self.kill(host);
        let mut truth = self.truth();
        let machine = truth.machine(host);
        SimDataHost { data: self.clone(), host, clock: machine.clock.clone(), run: machine.run, images: None }
    }

    /// Kills the node's process. The workload's program keeps running.
    pub fn kill(&self, host: Host) {
        self.truth().machine(host).run += 1;
    }

    pub fn cut_power(&self, host: Host) {
        self.truth().cut_power(host);
    }

    /// Cuts the power just before the copier's `calls`-th call from now, and then notifies the returned handle.
    #[must_use]
    pub fn cut_power_at(&self, host: Host, calls: u64) -> Arc<Notify> {
        let mut truth = self.truth();
        let cut = Arc::new(Notify::new());
        let machine = truth.machine(host);
        machine.cut_at = Some((machine.calls + calls, Arc::clone(&cut)));
        cut
    }

    /// How many calls the copier has made on a host.
    #[must_use]
    pub fn calls(&self, host: Host) -> u64 {
        self.truth().machine(host).calls
    }

    /// Returns a counter that increases whenever anything on a host's disk may have changed.
    #[must_use]
    pub fn changes(&self, host: Host) -> u64 {
        self.truth().machine(host).disk.changes
    }

    pub(crate) fn is_written_by(&self, workload: &Name) -> bool {
        self.truth().workload.as_ref() == Some(workload)
    }

    /// Starts a workload's replica. Does nothing if the workload has no data or is already running on that host.
    pub fn start(&self, host: Host, workload: &Name) {
        if !self.is_written_by(workload) || self.truth().machine(host).program.is_some() {
            return;
        }
        self.truth().start(host);
        let data = self.clone();
        let starts = self.truth().starts.len();
        tokio::spawn(async move {
            loop {
                sleep(WRITE_EVERY).await;
                let mut truth = data.truth();
                if truth.starts.len() != starts || truth.machine(host).program.is_none() {
                    return;
                }
                truth.tick(host);
            }
        });
    }

    /// Simulates the keeper thawing the program and asking it to stop.
    pub(crate) fn terminate(&self, host: Host, workload: &Name) {
        if self.is_written_by(workload) {
            let mut truth = self.truth();
            let machine = truth.machine(host);
            machine.freeze = None;
            machine.is_stopping = machine.program.is_some();
        }
    }

    pub fn stop(&self, host: Host, workload: &Name) {
        if self.is_written_by(workload) {
            self.truth().stop(host);
        }
    }

    /// Returns the host on which the program is running.
    #[must_use]
    pub fn place(&self) -> Option<Host> {
        self.truth().machines.iter().find(|(_, machine)| machine.program.is_some()).map(|(host, _)| *host)
    }

    /// Returns the program's starts, beginning at index `from`.
    #[must_use]
    pub fn starts(&self, from: usize) -> Vec<Start> {
        self.truth().starts[from..].to_vec()
    }

    /// Returns the time limit of each freeze so far.
    #[must_use]
    pub fn freezes(&self) -> Vec<Duration> {
        self.truth().freezes.clone()
    }

    /// Returns how many freezes reached their deadline without being thawed.
    #[must_use]
    pub fn expired_freezes(&self) -> usize {
        self.truth().expired
    }

    #[must_use]
    pub fn is_frozen(&self, host: Host) -> bool {
        self.truth().machine(host).freeze.as_ref().is_some_and(|freeze| freeze.until > Instant::now())
    }

    /// Sets the probability that a freeze ends spontaneously.
    pub fn thaw_early(&self, probability: f64) {
        self.truth().early_thaws = probability;
    }

    /// Fills a host's disk until only `bytes` are free. `None` restores plenty of free space.
    pub fn leave_free(&self, host: Host, bytes: Option<u64>) {
        let mut truth = self.truth();
        let disk = &mut truth.machine(host).disk;
        disk.room = disk::TOTAL_BYTES / 2;
        disk.room = bytes.map_or(disk.room, |bytes| disk.room - disk.free() + bytes);
    }

    /// Makes the program rewrite a file of this size.
    pub fn rewrite(&self, host: Host, bytes: usize) {
        let mut truth = self.truth();
        let root = truth.roots[0].clone();
        let first = truth.rng.random::<u64>();
        let disk = &mut truth.machine(host).disk;
        let file = disk.find(&root, b"bulk").or_else(|_| disk.create(&root, b"bulk", Kind::File, b""));
        let content = &mut disk.modify(file.expect("the root exists")).content;
        for offset in (0..bytes as u64).step_by(content::PAGE as usize) {
            content.write(offset, &(first ^ offset).to_le_bytes());
        }
        truth.record_state(host);
    }

    /// The record of finished services, which is an attribute of a root.
    pub(crate) fn finished(&self, host: Host, root: &DataRoot) -> Option<Vec<u8>> {
        let truth = self.truth();
        let disk = &truth.machines.get(&host)?.disk;
        let top = disk.find(&host::root_name(root), b"").ok()?;
        let attributes = &disk.inode(top).body.details.attributes;
        attributes.iter().find(|(name, _)| name == FINISHED).map(|(_, value)| value.clone())
    }

    pub(crate) fn set_finished(&self, host: Host, root: &DataRoot, record: Vec<u8>) {
        let mut truth = self.truth();
        let Some(machine) = truth.machines.get_mut(&host) else { return };
        let root = host::root_name(root);
        let Ok(top) = machine.disk.find(&root, b"") else { return };
        machine.disk.change(top).attributes = vec![(FINISHED.to_vec(), record)];
        machine.disk.sync(&root);
        truth.record_state(host);
    }

    /// Records that the operator asked to delete this host's data.
    pub fn allow_discard(&self, host: Host) {
        self.truth().discardable.insert(host);
    }

    /// Records that the operator ordered a restore on this host. The next start may see either this restore point or
    /// the previous files.
    pub fn allow_restore(&self, host: Host, restore_image: Image) {
        self.truth().restoring = Some((host, restore_image));
    }

    pub fn harm(&self, host: Host, harm: Harm) {
        let mut truth = self.truth();
        truth.check_kept();
        let roots = truth.roots.clone();
        let machine = truth.machine(host);
        assert!(machine.program.is_none(), "the workload must be stopped for this fault");
        let disk = &mut machine.disk;
        let first = &roots[0];
        let harmed = match harm {
            Harm::DiskReplaced => disk.roots(),
            Harm::FileEdited => Vec::new(),
            Harm::RootRemoved | Harm::RootReplaced | Harm::RootEmptied => vec![first.clone()],
        };
        for root in &harmed {
            for (path, _) in disk.walk(root).into_iter().skip(usize::from(harm == Harm::RootEmptied)).rev() {
                disk.remove(root, &path).expect("children are removed before their directory");
            }
        }
        if harm == Harm::FileEdited {
            let file = disk.find(first, b"pages").expect("the host has the data");
            disk.modify(file).content.write(0, b"edited by hand");
        }
        for root in roots.iter().filter(|_| harm != Harm::RootRemoved) {
            // Existing roots are left as they are.
            _ = disk.create(root, b"", Kind::Directory, b"");
        }
        harmed.iter().chain(&roots).for_each(|root| disk.sync(root));
        let image = truth.image(host);
        truth.kept.entry(host).and_modify(|kept| *kept = image);
    }

    #[must_use]
    pub fn image(&self, host: Host) -> Image {
        self.truth().image(host)
    }

    /// Returns the files that a restore wrote into a directory.
    #[must_use]
    pub fn image_in(&self, host: Host, directory: &str) -> Image {
        let truth = self.truth();
        Image::of(&truth.machines[&host].disk, &host::places(directory, &truth.roots))
    }

    /// Returns when the program's files last matched `image`.
    ///
    /// # Errors
    /// If they never did, describes how `image` differs from the closest state.
    pub fn moment_of(&self, image: &Image) -> Result<Instant, String> {
        let truth = self.truth();
        // The program's last state stays current until it starts again, even if its host lost power after a move.
        if truth.is_final_state(image) {
            return Ok(Instant::now());
        }
        // An owner may send its restored files before the program has started on them.
        if let Some((restored, restore_image)) = &truth.restoring
            && restore_image == image
            && truth.image(*restored) == *image
        {
            return Ok(Instant::now());
        }
        truth.history.find(image)
    }

    /// Returns the violations since the last call, each with the name of its property.
    #[must_use]
    pub fn take_findings(&self) -> Vec<(&'static str, String)> {
        let mut truth = self.truth();
        truth.check_kept();
        std::mem::take(&mut truth.findings)
    }
}
