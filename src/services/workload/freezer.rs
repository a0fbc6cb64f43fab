//! Freezes a replica while its data is copied, and verifies afterwards that nothing ran in the meantime.
//!
//! The cgroup v2 freezer stops a thread only when it returns from the kernel, so a frozen replica has no `write` in
//! progress. A thread that is stuck in the kernel never freezes, and the freeze then fails at its deadline.

use std::{
    fs::{self, File},
    future::pending,
    io,
    os::{fd::OwnedFd, unix::fs::FileExt as _},
    path::PathBuf,
    time::Duration,
};

use postroad_core::time::{Clock as _, MonotonicTime};
use postroad_host::system::clock::BootClock;
use rustix::{
    fs::inotify::{self, CreateFlags, WatchFlags},
    io::ioctl_fionread,
};

use super::{cgroup::Cgroup, message::Answer, thawer::Thawer};

/// The interval for polling whether all processes are frozen. On an idle host, freezing takes less time than this.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

const NOT_FROZEN: &str = "the replica was not frozen";

/// A cgroup's `cgroup.freeze` file. It is kept open instead of being reopened by path. The node may replace the cgroup
/// with a frozen one to block an adopted container from starting, and that cgroup must never be thawed.
struct FreezeFile {
    group: PathBuf,
    file: File,
    /// Whether this freeze is what froze the cgroup. A cgroup that a user had already paused is not thawed afterwards.
    is_ours: bool,
}

fn is_on(freeze_file: &File) -> io::Result<bool> {
    let mut value = [0];
    freeze_file.read_exact_at(&mut value, 0).map(|()| value == *b"1")
}

/// An active freeze. Dropping it thaws the replica.
struct Freeze {
    since: MonotonicTime,
    until: MonotonicTime,
    controls: Vec<FreezeFile>,
    /// The cgroups that did not exist at the start. systemd creates a slice only when its first container starts.
    absent: Vec<PathBuf>,
    /// An inotify descriptor that gets an event for each write to a freeze file. It detects that someone thawed a
    /// cgroup, even if they froze it again.
    writes: OwnedFd,
    _thawer: Thawer,
}

impl Freeze {
    fn begin(groups: Vec<PathBuf>, at_most: Duration, clock: &BootClock) -> io::Result<Self> {
        let (existing, absent): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| group.exists());
        let mut controls = Vec::new();
        for group in existing {
            let file = File::options().read(true).write(true).open(group.join("cgroup.freeze"))?;
            controls.push(FreezeFile { is_ours: !is_on(&file)?, group, file });
        }
        let writes = inotify::init(CreateFlags::CLOEXEC)?;
        let thawer = Thawer::start()?;
        let since = clock.now();
        let until = since.saturating_add(at_most);
        thawer.guard(
            controls.iter().filter(|freeze_file| freeze_file.is_ours).map(|freeze_file| &freeze_file.file),
            until,
        )?;
        let freeze = Self { since, until, controls, absent, writes, _thawer: thawer };
        for freeze_file in &freeze.controls {
            if freeze_file.is_ours {
                freeze_file.file.write_all_at(b"1", 0)?;
            }
            inotify::add_watch(&freeze.writes, freeze_file.group.join("cgroup.freeze"), WatchFlags::MODIFY)?;
        }
        Ok(freeze)
    }

    fn is_complete(&self) -> bool {
        self.controls.iter().all(|freeze_file| Cgroup::at(freeze_file.group.clone()).is_fully_frozen())
    }

    fn check(&self) -> Result<(), &'static str> {
        let is_off = |freeze_file: &FreezeFile| !is_on(&freeze_file.file).unwrap_or(false);
        if self.controls.iter().any(is_off) || ioctl_fionread(&self.writes) != Ok(0) {
            Err("another program thawed the replica while it was paused, or removed one of its cgroups")
        } else if self.absent.iter().any(|group| fs::exists(group).unwrap_or(true)) {
            Err("a container started while the replica was paused")
        } else {
            Ok(())
        }
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        for freeze_file in self.controls.iter().filter(|freeze_file| freeze_file.is_ours) {
            // This fails only for a cgroup that was removed.
            let _ = freeze_file.file.write_all_at(b"0", 0);
        }
    }
}

/// Handles the node's freeze and thaw requests.
pub(super) struct Freezer {
    clock: BootClock,
    /// The current freeze, or the reason why there is none.
    freeze: Result<Freeze, String>,
    /// The ID of the request that is waiting for all processes to freeze.
    waiting: Option<u64>,
}

impl Freezer {
    pub(super) fn new(clock: BootClock) -> Self {
        Self { clock, freeze: Err(NOT_FROZEN.to_owned()), waiting: None }
    }

    /// Freezes these cgroups, replacing any earlier freeze. [`Self::next`] returns the reply.
    pub(super) fn freeze(&mut self, request: u64, groups: Result<Vec<PathBuf>, &str>, at_most: Duration) {
        self.interrupt(NOT_FROZEN);
        let failed = |error: io::Error| format!("this host could not freeze the replica's cgroup: {error}");
        let begin = |groups| Freeze::begin(groups, at_most, &self.clock).map_err(failed);
        self.freeze = groups.map_err(str::to_owned).and_then(begin);
        self.waiting = Some(request);
    }

    /// Thaws the replica, and replies whether the freeze was complete and uninterrupted.
    pub(super) fn thaw(&mut self, request: u64) -> Answer {
        self.expire();
        let frozen = std::mem::replace(&mut self.freeze, Err(NOT_FROZEN.to_owned())).and_then(|freeze| {
            self.waiting.map_or_else(|| freeze.check(), |_| Err(NOT_FROZEN))?;
            Ok(self.clock.now().duration_since(freeze.since))
        });
        Answer { request, frozen_for: frozen.as_ref().ok().copied(), outcome: frozen.map(drop) }
    }

    /// Thaws the replica on the keeper's own initiative. The node gets `reason` in its next reply.
    pub(super) fn interrupt(&mut self, reason: &str) {
        if self.freeze.is_ok() {
            self.freeze = Err(reason.to_owned());
        }
    }

    fn expire(&mut self) {
        let Some(freeze) = self.freeze.as_ref().ok().filter(|freeze| self.clock.now() >= freeze.until) else { return };
        let limit = freeze.until.duration_since(freeze.since).as_secs_f64();
        self.interrupt(&if self.waiting.is_some() {
            format!("the replica did not freeze within {limit} s: a process may be waiting for a disk")
        } else {
            format!("the replica was thawed after reaching the pause limit of {limit} s")
        });
    }

    /// Thaws the replica at the deadline, and completes with the reply to a freeze request. This is cancel safe.
    pub(super) async fn next(&mut self) -> Answer {
        loop {
            self.expire();
            let is_known = self.waiting.is_some() && self.freeze.as_ref().map_or(true, Freeze::is_complete);
            if let Some(request) = self.waiting.take_if(|_| is_known) {
                return Answer::new(request, self.freeze.as_ref().map(|_| ()).map_err(String::clone));
            }
            let Ok(freeze) = &self.freeze else { return pending().await };
            let next_poll =
                self.waiting.map_or(MonotonicTime::NEVER, |_| self.clock.now().saturating_add(POLL_INTERVAL));
            self.clock.sleep_until(freeze.until.min(next_poll)).await;
        }
    }
}
