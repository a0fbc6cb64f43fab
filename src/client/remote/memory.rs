//! A cache file that remembers which host of a context to try first, from one command to the next.
//!
//! The file is only an optimization. Commands continue if it is missing, corrupt or not writable.

use std::{
    fs::{self, File},
    io::Read as _,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// After a failed search for a leader, searching pauses for this multiple of the time that the search took. Dead hosts
/// make a search slow, and the operator can least afford that during an outage.
const PAUSE_FACTOR: u32 = 6;

/// The maximum pause, even if the clock was set back.
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The size limit of the file, which only holds a target and a number.
const BYTES_MAX: u64 = 1 << 10;

#[derive(Debug, Default)]
pub(super) struct HostCache {
    file: Option<PathBuf>,
    /// The most recently chosen target.
    pub(super) target: String,
    /// The Unix time in seconds until which searching for a leader is paused.
    paused_until: u64,
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl HostCache {
    pub(super) fn read(file: PathBuf) -> Self {
        let mut text = String::new();
        let _ = File::open(&file).and_then(|open| open.take(BYTES_MAX).read_to_string(&mut text));
        let (target, until) = text.trim().split_once(' ').unwrap_or_default();
        Self { file: Some(file), target: target.to_owned(), paused_until: until.parse().unwrap_or_default() }
    }

    pub(super) fn is_search_paused(&self) -> bool {
        (1..=PAUSE_MAX.as_secs()).contains(&self.paused_until.saturating_sub(now()))
    }

    /// Records that a search ran for `took` without finding a leader.
    pub(super) fn pause_search(&mut self, took: Duration) {
        self.paused_until = now() + (took * PAUSE_FACTOR).min(PAUSE_MAX).as_secs();
        self.write();
    }

    pub(super) fn note_choice(&mut self, target: &str, has_leader: bool) {
        let paused_until = if has_leader { 0 } else { self.paused_until };
        if self.target != target || self.paused_until != paused_until {
            target.clone_into(&mut self.target);
            self.paused_until = paused_until;
            self.write();
        }
    }

    fn write(&self) {
        if let Some(file) = &self.file {
            let _ = fs::write(file, format!("{} {}\n", self.target, self.paused_until));
        }
    }
}
