//! Uses the engine's event history to determine whether a container exited on its own, was stopped with `docker stop`,
//! or was stopped by a shutdown.
//!
//! An engine that shuts down emits the same events as `docker stop`, but this module never sees them. The engine no
//! longer accepts connections by then, and it has forgotten those events after it restarts.

use std::{path::Path, process::Stdio, time::Duration};

use postroad_actors::ports::{
    engine::{Container, EngineError},
    services::ExitCause,
};
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::{process::Command, time::timeout};

use crate::workload::docker::{
    client::{Client, Request, escaped, filters},
    definition::create::find,
    fence::signal_number,
    inspect::text,
};

/// The timeout for listing past events, and for querying systemd's state. Restarting a container waits for both.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

const SIGKILL: i32 = 9;

fn read_time(value: &Value) -> Option<OffsetDateTime> {
    OffsetDateTime::parse(text(value), &Rfc3339).ok()
}

pub(crate) async fn cause(client: &Client, container: &Container, is_podman: bool) -> Result<ExitCause, EngineError> {
    let inspected = find(client, &format!("/containers/{}/json", escaped(&container.id))).await?;
    let now = OffsetDateTime::now_utc();
    let Some(inspected) = inspected.filter(|inspected| inspected["State"]["Status"] != "removing") else {
        // The container has been removed. `docker compose down` stops it first, which counts as a manual stop.
        // `docker rm --force` only kills it, which is not a request to keep its service stopped. Podman reports both as
        // a stop, so they cannot be told apart there.
        if is_podman {
            return Ok(ExitCause::Own);
        }
        let started = OffsetDateTime::parse(&container.run, &Rfc3339).unwrap_or(now);
        let since = started.max(OffsetDateTime::UNIX_EPOCH).min(now);
        return match has_event(client, container, since, now, |event| event["Action"] == "stop").await {
            Ok(true) => Ok(ExitCause::Manual),
            Err(error) if error.is_transient() => Err(error),
            Ok(false) | Err(_) => Ok(ExitCause::Own),
        };
    };
    let state = &inspected["State"];
    if state["StartedAt"] != container.run.as_str() {
        // The container was restarted manually, for example with `docker restart`.
        return Ok(ExitCause::Manual);
    }
    if !is_podman {
        // When Docker starts, it stops any running containers that it finds, and then recreates its default network. A
        // container that exited before that network was created is therefore treated as stopped by a shutdown.
        let bridge = find(client, "/networks/bridge").await?;
        let engine_started = bridge.and_then(|bridge| read_time(&bridge["Created"]));
        // Ignore a creation time in the future, which means that the clock was set back.
        if engine_started.is_some_and(|started| started <= now && read_time(&state["FinishedAt"]) < Some(started)) {
            return Ok(ExitCause::Shutdown);
        }
    }
    let since = read_time(&state["StartedAt"]).unwrap_or(now).min(now);
    match has_event(client, container, since, now, |event| is_stop(event, container)).await {
        Ok(true) => Ok(ExitCause::Manual),
        // Podman may not have an event log.
        Err(error) if error.is_transient() && !is_podman => Err(error),
        Ok(false) | Err(_) => Ok(if is_host_stopping().await { ExitCause::Shutdown } else { ExitCause::Own }),
    }
}

/// Returns whether one of a container's `kill` and `stop` events in this period matches.
async fn has_event(
    client: &Client,
    container: &Container,
    since: OffsetDateTime,
    until: OffsetDateTime,
    matches: impl Fn(&Value) -> bool,
) -> Result<bool, EngineError> {
    let stamp = |time: OffsetDateTime| format!("{}.{:09}", time.unix_timestamp(), time.nanosecond());
    let filter = filters(&[("container", container.id.as_str()), ("event", "kill"), ("event", "stop")]);
    let path = format!("/events?stream=false&since={}&until={}&{filter}", stamp(since), stamp(until));
    let mut events = client.stream(Request::get(path).timeout(RESPONSE_TIMEOUT)).await?;
    while let Some(event) = events.line().await? {
        if matches(&event) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether an event shows a manual stop. `kill` events count too, because `stop` is emitted after the exit and
/// may not have arrived yet. A `kill` event counts only for the stop signal and SIGKILL, because other signals merely
/// notify the program.
fn is_stop(event: &Value, container: &Container) -> bool {
    let stop_signal = signal_number(container.stop_signal.as_deref().unwrap_or("TERM"));
    let sent = signal_number(text(&event["Actor"]["Attributes"]["signal"]));
    match text(&event["Action"]) {
        "stop" => true,
        "kill" => sent.is_some() && (sent == stop_signal || sent == Some(SIGKILL)),
        _ => false,
    }
}

/// Returns whether the host is shutting down. If the node's own systemd units are not installed, systemd may signal the
/// containers during a shutdown while the engine is still responding.
async fn is_host_stopping() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    let mut command = Command::new("systemctl");
    // Unset `NOTIFY_SOCKET`, or systemctl would report its own exit to the node's service manager.
    command.arg("is-system-running").env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let result = timeout(RESPONSE_TIMEOUT, command.output()).await;
    matches!(result, Ok(Ok(output)) if output.stdout.starts_with(b"stopping"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_stop_signal_or_sigkill_counts_as_a_manual_stop() {
        for (action, signal, stop_signal, expected) in [
            ("stop", "", None, true),
            ("kill", "15", None, true),
            ("kill", "9", Some("SIGQUIT"), true),
            ("kill", "3", Some("SIGQUIT"), true),
            ("kill", "15", Some("SIGQUIT"), false),
            ("kill", "1", None, false),
            ("kill", "", None, false),
            ("die", "", None, false),
        ] {
            let event = json!({ "Action": action, "Actor": { "Attributes": { "signal": signal } } });
            let container = Container { stop_signal: stop_signal.map(str::to_owned), ..Container::default() };
            assert_eq!(is_stop(&event, &container), expected, "{action} {signal} {stop_signal:?}");
        }
    }
}
