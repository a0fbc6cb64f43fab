//! Records in the audit log who made a change over ssh. Teams often share one login, so this uses the name that the
//! command reports. The name is not authenticated, but anyone who can reach the socket has full access anyway.

use std::time::Duration;

use axum::http::HeaderMap;
use postroad_api::endpoint;
use postroad_client::remote::USER_HEADER;
use postroad_cluster::{command::Action, id::Version, printable::cleaned};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;
use tokio::time::timeout;

use super::{ApiState, compat, request::ApiRequest};

/// The timeout for writing the audit entry. The change is already done, and its response must not hang if the change
/// left the cluster without a leader.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Long enough for a user name and a host name.
const USER_CHARS_MAX: usize = 100;

/// A request over ssh that may change something.
pub(super) struct SshChange {
    user: String,
    what: String,
    /// The version of the cluster state before the request. Only set on a control node.
    before: Option<Version>,
}

impl SshChange {
    /// Returns `None` unless the request is a change over ssh. Also returns `None` for a deploy key, because its audit
    /// entry already has the key's name, which the user cannot choose.
    pub(super) fn from_request(core: &ApiState, call: &ApiRequest, headers: &HeaderMap) -> Option<Self> {
        let user = headers.get(USER_HEADER)?.to_str().ok()?;
        let path = call.route_path()?;
        // Commands send these requests repeatedly.
        let steps = [endpoint::JOB_FOLLOW.pattern, endpoint::RELEASE_PART.pattern, endpoint::RELEASE_SPREAD.pattern];
        let is_step = steps.iter().any(|step| compat::parameter(step.path, path).is_some());
        (call.method != "GET" && !is_step && call.caller.0.get().is_none()).then(|| Self {
            user: cleaned(user, USER_CHARS_MAX),
            what: format!("{} {}", call.method, call.path),
            before: core.consensus().ok().map(|consensus| consensus.state().version),
        })
    }

    /// Logs who made a successful request. Also records the user in the audit log, if that log grew during the request.
    pub(super) async fn note(self, core: &ApiState) {
        let Self { user, what, before } = self;
        tracing::info!(%user, request = %what, "request over ssh");
        let Some(before) = before else { return };
        let noted = async {
            let (state, _) = core.state().await?;
            if state.level >= Level(3) && state.audit.last().is_some_and(|line| line.version > before) {
                core.propose(Action::AuditSshUse { user, what }).await?;
            }
            Ok::<_, Failure>(())
        };
        if !matches!(timeout(AUDIT_TIMEOUT, noted).await, Ok(Ok(()))) {
            tracing::warn!("the audit log may not show the user of this request");
        }
    }
}
