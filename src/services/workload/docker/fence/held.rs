//! Tracks the first process (PID 1) of each of a replica's containers. The keeper refers to each process by a pidfd, so
//! it never signals an unrelated process that reused the PID.

use std::{
    future::poll_fn,
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Component, Path, PathBuf},
    ptr::null,
    task::Poll,
    time::Instant,
};

use nix::libc;
use postroad_actors::ports::fence::{FirstProcess, HeldProject, StopRule};
use postroad_cluster::workload::record::Limits;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, pidfd_open},
};
use tokio::io::{Interest, unix::AsyncFd};

use super::tie::{Tie, TieEnd};
use crate::workload::{
    cgroup::{self, Cgroup},
    countdown::Subject,
    enclosure::Enclosure,
    message::{ContainerRecord, ReplicaEnd},
    process::KILLED,
};

/// The length of a full container ID. Shorter IDs are rejected, because they could match part of an unrelated cgroup's
/// name.
const ID_DIGITS: usize = 64;

/// The range of real-time signals, as engines number them.
const REAL_TIME_MIN: i32 = 34;
const REAL_TIME_MAX: i32 = 64;

struct TrackedContainer {
    container: String,
    pid: Pid,
    pidfd: AsyncFd<OwnedFd>,
    /// The container's own cgroup, or `None` if the runtime did not create a v2 cgroup.
    group: Option<PathBuf>,
    stop_signal: i32,
    is_one_off: bool,
    rule: StopRule,
    /// When the stop signal was sent.
    signalled: Option<Instant>,
    tie: Option<Tie>,
    has_exited: bool,
    /// The exit status. The keeper is not the process's parent, so it learns the status only if it traces the process
    /// (see [`Tie`]).
    status: Option<u8>,
}

/// Why the keeper could not take control of a container, or signal it. `short_id` identifies the container.
#[derive(Debug, thiserror::Error)]
pub(super) enum HoldError {
    #[error("{0:?} is not a full container id")]
    InvalidId(String),
    #[error("the container {short_id} has an unknown stop signal {name:?}")]
    UnknownStopSignal { short_id: String, name: String },
    #[error("the container {short_id} has no process {pid}: {error}")]
    NoProcess { short_id: String, pid: u32, error: io::Error },
    #[error("the container {short_id} has exited")]
    Exited { short_id: String },
    #[error("the process {pid} is not in a cgroup of the container {short_id}")]
    ForeignProcess { short_id: String, pid: u32 },
    #[error("the original container is not in a v2 cgroup")]
    OriginalWithoutCgroup,
    #[error("the engine started a container outside the replica's v2 cgroup")]
    OutsideCgroup,
    #[error("the container is not running")]
    NotRunning,
    #[error("could not signal the container: {0}")]
    Signal(io::Error),
}

impl TrackedContainer {
    /// Opens a pidfd for the process. Fails unless the process is running in a cgroup that is named after its
    /// container.
    fn open(process: &FirstProcess) -> Result<Self, HoldError> {
        let FirstProcess { container, stop_signal, is_one_off, .. } = process.clone();
        if container.len() != ID_DIGITS || !container.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(HoldError::InvalidId(container));
        }
        let short_id = || container[..12].to_owned();
        let name = stop_signal.as_deref().filter(|name| !name.is_empty()).unwrap_or("TERM");
        let stop_signal = signal_number(name)
            .ok_or_else(|| HoldError::UnknownStopSignal { short_id: short_id(), name: name.to_owned() })?;
        let failed = |error: io::Error| HoldError::NoProcess { short_id: short_id(), pid: process.pid, error };
        let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| failed(io::ErrorKind::InvalidInput.into()))?;
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).map_err(|error| failed(error.into()))?;
        // Read the cgroups after opening the pidfd, and then check that the pidfd's process is still alive. That proves
        // that the PID was not reused in between, so the pidfd and the cgroups belong to the same process.
        let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).map_err(failed)?;
        if has_exited(&pidfd) {
            return Err(HoldError::Exited { short_id: short_id() });
        }
        if !groups.contains(&container) {
            return Err(HoldError::ForeignProcess { short_id: short_id(), pid: process.pid });
        }
        let group = cgroup::root().and_then(|root| own_group(&root, &groups, &container));
        #[allow(deprecated, reason = "safe for an OwnedFd, while the replacement needs an unsafe block")]
        let pidfd = AsyncFd::with_interest(pidfd, Interest::READABLE).map_err(failed)?;
        let rule = StopRule::default();
        Ok(Self {
            container,
            pid,
            pidfd,
            group,
            stop_signal,
            is_one_off,
            rule,
            signalled: None,
            tie: None,
            has_exited: false,
            status: None,
        })
    }

    fn signal(&self, signal: i32) -> io::Result<()> {
        let pidfd = libc::c_long::from(self.pidfd.as_raw_fd());
        let signal = libc::c_long::from(signal);
        // SAFETY: a null pointer tells the kernel to fill in the signal info itself, so it accesses none of our memory.
        // The borrow keeps the descriptor open.
        #[allow(unsafe_code, reason = "no safe wrapper sends a real-time signal, which stops a container with systemd")]
        let failed = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd, signal, null::<u8>(), 0_usize) };
        if failed == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

