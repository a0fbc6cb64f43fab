//! Handles the requests that only operators may make: running operations, answering their prompts, reading logs, and
//! listing adoptable containers.
//!
//! Each request is a POST, so that the browser sends its origin.

use std::{
    convert::Infallible,
    task::{Poll, ready},
    time::Duration,
};

use axum::{
    body::{Body, to_bytes},
    http::StatusCode,
    response::Response,
};
use futures_util::stream;
use postroad_api::status::relays::RelayState;
use postroad_cluster::{id::Name, limits::REASON_BYTES_MAX, printable::shortened};
use postroad_host::{
    api::exchange::status_of,
    output::{errors::Failure, format::now},
};
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    Console,
    access::Credential,
    acting::FORM_BYTES_MAX,
    request::RequestHead,
    responses::{data, plain, refusal},
    source::Source,
};
use crate::{
    console::{
        actions::ConsoleAuditEntry,
        html::{self, Frame},
        operate::{
            catalog::{Operation, operation_at},
            form::{Form, Values, Words},
            runner::{Event, Process},
        },
        page::read,
    },
    model::{overview::Overview, query::Query},
};

/// The capacity of the event queue for a browser. The command blocks while it is full.
const EVENTS_MAX: usize = 256;

/// How long an operation is followed. The largest data move should take less, and the cluster continues regardless.
const FOLLOW_TIMEOUT: Duration = Duration::from_hours(12);

/// How long to wait for a new relay. This matches the lifetime of its join token.
const RELAY_TIMEOUT: Duration = Duration::from_hours(1);

const RELAY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many existing lines or matches a log shows for each node, unless it is limited by time.
const LOG_LINES: &str = "1000";

/// Whether this module handles a POST to this path.
pub(super) fn handles_post(path: &str) -> bool {
    let is_known = matches!(path, "/answer" | "/adoptable");
    is_known || path.starts_with("/logs/") || operation_at(path).is_some()
}

/// Spawns `work`, and streams its events as the response.
fn events_of<F: Future<Output = ()> + Send + 'static>(work: impl FnOnce(mpsc::Sender<Event>) -> F) -> Response {
    let (sender, mut events) = mpsc::channel(EVENTS_MAX);
    tokio::spawn(work(sender));
    let lines = stream::poll_fn(move |context| {
        // Send all queued events in one chunk, because a busy log has tens of thousands per second.
        let mut batch = Vec::new();
        let count = ready!(events.poll_recv_many(context, &mut batch, EVENTS_MAX));
        let lines: Vec<String> = batch.iter().map(|event| json!(event).to_string()).collect();
        Poll::Ready((count > 0).then(|| Ok::<_, Infallible>(lines.join("\n") + "\n")))
    });
    plain(StatusCode::OK, "application/x-ndjson", Body::from_stream(lines))
}

impl Console {
    /// The page with an operation's form. Read-only users can view it too, because it shows the equivalent command.
    pub(super) async fn form_page(&self, operation: &'static Operation, path: &str, query: &Query) -> Response {
        let _permit = self.answered.acquire().await;
        let overview: Option<Overview> = self.source.model("/api/console/overview").await.ok();
        let frame = Frame::new(overview.as_ref(), self.source.node(overview.as_ref()), path, query);
        let (status, main) = match self.source.form(operation, query.get("of")).await {
            Ok(form) => {
                let nodes = self.source.nodes_for(&form, overview.as_ref()).await;
                (StatusCode::OK, html::operation::render(&form, &nodes, query))
            }
            Err(failure) => (status_of(&failure), html::failure(&failure)),
        };
        let page = html::page(&Frame { still: true, ..frame }, operation.verb, &main);
        plain(status, "text/html; charset=utf-8", page.into_string())
    }

