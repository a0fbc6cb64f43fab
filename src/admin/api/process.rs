//! Handlers for `/api/process` and `/api/reload`, which report on the supervisor and worker, and request a reload.

use postroad_api::{endpoint, types::ReloadRequest};
use postroad_host::{
    output::errors::Failure,
    system::handover::{message::Request, worker},
};
use serde_json::json;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, data, serve},
};

/// Only callers on this host may use these routes, because a reload reads files that were changed here.
pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::PROCESS_SHOW.pattern, &ApiState::process_show).open_to(OpenTo::ThisHost),
    serve(endpoint::PROCESS_RELOAD.pattern, &ApiState::process_reload).open_to(OpenTo::ThisHost),
];

#[allow(clippy::unused_async, clippy::unused_self, reason = "every handler has this signature")]
impl ApiState {
    /// Returns the supervisor's last report, which includes the latest reloads.
    async fn process_show(&self, _: &ApiRequest) -> ApiResult {
        let Some(report) = worker::report() else {
            let message = "this node has no supervisor, because another program started it";
            return Err(Failure::failed("NO_SUPERVISOR", message));
        };
        Ok(data(report))
    }

    /// Asks the supervisor for a reload, and immediately returns a tag. A successful reload terminates this worker, so
    /// the caller uses the tag to look up the outcome in `/api/process`.
    async fn process_reload(&self, call: &ApiRequest) -> ApiResult {
        let ReloadRequest { force } = call.read(endpoint::PROCESS_RELOAD)?;
        let tag = format!("command {:08x}", self.context().entropy.next_u64() as u32);
        worker::replace(Request { force, tag: tag.clone() })?;
        Ok(data(json!({ "tag": tag })))
    }
}
