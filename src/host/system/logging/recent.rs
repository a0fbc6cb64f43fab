//! The last lines of this process's log, kept in memory so that `diagnose --bundle` can fetch them from any node.

use std::{collections::VecDeque, io, sync::Mutex};

use postroad_cluster::printable::cleaned;
use postroad_runtime::locks::lock;
use tracing::{Level, Metadata};

use super::output::is_access_log;

/// How many lines a node keeps. At their maximum length, they still fit in one response to another node.
pub const RECENT_LOG_LINES_MAX: usize = 300;

const LINE_CHARACTERS_MAX: usize = 500;

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// The lines, oldest first.
pub fn recent_lines() -> Vec<String> {
    lock(&LINES).iter().cloned().collect()
}

/// Excludes debug and access log lines, which would push out everything else within a second. Access log lines also
/// contain client addresses and possibly secret paths.
pub(super) fn is_kept(event: &Metadata<'_>) -> bool {
    *event.level() <= Level::INFO && !is_access_log(event)
}

/// The log's formatter writes each line in one call.
pub(super) struct Recorder;

impl io::Write for Recorder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = cleaned(without_colours(&String::from_utf8_lossy(bytes)).trim_end(), LINE_CHARACTERS_MAX);
        let mut lines = lock(&LINES);
        if lines.len() >= RECENT_LOG_LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn without_colours(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let first = parts.next();
    first.into_iter().chain(parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text))).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn keeps_recent_lines_truncated_and_without_colours() {
        for number in 0..=RECENT_LOG_LINES_MAX {
            Recorder.write_all(format!("\u{1b}[33m WARN\u{1b}[0m {number}\n").as_bytes()).unwrap();
        }
        Recorder.write_all("é".repeat(9_000).as_bytes()).unwrap();
        let lines = recent_lines();
        assert_eq!((lines.len(), lines[0].as_str()), (RECENT_LOG_LINES_MAX, " WARN 2"));
        assert_eq!(lines[RECENT_LOG_LINES_MAX - 1], "é".repeat(LINE_CHARACTERS_MAX));
    }
}
