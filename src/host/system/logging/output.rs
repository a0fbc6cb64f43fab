//! Writes log lines to their destination, and batches the access log.
//!
//! One system call per access log line would be a fifth of the cost of an ingress request. Access log lines that arrive
//! in quick succession are therefore buffered briefly and written together. Any other line flushes the buffer and is
//! written immediately.

use std::{
    io::{self, Write},
    sync::{Arc, Mutex, OnceLock},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use postroad_runtime::locks::lock;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// How long a line may stay buffered, and therefore how much of the log is lost if the process is killed.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// The largest atomic write to a pipe (`PIPE_BUF`), so that output from another process cannot split a line.
const BATCH_BYTES_MAX: usize = 4_096;

/// Whether an event is an access log line of the HTTP ingress.
pub(super) fn is_access_log(event: &Metadata<'_>) -> bool {
    event.target().ends_with("::ingress::access")
}

#[derive(Clone)]
pub(super) struct Output(Arc<Shared>);

struct Shared {
    batch: Mutex<Batch>,
    wait: Duration,
    /// The thread that flushes the buffer if no later line does. It is started when the first line is buffered.
    writer: OnceLock<Option<Thread>>,
}

struct Batch {
    sink: Box<dyn Write + Send>,
    lines: Vec<u8>,
    /// When the last access log line arrived.
    latest: Option<Instant>,
    is_writer_due: bool,
}

/// The log's formatter writes each line in one call.
pub(super) struct Line<'a> {
    output: &'a Output,
    may_wait: bool,
}

impl Output {
    pub(super) fn new(sink: Box<dyn Write + Send>) -> Self {
        Self::with_wait(sink, WAIT_MAX)
    }

    fn with_wait(sink: Box<dyn Write + Send>, wait: Duration) -> Self {
        let batch = Batch { sink, lines: Vec::new(), latest: None, is_writer_due: false };
        Self(Arc::new(Shared { batch: Mutex::new(batch), wait, writer: OnceLock::new() }))
    }

    /// Writes the buffered lines. Errors are ignored, because there is nowhere to report them.
    pub(super) fn flush(&self) {
        let mut batch = lock(&self.0.batch);
        batch.is_writer_due = false;
        let _ = batch.write();
    }

    /// Returns the flush thread, or `None` if it cannot be spawned. In that case, no lines are buffered.
    fn writer(&self) -> Option<&Thread> {
        let start = || {
            let output = self.clone();
            let work = move || {
                loop {
                    thread::park();
                    thread::sleep(output.0.wait);
                    output.flush();
                }
            };
            thread::Builder::new().name("log".to_owned()).spawn(work).ok().map(|started| started.thread().clone())
        };
        self.0.writer.get_or_init(start).as_ref()
    }

    fn add(&self, line: &[u8], may_wait: bool) -> io::Result<()> {
        let mut batch = lock(&self.0.batch);
        let earlier = if batch.lines.len() + line.len() > BATCH_BYTES_MAX { batch.write() } else { Ok(()) };
        batch.lines.extend_from_slice(line);
        let is_busy = may_wait && {
            let now = Instant::now();
            batch.latest.replace(now).is_some_and(|latest| now - latest < self.0.wait)
        };
        let Some(writer) = is_busy.then(|| self.writer()).flatten() else { return earlier.and(batch.write()) };
        if !batch.is_writer_due {
            batch.is_writer_due = true;
            writer.unpark();
        }
        earlier
    }
}

impl Batch {
    fn write(&mut self) -> io::Result<()> {
        let written = self.sink.write_all(&self.lines);
        self.lines.clear();
        self.lines.shrink_to(BATCH_BYTES_MAX);
        written
    }
}

impl<'a> MakeWriter<'a> for Output {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { output: self, may_wait: false }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line<'a> {
        Line { output: self, may_wait: is_access_log(event) }
    }
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.output.add(line, self.may_wait).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// A sink that sends the output of each write call to a channel.
    struct Calls(Sender<String>);

    impl Write for Calls {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(String::from_utf8_lossy(bytes).into_owned()).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn output(wait: Duration) -> (Output, Receiver<String>) {
        let (sender, calls) = channel();
        (Output::with_wait(Box::new(Calls(sender)), wait), calls)
    }

    #[test]
    fn batches_ingress_log_lines_intact_and_in_order() {
        let (output, calls) = output(Duration::from_hours(1));
        let long = "x".repeat(BATCH_BYTES_MAX - 1);
        for (line, may_wait) in [("a", true), ("b", true), ("c", true), ("other", false), ("d", true), (&long, true)] {
            output.add(line.as_bytes(), may_wait).unwrap();
        }
        assert_eq!(calls.try_iter().collect::<Vec<_>>(), ["a", "bcother"]);
        output.add(b"e", true).unwrap();
        output.flush();
        assert_eq!(calls.try_iter().collect::<Vec<_>>(), [format!("d{long}"), "e".to_owned()]);
    }

    #[test]
    fn flushes_end_of_burst_without_waiting_for_another_line() {
        let (output, calls) = output(WAIT_MAX);
        for _ in 0..3 {
            let mut written = String::new();
            (0..5).for_each(|_| output.add(b"a", true).unwrap());
            while written != "aaaaa" {
                written += &calls.recv_timeout(Duration::from_mins(1)).unwrap();
            }
        }
    }
}
