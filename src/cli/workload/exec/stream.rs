//! Connects this process's stdin, stdout, stderr and terminal to a command on a replica's host.

use std::{
    fs::File,
    future::pending,
    io::{self, IsTerminal as _, Read as _, Write as _},
    os::fd::AsFd,
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::select_all;
use postroad_actors::ports::engine::KeptOutput;
use postroad_api::{endpoint, types::CommandStart};
use postroad_client::runtime;
use postroad_cluster::printable::plain_text;
use postroad_host::{
    api::frames::Frame,
    output::{errors::Failure, result::Output},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader, split},
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    task::spawn_blocking,
    time::sleep,
};

use super::terminal::{self, RawMode};
use crate::cli::Context;

/// The read buffer size for stdin and the connection.
const READ_BYTES: usize = 64 << 10;

/// Shells report death by signal as this value plus the signal number.
const SIGNALLED: i32 = 128;

/// Where a command's output goes.
enum Destination<'a> {
    /// This process's stdout and stderr, unchanged. A closed pipe ends the command.
    Attached,
    /// A buffer for the start of the output.
    Buffer(&'a mut KeptOutput),
    /// Like `Attached`, for `exec` without `-i` or `-t`. Error output is sanitized for a terminal, and the command
    /// keeps running if the reader closes the pipe.
    Redirected,
}

/// Runs the command and returns its exit status. With `--json`, returns the start of its output instead of printing it.
pub(super) fn run(context: &Context, start: &CommandStart) -> Result<(Output, u8), Failure> {
    let is_json = context.global.json;
    if needs_raw_mode(start) && (is_json || !io::stdin().is_terminal()) {
        return Err(Failure::usage("-i with -t requires a terminal on standard input, and cannot be used with --json")
            .hint("Remove -t"));
    }
    let mut kept = is_json.then(KeptOutput::default);
    let destination = kept.as_mut().map_or(Destination::Attached, Destination::Buffer);
    let status = attach(context, start, destination, None)?;
    // Clamp to 255. Truncating to the low byte could give 0, which means success.
    let exit = status.and_then(|status| u8::try_from(status).ok()).unwrap_or(u8::MAX);
    Ok((kept.map_or_default(|kept| super::to_output(&start.node, &kept.with(status))), exit))
}

/// Runs a command whose output goes to a file or a pipe. Returns its exit status, or `None` after `limit`.
pub(super) fn run_redirected(context: &Context, start: &CommandStart, limit: Duration) -> Result<Option<i32>, Failure> {
    attach(context, start, Destination::Redirected, Some(limit))
}

const fn needs_raw_mode(start: &CommandStart) -> bool {
    start.has_input && start.terminal.is_some()
}

/// Starts the command, and forwards its streams until it exits. After `limit`, it returns `None` and disconnects, which
/// makes the host stop the command.
fn attach(
    context: &Context,
    start: &CommandStart,
    destination: Destination<'_>,
    limit: Option<Duration>,
) -> Result<Option<i32>, Failure> {
    let client = context.client()?;
    let is_raw = needs_raw_mode(start);
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let connection = client.upgrade(&endpoint::COMMAND_START.with(start), CommandStart::PROTOCOL).await?;
        // Catch signals before entering raw mode, so that the terminal is always restored. Without raw mode there is
        // nothing to restore, and signals keep their default behavior.
        let ending = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()];
        let signals = ending.into_iter().filter(|_| is_raw).map(|kind| Ok((kind, signal(kind)?)));
        let signals = signals.collect::<io::Result<Vec<_>>>().map_err(|error| local("catch signals", &error))?;
        let _raw = is_raw.then(RawMode::enter).transpose().map_err(|error| local("set up the terminal", &error))?;
        let (from_host, mut to_host) = split(connection);
        tokio::select! {
            biased;
            kind = next_signal(signals) => Ok(Some(SIGNALLED + kind.as_raw_value())),
            () = sleep(limit.unwrap_or_default()), if limit.is_some() => Ok(None),
            failure = pass_input(&mut to_host, start) => Err(failure),
            status = pass_output(BufReader::with_capacity(READ_BYTES, from_host), destination) => status.map(Some),
        }
    });
    // Do not wait, because a write may be blocked on a pipe that nobody reads.
    runtime.shutdown_background();
    ended.map_err(|failure| Failure { message: format!("{}: {}", start.node, failure.message), ..failure })
}

