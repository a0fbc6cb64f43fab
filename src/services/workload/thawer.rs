//! A process that lives for one freeze, and ends it if the keeper cannot. The kernel has no timer for a freeze. Without
//! this, one would outlast a keeper that is suspended, or that dies while its containers are not tied to it.
//!
//! The keeper sends it each open `cgroup.freeze`, a message without a file, and the deadline. Another byte says that the
//! keeper has thawed the replica itself.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::{
        fd::OwnedFd,
        unix::{fs::FileExt as _, net::UnixStream},
    },
    process::Stdio,
    time::Duration,
};

use postroad_core::time::MonotonicTime;
use rustix::time::{ClockId, clock_gettime};
use tokio::process::Command;

use super::{
    descriptors,
    process::{KEEPER, OWN_PROGRAM},
};

/// The word after [`KEEPER`] on the command line.
pub(super) const PART: &str = "thaw";

/// The keeper's side. The process exits without thawing when this is dropped.
pub(super) struct Thawer(UnixStream);

impl Thawer {
    pub(super) fn start() -> io::Result<Self> {
        let (stream, theirs) = UnixStream::pair()?;
        stream.set_nonblocking(true)?;
        let mut command = Command::new(OWN_PROGRAM);
        // The runtime reaps it. What stops the keeper's process group does not reach it.
        command.args([KEEPER, PART]).process_group(0).stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).spawn()?;
        Ok(Self(stream))
    }

    /// Sends the thawer the switches and the deadline. No answer is needed: the socket keeps the messages, even after
    /// the keeper's death.
    pub(super) fn guard<'a>(&self, switches: impl Iterator<Item = &'a File>, until: MonotonicTime) -> io::Result<()> {
        for switch in switches {
            descriptors::send(&self.0, &[switch.try_clone()?.into()])?;
        }
        descriptors::send(&self.0, &[])?;
        (&self.0).write_all(&until.0.to_le_bytes())
    }
}

impl Drop for Thawer {
    fn drop(&mut self) {
        // It has exited if the deadline has passed.
        let _ = descriptors::send(&self.0, &[]);
    }
}

/// The process itself.
pub(super) fn run(mut keeper: &UnixStream) -> io::Result<u8> {
    let mut switches = Vec::new();
    let mut until = [0; 8];
    while let Some(switch) = descriptors::receive(keeper)?.pop() {
        switches.push(File::from(switch));
    }
    keeper.read_exact(&mut until)?;
    let until = Duration::from_nanos(u64::from_le_bytes(until));
    loop {
        let now = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or(until);
        // Zero would mean no limit.
        keeper.set_read_timeout(Some(until.saturating_sub(now).max(Duration::from_micros(1))))?;
        match keeper.read(&mut [0]) {
            Ok(1) => return Ok(0),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            _ => break,
        }
    }
    for switch in switches {
        // This fails only for a cgroup that was removed.
        let _ = switch.write_all_at(b"0", 0);
    }
    Ok(0)
}
