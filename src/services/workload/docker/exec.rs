//! Commands inside a running container, for health checks and for `workload exec`.

use std::{fs, time::Duration};

use postroad_actors::ports::engine::{EngineError, ExecOutput};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::client::{Client, Message, Request, escaped};

/// How much of each output is kept. Both travel to the operator in one message, as JSON.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// How soon the engine is asked again about a command that has closed its output, or that has no process yet.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// How long a command that has timed out is looked for. On a busy host the engine may start it that late.
const KILL_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Written {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    is_cut: bool,
}

impl Written {
    fn add(&mut self, part: &Message) {
        let kept = if part.is_error { &mut self.stderr } else { &mut self.stdout };
        let bytes = &part.bytes;
        let room = OUTPUT_BYTES_MAX - kept.len();
        kept.extend_from_slice(&bytes[..room.min(bytes.len())]);
        self.is_cut |= bytes.len() > room;
    }
}

pub(super) async fn run(
    client: &Client,
    container: &str,
    command: Vec<String>,
    limit: Duration,
) -> Result<ExecOutput, EngineError> {
    let wanted = json!({ "Cmd": command, "AttachStdout": true, "AttachStderr": true });
    let created = client.post(&format!("/containers/{}/exec", escaped(container)), &wanted).await?;
    let id = escaped(created["Id"].as_str().unwrap_or_default());
    let mut written = Written::default();
    let exit_code = if let Ok(exited) = timeout(limit, attend(client, &id, &mut written)).await {
        Some(exited?)
    } else {
        client.within(KILL_WITHIN, kill(client, &id, container)).await?;
        None
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(ExecOutput { exit_code, stdout: text(&written.stdout), stderr: text(&written.stderr), is_cut: written.is_cut })
}

/// Starts the command, and returns its exit code.
async fn attend(client: &Client, id: &str, written: &mut Written) -> Result<i32, EngineError> {
    // The engine takes the end of the connection's input for the client's departure, so that stays open meanwhile.
    let start = Request::post(format!("/exec/{id}/start")).json(&json!({ "Detach": false, "Tty": false }));
    let mut output = client.stream(start).await?.patient();
    loop {
        let messages = output.messages().await?;
        if messages.is_empty() {
            break;
        }
        for message in &messages {
            written.add(message);
        }
    }
    loop {
        if let Some(code) = exit_code(&client.get(&format!("/exec/{id}/json")).await?) {
            return Ok(code);
        }
        sleep(ASK_AGAIN).await;
    }
}

fn exit_code(inspected: &Value) -> Option<i32> {
    let code = inspected["ExitCode"].as_i64().filter(|_| inspected["Running"] != true)?;
    Some(i32::try_from(code).unwrap_or(-1))
}

/// The API cannot end a command, so the node kills its process group.
async fn kill(client: &Client, id: &str, container: &str) -> Result<(), EngineError> {
    loop {
        let inspected = client.get(&format!("/exec/{id}/json")).await?;
        if exit_code(&inspected).is_some() {
            return Ok(());
        }
        let pid = inspected["Pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1);
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // The number may have gone to another process meanwhile.
            let groups = fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_nonzero())).unwrap_or_default();
            if groups.contains(container) && kill_process_group(pid, Signal::KILL).is_err() {
                // It leads no group, or has just exited.
                let _ = kill_process(pid, Signal::KILL);
            }
            return Ok(());
        }
        sleep(ASK_AGAIN).await;
    }
}
