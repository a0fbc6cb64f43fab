//! Handles the state that a process inherits across exec: a channel and signal dispositions.
#![allow(unsafe_code, reason = "no library of ours adopts an inherited descriptor, or sets the action of a signal")]

use std::{
    io,
    os::fd::{FromRawFd as _, OwnedFd, RawFd},
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::io::{FdFlags, fcntl_setfd};

use super::channel::Channel;

/// Keeps the socket open across the next exec.
pub fn pass_on(socket: &OwnedFd) -> io::Result<()> {
    Ok(fcntl_setfd(socket, FdFlags::empty())?)
}

/// Adopts the inherited channel with this descriptor number. Can be called only once, at process startup.
pub fn channel(number: &str) -> io::Result<Channel> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let number: RawFd = number.parse().map_err(io::Error::other)?;
    // SAFETY: the call only reads the flags of a descriptor, and fails if the number is not open. It takes no
    // pointer, and changes nothing for whoever may own that descriptor.
    let flags = unsafe { libc::fcntl(number, libc::F_GETFD) };
    if number <= libc::STDERR_FILENO || flags != 0 || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return Err(io::Error::other(format!("descriptor {number} was not inherited")));
    }
    // SAFETY: the descriptor is open, and nothing else in this process owns it. It is not a standard stream, it lacks
    // the close-on-exec flag that this binary sets on everything it opens, and no earlier call has taken it.
    let socket = unsafe { OwnedFd::from_raw_fd(number) };
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    Ok(Channel::new(socket))
}

/// Resets SIGCHLD to its default action. If the parent ignored it, the kernel would discard each child's exit status.
pub fn notice_children() {
    // SAFETY: the default action runs no code in this process. This cannot remove a library's handler, because the
    // supervisor installs none and reads its signals from a descriptor.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// Ignores SIGHUP, so that it cannot kill this process before a handler is installed.
pub(super) fn ignore_hangup() {
    // SAFETY: an ignored signal runs no code of this process. The only caller runs before any runtime exists, so no
    // library has installed a handler yet.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
}
