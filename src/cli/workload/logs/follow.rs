//! `workload logs --follow`: prints every new line, or marks where lines are missing.
//!
//! Each node is polled by its own thread, so that an unreachable node cannot delay the others. The threads end with the
//! process.

use std::{
    collections::BTreeSet,
    io::{self, Write as _},
    mem,
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::{self, sleep},
    time::{Duration, Instant},
};

use postroad_api::types::WorkloadOutput;
use postroad_cluster::refusal::Kind;
use postroad_core::time::WallTime;
use postroad_host::output::{errors::Failure, format::now};

use super::{
    Logs,
    lines::{Filter, Line, Prefixes, merge},
    text,
};
use crate::cli::Context;

/// The interval for polling new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// If a response covers this much of the log, more may be waiting, so the node is polled again immediately. A response
/// covers at most 256 KiB.
const BACKLOG_BYTES: u64 = 64 << 10;

/// How often to check whether the workload has started on another node.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(3);

/// Another node's log is read from this long before the command started, because that node's clock may be behind.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

/// How long a node must be unreadable before a warning is printed. A reload takes less time.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// How many responses may wait to be printed. While the queue is full, new lines stay in the nodes' log files.
const QUEUED_PARTS_MAX: usize = 16;

/// The maximum number of threads. No workload runs on this many nodes, but a compromised node could claim so.
const FOLLOWED_NODES_MAX: usize = 1_024;

/// Where the last response from a node ended.
struct Cursor {
    position: u64,
    /// `None` for a node of an older release, which can only read its current file.
    file: Option<String>,
}

impl Cursor {
    fn after(part: &WorkloadOutput) -> Self {
        Self { position: part.position, file: part.file.clone() }
    }

    /// Moves past `part`, and returns whether more output may already be waiting.
    fn advance(&mut self, part: &mut WorkloadOutput) -> bool {
        let previous = mem::replace(self, Self::after(part));
        let has_restarted = self.position < previous.position;
        // An older node skips the rest of a rotated file without reporting it.
        part.has_gap |= has_restarted && previous.file.is_none();
        has_restarted || self.file != previous.file || self.position - previous.position >= BACKLOG_BYTES
    }
}

/// The state that the polling threads share.
#[derive(Clone)]
struct Poller {
    logs: Logs,
    context: Context,
    started: WallTime,
    parts: SyncSender<WorkloadOutput>,
}

fn warn(warning: &str) {
    // If standard error is closed, there is nowhere to report it.
    let _ = writeln!(io::stderr(), "warning: {warning}");
}

impl Poller {
    fn spawn(&self, work: impl FnOnce(Self) + Send + 'static) -> Result<(), Failure> {
        let poller = self.clone();
        let spawned = thread::Builder::new().spawn(move || work(poller));
        spawned.map(drop).map_err(|error| Failure::failed("NO_RUNTIME", format!("could not start a thread: {error}")))
    }

    /// Starts following each node on which the workload appears, such as after a failover.
    fn discover_nodes(&self, mut followed: BTreeSet<String>) {
        while followed.len() < FOLLOWED_NODES_MAX {
            sleep(DISCOVERY_INTERVAL);
            // After an error, the next attempt finds the node, and its earlier lines are still read.
            for node in self.logs.nodes(&self.context).unwrap_or_default().into_iter().take(FOLLOWED_NODES_MAX) {
                if !node.is_empty() && followed.insert(node.clone()) {
                    let name = node.clone();
                    if let Err(failure) = self.spawn(move |poller| poller.follow_node(&name, None)) {
                        warn(&format!("the logs on {node} are not shown: {}", failure.message));
                    }
                }
            }
        }
    }

