//! Request and stream types for running a command in or alongside a replica while a user reads its output.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncWrite, sync::mpsc};

/// The time between SIGHUP and SIGKILL for a command whose client has gone away.
pub const HANG_UP_GRACE: Duration = Duration::from_secs(5);

/// A result, or a human-readable error.
pub type CommandFuture<T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

/// A command's input, with backpressure. Shutting it down closes the input, unless there is a terminal.
pub type CommandInput = Pin<Box<dyn AsyncWrite + Send>>;

/// A command's output. The channel is small, so a slow reader slows the command down. It closes at the end of the
/// output, and an error means that a chunk was lost.
pub type CommandOutput = mpsc::Receiver<Result<Written, String>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRequest {
    /// The service of a Compose project; by default the one that has the workload's port.
    pub service: Option<String>,
    /// The program and its arguments.
    pub words: Vec<String>,
    /// If false, the command's input is empty and writes to it are discarded.
    pub has_input: bool,
    /// With a terminal, all output counts as standard output.
    pub terminal: Option<TerminalSize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

pub struct StartedCommand {
    pub input: CommandInput,
    pub output: CommandOutput,
    pub control: Arc<dyn CommandControl>,
}

/// A chunk of a command's raw output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// Whether it went to standard error.
    pub is_error: bool,
    pub bytes: Bytes,
}

/// Controls a running command. Every call except [`Self::ended`] completes within a bounded time.
pub trait CommandControl: Send + Sync {
    fn resize(&self, size: TerminalSize) -> CommandFuture<()>;

    /// Sends SIGHUP, as a lost terminal would. Succeeds if the command has already exited.
    fn hang_up(&self) -> CommandFuture<()>;

    /// Sends SIGKILL. Succeeds if the command has already exited.
    fn kill(&self) -> CommandFuture<()>;

    /// Waits for the exit status, which is 128 plus the signal number if a signal killed the command. May be called
    /// repeatedly, including while the command runs and after a call was dropped. Unread output may remain.
    fn ended(&self) -> CommandFuture<i32>;
}
