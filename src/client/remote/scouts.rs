//! Looks for a responsive host while the login to an earlier host is taking a long time.
//!
//! Behind a jump host, no timeout can distinguish a dead host from a slow jump host. The login therefore continues
//! while probes log in to the next hosts in parallel. A probe runs no command, and leaves ssh's shared connection open
//! for the real login.

use std::{
    os::unix::process::CommandExt as _,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

use tokio::time::sleep;

use crate::ssh::{Target, terminal};

/// The delay before the next login starts. It equals the time lost on a dead host without a jump host.
const HEAD_START: Duration = Duration::from_secs(5);

/// Enough to get past two dead hosts.
const PROBE_LOGINS_MAX: usize = 2;

const POLL: Duration = Duration::from_millis(250);

/// A trial login, which is killed on drop.
struct ProbeLogin {
    index: usize,
    child: Child,
}

impl ProbeLogin {
    fn start(target: &Target, index: usize) -> Option<Self> {
        let mut command = target.command(&["true"]).ok()?;
        // Outside the terminal's process group, an ssh that tries to prompt is stopped and cannot steal input.
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Some(Self { index, child: command.spawn().ok()? })
    }

    fn has_logged_in(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(status)) if status.success())
    }
}

impl Drop for ProbeLogin {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the index of the first candidate that accepts a login. If none does, this never returns, and the caller
/// cancels it when the earlier login finishes.
pub(super) async fn first_to_respond(targets: &[Target], candidates: &[usize]) -> usize {
    let mut waiting = candidates.iter().copied().take(PROBE_LOGINS_MAX);
    let mut probes: Vec<ProbeLogin> = Vec::new();
    let mut next_start = Instant::now() + HEAD_START;
    sleep(HEAD_START).await;
    loop {
        // A login that is waiting for the operator's passphrase does not count as slow.
        if !terminal::is_reading_hidden() {
            for probe in &mut probes {
                if probe.has_logged_in() {
                    return probe.index;
                }
            }
            if Instant::now() >= next_start
                && let Some(index) = waiting.next()
            {
                probes.extend(ProbeLogin::start(&targets[index], index));
                next_start = Instant::now() + HEAD_START;
            }
        }
        sleep(POLL).await;
    }
}