    /// Handles a request that [`handles_post`] accepted.
    pub(super) async fn operate(self, credential: &Credential, request: &RequestHead, body: Body) -> Response {
        if !request.is_same_site() {
            let message = "the request was not sent by a page of this console";
            return refusal(&Failure::refused("CROSS_SITE", message).hint("Use the buttons on its pages"));
        }
        let operator = credential.operator();
        let path = request.path.clone();
        let query = request.query.clone();
        // Spawn a task, because the handler is dropped if the browser disconnects. The audit log would then list a
        // command that never started.
        let work = tokio::spawn(async move { Box::pin(self.operated(operator, &path, &query, body)).await });
        let response = work.await.unwrap_or_else(|_| Err(Failure::failed("NO_RUNTIME", "the request was interrupted")));
        response.unwrap_or_else(|failure| refusal(&failure))
    }

    async fn operated(
        self,
        operator: Result<Name, Failure>,
        path: &str,
        query: &Query,
        body: Body,
    ) -> Result<Response, Failure> {
        let too_long = |_| Failure::usage(format!("the form is larger than {FORM_BYTES_MAX} bytes"));
        let body = to_bytes(body, FORM_BYTES_MAX).await.map_err(too_long)?;
        let values = Values::parse(&String::from_utf8_lossy(&body));
        let operation = operation_at(path);
        if let Some(operation) = operation
            && values.get("step") == "show"
        {
            let _permit = self.answered.acquire().await;
            let form = self.source.form(operation, query.get("of")).await?;
            return Ok(data(&json!({ "command": form.command(&values)?.line() })));
        }
        let operator = operator?;
        if let Some(operation) = operation {
            let (form, version) = self.source.form_and_version(operation, query.get("of")).await?;
            return self.run(operator, &form, version, &values).await;
        }
        if let Some(workload) = path.strip_prefix("/logs/") {
            return self.logs(workload, query).await;
        }
        if path == "/answer" {
            let id = values.get("id").parse().map_err(|_| Failure::usage("the reply does not identify a prompt"))?;
            self.runner.answer(id, &operator, values.get("answer"))?;
            return Ok(data(&Value::Null));
        }
        let table = match self.runner.result(Words::of_command("workload list --adoptable")).await {
            Ok(found) => html::adoptable::render(&read(&found)?, &found.warnings),
            // A cluster without containers is not an error.
            Err(failure) => maud::html! { p.empty { "Could not list them: " (failure.message) } },
        };
        Ok(plain(StatusCode::OK, "text/html; charset=utf-8", table.into_string()))
    }

    async fn logs(&self, workload: &str, query: &Query) -> Result<Response, Failure> {
        let mut words = Words::of_command("workload logs --timestamps");
        words.push_positional(workload)?;
        if query.get("search").is_empty() {
            words.0.push("--follow".to_owned());
        }
        if query.get("since").is_empty() || !query.get("search").is_empty() {
            words.push_flag("lines", LOG_LINES);
        }
        for flag in ["on", "service", "since", "search"] {
            if !query.get(flag).is_empty() {
                words.push_flag(flag, query.get(flag));
            }
        }
        let process = self.runner.start(&words, None).await?;
        Ok(events_of(|events| async move { process.relay_log(&events).await }))
    }

