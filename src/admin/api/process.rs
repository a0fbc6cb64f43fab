//! The handlers of `/api/process` and `/api/reload`: this node's supervisor and its worker.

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

/// The files that a reload reads are on this host, and so is whoever has changed them.
pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::PROCESS_SHOW.pattern, &ApiState::process_show).open_to(OpenTo::ThisHost),
    serve(endpoint::PROCESS_RELOAD.pattern, &ApiState::process_reload).open_to(OpenTo::ThisHost),
];

#[allow(clippy::unused_async, clippy::unused_self, reason = "every handler has this signature")]
impl ApiState {
    async fn process_show(&self, _: &ApiRequest) -> ApiResult {
        let absent =
            || Failure::failed("NO_SUPERVISOR", "another program has started this node, so it has no supervisor");
        worker::report().map(data).ok_or_else(absent)
    }

    /// The reload ends this worker, so the answer is only the tag under which `/api/process` has the outcome.
    async fn process_reload(&self, call: &ApiRequest) -> ApiResult {
        let ReloadRequest { force } = call.read(endpoint::PROCESS_RELOAD)?;
        let tag = format!("command {:08x}", self.context().entropy.next_u64() as u32);
        worker::replace(Request { force, tag: tag.clone() })?;
        Ok(data(json!({ "tag": tag })))
    }
}
