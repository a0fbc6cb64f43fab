//! The ground truth about the data on each host, independent of what the nodes believe.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    sync::Arc,
    time::Duration,
};

use postroad_cluster::id::Name;
use postroad_core::time::Clock as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{sync::Notify, time::Instant};

use super::{
    disk::Disk,
    history::{History, Image},
    program::Program,
    storage::Storage,
};
use crate::{clock::SimClock, network::Host};

/// The kernel's clock for file timestamps advances only once per timer tick.
const TICK_MS: u64 = 10;

/// On a real host, the monotonic clock restarts at boot, which shifts it relative to file timestamps. A simulated clock
/// keeps running, so the timestamps are shifted by this amount instead.
const BOOT_MS: u64 = 5_000;

#[derive(Debug)]
pub(super) struct Truth {
    pub(super) rng: StdRng,
    /// A separate random stream for edits, snapshots and trial restores, so that they do not affect the program's
    /// writes.
    pub(super) side_rng: StdRng,
    pub(super) machines: BTreeMap<Host, Machine>,
    /// The one workload that writes files.
    pub(super) workload: Option<Name>,
    pub(super) roots: Vec<String>,
    pub(super) history: History,
    /// Where the program last ran, and the state of the files when it stopped and after each later power cut.
    pub(super) last: Option<(Host, Vec<Image>)>,
    /// The files that only a discard may change, for each host whose writes have not been passed on to another host.
    pub(super) kept: BTreeMap<Host, Image>,
    pub(super) discardable: BTreeSet<Host>,
    /// The host on which the operator ordered a restore, and the files of the restore point.
    pub(super) restoring: Option<(Host, Image)>,
    pub(super) storage: Storage,
    pub(super) starts: Vec<Start>,
    /// The time limit of each freeze.
    pub(super) freezes: Vec<Duration>,
    /// How many freezes lasted until their deadline.
    pub(super) expired: usize,
    /// The probability that a freeze ends spontaneously.
    pub(super) early_thaws: f64,
    pub(super) findings: Vec<(&'static str, String)>,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) disk: Disk,
    pub(super) clock: SimClock,
    /// Increases whenever the node's process exits.
    pub(super) run: u64,
    pub(super) boots: u64,
    pub(super) program: Option<Program>,
    pub(super) is_stopping: bool,
    pub(super) freeze: Option<Freeze>,
    pub(super) calls: u64,
    /// The call before which the power fails.
    pub(super) cut_at: Option<(u64, Arc<Notify>)>,
    /// Like `cut_at`, but counted from the copier's next write to the data.
    pub(super) cut_after_write: Option<(u64, Arc<Notify>)>,
    pub(super) failure: Option<Failure>,
    /// The snapshot that the disk can be rolled back to.
    pub(super) snapshot: Option<Disk>,
}

/// A call of the copier that fails without any effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    pub(super) call: u64,
    pub(super) kind: ErrorKind,
    /// Whether all later calls fail too.
    pub(super) lasts: bool,
}

#[derive(Debug)]
pub(super) struct Freeze {
    pub(super) since: Instant,
    pub(super) until: Instant,
    /// The number of copier calls after which the freeze ends early.
    pub(super) calls_left: Option<u32>,
}

/// A start of the program.
#[derive(Clone, Debug)]
pub struct Start {
    pub host: Host,
    pub at: Instant,
    pub files: Image,
    /// How the files differ from those that the previous run left. `None` if they match those or an ordered restore
    /// point.
    pub loss: Option<String>,
}

impl Machine {
    pub(super) fn new(disk: Disk, clock: SimClock) -> Self {
        Self {
            disk,
            clock,
            run: 0,
            boots: 0,
            program: None,
            is_stopping: false,
            freeze: None,
            calls: 0,
            cut_at: None,
            cut_after_write: None,
            failure: None,
            snapshot: None,
        }
    }

