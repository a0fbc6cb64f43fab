//! Handles the forms of the Audit page. Each action is validated, recorded in the audit log, and then executed.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use postroad_host::output::errors::Failure;

use super::{responses::plain, source::NodeSide};
use crate::{
    console::{
        actions::{ActionRequest, ConsoleAuditEntry},
        html::{self, Frame},
    },
    model::query::Query,
};

/// The maximum size of a form body.
pub(super) const FORM_BYTES_MAX: usize = 16 << 10;

impl NodeSide {
    /// Runs a form's action, records it in the audit log, and shows the result.
    pub(super) async fn act(&self, ours: bool, body: Body) -> Response {
        let outcome = Box::pin(self.perform_action(ours, body)).await;
        let wrong = outcome.as_ref().is_err_and(|failure| failure.code == "TOKEN_WRONG");
        let outcome = if wrong { self.authenticator.wait().await.and(outcome) } else { outcome };
        match outcome {
            // Redirect, so that reloading the page does not repeat the action.
            Ok(()) => {
                let mut response = plain(StatusCode::SEE_OTHER, "text/plain", "done");
                response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/act"));
                response
            }
            Err(failure) => {
                let frame = Frame { still: true, ..Frame::new(None, self.api.node(), "/act", &Query::default()) };
                let page = html::page(&frame, &failure.code, &html::failure(&failure)).into_string();
                let status = match &*failure.code {
                    "TOKEN_WRONG" => StatusCode::UNAUTHORIZED,
                    "TOKEN_RATE_LIMITED" => StatusCode::TOO_MANY_REQUESTS,
                    "CONSOLE_READ_ONLY" | "CROSS_SITE" => StatusCode::FORBIDDEN,
                    _ => postroad_host::api::exchange::status_of(&failure),
                };
                plain(status, "text/html; charset=utf-8", page)
            }
        }
    }

    async fn perform_action(&self, ours: bool, body: Body) -> Result<(), Failure> {
        if !self.may_act {
            return Err(Failure::refused("CONSOLE_READ_ONLY", "this node's console is read-only")
                .hint("Start the node with console.act = \"on\""));
        }
        if !ours {
            let message = "the form was not sent by a page of this console";
            return Err(Failure::refused("CROSS_SITE", message).hint("Use the console's /act page"));
        }
        let too_long = |_| Failure::usage(format!("the form is larger than {FORM_BYTES_MAX} bytes"));
        let body = to_bytes(body, FORM_BYTES_MAX).await.map_err(too_long)?;
        let wanted = self.actions.wanted(&Query::parse(&String::from_utf8_lossy(&body)))?;
        let ActionRequest { action: requested, by, reason } = wanted;
        let action = requested.describe();
        // Write the cluster's audit entry first. An action that cannot be recorded must not run.
        let acted = match self.api.note(&by, &action, &reason).await {
            Ok(()) => self.api.act(requested.method(), &requested.path(), requested.body(), by.as_str()).await,
            Err(failure) => Err(failure),
        };
        let outcome = acted.as_ref().map_or_else(|failure| failure.code.to_string(), |_| "done".to_owned());
        let trace = acted.as_ref().ok().and_then(|output| output.trace);
        self.actions.note(&ConsoleAuditEntry {
            at: postroad_host::output::format::now(),
            by: by.to_string(),
            action,
            reason,
            outcome,
            trace,
        })?;
        acted.map(|_| ())
    }
}
