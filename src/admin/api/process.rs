//! The handlers of `/api/process` and `/api/reload`: they report on this node's two processes, and ask for a reload.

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
    /// Answers with the supervisor's last report, which includes the latest reloads.
    async fn process_show(&self, _: &ApiRequest) -> ApiResult {
        let Some(report) = worker::report() else {
            let message = "another program has started this node, so it has no supervisor";
            return Err(Failure::failed("NO_SUPERVISOR", message));
        };
        Ok(data(report))
    }

    /// Asks the supervisor for a reload, and answers at once with a tag. The caller looks the outcome up under that tag
    /// in `/api/process`, because a reload that succeeds ends this worker.
    async fn process_reload(&self, call: &ApiRequest) -> ApiResult {
        let ReloadRequest { force } = call.read(endpoint::PROCESS_RELOAD)?;
        let tag = format!("command {:08x}", self.context().entropy.next_u64() as u32);
        worker::replace(Request { force, tag: tag.clone() })?;
        Ok(data(json!({ "tag": tag })))
    }
}
