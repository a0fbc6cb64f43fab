//! Runs non-interactive commands inside a running container, for health checks and `workload exec`.

use std::time::Duration;

use postroad_actors::ports::engine::{EngineError, ExecOutput, KeptOutput};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{
    attach::is_in_container,
    client::{Client, Request, escaped},
};

/// The polling interval for a command that has closed its output, or that has no process yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for a command's process in order to signal it. On a busy host, the engine may start it this late.
const SIGNAL_WITHIN: Duration = Duration::from_secs(5);

/// An exec instance in the engine.
#[derive(Clone)]
pub(super) struct Exec {
    pub(super) client: Client,
    /// The exec ID, escaped for use in a URL path.
    pub(super) id: String,
    pub(super) container: String,
}

/// Runs a command without input, and captures the start of its output.
pub(super) async fn run(
    client: &Client,
    container: &str,
    command: Vec<String>,
    limit: Duration,
) -> Result<ExecOutput, EngineError> {
    let body = json!({ "Cmd": command, "AttachStdout": true, "AttachStderr": true });
    let exec = Exec::create(client, container.to_owned(), &body).await?;
    let mut kept = KeptOutput::default();
    let exit_code = if let Ok(exited) = timeout(limit, exec.wait_for_exit(&mut kept)).await {
        Some(exited?)
    } else {
        exec.signal(Signal::KILL).await?;
        None
    };
    Ok(kept.with(exit_code))
}

impl Exec {
    pub(super) async fn create(client: &Client, container: String, body: &Value) -> Result<Self, EngineError> {
        let created = client.post(&format!("/containers/{}/exec", escaped(&container)), body).await?;
        Ok(Self { client: client.clone(), id: escaped(created["Id"].as_str().unwrap_or_default()), container })
    }

    /// Starts the command, and returns its exit code.
    async fn wait_for_exit(&self, kept: &mut KeptOutput) -> Result<i32, EngineError> {
        // The connection's input stays open, because the engine treats EOF as a client disconnect.
        let start = Request::post(format!("/exec/{}/start", self.id)).json(&json!({ "Detach": false, "Tty": false }));
        let mut output = self.client.stream(start).await?.patient();
        loop {
            let messages = output.messages().await?;
            if messages.is_empty() {
                return self.exit_code().await;
            }
            for message in &messages {
                kept.add(message.is_error, &message.bytes);
            }
        }
    }

    async fn inspect(&self) -> Result<Value, EngineError> {
        self.client.get(&format!("/exec/{}/json", self.id)).await
    }

    /// Waits until the engine reports the exit code.
    pub(super) async fn exit_code(&self) -> Result<i32, EngineError> {
        loop {
            if let Some(code) = exit_code(&self.inspect().await?) {
                return Ok(code);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the command's process and returns its PID, or `None` if the command has exited.
    pub(super) async fn process(&self) -> Result<Option<Pid>, EngineError> {
        loop {
            let inspected = self.inspect().await?;
            if exit_code(&inspected).is_some() {
                return Ok(None);
            }
            if let Some(pid) = inspected["Pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1)
            {
                return Ok(Pid::from_raw(pid));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Signals the command's process group directly, because the API cannot stop a command.
    pub(super) async fn signal(&self, signal: Signal) -> Result<(), EngineError> {
        let pid = self.client.with_timeout(SIGNAL_WITHIN, self.process()).await?;
        if let Some(pid) = pid.filter(|pid| is_in_container(*pid, &self.container))
            && kill_process_group(pid, signal).is_err()
        {
            // The process is not a group leader, or has just exited.
            let _ = kill_process(pid, signal);
        }
        Ok(())
    }
}

fn exit_code(inspected: &Value) -> Option<i32> {
    let code = inspected["ExitCode"].as_i64()?;
    if inspected["Running"] == true {
        return None;
    }
    Some(i32::try_from(code).unwrap_or(-1))
}
