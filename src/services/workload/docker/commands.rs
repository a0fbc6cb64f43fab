//! Runs interactive commands in a running container. They can have input or a terminal, and have no timeout.
//!
//! The engine keeps such a command running after its client disconnects, for example because the node's worker process
//! exited. Each running command is therefore recorded in a file, so that the next worker can find and terminate it.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Once},
};

use postroad_actors::ports::{
    command::{CommandControl, CommandFuture, CommandRequest, HANG_UP_GRACE, StartedCommand, TerminalSize},
    engine::{EngineError, EngineErrorKind},
};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::timeout;

use super::{
    attach::{DETACH_KEYS, attach, wait_for_process_exit},
    client::{Client, Request},
    exec::Exec,
};

pub(super) struct Commands {
    client: Client,
    /// Contains one file per command. The file's name is the exec ID, and its content is the container ID.
    directory: PathBuf,
    swept: Once,
}

#[derive(Clone)]
struct Command {
    exec: Exec,
    file: PathBuf,
}

impl Commands {
    pub(super) fn new(client: Client, directory: &Path) -> Self {
        Self { client, directory: directory.join("commands"), swept: Once::new() }
    }

    /// Terminates commands that earlier workers left running. Only the first call has any effect.
    pub(super) fn end_abandoned(&self) {
        self.swept.call_once(|| {
            for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
                let id = entry.file_name().to_string_lossy().into_owned();
                let file = entry.path();
                let container = fs::read_to_string(&file).unwrap_or_default();
                tokio::spawn(Command { exec: Exec { client: self.client.clone(), id, container }, file }.abandon());
            }
        });
    }

    pub(super) async fn start(
        &self,
        container: String,
        request: CommandRequest,
    ) -> Result<StartedCommand, EngineError> {
        self.end_abandoned();
        let has_terminal = request.terminal.is_some();
        let size = request.terminal.map(|size| [size.rows, size.columns]);
        let body = json!({
            "Cmd": request.words, "AttachStdin": request.has_input, "AttachStdout": true, "AttachStderr": true,
            "Tty": has_terminal, "ConsoleSize": size, "DetachKeys": DETACH_KEYS,
        });
        let exec = Exec::create(&self.client, container, &body).await?;
        let command = Command { file: self.directory.join(&exec.id), exec: exec.clone() };
        // Ignore a failure to record the command. The operator may be running it to free up space on a full disk.
        let _ = fs::create_dir_all(&self.directory).and_then(|()| fs::write(&command.file, &exec.container));
        let start = Request::post(format!("/exec/{}/start", exec.id));
        let start = start.json(&json!({ "Detach": false, "Tty": has_terminal, "ConsoleSize": size }));
        let (input, output) = match attach(&self.client, start, &request, Box::pin(exited(exec))).await {
            Ok(streams) => streams,
            Err(error) => {
                tokio::spawn(command.abandon());
                return Err(error);
            }
        };
        if let Some(size) = request.terminal {
            // Docker 20.10 ignores the initial size. The resize fails harmlessly if the command has already exited.
            let _ = command.resize(size).await;
        }
        Ok(StartedCommand { input, output, control: Arc::new(command) })
    }
}

async fn exited(exec: Exec) {
    if let Ok(Some(pid)) = exec.process().await {
        wait_for_process_exit(pid, &exec.container).await;
    }
}

impl Command {
    async fn abandon(self) {
        let _ = self.hang_up().await;
        if timeout(HANG_UP_GRACE, self.ended()).await.is_err() {
            let _ = self.kill().await;
            let _ = timeout(HANG_UP_GRACE, self.ended()).await;
        }
    }

    fn signal(&self, signal: Signal) -> CommandFuture<()> {
        let exec = self.exec.clone();
        Box::pin(async move { exec.signal(signal).await.map_err(|error| error.message) })
    }
}

impl CommandControl for Command {
    fn resize(&self, size: TerminalSize) -> CommandFuture<()> {
        let Exec { client, id, .. } = self.exec.clone();
        let request = Request::post(format!("/exec/{id}/resize?h={}&w={}", size.rows, size.columns));
        Box::pin(async move { client.call(request).await.map(drop).map_err(|error| error.message) })
    }

    fn hang_up(&self) -> CommandFuture<()> {
        self.signal(Signal::HUP)
    }

    fn kill(&self) -> CommandFuture<()> {
        self.signal(Signal::KILL)
    }

    fn ended(&self) -> CommandFuture<i32> {
        let Self { exec, file } = self.clone();
        Box::pin(async move {
            exited(exec.clone()).await;
            let status = exec.exit_code().await;
            if status.as_ref().err().is_none_or(|error| error.kind == EngineErrorKind::Missing) {
                let _ = fs::remove_file(file);
            }
            status.map_err(|error| match error.kind {
                EngineErrorKind::Missing => "its container is gone, or the container engine has restarted".to_owned(),
                _ => error.message,
            })
        })
    }
}
