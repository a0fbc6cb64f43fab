//! Process helpers based on `/proc`: finds descendants, detects PID reuse, and signals and reaps processes.

use std::{fs, io};

use nix::unistd::{SysconfVar, sysconf};
use rustix::{
    io::Errno,
    process::{
        DumpableBehavior, Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, getpid, kill_process, pidfd_open,
        pidfd_send_signal, set_dumpable_behavior, wait,
    },
};
use serde::{Deserialize, Serialize};

/// The path of the running binary. It stays valid after an update replaces the file.
pub const OWN_PROGRAM: &str = postroad_host::system::OWN_PROGRAM;

/// The first argument of Postroad's internal helper commands.
pub(super) const KEEPER: &str = "keeper";

/// The exit status of a process that was killed by SIGKILL.
pub(super) const KILLED: u8 = 128 + 9;

/// Identifies a process by its PID and start time, because PIDs are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessIdentity {
    pid: i32,
    /// The start time, in clock ticks since boot.
    started: u64,
}

/// The relevant fields of `/proc/PID/stat`.
struct Stat {
    parent: i32,
    /// Whether the process has exited but has not been reaped.
    is_dead: bool,
    is_busy: bool,
    started: u64,
}

fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the command name in parentheses, which can contain any character.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let is_dead = matches!(*fields.first()?, "Z" | "X");
    let parent = fields.get(1)?.parse().ok()?;
    let started = fields.get(19)?.parse().ok()?;
    Some(Stat { parent, is_dead, is_busy: matches!(fields[0], "R" | "D"), started })
}

/// Returns whether a thread is running or in uninterruptible sleep. A frozen thread is neither.
pub(super) fn is_busy(thread: i32) -> bool {
    stat(thread).is_some_and(|stat| stat.is_busy)
}

/// Estimates the total resident memory of these processes. File-backed and shared pages are counted only for the
/// process that has the most, because the processes of one program share most of them.
pub(super) fn resident_bytes(processes: &[i32]) -> Option<u64> {
    let mut private_pages = 0;
    let mut shared_pages = None;
    for process in processes {
        // The process may have exited in the meantime.
        let statm = fs::read_to_string(format!("/proc/{process}/statm")).unwrap_or_default();
        let pages: Vec<u64> = statm.split(' ').take(3).filter_map(|count| count.parse().ok()).collect();
        if let [_, resident, shared] = pages[..] {
            private_pages += resident.saturating_sub(shared);
            shared_pages = shared_pages.max(Some(shared));
        }
    }
    let page_bytes = u64::try_from(sysconf(SysconfVar::PAGE_SIZE).ok()??).ok()?;
    Some((private_pages + shared_pages?) * page_bytes)
}

/// Lists all PIDs.
pub(super) fn all() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

impl ProcessIdentity {
    /// Identifies the process that currently has this PID.
    pub(super) fn from_pid(pid: Pid) -> io::Result<Self> {
        let pid = pid.as_raw_nonzero().get();
        let stat = stat(pid).ok_or_else(|| io::Error::other("the replica's first process has exited"))?;
        Ok(Self { pid, started: stat.started })
    }

    /// Lists the living descendants of the process.
    pub(super) fn descendants(self) -> Vec<i32> {
        descendants(self.pid)
    }

    fn is_alive(self) -> bool {
        stat(self.pid).is_some_and(|stat| stat.started == self.started && !stat.is_dead)
    }

    /// Kills the process, and returns whether it was already gone.
    pub(super) fn kill(self) -> bool {
        let Some(pid) = Pid::from_raw(self.pid) else { return true };
        // The pidfd is opened before the check, so that the signal cannot reach another process that has reused the
        // pid.
        let handle = pidfd_open(pid, PidfdFlags::empty());
        if !self.is_alive() {
            return true;
        }
        if let Ok(handle) = handle {
            let _ = pidfd_send_signal(handle, Signal::KILL);
        }
        false
    }
}

/// Lists the descendants of a process, excluding zombies.
fn descendants(ancestor: i32) -> Vec<i32> {
    let alive: Vec<(i32, i32)> =
        all().filter_map(|pid| stat(pid).filter(|stat| !stat.is_dead).map(|stat| (pid, stat.parent))).collect();
    let mut family = vec![ancestor];
    let mut next = 0;
    while next < family.len() {
        let parent = family[next];
        family.extend(alive.iter().filter(|(_, parent_pid)| *parent_pid == parent).map(|(pid, _)| pid));
        next += 1;
    }
    family.split_off(1)
}

/// Sends a signal to every descendant of this process.
pub(super) fn signal_descendants(signal: Signal) {
    for pid in descendants(getpid().as_raw_nonzero().get()).into_iter().filter_map(Pid::from_raw) {
        // Ignore errors, because the process may have just exited.
        let _ = kill_process(pid, signal);
    }
}

/// Reaps exited children, and calls `on_exit` with each exit status. Returns whether this process has no children left.
pub(super) fn reap(mut on_exit: impl FnMut(Pid, u8)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => on_exit(pid, exit_status(status)),
            Err(Errno::INTR) => {}
            Ok(None) => return false,
            Err(error) => return error == Errno::CHILD,
        }
    }
}

/// Converts a wait status the way a shell does: a fatal signal becomes 128 plus its number.
pub(super) fn exit_status(status: WaitStatus) -> u8 {
    let signal = || status.terminating_signal().map(|signal| 128 + signal);
    status.exit_status().or_else(signal).and_then(|status| status.try_into().ok()).unwrap_or(u8::MAX)
}

/// Disables core dumps, which would write this process's secrets to disk. The kernel resets this when the process
/// changes its user or executes a program.
pub(super) fn forbid_core_dumps() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Returns the host's current boot ID.
pub(super) fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}
