//! Queues log lines for a thread that writes them, so that a slow destination never blocks the caller.
//!
//! Lines that do not fit in the queue, or that the destination rejects, are dropped and counted. The count is logged
//! once the destination works again.
//!
//! One system call per access log line would be a fifth of the cost of an ingress request. The thread therefore pauses
//! after each batch, and only a line that is not from the access log ends that pause early.

use std::{
    io::{self, Write},
    mem,
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use nix::sys::signal::{SigSet, SigmaskHow};
use postroad_runtime::locks::lock;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// The pause after a batch, and therefore how much of the access log is lost if the process is killed.
const PAUSE: Duration = Duration::from_millis(20);

/// A destination that takes longer than this for one batch counts as stalled, and an exiting process does not wait for
/// it. The time is short because connections wait for the old worker's exit during a reload.
pub(super) const STALL_TIME: Duration = Duration::from_secs(1);

/// The largest atomic write to a pipe (`PIPE_BUF`), so that output from another process cannot split a line.
const WRITE_BYTES_MAX: usize = 4_096;

/// The queue length at which access log lines are dropped. It equals about 20,000 requests.
const ACCESS_LOG_BYTES_MAX: usize = 4 << 20;

/// The queue length at which all lines are dropped. The extra space keeps requests from displacing warnings.
const QUEUE_BYTES_MAX: usize = 5 << 20;

/// Whether an event is an access log line of the HTTP ingress.
pub(super) fn is_access_log(event: &Metadata<'_>) -> bool {
    event.target().ends_with("::ingress::access")
}

#[derive(Clone)]
pub(super) struct Output(Arc<Shared>);

struct Shared {
    queue: Mutex<Queue>,
    /// Wakes the thread.
    has_work: Condvar,
    /// Notified after each batch.
    has_written: Condvar,
    /// Only the thread uses the destination.
    sink: Mutex<Box<dyn Write + Send>>,
    pause: Duration,
    /// Logs the number of lines that were dropped.
    report_dropped: fn(&Output, u64),
}

#[derive(Default)]
struct Queue {
    lines: Vec<u8>,
    /// The thread starts with the first line, so a supervisor that logs nothing has none.
    has_thread: bool,
    /// Whether the thread is waiting for any line.
    is_idle: bool,
    /// Whether the thread should skip its pause.
    is_urgent: bool,
    /// When the thread took the batch that it is writing.
    writing_since: Option<Instant>,
    /// The number of lines that were ever queued, and how many of them the thread has finished with.
    queued: u64,
    finished: u64,
    /// The number of lines that were ever dropped, and how many of them were reported.
    dropped: u64,
    reported: u64,
}

/// The log's formatter writes each line in one call.
pub(super) struct Line<'a> {
    output: &'a Output,
    is_access_log: bool,
}

impl Output {
    pub(super) fn new(sink: Box<dyn Write + Send>) -> Self {
        Self::with_pause(sink, PAUSE, |_, lines| {
            tracing::warn!(lines, "dropped log lines, because the log's destination was too slow or failed");
        })
    }

    fn with_pause(sink: Box<dyn Write + Send>, pause: Duration, report_dropped: fn(&Self, u64)) -> Self {
        Self(Arc::new(Shared {
            queue: Mutex::default(),
            has_work: Condvar::new(),
            has_written: Condvar::new(),
            sink: Mutex::new(sink),
            pause,
            report_dropped,
        }))
    }

    pub(super) fn dropped_lines(&self) -> u64 {
        lock(&self.0.queue).dropped
    }

    /// Queues a line that ends with a newline, or drops it if the queue is full.
    pub(super) fn add(&self, line: &[u8], is_access_log: bool) {
        let mut queue = lock(&self.0.queue);
        if !queue.has_thread {
            // If the process has reached its thread limit, the next line tries again.
            queue.has_thread = self.start_thread().is_ok();
        }
        let limit = if is_access_log { ACCESS_LOG_BYTES_MAX } else { QUEUE_BYTES_MAX };
        if queue.lines.len() + line.len() > limit {
            queue.dropped += 1;
            return;
        }
        queue.lines.extend_from_slice(line);
        queue.queued += 1;
        let should_wake = queue.is_idle || !is_access_log && !queue.is_urgent;
        queue.is_idle = false;
        queue.is_urgent |= !is_access_log;
        drop(queue);
        if should_wake {
            self.0.has_work.notify_one();
        }
    }

    /// Waits until the queued lines are written, unless the destination is stalled.
    pub(super) fn flush(&self) {
        let mut queue = lock(&self.0.queue);
        let queued = queue.queued;
        let time_left = STALL_TIME.saturating_sub(queue.writing_since.map_or(Duration::ZERO, |since| since.elapsed()));
        queue.is_urgent = true;
        self.0.has_work.notify_one();
        drop(self.0.has_written.wait_timeout_while(queue, time_left, |queue| queue.finished < queued));
    }

    /// The thread blocks all signals, because a supervisor reads them from a descriptor and none may be delivered.
    fn start_thread(&self) -> io::Result<()> {
        let output = self.clone();
        let previous = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        let started = thread::Builder::new().name("log".to_owned()).spawn(move || output.write_batches());
        previous.thread_set_mask()?;
        started.map(drop)
    }

