//! Makes the kernel kill a container if its keeper dies. The keeper attaches to the container's first process (PID 1)
//! with ptrace and sets `PTRACE_O_EXITKILL`. This attachment is called a *tie*. The cost is that the process stops at
//! each signal until the keeper forwards that signal.
//!
//! A tracee belongs to a single thread, so all calls must come from the keeper's main thread.

use std::{fs, io};

use nix::libc::{self, c_long};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, kill_process, waitpid},
};

use crate::workload::process::exit_status;

/// The CPU raises these signals again when the faulting instruction is retried.
const FAULTS: [i32; 4] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE];

/// The kernel raises these signals after the instruction has executed.
const TRAPS: [i32; 2] = [libc::SIGTRAP, libc::SIGSYS];

/// The ptrace requests that take an integer or no argument. The values are from `<linux/ptrace.h>`.
#[derive(Clone, Copy)]
enum Ptrace {
    Continue = 7,
    Detach = 17,
    Seize = 0x4206,
    Interrupt = 0x4207,
    Listen = 0x4208,
}

const PTRACE_GETSIGINFO: c_long = 0x4202;

pub(super) struct Tie {
    pid: Pid,
    is_releasing: bool,
}

pub(super) enum TieEnd {
    /// The process exited with this status, encoded as a shell would report it.
    Exited(u8),
    Released,
    /// The process is no longer traced, although no release was requested.
    Lost,
}

impl Tie {
    /// Attaches to the process without stopping it.
    pub(super) fn new(pid: Pid) -> io::Result<Self> {
        let tie = Self { pid, is_releasing: false };
        tie.request(Ptrace::Seize, libc::PTRACE_O_EXITKILL)?;
        Ok(tie)
    }

    /// Starts to detach from the process. This interrupts the process, because [`Self::resume_if_stopped`] can detach
    /// only while it is stopped.
    pub(super) fn release(&mut self) {
        self.is_releasing = true;
        // Ignore errors. If the process has already exited, the attachment ends anyway.
        let _ = self.request(Ptrace::Interrupt, 0);
    }

    /// Resumes the process if it is in a ptrace stop. The keeper gets SIGCHLD at each such stop. Returns how the
    /// attachment ended, if it has. Never blocks.
    pub(super) fn resume_if_stopped(&self) -> Option<TieEnd> {
        let status = match waitpid(Some(self.pid), WaitOptions::NOHANG) {
            Ok(Some((_, status))) => status,
            Ok(None) | Err(Errno::INTR) => return None,
            Err(_) => return Some(TieEnd::Lost),
        };
        let Some(signal) = status.stopping_signal() else { return Some(TieEnd::Exited(exit_status(status))) };
        // Without a ptrace event, this is a signal-delivery stop. With an event, the signal indicates why the process
        // stopped.
        let is_delivery = status.as_raw() >> 16 == 0;
        let pending = if is_delivery { signal } else { 0 };
        // A request fails only if the process was killed in the meantime, which the next call detects.
        if self.is_releasing {
            return self.request(Ptrace::Detach, pending).is_ok().then_some(TieEnd::Released);
        }
        // While the first process of a PID namespace is traced, the kernel does not let a crash terminate it. The
        // process would repeat the same fault forever, so detach and let the next fault terminate it.
        if FAULTS.contains(&pending) && self.is_crash(pending) {
            return self.request(Ptrace::Detach, pending).is_ok().then_some(TieEnd::Lost);
        }
        if TRAPS.contains(&pending) && self.is_crash(pending) {
            let _ = kill_process(self.pid, Signal::KILL);
            return None;
        }
        // A process in a group stop must stay stopped until it gets SIGCONT.
        let is_stopped = !is_delivery && signal != libc::SIGTRAP;
        let _ = self.request(if is_stopped { Ptrace::Listen } else { Ptrace::Continue }, pending);
        None
    }

    /// Returns whether the pending signal came from the kernel and the program has no handler for it.
    fn is_crash(&self, signal: i32) -> bool {
        // A siginfo_t is 128 bytes, and starts with si_signo, si_errno and si_code.
        let mut info = [0_i32; 32];
        let pid = c_long::from(self.pid.as_raw_pid());
        // SAFETY: the kernel writes one siginfo_t to `info`, which has the same size and outlives the call.
        #[allow(unsafe_code, reason = "no dependency has a safe ptrace wrapper")]
        let failed = unsafe { libc::syscall(libc::SYS_ptrace, PTRACE_GETSIGINFO, pid, 0_usize, info.as_mut_ptr()) };
        // si_code is not positive for signals that a process sent.
        if failed != 0 || info[2] <= 0 {
            return false;
        }
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let caught = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:")?.trim(), 16).ok());
        caught.is_some_and(|mask| mask & (1 << (signal - 1)) == 0)
    }

    fn request(&self, request: Ptrace, data: i32) -> io::Result<()> {
        let pid = c_long::from(self.pid.as_raw_pid());
        let data = c_long::from(data);
        // SAFETY: none of these requests takes an address, so the kernel touches no memory of this process.
        #[allow(unsafe_code, reason = "no safe wrapper has PTRACE_LISTEN, or passes on real-time signals")]
        let failed = unsafe { libc::syscall(libc::SYS_ptrace, request as c_long, pid, 0_usize, data) };
        if failed == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}
