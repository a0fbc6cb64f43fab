//! Runs a `postroad` command as a subprocess, and relays its output and prompts to the browser. As a separate process,
//! it behaves exactly as it does on the command line, and cannot block or crash the node.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    os::{fd::OwnedFd, unix::net::UnixStream as StdStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_api::envelope;
use postroad_client::ssh::sudo;
use postroad_cluster::{id::Name, printable::plain_line};
use postroad_core::time::WallTime;
use postroad_host::{
    output::{errors::Failure, result::Output},
    system::OWN_PROGRAM,
};
use postroad_runtime::locks::lock;
use serde::Serialize;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
    process::{Child, Command},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::timeout,
};

use super::{
    dialogue::{self, Introduction, Question},
    form::Words,
    inputs::check_program,
};

/// The maximum number of concurrent commands, which allows a log and a form for each of a few operators. Each process
/// uses a few megabytes.
const PROCESSES_MAX: usize = 16;

/// Longer lines are split.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// How long a prompt waits for an answer. Its information goes stale, so a timeout counts as declining.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(10);

/// How long a browser may leave output unread before the command continues without it.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for remaining output after the command exits. ssh's shared connection may keep the stream open.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(200);

/// The timeout for a command whose result is part of a page.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

/// An event from a running command, sent to the browser as one line of JSON.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Line(String),
    Question {
        id: u64,
        text: String,
        word: String,
    },
    /// What the operation is still waiting for after the command has exited.
    Waiting(String),
    Ended {
        is_done: bool,
        text: String,
    },
    /// A line of a workload's log, with the time when it was written if that is known.
    #[serde(untagged)]
    LogLine {
        line: String,
        time: Option<WallTime>,
    },
}

/// Converts a line from `workload logs --timestamps`.
fn log_line(text: &str) -> Event {
    let timed = text.split_once(' ').and_then(|(time, line)| {
        let ms = OffsetDateTime::parse(time, &Rfc3339).ok()?.unix_timestamp_nanos() / 1_000_000;
        Some((Some(WallTime(u64::try_from(ms).ok()?)), line))
    });
    let (time, line) = timed.unwrap_or((None, text));
    Event::LogLine { line: plain_line(line).into_owned(), time }
}

/// Runs the commands of one console.
#[derive(Debug)]
pub(crate) struct Runner {
    /// The flags that point a command at the console's cluster.
    flags: Vec<OsString>,
    places: Arc<Semaphore>,
    last_question: AtomicU64,
    /// The pending prompts, each with the operator who may answer it.
    questions: Mutex<BTreeMap<u64, (Name, oneshot::Sender<String>)>>,
}

/// A running command, which is killed on drop.
pub(crate) struct Process {
    child: Child,
    /// The command's stdin, and its interleaved stdout and stderr.
    stream: BufReader<UnixStream>,
    /// The partial line read so far.
    line: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

fn not_started(error: &io::Error) -> Failure {
    Failure::failed("NO_RUNTIME", format!("could not start the command: {error}")).hint("Run it in a terminal")
}

impl Runner {
    pub(crate) fn new(flags: Vec<OsString>) -> Self {
        let places = Arc::new(Semaphore::new(PROCESSES_MAX));
        Self { flags, places, last_question: AtomicU64::new(0), questions: Mutex::default() }
    }

    /// Starts a command. With `expected_version`, its change applies only if the subject is still at that version.
    pub(crate) async fn start(&self, words: &Words, expected_version: Option<u64>) -> Result<Process, Failure> {
        check_program()?;
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| {
            Failure::refused(
                "CONSOLE_FULL",
                format!("the console is already running {PROCESSES_MAX} commands and log streams"),
            )
            .hint("Close some console pages")
        })?;
        let (child, stream) = self.spawn(words, expected_version).await.map_err(|error| not_started(&error))?;
        Ok(Process { child, stream: BufReader::new(stream), line: Vec::new(), _permit: place })
    }

    async fn spawn(&self, words: &Words, expected_version: Option<u64>) -> io::Result<(Child, UnixStream)> {
        let (ours, theirs) = StdStream::pair()?;
        let theirs = OwnedFd::from(theirs);
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("postroad").args(&self.flags).args(&words.0).kill_on_drop(true);
        // Only the flags may determine where requests go.
        command.env(dialogue::VARIABLE, std::process::id().to_string()).env_remove("POSTROAD_CONTEXT");
        let child = command.stdin(theirs.try_clone()?).stdout(theirs.try_clone()?).stderr(theirs).spawn()?;
        ours.set_nonblocking(true)?;
        let mut stream = UnixStream::from_std(ours)?;
        let introduction = Introduction { sudo_passwords: sudo::accepted_passwords(), expected_version };
        let mut introduction = serde_json::to_vec(&introduction)?;
        introduction.push(b'\n');
        stream.write_all(&introduction).await?;
        Ok((child, stream))
    }

