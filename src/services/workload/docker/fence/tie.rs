//! The tie between a keeper and a container: the keeper traces the container's first process with `PTRACE_O_EXITKILL`,
//! so the kernel kills that process when the keeper dies. In return the process waits at each signal until the keeper
//! passes the signal on.
//!
//! The kernel ties a process to one thread, so all calls come from the keeper's main thread.

use std::{fs, io};

use nix::libc::{self, c_long};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, kill_process, waitpid},
};

use crate::workload::process::exit_status;

/// A processor raises these again when the instruction is repeated.
const FAULTS: [i32; 4] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE];

/// The kernel raises these after the instruction.
const TRAPS: [i32; 2] = [libc::SIGTRAP, libc::SIGSYS];

/// The requests that take a number or nothing, with their values from `<linux/ptrace.h>`.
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
    /// With this status, as shells have it.
    Exited(u8),
    Released,
    /// The process is no longer traced, though nobody has asked for that.
    Lost,
}

impl Tie {
    /// The process goes on without a pause.
    pub(super) fn new(pid: Pid) -> io::Result<Self> {
        let tie = Self { pid, is_releasing: false };
        tie.request(Ptrace::Seize, libc::PTRACE_O_EXITKILL)?;
        Ok(tie)
    }

    /// Interrupts the process, because [`Self::pass_on`] can untie it only while it is stopped.
    pub(super) fn release(&mut self) {
        self.is_releasing = true;
        // If the process has exited, the tie ends with that.
        let _ = self.request(Ptrace::Interrupt, 0);
    }

    /// Lets the process go on if it waits for the keeper, who gets SIGCHLD each time. It never waits itself.
    pub(super) fn pass_on(&self) -> Option<TieEnd> {
        let status = match waitpid(Some(self.pid), WaitOptions::NOHANG) {
            Ok(Some((_, status))) => status,
            Ok(None) | Err(Errno::INTR) => return None,
            Err(_) => return Some(TieEnd::Lost),
        };
        let Some(signal) = status.stopping_signal() else { return Some(TieEnd::Exited(exit_status(status))) };
        // Without an event the process is about to get the signal. With one, the signal tells why it has paused.
        let is_delivery = status.as_raw() >> 16 == 0;
        let pending = if is_delivery { signal } else { 0 };
        // Each request fails only if the process has been killed meanwhile, which the next call then sees.
        if self.is_releasing {
            return self.request(Ptrace::Detach, pending).is_ok().then_some(TieEnd::Released);
        }
        // The kernel does not let a crash end the first process of a PID namespace while that process is traced. It
        // would repeat the same fault for ever.
        if FAULTS.contains(&pending) && self.is_crash(pending) {
            return self.request(Ptrace::Detach, pending).is_ok().then_some(TieEnd::Lost);
        }
        if TRAPS.contains(&pending) && self.is_crash(pending) {
            let _ = kill_process(self.pid, Signal::KILL);
            return None;
        }
        // A process that a signal has stopped stays so until SIGCONT.
        let is_stopped = !is_delivery && signal != libc::SIGTRAP;
        let _ = self.request(if is_stopped { Ptrace::Listen } else { Ptrace::Continue }, pending);
        None
    }

    /// Whether the kernel has raised the waiting signal, and the program has no handler for it.
    fn is_crash(&self, signal: i32) -> bool {
        // A siginfo_t has 128 bytes, and begins with the signal, an error number and the code.
        let mut info = [0_i32; 32];
        let pid = c_long::from(self.pid.as_raw_pid());
        // SAFETY: the kernel writes one siginfo_t to `info`, which is as long and lives through the call.
        #[allow(unsafe_code, reason = "the crates in use have no safe wrapper of ptrace")]
        let failed = unsafe { libc::syscall(libc::SYS_ptrace, PTRACE_GETSIGINFO, pid, 0_usize, info.as_mut_ptr()) };
        // Signals that a process has sent have no positive code.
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
