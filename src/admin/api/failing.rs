//! Responds to API requests on a node whose workers keep failing, for example because the disk is full. The supervisor
//! keeps the socket open, so a command would otherwise time out without learning why.

use std::{future::ready, path::Path, time::Duration};

use axum::{
    Router,
    body::Bytes,
    http::{StatusCode, Uri},
    response::Response,
};
use postroad_api::{endpoint, status::contact::Contact};
use postroad_cluster::refusal::Kind;
use postroad_core::time::WallTime;
use postroad_host::{
    api::{exchange::status_of, socket},
    output::{errors::Failure, format},
    system::handover::{
        message::{Outcome, Report},
        worker,
    },
};
use tokio::time::{sleep, timeout};

use super::conditional;

/// How many workers must have exited before this one. After three exits, the supervisor rolls back to the previous
/// binary, and until then a command is better off waiting.
const EXITS_MIN: usize = 3;

/// Long enough to contain that many exits, even at the supervisor's maximum backoff of 15 s.
const EXITS_WINDOW: Duration = Duration::from_mins(1);

/// How long to accept connections. The connections that matter are already in the backlog.
const ACCEPT_TIME: Duration = Duration::from_millis(100);

/// The longest that slow clients may delay the next worker.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells the commands waiting on the socket why this worker is exiting, unless the next worker is likely to serve them.
pub async fn answer_waiting_commands(path: &Path, cause: &Failure) {
    // The supervisor does not restart a worker after this kind of error, and its own exit ends the wait.
    if cause.kind == Kind::Refused {
        return;
    }
    if !worker::report().is_some_and(|report| keeps_failing(&report, format::now())) {
        return;
    }
    // Without the socket, the commands keep waiting. The cause is still in the log.
    let Ok(Some(listener)) = socket::claim(path) else { return };
    let reason = cause.message.lines().next().unwrap_or_default();
    let failure = Failure::failed("NODE_FAILED", format!("the node's worker keeps failing: {reason}"))
        .hint("Fix the cause on the node's host. The node then starts automatically within 15 s");
    // Read the body, because a client that is still sending would not receive the response.
    let app = Router::new().fallback(move |uri: Uri, _body: Bytes| ready(respond(&uri, &failure)));
    let server = axum::serve(listener, app).with_graceful_shutdown(sleep(ACCEPT_TIME));
    let _ = timeout(RESPONSE_TIMEOUT, server).await;
}

fn keeps_failing(report: &Report, now: WallTime) -> bool {
    let is_reloading = report.reloads.iter().any(|reload| reload.outcome == Outcome::UnderWay);
    let recent = report.exits_ms.iter().filter(|at| now.since(WallTime(**at)) < EXITS_WINDOW);
    !is_reloading && recent.count() >= EXITS_MIN
}

fn respond(uri: &Uri, failure: &Failure) -> Response {
    // `postroad connect` treats an error here as a node of an older release, and would not try another host.
    let (status, envelope) = if uri.path() == endpoint::CONTACT_PAGE.request().call.address() {
        (StatusCode::OK, endpoint::CONTACT_PAGE.answer(&Contact::Silent).envelope())
    } else {
        (status_of(failure), failure.envelope())
    };
    conditional::response("", (status, envelope.to_string().into_bytes()))
}

#[cfg(test)]
mod tests {
    use postroad_host::system::handover::message::Reload;

    use super::*;

    #[test]
    fn commands_wait_while_another_worker_is_likely_to_start() {
        for (exits_ms, outcome, expected) in [
            (vec![98_000, 99_000], Outcome::Done, false),
            (vec![97_000, 98_000, 99_000], Outcome::Done, true),
            (vec![52_000, 68_000, 84_000], Outcome::Done, true),
            (vec![1_000, 2_000, 99_000], Outcome::Done, false),
            (vec![97_000, 98_000, 99_000], Outcome::UnderWay, false),
        ] {
            let reloads = vec![Reload { outcome, ..Reload::default() }];
            let report = Report { exits_ms, reloads, ..Report::default() };
            assert_eq!(keeps_failing(&report, WallTime(100_000)), expected, "{report:?}");
        }
    }

    #[tokio::test]
    async fn failing_node_reports_itself_unreachable_so_commands_use_another_host() {
        let uri = endpoint::CONTACT_PAGE.request().call.address().parse().unwrap();
        let response = respond(&uri, &Failure::failed("NODE_FAILED", "the disk is full"));
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1_000).await.unwrap();
        assert_eq!(postroad_api::envelope::parse(status, &body).unwrap().data, "silent");
    }
}