fn local(what: &str, error: &io::Error) -> Failure {
    Failure::failed(
        "EXEC_FAILED",
        format!("the command was terminated, because this machine could not {what}: {error}"),
    )
}

async fn next_signal(mut signals: Vec<(SignalKind, Signal)>) -> SignalKind {
    if signals.is_empty() {
        return pending().await;
    }
    let (_, index, _) = select_all(signals.iter_mut().map(|(_, signal)| Box::pin(signal.recv()))).await;
    signals[index].0
}

/// Sends stdin to the host. Completes only on a read error, in which case no EOF is sent, because the command would
/// treat its input as complete.
async fn pass_input(host: &mut (impl AsyncWrite + Unpin), start: &CommandStart) -> Failure {
    let (sender, mut frames) = mpsc::channel(1);
    if start.terminal.is_some() {
        let (sender, mut changes) = match signal(SignalKind::window_change()) {
            Ok(changes) => (sender.clone(), changes),
            Err(error) => return local("track the terminal size", &error),
        };
        // The size may have changed since the request.
        tokio::spawn(async move {
            while sender.send(Ok(Frame::Resize(terminal::size()))).await.is_ok() && changes.recv().await.is_some() {}
        });
    }
    if start.has_input {
        let has_terminal = start.terminal.is_some();
        // A read from stdin cannot be cancelled, so it runs on a detached thread.
        thread::spawn(move || read_input(&sender, has_terminal));
    }
    while let Some(frame) = frames.recv().await {
        match frame {
            // The output stream reports why the host stopped accepting input.
            Ok(frame) if frame.write_padded(host).await.is_err() => break,
            Ok(_) => {}
            Err(error) => return local("read the input", &error),
        }
    }
    pending().await
}

fn read_input(frames: &mpsc::Sender<io::Result<Frame>>, has_terminal: bool) {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let frame = match io::stdin().read(&mut buffer) {
            // A raw terminal only reaches EOF on a hangup.
            Ok(0) if has_terminal => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(0) => Ok(Frame::InputEnd),
            Ok(length) => Ok(Frame::Input(Bytes::copy_from_slice(&buffer[..length]))),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
        let is_last = !matches!(frame, Ok(Frame::Input(_)));
        if frames.blocking_send(frame).is_err() || is_last {
            return;
        }
    }
}

/// Writes all output, then returns the exit status.
async fn pass_output(mut host: impl AsyncRead + Unpin, mut destination: Destination<'_>) -> Result<i32, Failure> {
    let unwritten = |error: io::Error| local("write the output", &error);
    // Bypass `stdout`, which is line-buffered.
    let open = |stream: &dyn AsFd| stream.as_fd().try_clone_to_owned().map(File::from).map(Arc::new).map_err(unwritten);
    let files = [open(&io::stdout())?, open(&io::stderr())?];
    let is_redirected = matches!(destination, Destination::Redirected);
    let sanitizes_errors = is_redirected && io::stderr().is_terminal();
    loop {
        let (is_error, bytes) = match Frame::read(&mut host).await.map_err(|error| stream_error(&error))? {
            Frame::Output(bytes) => (false, bytes),
            Frame::ErrorOutput(bytes) if sanitizes_errors => {
                (true, Bytes::from(plain_text(&String::from_utf8_lossy(&bytes)).into_owned()))
            }
            Frame::ErrorOutput(bytes) => (true, bytes),
            Frame::Exit(status) => return Ok(status),
            Frame::Failed(failure) => return Err(failure),
            _ => continue,
        };
        if let Destination::Buffer(kept) = &mut destination {
            kept.add(is_error, &bytes);
            continue;
        }
        let file = Arc::clone(&files[usize::from(is_error)]);
        match spawn_blocking(move || (&*file).write_all(&bytes)).await.map_err(io::Error::other).flatten() {
            // The reader closed the pipe, as `head` does.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && is_redirected => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(SIGNALLED + SignalKind::pipe().as_raw_value());
            }
            written => written.map_err(unwritten)?,
        }
    }
}

fn stream_error(error: &io::Error) -> Failure {
    let cause = if error.kind() == io::ErrorKind::InvalidData { format!(": {error}") } else { String::new() };
    Failure::unreachable(format!(
        "the output is incomplete, because the connection was lost before the command finished{cause}"
    ))
    .hint("Check what the command did, and whether the nodes are up: postroad status")
}