    /// Runs a read-only command and returns its JSON result.
    pub(crate) async fn result(&self, mut words: Words) -> Result<Output, Failure> {
        words.0.push("--json".to_owned());
        let mut process = self.start(&words, None).await?;
        let read = async {
            // The result is the last line, after any progress output.
            let mut last = String::new();
            while let Some(line) = process.next_line(envelope::BYTES_MAX as u64).await {
                last = line;
            }
            last
        };
        let late = |_| Failure::timed_out(format!("{} timed out", words.line()));
        envelope::parse(200, timeout(RESULT_TIMEOUT, read).await.map_err(late)?.as_bytes())
    }

    /// Relays a command's output and prompts until it exits, and returns its exit status. The command keeps running if
    /// the browser disconnects, because some commands have more steps after the cluster's part is done.
    pub(crate) async fn follow(&self, mut process: Process, by: &Name, events: &mpsc::Sender<Event>) -> Option<i32> {
        let mut is_read = true;
        while let Some(line) = process.next_line(LINE_BYTES_MAX).await {
            if let Some(question) = Question::parse(&line) {
                let answer = self.ask(question, by, events).await.unwrap_or_default();
                // If the command has exited in the meantime, its exit status reports that.
                let _ = process.stream.write_all(format!("{answer}\n").as_bytes()).await;
            } else if is_read {
                let event = Event::Line(plain_line(&line).into_owned());
                is_read = events.send_timeout(event, BROWSER_TIMEOUT).await.is_ok();
            }
        }
        process.child.wait().await.ok()?.code()
    }

    async fn ask(&self, question: Question, by: &Name, events: &mpsc::Sender<Event>) -> Option<String> {
        let id = self.last_question.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, answer) = oneshot::channel();
        lock(&self.questions).insert(id, (by.clone(), sender));
        let asked = async {
            events.send(Event::Question { id, text: question.text, word: question.word }).await.ok()?;
            tokio::select! {
                biased;
                () = events.closed() => None,
                answer = answer => answer.ok(),
            }
        };
        let answer = timeout(ANSWER_TIMEOUT, asked).await;
        lock(&self.questions).remove(&id);
        answer.ok()?
    }

    /// Delivers the answer to a command's prompt.
    pub(crate) fn answer(&self, id: u64, by: &Name, answer: &str) -> Result<(), Failure> {
        let mut questions = lock(&self.questions);
        let is_same_operator = questions.get(&id).is_some_and(|(asked, _)| asked == by);
        // Only take one line, so that it cannot also answer the next prompt.
        let line = answer.lines().next().unwrap_or_default().to_owned();
        if is_same_operator
            && let Some((_, sender)) = questions.remove(&id)
            && sender.send(line).is_ok()
        {
            return Ok(());
        }
        Err(Failure::refused("PLAN_STALE", "this prompt is no longer open").hint("Open the form again"))
    }
}

impl Process {
    /// Relays the output of `workload logs`, until it exits or the browser disconnects.
    pub(crate) async fn relay_log(mut self, events: &mpsc::Sender<Event>) {
        let relayed = async {
            while let Some(line) = self.next_line(LINE_BYTES_MAX).await {
                if events.send(log_line(&line)).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = events.closed() => {}
            () = relayed => {}
        }
    }

    /// Reads the next line without its newline. Returns `None` once the command has exited and all output was read.
    async fn next_line(&mut self, bytes_max: u64) -> Option<String> {
        let mut limited = (&mut self.stream).take(bytes_max);
        let mut reading = Box::pin(limited.read_until(b'\n', &mut self.line));
        // After an error or a timeout, the bytes read so far are still in `line`.
        tokio::select! {
            biased;
            _ = &mut reading => {}
            _ = self.child.wait() => drop(timeout(LAST_LINE_TIMEOUT, &mut reading).await),
        }
        drop(reading);
        let line = std::mem::take(&mut self.line);
        if line.is_empty() {
            return None;
        }
        Some(String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r']).to_owned())
    }
}
