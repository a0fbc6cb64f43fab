//! Reads the kernel's process list: which process descends from which, and whether a pid still belongs to the same
//! process.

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

/// This program, also after an update has replaced its file.
pub const OWN_PROGRAM: &str = postroad_host::system::OWN_PROGRAM;

/// The first word of the command lines that only this program uses.
pub(super) const KEEPER: &str = "keeper";

/// The exit status of a process that SIGKILL has ended.
pub(super) const KILLED: u8 = 128 + 9;

/// A process by its number and its start, since numbers are used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessIdentity {
    pid: i32,
    /// In the kernel's ticks since the boot.
    started: u64,
}

/// What `/proc` says of a process.
struct Stat {
    parent: i32,
    /// It has exited, and its parent has not asked for its status yet.
    is_dead: bool,
    is_busy: bool,
    started: u64,
}

fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is a name in parentheses, which may hold anything.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let is_dead = matches!(*fields.first()?, "Z" | "X");
    let parent = fields.get(1)?.parse().ok()?;
    let started = fields.get(19)?.parse().ok()?;
    Some(Stat { parent, is_dead, is_busy: matches!(fields[0], "R" | "D"), started })
}

/// Whether a thread runs, or sleeps where no signal wakes it. A frozen one does neither.
pub(super) fn is_busy(thread: i32) -> bool {
    stat(thread).is_some_and(|stat| stat.is_busy)
}

/// The memory that these processes hold together. The pages of files and of shared memory count only for the process that
/// has most of them, since the processes of one program mostly share theirs.
pub(super) fn resident_bytes(processes: &[i32]) -> Option<u64> {
    let mut private_pages = 0;
    let mut shared_pages = None;
    for process in processes {
        // It may have ended meanwhile.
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

/// Every process.
pub(super) fn all() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

impl ProcessIdentity {
    /// The process that has this number now.
    pub(super) fn of(pid: Pid) -> io::Result<Self> {
        let pid = pid.as_raw_nonzero().get();
        let stat = stat(pid).ok_or_else(|| io::Error::other("the replica's first process has exited"))?;
        Ok(Self { pid, started: stat.started })
    }

    /// The living processes that descend from it.
    pub(super) fn descendants(self) -> Vec<i32> {
        descendants(self.pid)
    }

    fn is_alive(self) -> bool {
        stat(self.pid).is_some_and(|stat| stat.started == self.started && !stat.is_dead)
    }

    /// Kills the process, and returns whether it was gone already.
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

/// The processes that descend from one; the dead are left out.
fn descendants(ancestor: i32) -> Vec<i32> {
    let living: Vec<(i32, i32)> =
        all().filter_map(|pid| stat(pid).filter(|stat| !stat.is_dead).map(|stat| (pid, stat.parent))).collect();
    let mut family = vec![ancestor];
    let mut next = 0;
    while next < family.len() {
        let parent = family[next];
        family.extend(living.iter().filter(|(_, of)| *of == parent).map(|(pid, _)| pid));
        next += 1;
    }
    family.split_off(1)
}

/// Sends a signal to each process that descends from this one.
pub(super) fn signal_descendants(signal: Signal) {
    for pid in descendants(getpid().as_raw_nonzero().get()).into_iter().filter_map(Pid::from_raw) {
        // It may stop at this moment.
        let _ = kill_process(pid, signal);
    }
}

/// Takes dead children off the kernel's list, and tells `on_exit` each one's exit status. Returns whether this process
/// has no child any more.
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

/// As shells have it.
pub(super) fn exit_status(status: WaitStatus) -> u8 {
    let signal = || status.terminating_signal().map(|signal| 128 + signal);
    status.exit_status().or_else(signal).and_then(|status| status.try_into().ok()).unwrap_or(u8::MAX)
}

/// For a process that holds secrets, which a core dump would put on a disk. The kernel undoes this when the process
/// changes its user or executes a program.
pub(super) fn forbid_core_dumps() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Which boot of the host this is.
pub(super) fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}
