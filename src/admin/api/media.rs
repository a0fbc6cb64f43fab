//! Handlers for `/api/media` and `/api/console/media`: the versions of the media table, and the media agent's status.

use postroad_api::{
    endpoint,
    types::{MediaChange, MediaContent, MediaPublish, MediaVersion},
};
use postroad_cluster::{
    capability::{Capability as _, Entry},
    command::{Action, Outcome},
    id::Version,
    media::{
        Media,
        record::{MediaAction, MediaRecords},
    },
    refusal::{Refusal, code},
};
use postroad_host::output::errors::Failure;
use tokio::time::timeout;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
    status::FACTS_TIMEOUT,
};
use crate::model::media::own_status;

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::MEDIA_PAGE.pattern, &ApiState::media_page),
    serve(endpoint::AGENT_STATUS.pattern, &ApiState::agent_status).open_to(OpenTo::ControlNodes),
    serve(endpoint::MEDIA_CURRENT.pattern, &ApiState::media_current),
    serve(endpoint::MEDIA_VERSION.pattern, &ApiState::media_version),
    serve(endpoint::MEDIA_PUBLISH.pattern, &ApiState::media_publish),
];

impl ApiState {
    /// Returns the agent's status. Works on any node. Without a leader, it falls back to the local balancer's status,
    /// because that is when the balancer rejects requests.
    async fn media_page(&self, call: &ApiRequest) -> ApiResult {
        let media = &self.node.components().media;
        let context = self.context();
        let response = match media.agent_status() {
            Some(status) => return Ok(endpoint::MEDIA_PAGE.answer(&status)),
            None if call.forwarded || self.consensus().is_ok() => self.get_from_leader("/api/leader/media").await,
            // The control node has to ask the leader in turn.
            None => timeout(2 * FACTS_TIMEOUT, self.forward_to_control("/api/console/media")).await.ok().flatten(),
        };
        if let Some(Ok(page)) = response {
            return Ok(page);
        }
        let report = media.balancer_report().filter(|_| !call.forwarded).ok_or_else(|| {
            Failure::unreachable("cannot list all media balancers, because no leader is reachable")
                .hint("See why: postroad status")
        })?;
        let status =
            own_status(context.name.clone(), report, media.balancer.routing().table().cloned(), context.wall());
        Ok(endpoint::MEDIA_PAGE
            .answer(&status)
            .warn([format!("no leader is reachable, so this is only the view of the balancer on {}", context.name)]))
    }

    /// Returns the agent's status to another control node, if this node is the leader.
    async fn agent_status(&self, _: &ApiRequest) -> ApiResult {
        let status = self.node.components().media.agent_status();
        status
            .map(|status| endpoint::AGENT_STATUS.answer(&status))
            .ok_or_else(|| Failure::unreachable("this node is not the leader"))
    }

    async fn media_current(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let current = state.media.current().ok_or_else(|| {
            let hint = "For a template: postroad balancer example --media";
            Refusal::new(code::MEDIA_VERSION_UNKNOWN, "no media table has been published yet", hint)
        })?;
        Ok(endpoint::MEDIA_CURRENT.answer(&MediaVersion::from(current)).warn(warnings))
    }

    async fn media_version(&self, call: &ApiRequest) -> ApiResult {
        let number = call.parameter.parse().map_err(|_| Failure::usage("the version must be an integer"))?;
        let (state, warnings) = self.state().await?;
        Ok(endpoint::MEDIA_VERSION.answer(&MediaVersion::from(state.media.get(Version(number))?)).warn(warnings))
    }

    async fn media_publish(&self, call: &ApiRequest) -> ApiResult {
        let MediaPublish { content, reason, dry_run } = call.read(endpoint::MEDIA_PUBLISH)?;
        let action = match content {
            MediaContent::Table(table) => MediaAction::Publish { table, reason },
            MediaContent::Version(version) => MediaAction::Restore { version, reason },
        };
        let (before, warnings) = self.state().await?;
        if dry_run {
            let mut records = before.media.clone();
            let version = Version(before.version.0 + 1);
            Media::apply(&mut records, Entry { version, at: self.context().wall() }, action, &*before)?;
            return Ok(endpoint::MEDIA_PUBLISH.answer(&change(&before.media, &records, version)).warn(warnings));
        }
        let outcome = self.propose(Action::Capability(action.into())).await?;
        let (after, warnings) = self.state().await?;
        match outcome {
            Outcome::Done { version } if version <= after.version => {
                Ok(endpoint::MEDIA_PUBLISH.answer(&change(&before.media, &after.media, version)).warn(warnings))
            }
            _ => Err(Failure::timed_out("the leader accepted the table, but then stopped responding")
                .hint("Check which table is active: postroad media history")),
        }
    }
}

/// The tables before and after an action that left the cluster at `version`. Publishing an unchanged table creates no
/// version, in which case `after` is `None`.
fn change(before: &MediaRecords, after: &MediaRecords, version: Version) -> MediaChange {
    if before.tables.contains_key(&version) || !after.tables.contains_key(&version) {
        return MediaChange { before: after.current().map(Into::into), after: None };
    }
    let content = |version| after.get(version).ok().map(Into::into);
    let previous = after.history.iter().rfind(|published| published.version < version);
    MediaChange { before: previous.and_then(|published| content(published.version)), after: content(version) }
}