    fn write_batches(&self) {
        let Shared { has_work, has_written, pause, report_dropped, .. } = &*self.0;
        let mut sink = lock(&self.0.sink);
        let mut batch = Vec::new();
        // A report would be lost too, so it waits until some line has been written.
        let mut is_failing = false;
        let mut queue = lock(&self.0.queue);
        loop {
            if queue.lines.is_empty() && (is_failing || queue.reported == queue.dropped) {
                batch.shrink_to(WRITE_BYTES_MAX);
                queue.lines.shrink_to(WRITE_BYTES_MAX);
                queue.is_idle = true;
                queue = has_work.wait_while(queue, |queue| queue.is_idle).unwrap_or_else(PoisonError::into_inner);
            }
            mem::swap(&mut batch, &mut queue.lines);
            let queued = queue.queued;
            let unreported = if is_failing { 0 } else { queue.dropped - queue.reported };
            queue.reported += unreported;
            queue.is_urgent = false;
            queue.writing_since = Some(Instant::now());
            drop(queue);

            // The queue was just emptied, so the report follows the last line before the gap.
            if unreported > 0 {
                report_dropped(self, unreported);
            }
            let failed = write_lines(&mut **sink, &batch);
            is_failing = failed > 0;
            batch.clear();

            queue = lock(&self.0.queue);
            queue.dropped += failed;
            queue.finished = queued;
            queue.writing_since = None;
            has_written.notify_all();
            let paused = has_work.wait_timeout_while(queue, *pause, |queue| !queue.is_urgent);
            queue = paused.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

/// Writes as many complete lines per call as are written atomically. Returns the number of lines that failed.
fn write_lines(sink: &mut dyn Write, mut lines: &[u8]) -> u64 {
    let is_newline = |byte: &u8| *byte == b'\n';
    while !lines.is_empty() {
        let fitting = &lines[..lines.len().min(WRITE_BYTES_MAX)];
        let last = fitting.iter().rposition(is_newline).or_else(|| lines.iter().position(is_newline));
        let (part, rest) = lines.split_at(last.map_or(lines.len(), |last| last + 1));
        if sink.write_all(part).is_err() {
            return lines.split_inclusive(is_newline).count() as u64;
        }
        lines = rest;
    }
    0
}

impl<'a> MakeWriter<'a> for Output {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { output: self, is_access_log: false }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line<'a> {
        Line { output: self, is_access_log: is_access_log(event) }
    }
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.output.add(line, self.is_access_log);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// Not a timing assertion. It only bounds the wait if a test fails.
    const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

    /// A destination that shows each write call to the test, and blocks until the test supplies the result.
    struct Sink {
        calls: Sender<String>,
        results: Receiver<io::Result<()>>,
    }

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.calls.send(String::from_utf8_lossy(bytes).into_owned()).map_err(io::Error::other)?;
            self.results.recv().map_err(io::Error::other)?.map(|()| bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct Log {
        output: Output,
        calls: Receiver<String>,
        results: Sender<io::Result<()>>,
    }

    impl Log {
        fn new(pause: Duration) -> Self {
            let (call_sender, calls) = channel();
            let (results, result_receiver) = channel();
            let sink = Box::new(Sink { calls: call_sender, results: result_receiver });
            let report = |output: &Output, lines| output.add(format!("dropped {lines}\n").as_bytes(), false);
            Self { output: Output::with_pause(sink, pause, report), calls, results }
        }

        /// Completes the next write call, and returns its text.
        fn complete(&self, result: io::Result<()>) -> String {
            self.results.send(result).unwrap();
            self.calls.recv_timeout(WAIT_TIMEOUT).unwrap()
        }
    }

    #[test]
    fn batches_access_log_lines_intact_and_in_order() {
        let log = Log::new(Duration::from_hours(1));
        log.output.add(b"a\n", true);
        assert_eq!(log.complete(Ok(())), "a\n");
        let long = "x".repeat(WRITE_BYTES_MAX) + "\n";
        for line in ["b\n", "c\n", &long, "d\n"] {
            log.output.add(line.as_bytes(), true);
        }
        log.output.add(b"other\n", false);
        for expected in ["b\nc\n", &long, "d\nother\n"] {
            assert_eq!(log.complete(Ok(())), expected);
        }
        log.output.add(b"e\n", true);
        log.results.send(Ok(())).unwrap();
        log.output.flush();
        assert_eq!(log.calls.recv_timeout(WAIT_TIMEOUT).unwrap(), "e\n");
    }

    #[test]
    fn writes_end_of_burst_without_waiting_for_another_line() {
        let log = Log::new(PAUSE);
        for _ in 0..3 {
            let mut written = String::new();
            (0..5).for_each(|_| log.output.add(b"a\n", true));
            while written != "a\n".repeat(5) {
                written += &log.complete(Ok(()));
            }
        }
    }

    #[test]
    fn stalled_destination_blocks_no_caller_and_loses_access_log_lines_first() {
        let log = Log::new(PAUSE);
        log.output.add(b"first\n", false);
        assert_eq!(log.calls.recv_timeout(WAIT_TIMEOUT).unwrap(), "first\n");
        let request = "x".repeat(1_023) + "\n";
        let fitting = ACCESS_LOG_BYTES_MAX / request.len();
        (0..fitting + 7).for_each(|_| log.output.add(request.as_bytes(), true));
        log.output.add(b"warning\n", false);
        log.output.flush();
        assert_eq!(log.output.dropped_lines(), 7);

        log.results.send(Ok(())).unwrap();
        let mut written = String::new();
        while !written.ends_with("dropped 7\n") {
            written += &log.complete(Ok(()));
        }
        assert!(written == request.repeat(fitting) + "warning\ndropped 7\n", "{} bytes", written.len());
    }

    #[test]
    fn rejected_lines_are_reported_once_a_write_succeeds() {
        let log = Log::new(PAUSE);
        for error in [io::ErrorKind::StorageFull, io::ErrorKind::BrokenPipe] {
            log.output.add(b"lost\n", false);
            assert_eq!(log.complete(Err(error.into())), "lost\n");
        }
        log.output.add(b"kept\n", false);
        assert_eq!(log.complete(Ok(())), "kept\n");
        assert_eq!(log.complete(Ok(())), "dropped 2\n");
    }
}
