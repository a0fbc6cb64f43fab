//! What a command has learnt about the hosts of a context, and leaves in a file for the next one.
//!
//! The file only saves time. So a command goes on if it is missing, damaged or cannot be written.

use std::{
    fs::{self, File},
    io::Read as _,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// After a search for a leader has failed, the next one waits this many times as long as it took. Dead hosts make a
/// search slow, and an outage is when the operator has the least time.
const PAUSE_FACTOR: u32 = 6;

/// The longest such pause, also after the clock was set back.
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The file has a target and a number.
const BYTES_MAX: u64 = 1 << 10;

#[derive(Debug, Default)]
pub(super) struct Memory {
    file: Option<PathBuf>,
    /// The target that was chosen last.
    pub(super) target: String,
    /// Until when nobody searches for a leader, in seconds since 1970.
    paused_until: u64,
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Memory {
    pub(super) fn read(file: PathBuf) -> Self {
        let mut text = String::new();
        let _ = File::open(&file).and_then(|open| open.take(BYTES_MAX).read_to_string(&mut text));
        let (target, until) = text.trim().split_once(' ').unwrap_or_default();
        Self { file: Some(file), target: target.to_owned(), paused_until: until.parse().unwrap_or_default() }
    }

    pub(super) fn is_search_paused(&self) -> bool {
        (1..=PAUSE_MAX.as_secs()).contains(&self.paused_until.saturating_sub(now()))
    }

    /// Notes that a search has found no leader in so much time.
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
