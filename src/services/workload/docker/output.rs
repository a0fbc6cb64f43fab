//! Copies container logs from the engine to the workload's output file, which outlives the containers.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::ports::engine::{Container, EngineError, EngineErrorKind};
use postroad_cluster::id::Name;
use postroad_core::time::WallTime;
use postroad_host::output::format::now;
use postroad_runtime::locks::lock;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::client::{Client, Message, Request, Stream, escaped};
use crate::workload::{
    output_log::{Log, append},
    replicas::output_file,
};

/// The maximum number of lines that are copied from the time before the node started following a log. An adopted
/// container may have millions.
const BACKLOG_LINES_MAX: &str = "10000";

/// The delay before the stream is reopened while the container may still be running.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// The time and size limits for batching lines into one write. The engine sends each line separately, and a write that
/// also saves the position takes milliseconds.
const GATHER: Duration = Duration::from_millis(10);
const GATHERED_BYTES_MAX: usize = 256 << 10;

type Sink = Log<Box<dyn FnMut(&[u8], WallTime) -> io::Result<usize> + Send>>;

#[derive(Clone)]
pub(super) struct Outputs {
    client: Client,
    data: PathBuf,
    /// The directory that stores the timestamp of the last copied line for each container.
    positions: PathBuf,
    /// One sink per workload, because its containers share a file and only one of them may rotate it.
    sinks: Arc<Mutex<BTreeMap<Name, Arc<Mutex<Sink>>>>>,
}

impl Outputs {
    pub(super) fn new(client: Client, data: &Path, positions: PathBuf) -> Self {
        Self { client, data: data.to_owned(), positions, sinks: Arc::default() }
    }

    pub(super) fn file(&self, workload: &Name) -> PathBuf {
        output_file(&self.data, workload)
    }

    /// Copies a container's output. Completes when the container has stopped and everything is copied.
    pub(super) async fn record(&self, workload: &Name, container: &Container) {
        let path = self.file(workload);
        let new = || {
            let append = move |text: &[u8], time| append(text, time, &path, &mut None);
            Arc::new(Mutex::new(Sink::new(Box::new(append))))
        };
        let sink = Arc::clone(lock(&self.sinks).entry(workload.clone()).or_insert_with(new));
        let position = self.position(&container.id);
        let mut copied = spawn_blocking(move || parse(&fs::read(position).ok()?)).await.ok().flatten();
        loop {
            match self.copy(container, &sink, &mut copied).await {
                Ok(false) => return,
                Err(error) if error.kind == EngineErrorKind::Missing => return,
                Err(error) if !error.is_transient() => {
                    let line = format!("postroad: could not read the output of {}: {error}\n", container.name);
                    let _ = spawn_blocking(move || lock(&sink).write(line.as_bytes())).await;
                    return;
                }
                Ok(true) | Err(_) => sleep(REOPEN_DELAY).await,
            }
        }
    }

    /// Deletes the saved position of a removed container.
    pub(super) fn forget(&self, container: &str) {
        let position = self.position(container);
        // There is no file if the container wrote nothing.
        drop(spawn_blocking(move || fs::remove_file(position)));
    }

    fn position(&self, container: &str) -> PathBuf {
        self.positions.join(escaped(container))
    }

    /// Copies output until the engine closes the stream, and returns whether the container is still running.
    async fn copy(
        &self,
        container: &Container,
        sink: &Arc<Mutex<Sink>>,
        copied: &mut Option<OffsetDateTime>,
    ) -> Result<bool, EngineError> {
        let after = *copied;
        let id = escaped(&container.id);
        let since = after.map_or(0, |time| time.unix_timestamp().max(0));
        let query =
            format!("follow=true&stdout=true&stderr=true&timestamps=true&since={since}&tail={BACKLOG_LINES_MAX}");
        let mut output = self.client.stream(Request::get(format!("/containers/{id}/logs?{query}"))).await?.patient();
        loop {
            let mut messages = output.messages().await?;
            if messages.is_empty() {
                break;
            }
            let gathered = timeout(GATHER, gather(&mut output, &mut messages)).await.unwrap_or(Ok(()));
            // Lines from the same millisecond are written together.
            let mut parts: Vec<(WallTime, Vec<u8>)> = Vec::new();
            for message in messages {
                let mut line = Vec::new();
                let time = add_line(&mut line, &container.service, &message.bytes, after);
                *copied = time.max(*copied);
                let time = time.map_or_else(now, |time| WallTime((time.unix_timestamp_nanos() / 1_000_000) as u64));
                match parts.last_mut() {
                    Some((last, text)) if *last == time => text.append(&mut line),
                    _ => parts.push((time, line)),
                }
            }
            let sink = Arc::clone(sink);
            let position = self.position(&container.id);
            let time = *copied;
            let write = move || {
                for (time, text) in parts {
                    lock(&sink).write_at(time, &text);
                }
                if let Some(time) = time.and_then(|time| time.format(&Rfc3339).ok()) {
                    // Write the position atomically. Without a valid position, the node's next worker would copy some
                    // lines twice.
                    let unfinished = position.with_extension("new");
                    let _ = fs::write(&unfinished, time).and_then(|()| fs::rename(unfinished, position));
                }
            };
            let _ = spawn_blocking(write).await;
            gathered?;
        }
        Ok(self.client.get(&format!("/containers/{id}/json")).await?["State"]["Running"] == true)
    }
}

/// Appends more messages to a batch. This is cancel safe.
async fn gather(output: &mut Stream, messages: &mut Vec<Message>) -> Result<(), EngineError> {
    let mut bytes = 0;
    while bytes < GATHERED_BYTES_MAX {
        let more = output.messages().await?;
        if more.is_empty() {
            break;
        }
        bytes += more.iter().map(|message| message.bytes.len()).sum::<usize>();
        messages.extend(more);
    }
    Ok(())
}

fn parse(time: &[u8]) -> Option<OffsetDateTime> {
    OffsetDateTime::parse(str::from_utf8(time).ok()?, &Rfc3339).ok()
}

/// Appends a message without its timestamp, unless the timestamp is at or before `after`. Returns the timestamp.
fn add_line(
    text: &mut Vec<u8>,
    service: &str,
    message: &[u8],
    after: Option<OffsetDateTime>,
) -> Option<OffsetDateTime> {
    let space = message.iter().position(|byte| *byte == b' ');
    let timed = space.and_then(|at| Some((parse(&message[..at])?, &message[at + 1..])));
    let (time, line) = timed.map_or((None, message), |(time, line)| (Some(time), line));
    if time.is_none() || time > after {
        if !service.is_empty() {
            text.extend_from_slice(service.as_bytes());
            text.extend_from_slice(b" | ");
        }
        // Always end the line, or it would run into the next line from another container.
        text.extend_from_slice(line.strip_suffix(b"\n").unwrap_or(line));
        text.push(b'\n');
    }
    time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_timestamps_and_skips_lines_already_copied() {
        let mut text = Vec::new();
        let after = parse(b"2026-03-01T10:00:00.5Z");
        assert_eq!(add_line(&mut text, "", b"2026-03-01T10:00:00.500000000Z old\n", after), after);
        assert!(add_line(&mut text, "", b"2026-03-01T11:00:00.6+01:00 new line\n", after) > after);
        add_line(&mut text, "db", b"2026-03-01T10:00:01Z open", after);
        assert_eq!(add_line(&mut text, "db", b"no time\n", after), None);
        assert_eq!(String::from_utf8(text).unwrap(), "new line\ndb | open\ndb | no time\n");
    }
}