fn has_exited(pidfd: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Finds the outermost cgroup in a process's cgroup path that is named after the container. The process may be in a
/// nested cgroup.
fn own_group(root: &Path, groups: &str, container: &str) -> Option<PathBuf> {
    let mut path = root.to_owned();
    for part in Path::new(cgroup::unified_path(groups)?).components() {
        // A path that contains `..` is outside the cgroups that this process can see.
        let Component::Normal(name) = part else { return None };
        path.push(name);
        if name.to_string_lossy().contains(container) {
            return Some(path);
        }
    }
    None
}

/// Parses a signal in the engines' syntax: a number, or a case-insensitive name with or without `SIG`.
pub(crate) fn signal_number(text: &str) -> Option<i32> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let from =
        |base: i32, offset: &str| if offset.is_empty() { Some(base) } else { base.checked_add(offset.parse().ok()?) };
    let number = if let Some(offset) = name.strip_prefix("RTMIN") {
        from(REAL_TIME_MIN, offset)?
    } else if let Some(offset) = name.strip_prefix("RTMAX") {
        from(REAL_TIME_MAX, offset)?
    } else {
        let named = || format!("SIG{name}").parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32);
        name.parse().ok().or_else(named)?
    };
    (1..=REAL_TIME_MAX).contains(&number).then_some(number)
}

/// The containers of one replica.
pub(super) struct Containers {
    pub(super) record: ContainerRecord,
    held: Vec<TrackedContainer>,
    wants_tie: bool,
    /// Whether the containers have been asked to stop.
    is_stopping: bool,
}

impl Containers {
    pub(super) fn gated(enclosure: Enclosure, limits: Limits, wants_tie: bool) -> Self {
        let untied = (!wants_tie).then(|| "the workload has --tie off".to_owned());
        let record =
            ContainerRecord { enclosure, original: Vec::new(), limits, is_started: false, untied, project: None };
        Self { record, held: Vec::new(), wants_tie, is_stopping: false }
    }

    /// Tracks adopted containers that are already running. This does not affect them yet.
    pub(super) fn original(processes: &[FirstProcess], wants_tie: bool) -> Result<Self, HoldError> {
        let held = processes.iter().map(TrackedContainer::open).collect::<Result<Vec<_>, _>>()?;
        let groups: Option<Vec<PathBuf>> = held.iter().map(|process| process.group.clone()).collect();
        let groups = groups.filter(|groups| !groups.is_empty()).ok_or(HoldError::OriginalWithoutCgroup)?;
        let mut containers =
            Self::gated(Enclosure { gate: None, groups, lasting_home: None }, Limits::default(), wants_tie);
        containers.record.original = held.iter().map(|process| process.container.clone()).collect();
        containers.record.is_started = true;
        Ok(Self { held, ..containers })
    }

    /// Adds a project's adopted containers, of which `originals` are the running ones. If none is running, the keeper
    /// instead takes over their cgroups as an earlier keeper recorded them (`earlier`), so that the node may restart
    /// those containers.
    pub(super) fn into_project(
        mut self,
        originals: &[FirstProcess],
        earlier: Vec<PathBuf>,
        mut project: HeldProject,
    ) -> Result<Self, HoldError> {
        if originals.is_empty() {
            project.originals.retain(|id| earlier.iter().any(|group| group.to_string_lossy().contains(id.as_str())));
            if !project.originals.is_empty() {
                self.record.enclosure.groups.extend(earlier);
                self.record.original.clone_from(&project.originals);
            }
        } else {
            let Self { record, held, .. } = Self::original(originals, self.wants_tie)?;
            self.record.enclosure.groups.extend(record.enclosure.groups);
            self.record.original = record.original;
            self.held = held.into_iter().map(|held| TrackedContainer { is_one_off: true, ..held }).collect();
        }
        self.record.is_started = true;
        self.record.project = Some(project);
        Ok(self)
    }