    /// Returns the injected error if the copier's current call is supposed to fail.
    pub(super) fn check_failure(&self) -> io::Result<()> {
        match self.failure {
            Some(Failure { call, kind, lasts }) if self.calls == call || (lasts && self.calls > call) => {
                Err(kind.into())
            }
            _ => Ok(()),
        }
    }
}

impl Truth {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            // Use a separate random stream, so that runs without data are not affected.
            rng: StdRng::seed_from_u64(seed ^ 0x6461_7461),
            side_rng: StdRng::seed_from_u64(seed ^ 0x7369_6465),
            machines: BTreeMap::new(),
            workload: None,
            roots: Vec::new(),
            history: History::default(),
            last: None,
            kept: BTreeMap::new(),
            discardable: BTreeSet::new(),
            restoring: None,
            storage: Storage::default(),
            starts: Vec::new(),
            freezes: Vec::new(),
            expired: 0,
            early_thaws: 0.0,
            findings: Vec::new(),
        }
    }

    pub(super) fn machine(&mut self, host: Host) -> &mut Machine {
        self.parts(host).0
    }

    pub(super) fn parts(&mut self, host: Host) -> (&mut Machine, &mut StdRng) {
        let machine = self.machines.get_mut(&host).expect("every simulated host has a disk");
        machine.disk.now =
            ((machine.clock.wall().0 + machine.boots * BOOT_MS) / TICK_MS * TICK_MS * 1_000_000).cast_signed();
        (machine, &mut self.rng)
    }

    pub(super) fn find(&mut self, check: &'static str, what: String) {
        self.findings.push((check, what));
    }

    pub(super) fn image(&self, host: Host) -> Image {
        Image::of(&self.machines[&host].disk, &self.roots)
    }

    pub(super) fn record_state(&mut self, host: Host) {
        let machine = &self.machines[&host];
        let in_flight_contents =
            machine.program.as_ref().map_or_default(|program| program.in_flight_contents(&machine.disk));
        self.history.add(self.image(host), in_flight_contents);
    }

    pub(super) fn land(&mut self, host: Host, is_due: impl Fn(Instant, bool) -> bool) {
        while let Machine { program: Some(program), disk, .. } = self.machine(host)
            && program.land(disk, &is_due)
        {
            self.record_state(host);
        }
    }

    /// Completes due writes and expires an overdue freeze.
    pub(super) fn advance(&mut self, host: Host) {
        let now = Instant::now();
        self.land(host, |due, _| due <= now);
        if self.machine(host).freeze.take_if(|freeze| freeze.until <= now).is_some() {
            self.expired += 1;
        }
    }

    /// Lets the program perform one operation, if it is running and not frozen.
    pub(super) fn step(&mut self, host: Host) {
        if let (Machine { program: Some(program), disk, freeze: None, .. }, rng) = self.parts(host)
            && program.step(disk, rng).is_ok()
        {
            self.record_state(host);
        }
    }

    /// Runs the background activity of the program and the kernel. Called a few times per second.
    pub(super) fn tick(&mut self, host: Host) {
        self.advance(host);
        self.step(host);
        if let (Machine { program: Some(program), disk, freeze: None, .. }, rng) = self.parts(host)
            && program.begin_write(disk, rng)
        {
            self.record_state(host);
        }
        if self.rng.random_ratio(1, 120) {
            for root in self.roots.clone() {
                self.machine(host).disk.sync(&root);
            }
        }
    }

    pub(super) fn before_call(&mut self, host: Host) {
        let machine = self.machine(host);
        machine.calls += 1;
        if let Some((_, cut)) = machine.cut_at.take_if(|(call, _)| *call == machine.calls) {
            cut.notify_one();
            return self.cut_power(host);
        }
        if machine.program.is_none() {
            return;
        }
        if let Some(Freeze { calls_left: Some(left), .. }) = &mut machine.freeze {
            match left.checked_sub(1) {
                Some(fewer) => *left = fewer,
                None => machine.freeze = None,
            }
        }
        self.advance(host);
        // The copier's calls take no simulated time, so give in-flight writes a chance to land between them.
        if self.machine(host).freeze.is_some() && self.rng.random_ratio(1, 40) {
            self.land(host, |_, is_asynchronous| is_asynchronous);
        }
        if self.rng.random_ratio(1, 8) {
            self.step(host);
        }
    }

    pub(super) fn start(&mut self, host: Host) {
        if let Some((other, _)) = self.machines.iter().find(|(_, machine)| machine.program.is_some()) {
            self.find("data-owner", format!("the program starts on {host:?} while it runs on {other:?}"));
        }
        let files = self.image(host);
        let ordered = self.restoring.take_if(|(restored, _)| *restored == host).map(|(_, restore_image)| restore_image);
        let mut loss = None;
        if let Some((before, left)) = self.last.replace((host, Vec::new())) {
            if left.contains(&files) || ordered.as_ref() == Some(&files) {
                self.kept.remove(&before);
            } else {
                loss = Some(left.last().map_or_default(|last| files.difference(last)));
            }
        }
        if let Some(restore_image) = ordered
            && loss.is_some()
        {
            let difference = files.difference(&restore_image);
            self.find(
                "data-restore",
                format!(
                    "the program starts with files that match neither its old files nor the restore point: {difference}"
                ),
            );
        }
        self.kept.remove(&host);
        self.discardable.remove(&host);
        self.starts.push(Start { host, at: Instant::now(), files, loss });
        let program = Program::new(&self.roots);
        let machine = self.machine(host);
        machine.program = Some(program);
        machine.is_stopping = false;
        self.record_state(host);
    }

    /// Stops the program and completes its pending writes.
    pub(super) fn stop(&mut self, host: Host) {
        self.machine(host).freeze = None;
        self.step(host);
        self.land(host, |_, _| true);
        self.leave(host);
    }

    fn leave(&mut self, host: Host) {
        let machine = self.machine(host);
        machine.freeze = None;
        machine.is_stopping = false;
        if machine.program.take().is_some() {
            let image = self.image(host);
            self.kept.insert(host, image.clone());
            self.last = Some((host, vec![image]));
        }
    }

    pub(super) fn cut_power(&mut self, host: Host) {
        self.leave(host);
        self.check_kept();
        let before = self.image(host);
        let (machine, rng) = self.parts(host);
        machine.run += 1;
        machine.boots += 1;
        machine.cut_at = None;
        machine.disk.cut_power(rng);
        let image = self.image(host);
        self.kept.entry(host).and_modify(|kept| kept.clone_from(&image));
        // Only the host that made the writes may lose them. A host that received them in a copy has promised
        // durability.
        if let Some((_, left)) = self.last.as_mut().filter(|(last, left)| *last == host && left.contains(&before)) {
            left.push(image);
            self.record_state(host);
        }
    }

    /// Whether the program is stopped, and these are the files that it left, including its unsynced writes.
    pub(super) fn is_final_state(&self, image: &Image) -> bool {
        self.last.as_ref().is_some_and(|(_, left)| left.first() == Some(image))
    }

    pub(super) fn check_kept(&mut self) {
        for (host, kept) in std::mem::take(&mut self.kept) {
            let image = self.image(host);
            let is_restored = self.restoring.as_ref().is_some_and(|(restored, _)| *restored == host);
            // After a move, the new owner's first copy may return writes that the old owner lost in a power cut.
            let has_regained_writes =
                self.is_final_state(&image) && self.last.as_ref().is_some_and(|(last, _)| *last == host);
            if image == kept || has_regained_writes {
                self.kept.insert(host, image);
            } else if !self.discardable.contains(&host) && !is_restored {
                self.find("data-kept", format!("the data on {host:?} has changed: {}", image.difference(&kept)));
            }
        }
    }
}
