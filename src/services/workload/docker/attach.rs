//! Streams the input and output of a command or a container over an upgraded (hijacked) engine connection.

use std::{collections::VecDeque, fs};

use bytes::BytesMut;
use hyper_util::rt::TokioIo;
use postroad_actors::ports::{
    command::{CommandInput, CommandOutput, CommandRequest, Written},
    engine::{EngineError, WakeFuture},
};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, Interest, sink, split, unix::AsyncFd},
    sync::mpsc,
};

use super::client::{Client, Request, multiplexed};

/// The read size, and the read-ahead limit while the command is running.
const READ_BYTES: usize = 64 << 10;

/// The read-ahead limit after the command has exited. Docker silently drops output that is not read within two seconds
/// of the exit. Its buffers and the pipes that feed them hold less than half of this amount.
const READ_AHEAD_BYTES_MAX: usize = 8 << 20;

/// The key sequence that detaches a terminal. Docker cannot disable detaching, and it holds back input that could be
/// the start of the sequence. The default sequence starts with Ctrl-P, which shells use.
pub(super) const DETACH_KEYS: &str = "ctrl-@,ctrl-_,ctrl-^,ctrl-],ctrl-@,ctrl-^,ctrl-_,ctrl-]";

/// Sends `request`, which is `POST /exec/ID/start` or `POST /containers/ID/attach`, and returns the streams. `exited`
/// must complete as soon as the command's process exits (see [`wait_for_process_exit`]).
pub(super) async fn attach(
    client: &Client,
    request: Request,
    requested: &CommandRequest,
    exited: WakeFuture,
) -> Result<(CommandInput, CommandOutput), EngineError> {
    let (reader, writer) = split(TokioIo::new(client.upgrade(request).await?));
    let (sender, output) = mpsc::channel(1);
    tokio::spawn(forward_output(reader, requested.terminal.is_some(), exited, sender));
    // Shut down the write half only for a command that has input. For any other command, the engine would treat the
    // shutdown as a client disconnect.
    let input: CommandInput = if requested.has_input { Box::pin(writer) } else { Box::pin(sink()) };
    Ok((input, output))
}

/// Completes when a container's process exits. It watches the process directly, because the engine reports the exit
/// only after it has dropped the unread output.
pub(super) async fn wait_for_process_exit(pid: Pid, container: &str) {
    let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return };
    #[allow(deprecated, reason = "safe for an OwnedFd, while the replacement needs an unsafe block")]
    let process = AsyncFd::with_interest(process, Interest::READABLE);
    if let Ok(process) = process
        && is_in_container(pid, container)
    {
        let _ = process.readable().await;
    }
}

/// Returns whether a process belongs to a container. A PID that the engine reported may have been reused since.
pub(super) fn is_in_container(pid: Pid, container: &str) -> bool {
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_nonzero())).unwrap_or_default();
    !container.is_empty() && groups.contains(container)
}

async fn forward_output(
    mut reader: impl AsyncRead + Unpin,
    has_terminal: bool,
    mut exited: WakeFuture,
    sender: mpsc::Sender<Result<Written, String>>,
) {
    let mut received = BytesMut::new();
    let mut parts = VecDeque::<Written>::new();
    let mut waiting_bytes = 0;
    let mut has_exited = false;
    let mut end = None;
    while end.is_none() || !parts.is_empty() {
        let has_capacity = waiting_bytes < if has_exited { READ_AHEAD_BYTES_MAX } else { READ_BYTES };
        received.reserve(READ_BYTES);
        tokio::select! {
            biased;
            () = sender.closed() => return,
            () = &mut exited, if !has_exited => has_exited = true,
            Ok(permit) = sender.reserve(), if !parts.is_empty() => {
                if let Some(part) = parts.pop_front() {
                    waiting_bytes -= part.bytes.len();
                    permit.send(Ok(part));
                }
            }
            read = reader.read_buf(&mut received), if has_capacity && end.is_none() => {
                // If the engine closes the socket with input still unread, the kernel delivers all the output and then
                // reports a reset. That reset is therefore a normal end of the stream.
                let has_ended = match read {
                    Ok(count) => count == 0,
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => true,
                    Err(error) => {
                        end = Some(Err(error.to_string()));
                        continue;
                    }
                };
                end = has_ended.then_some(Ok(()));
                loop {
                    match take(&mut received, has_terminal, has_ended) {
                        Ok(Some(part)) => {
                            waiting_bytes += part.bytes.len();
                            parts.push_back(part);
                        }
                        Ok(None) => break,
                        Err(reason) => {
                            end = Some(Err(reason.to_owned()));
                            break;
                        }
                    }
                }
            }
        }
    }
    if let Some(Err(reason)) = end {
        let _ = sender.send(Err(format!("lost the connection to the container engine: {reason}"))).await;
    }
}

/// Takes the next chunk of output from `received`. Terminal output has no frame headers.
fn take(received: &mut BytesMut, has_terminal: bool, has_ended: bool) -> Result<Option<Written>, &'static str> {
    if has_terminal {
        return Ok((!received.is_empty()).then(|| Written { is_error: false, bytes: received.split().freeze() }));
    }
    Ok(multiplexed::take(received, has_ended)?.map(|frame| Written { is_error: frame.is_error, bytes: frame.bytes }))
}