    /// Starts tracking a container that the node has started. Fails if the container is outside the replica's cgroups.
    pub(super) fn hold(&mut self, process: &FirstProcess, rule: Option<StopRule>) -> Result<(), HoldError> {
        // Forget the exited processes of one-off entries, which include all of a project's services. A service may
        // restart any number of times, so the list would otherwise keep growing.
        self.held.retain(|held| !held.has_exited || !held.is_one_off);
        let is_same = |held: &TrackedContainer| {
            held.container == process.container && held.pid.as_raw_pid() as u32 == process.pid
        };
        let rule = rule.unwrap_or_default();
        if let Some(held) = self.held.iter_mut().find(|held| is_same(held)) {
            held.rule = rule;
            return Ok(());
        }
        let held = TrackedContainer { rule, ..TrackedContainer::open(process)? };
        let is_inside = |group: &PathBuf| self.record.enclosure.groups.iter().any(|own| group.starts_with(own));
        if !held.group.as_ref().is_some_and(is_inside) {
            return Err(HoldError::OutsideCgroup);
        }
        self.held.push(held);
        self.tie(self.held.len() - 1);
        Ok(())
    }

    /// Advances a stop in dependency order. Sends the stop signal to each container once the containers that depend on
    /// it have exited, and kills those whose grace period has expired. If `has_time` is false, dependencies are ignored
    /// and all containers are signaled immediately.
    pub(super) fn signal_due(&mut self, has_time: bool) {
        if !self.is_stopping {
            return;
        }
        let running = self.held.iter().filter(|held| !held.has_exited && has_time);
        let needed: Vec<String> = running.flat_map(|held| held.rule.needs.iter().cloned()).collect();
        for held in self.held.iter_mut().filter(|held| !held.has_exited) {
            // Ignore errors, because the process may have exited.
            let _ = match held.signalled {
                None if needed.contains(&held.rule.service) => Ok(()),
                None => {
                    held.signalled = Some(Instant::now());
                    held.signal(held.stop_signal)
                }
                Some(at) if held.rule.grace.is_some_and(|grace| at.elapsed() >= grace) => held.signal(libc::SIGKILL),
                Some(_) => Ok(()),
            };
        }
    }

    /// Updates the project's record with the containers that are running.
    pub(super) fn note_running(&mut self) {
        if let Some(project) = &mut self.record.project {
            project.running =
                self.held.iter().filter(|held| !held.has_exited).map(|held| held.container.clone()).collect();
            project.is_stopping = self.is_stopping;
        }
    }

    /// Returns whether only adopted containers are running, which means that the cgroup for Postroad's own containers
    /// is empty. If it is, this closes the gate and checks again, so that none of those containers can start
    /// afterwards.
    pub(super) fn has_only_originals(&self) -> bool {
        let enclosure = &self.record.enclosure;
        let is_empty = || enclosure.gate.as_ref().is_none_or(|gate| Cgroup::at(gate.cgroup.clone().into()).is_empty());
        is_empty() && enclosure.close() && is_empty()
    }

    pub(super) fn tie_all(&mut self) {
        for index in 0..self.held.len() {
            self.tie(index);
        }
    }

    /// Attaches to a container with ptrace, so that the kernel kills it if the keeper dies. If that fails, the
    /// container keeps running, and the reason is recorded in `untied`.
    fn tie(&mut self, index: usize) {
        let held = &mut self.held[index];
        match self.wants_tie.then(|| Tie::new(held.pid)) {
            Some(Ok(tie)) => held.tie = Some(tie),
            Some(Err(error)) if !has_exited(held.pidfd.get_ref()) => {
                self.record.untied = Some(format!("the host denied the ptrace attachment ({error})"));
            }
            _ => {}
        }
    }