    /// Polls a node until the output is closed. `cursor` is `None` until the node has responded once.
    fn follow_node(&self, node: &str, mut cursor: Option<Cursor>) {
        let mut responded_at = Instant::now();
        let mut has_warned = false;
        loop {
            match self.next_part(node, &mut cursor) {
                Ok((part, has_more)) => {
                    if !part.lines.is_empty() && self.parts.send(part).is_err() {
                        return;
                    }
                    responded_at = Instant::now();
                    has_warned = false;
                    if has_more {
                        continue;
                    }
                }
                // The replica has not written anything yet.
                Err(failure) if failure.kind == Kind::NotFound => {}
                Err(failure) if !has_warned && responded_at.elapsed() >= WARNING_DELAY => {
                    has_warned = true;
                    warn(&format!("new lines from {node} are delayed until they can be read: {}", failure.message));
                }
                Err(_) => {}
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Fetches a node's next lines, and returns whether more may already be waiting.
    fn next_part(&self, node: &str, cursor: &mut Option<Cursor>) -> Result<(WorkloadOutput, bool), Failure> {
        let filter = self.logs.filter();
        let Some(cursor) = cursor else {
            let since = filter.since.max(Some(self.started.before(CLOCK_SKEW_MAX)));
            let (part, warnings) =
                self.logs.recent(&self.context, node, &Filter { since, count: usize::MAX, ..filter })?;
            for warning in warnings {
                warn(&warning);
            }
            *cursor = Some(Cursor::after(&part));
            return Ok((part, true));
        };
        let position = cursor.position.to_string();
        let parameters = [("after", position.as_str()), ("file", cursor.file.as_deref().unwrap_or_default())];
        let (mut part, stale) = self.logs.fetch(&self.context, node, &parameters)?;
        if !stale.is_empty() {
            return Err(Failure::unreachable(format!("{node} is unreachable")));
        }
        let has_more = cursor.advance(&mut part);
        filter.select_new(&mut part);
        Ok((part, has_more))
    }
}

impl Logs {
    /// Prints the `waiting` lines and then follows `nodes`. `parts` are the responses that those lines came from.
    pub(super) fn follow(
        &self,
        context: &Context,
        nodes: &[String],
        parts: Vec<WorkloadOutput>,
        waiting: Vec<Line>,
    ) -> Result<(), Failure> {
        let (sender, received) = sync_channel(QUEUED_PARTS_MAX);
        let poller = Poller { logs: self.clone(), context: context.clone(), started: now(), parts: sender };
        let mut followed = BTreeSet::new();
        for part in parts {
            followed.insert(part.node.clone());
            let cursor = Cursor::after(&part);
            let node = part.node;
            poller.spawn(move |poller| poller.follow_node(&node, Some(cursor)))?;
        }
        let known = followed.clone();
        poller.spawn(move |poller| poller.discover_nodes(known))?;
        followed.extend(nodes.iter().filter(|node| !node.is_empty()).cloned());
        // Ignore the error, which means that the reader closed the pipe, as `head` does.
        let _ = self.print_lines(&received, followed, waiting);
        Ok(())
    }

    fn print_lines(
        &self,
        received: &Receiver<WorkloadOutput>,
        mut nodes: BTreeSet<String>,
        mut waiting: Vec<Line>,
    ) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let mut known = None;
        loop {
            // Another node may still have older lines, so hold each line back until all nodes have been polled again.
            let later = waiting.split_off(waiting.partition_point(|line| nodes.len() == 1 || Some(line.at) <= known));
            out.write_all(text(&waiting).as_bytes())?;
            out.flush()?;
            waiting = later;
            known = waiting.last().map(|line| line.at);
            let deadline = Instant::now() + POLL_INTERVAL;
            let mut parts = Vec::new();
            while let Some(remaining) = deadline.checked_duration_since(Instant::now())
                && let Ok(part) = received.recv_timeout(remaining)
            {
                nodes.insert(part.node.clone());
                parts.push(part);
                if nodes.len() == 1 {
                    break;
                }
            }
            merge(&mut waiting, &parts, Prefixes { has_time: self.timestamps, has_node: nodes.len() > 1 });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_detects_a_backlog_and_the_rotation_of_an_older_node() {
        for (before, file, position, has_more, has_gap) in [
            (Some("1"), Some("1"), 1_100, false, false),
            (Some("1"), Some("1"), 260_000, true, false),
            (Some("1"), Some("2"), 0, true, false),
            (None, None, 1_000, false, false),
            (None, None, 10, true, true),
        ] {
            let mut cursor = Cursor { position: 1_000, file: before.map(str::to_owned) };
            let part = serde_json::json!({ "node": "a", "position": position, "lines": [], "file": file });
            let mut part: WorkloadOutput = serde_json::from_value(part).unwrap();
            assert_eq!((cursor.advance(&mut part), part.has_gap), (has_more, has_gap), "{file:?} at {position}");
        }
    }
}