    /// Runs a form's command or its preview command. The subject may still change after the stamp is checked, so the
    /// command also sends `version` with its change.
    async fn run(
        self,
        operator: Name,
        form: &Form,
        version: Option<u64>,
        values: &Values,
    ) -> Result<Response, Failure> {
        form.check_stamp(values)?;
        let operation = form.operation;
        match (values.get("step"), &operation.preview) {
            ("check", Some(preview)) => {
                let process = self.runner.start(&form.preview(preview, values)?, None).await?;
                Ok(events_of(|events| async move {
                    let status = self.follow_command(process, &operator, &events).await;
                    let text = "Nothing was changed.".to_owned();
                    let _ = events.send(Event::Ended { is_done: status == Some(0), text }).await;
                }))
            }
            ("run", _) => {
                let words = form.command(values)?;
                let entry = self.audit_first(&operator, operation, &words).await?;
                let process = self.runner.start(&words, version).await?;
                let relay = operation.awaits_relay.then(|| values.get("name").to_owned());
                Ok(events_of(|events| async move {
                    let status = self.follow_command(process, &operator, &events).await;
                    self.audit_outcome(entry, status);
                    let ended = match relay {
                        Some(relay) if status == Some(0) => self.await_relay(&relay, &events).await,
                        _ => exit_event(status),
                    };
                    // The browser may have disconnected.
                    let _ = events.send(ended).await;
                }))
            }
            _ => Err(Failure::usage("the form does not specify a valid step for this operation")
                .hint("Use one of its buttons")),
        }
    }

    async fn follow_command(&self, process: Process, operator: &Name, events: &mpsc::Sender<Event>) -> Option<i32> {
        timeout(FOLLOW_TIMEOUT, self.runner.follow(process, operator, events)).await.ok()?
    }

    /// On a node, records the operator in the cluster's audit log before anything runs. A command over ssh reports its
    /// own user.
    async fn audit_first(&self, by: &Name, operation: &Operation, words: &Words) -> Result<ConsoleAuditEntry, Failure> {
        let entry = ConsoleAuditEntry {
            at: now(),
            by: by.to_string(),
            action: shortened(&words.line(), REASON_BYTES_MAX),
            reason: format!("the button \"{}\" was pressed", operation.verb),
            outcome: String::new(),
            trace: None,
        };
        if let Source::Node(node) = &self.source {
            node.api.note(by, &entry.action, &entry.reason).await?;
        }
        Ok(entry)
    }

    fn audit_outcome(&self, entry: ConsoleAuditEntry, status: Option<i32>) {
        let Source::Node(node) = &self.source else { return };
        let outcome = match status {
            Some(0) => "done".to_owned(),
            Some(status) => format!("exit status {status}"),
            None => "interrupted".to_owned(),
        };
        if let Err(failure) = node.actions.note(&ConsoleAuditEntry { outcome, ..entry }) {
            tracing::warn!(code = %failure.code, "{failure}");
        }
    }

    /// Reports a new relay's progress to the browser until the relay is ready.
    async fn await_relay(&self, name: &str, events: &mpsc::Sender<Event>) -> Event {
        let watched = async {
            while let Some(waiting) = self.relay_blocker(name).await {
                if events.send(Event::Waiting(waiting)).await.is_err() {
                    return false;
                }
                sleep(RELAY_CHECK_INTERVAL).await;
            }
            true
        };
        if timeout(RELAY_TIMEOUT, watched).await == Ok(true) {
            return Event::Ended { is_done: true, text: format!("The relay {name} is ready.") };
        }
        Event::Ended { is_done: false, text: format!("{name} is not ready. See why: postroad relay show {name}") }
    }

    /// Why a relay is not ready.
    async fn relay_blocker(&self, name: &str) -> Option<String> {
        let overview = match self.source.model::<Overview>("/api/console/overview").await {
            Ok(overview) => overview,
            Err(failure) => return Some(format!("The state of {name} is unknown: {}", failure.message)),
        };
        match overview.relays.list.iter().find(|relay| relay.name == name) {
            None => Some(format!("Waiting for you to run the command on the host of {name}.")),
            Some(relay) if relay.state == RelayState::Ready => None,
            Some(relay) => Some(format!("{name} has joined. Waiting for other nodes to reach {}.", relay.address)),
        }
    }
}

fn exit_event(status: Option<i32>) -> Event {
    let text = match status {
        Some(0) => "Done.",
        Some(_) => "The command failed. See the output above.",
        None => "The command was interrupted. Changes that the cluster already accepted will continue.",
    };
    Event::Ended { is_done: status == Some(0), text: text.to_owned() }
}