    /// Starts to end the ptrace attachment of all containers. [`Self::poll_processes`] completes that for each process
    /// once it has paused.
    pub(super) fn untie_all(&mut self) {
        for tie in self.held.iter_mut().filter_map(|held| held.tie.as_mut()) {
            tie.release();
        }
    }

    pub(super) fn is_tied(&self) -> bool {
        self.held.iter().any(|held| held.tie.is_some())
    }

    pub(super) fn signal(&self, container: &str, signal: i32) -> Result<(), HoldError> {
        let held = self.held.iter().find(|held| held.container == container && !held.has_exited);
        let held = held.ok_or(HoldError::NotRunning)?;
        held.signal(signal).map_err(HoldError::Signal)
    }

    /// Completes when a process has exited since the last call.
    pub(super) async fn next_exit(&self) {
        poll_fn(|context| {
            for held in self.held.iter().filter(|held| !held.has_exited) {
                if let Poll::Ready(Ok(mut ready)) = held.pidfd.poll_read_ready(context) {
                    ready.clear_ready();
                    return Poll::Ready(());
                }
            }
            Poll::Pending
        })
        .await;
    }

    /// Forwards pending signals to the traced processes, and records which processes have exited.
    pub(super) fn poll_processes(&mut self) {
        for held in self.held.iter_mut().filter(|held| !held.has_exited) {
            // Poll the pidfd before collecting the ptrace status. In the opposite order, a process that exits between
            // the two calls would be recorded as exited without its exit status.
            held.has_exited = has_exited(held.pidfd.get_ref());
            let Some(end) = held.tie.as_ref().and_then(Tie::resume_if_stopped) else { continue };
            held.tie = None;
            match end {
                TieEnd::Exited(status) => {
                    held.has_exited = true;
                    held.status = Some(status);
                }
                TieEnd::Released => {}
                TieEnd::Lost => {
                    self.record.untied = Some("a process escaped the keeper's ptrace attachment".to_owned());
                }
            }
        }
    }
}

impl Subject for Containers {
    fn exit_reason(&self) -> Option<ReplicaEnd> {
        let exited = self.held.iter().find(|held| held.has_exited && !held.is_one_off)?;
        let was_killed = exited.status.is_none_or(|status| status == KILLED);
        if was_killed && self.record.enclosure.cgroups().any(|group| group.has_oom_kill()) {
            return Some(ReplicaEnd::OutOfMemory);
        }
        Some(exited.status.map_or(ReplicaEnd::ContainerExited, |status| ReplicaEnd::Exited { status }))
    }

    fn is_running(&self) -> bool {
        self.held.iter().any(|held| !held.has_exited)
    }

    fn terminate(&mut self) {
        // Close the gate first, so that no container can start during the stop. If this fails, `kill_all` retries, and
        // does not report success until the gate is closed.
        self.record.enclosure.close();
        self.is_stopping = true;
    }

    fn kill_all(&mut self) -> bool {
        let is_empty = self.record.enclosure.kill();
        for held in &self.held {
            // Also kill each process directly, because a privileged program may have left its cgroup.
            let _ = held.signal(libc::SIGKILL);
        }
        self.poll_processes();
        is_empty && !self.is_running()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stop_signals_in_engine_formats() {
        let known = [("SIGTERM", 15), ("quit", 3), ("9", 9), ("SIGRTMIN+3", 37), ("RTMIN", 34), ("SIGRTMAX-1", 63)];
        for (text, number) in known {
            assert_eq!(signal_number(text), Some(number), "{text}");
        }
        for text in ["", "0", "65", "-1", "SIGNONE", "RTMAX+1", "RTMIN+x", "RTMIN+2147483647"] {
            assert_eq!(signal_number(text), None, "{text}");
        }
    }

    #[test]
    fn finds_outermost_cgroup_containing_the_container_id() {
        let group =
            |groups: &str| own_group(Path::new("/groups"), groups, "abc").map(|path| path.display().to_string());
        assert_eq!(group("0::/docker/abc\n").unwrap(), "/groups/docker/abc");
        let nested = "4:memory:/\n0::/system.slice/docker-abc.scope/init.scope\n";
        assert_eq!(group(nested).unwrap(), "/groups/system.slice/docker-abc.scope");
        for elsewhere in ["0::/\n", "4:memory:/docker/abc\n0::/system.slice\n", "0::/../docker/abc\n", ""] {
            assert_eq!(group(elsewhere), None, "{elsewhere}");
        }
    }
}
