//! The node's side of a [`command`](super::command) in a process replica: starts the command and forwards its streams.

use std::{
    fs::{self, File},
    future::ready,
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use postroad_actors::ports::command::{
    CommandControl, CommandFuture, CommandInput, CommandRequest, StartedCommand, TerminalSize, Written,
};
use rustix::{
    io::{Errno, ioctl_fionbio, read, write},
    termios::tcsetwinsize,
};
use tokio::{
    io::{AsyncWrite, Interest, sink, unix::AsyncFd},
    net::{UnixListener, UnixStream},
    sync::{SetOnce, mpsc},
    time::{sleep, timeout},
};

use super::{
    command::{CommandOrder, CommandReport, window},
    connection::{Outgoing, split},
    descriptors,
    message::Action,
    replicas::{RESPONSE_TIMEOUT, RunningReplica, STOPPED},
};

/// The capacity of a pipe.
const READ_BYTES: usize = 64 << 10;

/// How long the output stays open for background processes after a command exits. Docker behaves the same way.
const LINGER: Duration = Duration::from_secs(2);

/// A pipe or a PTY master.
type End = Arc<AsyncFd<OwnedFd>>;

type Status = Arc<SetOnce<Result<i32, String>>>;

pub(super) async fn start(replica: &RunningReplica, request: CommandRequest) -> Result<StartedCommand, String> {
    static COMMANDS: AtomicU64 = AtomicU64::new(0);
    if request.service.is_some() {
        return Err("the workload is a process, so it has no services".to_owned());
    }
    let directory = replica.command_directory()?;
    let socket = format!("command-{}-{}.socket", std::process::id(), COMMANDS.fetch_add(1, Ordering::Relaxed));
    let failed = |error: io::Error| format!("could not receive the command's streams: {error}");
    // Bind through `/proc/self/fd`, because the full path may be too long for a socket address.
    let listener = File::open(directory)
        .and_then(|open| UnixListener::bind(format!("/proc/self/fd/{}/{socket}", open.as_raw_fd())))
        .map_err(failed)?;
    let starting = async {
        let action = Action::Command { socket: socket.clone(), words: request.words, terminal: request.terminal };
        replica.request(action, RESPONSE_TIMEOUT).await?;
        attach(listener.accept().await.map_err(failed)?.0, request.has_input).await.map_err(failed)?
    };
    let started = timeout(2 * RESPONSE_TIMEOUT, starting).await;
    // If this fails, the node removes the file the next time that it starts.
    let _ = fs::remove_file(directory.join(&socket));
    started.unwrap_or_else(|_| Err(failed(io::ErrorKind::TimedOut.into())))
}

/// Receives the command's streams from the helper process, or the reason why the command did not start.
async fn attach(process: UnixStream, has_input: bool) -> io::Result<Result<StartedCommand, String>> {
    let ends = process.async_io(Interest::READABLE, || descriptors::receive(&process)).await?;
    let (mut reports, orders) = split(process);
    match reports.next().await {
        Some(CommandReport::Started(Ok(()))) => {}
        Some(CommandReport::Started(Err(error))) => return Ok(Err(error)),
        Some(CommandReport::Exited(_)) | None => return Ok(Err(STOPPED.to_owned())),
    }
    let register = |end: OwnedFd| -> io::Result<End> {
        ioctl_fionbio(&end, true)?;
        #[allow(deprecated, reason = "safe for an OwnedFd, while the replacement needs an unsafe block")]
        let end = AsyncFd::new(end)?;
        Ok(Arc::new(end))
    };
    let ends = ends.into_iter().map(register).collect::<io::Result<Vec<End>>>()?;
    let (input, outputs, terminal) = match &ends[..] {
        [terminal] => (terminal, &ends[..], Some(Arc::clone(terminal))),
        [input, _, _] => (input, &ends[1..], None),
        _ => return Err(io::Error::other("the node has too many open files")),
    };
    let status = Status::default();
    let (sender, output) = mpsc::channel(1);
    for (end, is_error) in outputs.iter().zip([false, true]) {
        tokio::spawn(forward_output(Arc::clone(end), is_error, Arc::clone(&status), sender.clone()));
    }
    let input: CommandInput = if has_input { Box::pin(Input(Some(Arc::clone(input)))) } else { Box::pin(sink()) };
    let control = Arc::new(Control { orders, terminal, status: Arc::clone(&status) });
    tokio::spawn(async move {
        // This cannot fail, because only this task sets the status.
        let _ = status.set(match reports.next().await {
            Some(CommandReport::Exited(status)) => Ok(status.into()),
            _ => Err(STOPPED.to_owned()),
        });
    });
    Ok(Ok(StartedCommand { input, output, control }))
}

async fn forward_output(end: End, is_error: bool, status: Status, sender: mpsc::Sender<Result<Written, String>>) {
    let mut over = pin!(async {
        status.wait().await;
        sleep(LINGER).await;
    });
    let mut buffer = vec![0; READ_BYTES];
    loop {
        // Poll the read before the timeout, so that the timeout never cuts off pending output.
        let length = tokio::select! {
            biased;
            () = sender.closed() => return,
            length = end.async_io(Interest::READABLE, |end| Ok(read(end, &mut buffer[..])?)) => length,
            () = &mut over => return,
        };
        let part = match length {
            Ok(0) => return,
            Ok(length) => Ok(Written { is_error, bytes: buffer[..length].to_vec().into() }),
            // A PTY master returns `EIO` once its other side is closed.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => return,
            Err(error) => Err(format!("could not read the command's output: {error}")),
        };
        let is_last = part.is_err();
        if sender.send(part).await.is_err() || is_last {
            return;
        }
    }
}

/// The command's standard input. Pipes do not support shutdown, so shutting this down closes the descriptor.
struct Input(Option<End>);

impl AsyncWrite for Input {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Some(end) = &self.0 else { return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())) };
        loop {
            let mut guard = std::task::ready!(end.poll_write_ready(context))?;
            // Check for a closed PTY explicitly. It keeps polling as writable, but accepts no data.
            if guard.ready().is_write_closed() {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if let Ok(written) = guard.try_io(|end| Ok(write(end.get_ref(), bytes)?)) {
                return Poll::Ready(written);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0 = None;
        Poll::Ready(Ok(()))
    }
}

struct Control {
    orders: Outgoing,
    terminal: Option<End>,
    status: Status,
}

impl Control {
    fn order(&self, order: CommandOrder) -> CommandFuture<()> {
        // Ignore errors. The helper exits only after the command, so a failed send means that the command is already
        // gone.
        let _ = self.orders.send(&order);
        Box::pin(ready(Ok(())))
    }
}

impl CommandControl for Control {
    fn resize(&self, size: TerminalSize) -> CommandFuture<()> {
        let resized = self.terminal.as_ref().map_or(Ok(()), |terminal| tcsetwinsize(terminal.get_ref(), window(size)));
        Box::pin(ready(resized.map_err(|error| error.to_string())))
    }

    fn hang_up(&self) -> CommandFuture<()> {
        self.order(CommandOrder::HangUp)
    }

    fn kill(&self) -> CommandFuture<()> {
        self.order(CommandOrder::Kill)
    }

    fn ended(&self) -> CommandFuture<i32> {
        let status = Arc::clone(&self.status);
        Box::pin(async move { status.wait().await.clone() })
    }
}
