//! The line-by-line event log of a run. It is always hashed, and is kept as text on request.
//!
//! Lines may contain only virtual time, addresses, lengths and plaintext facts, because ciphertext, global IDs and wall
//! times differ between two runs with the same random seed.

use std::{
    fmt::{self, Write as _},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::time::Instant;

use crate::network::Host;

/// The maximum number of lines that are kept as text, about ten minutes of a busy run. The hash covers all lines.
const LINES_MAX: usize = 4_000_000;

struct Inner {
    began: Instant,
    hash: u64,
    lines: u64,
    scratch: String,
    kept: Option<Vec<String>>,
}

/// The event log of one run. Clones write to the same log.
#[derive(Clone)]
pub struct EventLog(Arc<Mutex<Inner>>);

impl fmt::Debug for EventLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EventLog({} lines)", self.lock().lines)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventLogSummary {
    /// The hash over all lines.
    pub hash: u64,
    pub lines: u64,
    /// The lines, if they were kept.
    pub text: Vec<String>,
}

impl EventLog {
    /// Creates a log that starts now. If `keeps` is set, its lines can be read afterwards.
    #[must_use]
    pub fn new(keeps: bool) -> Self {
        let kept = keeps.then(Vec::new);
        let inner =
            Inner { began: Instant::now(), hash: 0xCBF2_9CE4_8422_2325, lines: 0, scratch: String::new(), kept };
        Self(Arc::new(Mutex::new(inner)))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs an event that happens now.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        let mut inner = self.lock();
        let at_us = Instant::now().duration_since(inner.began).as_micros();
        inner.line(format_args!("{:>7}.{:03} {what}", at_us / 1_000, at_us % 1_000));
    }

    pub fn datagram(&self, at: Instant, from: SocketAddr, to: SocketAddr, bytes: usize, lost: bool) {
        let mut inner = self.lock();
        let at_us = at.duration_since(inner.began).as_micros();
        let end = |address: SocketAddr| Host::of(address.ip()).map_or(0, |host| host.0);
        let source = end(from);
        let target = end(to);
        let word = if lost { "lost" } else { "sent" };
        inner.line(format_args!(
            "{:>7}.{:03} h{source}:{} -> h{target}:{} {bytes} {word}",
            at_us / 1_000,
            at_us % 1_000,
            from.port(),
            to.port()
        ));
    }

    /// The summary so far.
    #[must_use]
    pub fn traced(&self) -> EventLogSummary {
        let inner = self.lock();
        EventLogSummary { hash: inner.hash, lines: inner.lines, text: inner.kept.clone().unwrap_or_default() }
    }
}

impl Inner {
    fn line(&mut self, line: fmt::Arguments<'_>) {
        self.scratch.clear();
        // Writing to a string does not fail.
        let _ = self.scratch.write_fmt(line);
        let mut hash = self.hash;
        for byte in self.scratch.bytes().chain(*b"\n") {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
        }
        self.hash = hash;
        self.lines += 1;
        if let Some(kept) = self.kept.as_mut().filter(|kept| kept.len() < LINES_MAX) {
            kept.push(self.scratch.clone());
        }
    }
}

/// Finds the first difference between two event logs. Returns the 1-based line number and each log's line, if any.
#[must_use]
pub fn difference<'a>(one: &'a [String], other: &'a [String]) -> Option<(usize, Option<&'a str>, Option<&'a str>)> {
    let index = one.iter().zip(other).position(|(here, there)| here != there);
    let index = index.or_else(|| (one.len() != other.len()).then(|| one.len().min(other.len())))?;
    Some((index + 1, one.get(index).map(String::as_str), other.get(index).map(String::as_str)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &[&str]) -> Vec<String> {
        text.iter().map(|line| (*line).to_owned()).collect()
    }

    #[test]
    fn finds_first_differing_line_even_if_one_log_is_shorter() {
        assert_eq!(difference(&lines(&["a", "b"]), &lines(&["a", "b"])), None);
        assert_eq!(difference(&lines(&["a", "b"]), &lines(&["a", "c"])), Some((2, Some("b"), Some("c"))));
        assert_eq!(difference(&lines(&["a"]), &lines(&["a", "c"])), Some((2, None, Some("c"))));
    }

    #[tokio::test(start_paused = true)]
    async fn the_hash_is_the_same_whether_lines_are_kept_or_not() {
        let kept = EventLog::new(true);
        let hashed = EventLog::new(false);
        for log in [&kept, &hashed] {
            log.note(format_args!("one"));
            log.note(format_args!("two"));
        }
        assert_eq!(kept.traced().hash, hashed.traced().hash);
        assert_eq!(kept.traced().text.len(), 2);
        kept.note(format_args!("three"));
        assert_ne!(kept.traced().hash, hashed.traced().hash);
    }
}
