//! Handles Ctrl-C while a command follows a rollout, a move, a backup or a restore.
//!
//! The command reports that the operation continues, and then re-raises the signal. If it exited normally instead, a
//! calling shell script would keep running.

use std::{
    fs,
    sync::{Mutex, MutexGuard, Once, PoisonError},
    thread,
};

use nix::sys::signal::{SigSet, Signal, raise};
use postroad_host::output::result::{Output, print};

/// The output to print if the command is interrupted now.
static RESULT: Mutex<Option<Output>> = Mutex::new(None);

fn result() -> MutexGuard<'static, Option<Output>> {
    RESULT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A guard for the interrupt output. After it is dropped, Ctrl-C prints nothing.
pub(in crate::cli) struct Interrupt(());

impl Interrupt {
    /// Must be called while the command has a single thread, so that no other thread receives the signal.
    pub(in crate::cli) fn catch(json: bool) -> Self {
        static CAUGHT: Once = Once::new();
        CAUGHT.call_once(|| {
            let signals = SigSet::from(Signal::SIGINT);
            if is_ignored() || signals.thread_block().is_err() {
                return;
            }
            thread::spawn(move || {
                // These calls only fail for an invalid signal.
                let _ = signals.wait();
                // Hold the lock, so that the command cannot print a second result.
                let mut result = result();
                if let Some(output) = result.take() {
                    let _ = print(&Ok(output), json);
                }
                let _ = signals.thread_unblock().and_then(|()| raise(Signal::SIGINT));
                drop(result);
            });
        });
        Self(())
    }

    #[expect(clippy::unused_self, reason = "the result is printed only while this value exists")]
    pub(in crate::cli) fn prepare(&self, output: Output) {
        *result() = Some(output);
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        *result() = None;
    }
}

/// Returns whether `SIGINT` is ignored, as in a script's background jobs. Blocking it would make it deliverable again.
fn is_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (Signal::SIGINT as u32 - 1)) != 0)
}
