//! Access to standard error that a paused reader cannot block indefinitely.

use std::io::{self, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::output::STALL_TIME;

/// Writes to standard error without the standard library's lock, which a blocked write would keep from other threads.
pub(super) struct Unlocked;

impl Write for Unlocked {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(io::stderr(), bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether a short message can be written to standard error without blocking. Waits briefly for a slow reader.
#[doc(hidden)]
pub fn is_stderr_writable() -> bool {
    let stderr = io::stderr();
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Timespec::try_from(STALL_TIME).ok().as_ref()) != Ok(0)
}

/// Replaces `eprintln!` in a long-running process that has not started logging. The line is dropped if the reader is
/// paused or gone.
#[doc(hidden)]
pub fn print_error(line: &str) {
    if is_stderr_writable() {
        // There is nowhere to report an error.
        let _ = Unlocked.write_all(format!("{line}\n").as_bytes());
    }
}
