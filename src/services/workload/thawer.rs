//! A helper process that lives for one freeze, and thaws the replica if the keeper cannot. The kernel has no timeout
//! for a freeze. Without this helper, a replica would stay frozen if its keeper were suspended, or if the keeper died
//! and the containers outlived it.
//!
//! The keeper sends the helper each open `cgroup.freeze` file, then a message without a file, and then the deadline.
//! One more byte means that the keeper has thawed the replica itself.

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

/// The argument after [`KEEPER`] that selects this helper.
pub(super) const PART: &str = "thaw";

/// The keeper's handle to the helper. Dropping it makes the helper exit without thawing.
pub(super) struct Thawer(UnixStream);

impl Thawer {
    pub(super) fn start() -> io::Result<Self> {
        let (stream, theirs) = UnixStream::pair()?;
        stream.set_nonblocking(true)?;
        let mut command = Command::new(OWN_PROGRAM);
        // The runtime reaps the helper. It gets its own process group, so that signals to the keeper's group do not
        // stop it.
        command.args([KEEPER, PART]).process_group(0).stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).spawn()?;
        Ok(Self(stream))
    }

    /// Sends the freeze files and the deadline to the helper. No reply is needed, because the socket buffers the
    /// messages even if the keeper dies.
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
        // Ignore errors, because the helper has already exited if the deadline has passed.
        let _ = descriptors::send(&self.0, &[]);
    }
}

/// The helper's entry point.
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
        // The timeout must not be zero.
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
