//! Handlers for `/api/alert` and `/api/console/alerts`, which list open alerts and test the integrations.

use postroad_actors::alert::status::Alerts;
use postroad_api::endpoint;
use postroad_host::output::errors::Failure;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
};
use crate::model::alerts::{RecentProblems, alerts_of_each};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::ALERTS_PAGE.pattern, &ApiState::alerts_page),
    serve(endpoint::ALERTS_OF_LEADER.pattern, &ApiState::alerts_of_leader).open_to(OpenTo::ControlNodes),
    serve(endpoint::ALERT_TEST.pattern, &ApiState::alert_test).open_to(OpenTo::ThisHost),
];

impl ApiState {
    /// Checks for problems so that their start times are recorded, and passes them to the notifier if this node sends
    /// alerts. Other nodes are queried for their problems if `asks_nodes` is set, or if one of them has just reported a
    /// new problem. Otherwise, their last responses are used.
    pub(super) async fn observe_problems(&self, asks_nodes: bool, recent: &mut RecentProblems) {
        let status = self.status().await.into_inner();
        let remembered = recent.note(&status.problems);
        let alert = &self.node.components().alert;
        if !alert.is_notifying() {
            return;
        }
        if asks_nodes || recent.needs_confirmation() {
            self.poll_all_nodes().await;
        }
        let cards = self.own_overview().await.cards;
        let found = alerts_of_each(status.problems, &remembered, &cards, self.context().me);
        recent.note_reported(&found);
        alert.observe(found);
    }

    /// Lists the alerts. Works on any node.
    async fn alerts_page(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_err() {
            let page = if call.forwarded { None } else { self.forward_to_control("/api/console/alerts").await };
            return page.unwrap_or_else(|| {
                Err(Failure::unreachable("cannot list alerts, because no control node is reachable")
                    .hint("To see this node's own problems: postroad status"))
            });
        }
        if let Some(Ok(page)) = self.get_from_leader("/api/leader/alerts").await {
            return Ok(page);
        }
        let alerts = self.alerts()?;
        // A leader that has lost quorum still has a notifier, but cannot open or resolve alerts.
        let has_leader = self.consensus()?.leader().is_some();
        let warning = stale_list_warning(has_leader, alerts.integrations.is_some());
        Ok(endpoint::ALERTS_PAGE.answer(&alerts).warn(warning.map(str::to_owned)))
    }

    fn alerts(&self) -> Result<Alerts, Failure> {
        self.node.components().alert.list().ok_or_else(|| self.not_control())
    }

    /// Returns the alerts to another control node, if this node is the leader.
    async fn alerts_of_leader(&self, _: &ApiRequest) -> ApiResult {
        let alerts = self.alerts()?;
        if alerts.integrations.is_none() {
            return Err(Failure::unreachable("this node is not the leader"));
        }
        Ok(endpoint::ALERTS_OF_LEADER.answer(&alerts))
    }

    /// Sends a test message through every integration of this node.
    async fn alert_test(&self, _: &ApiRequest) -> ApiResult {
        self.consensus()?;
        let tests = self.node.components().alert.test().await;
        if tests.is_empty() {
            let message = format!("{} has no alert integration configured", self.context().name);
            return Err(Failure::refused("ALERT_NOT_CONFIGURED", message)
                .hint("Set up alerts from your own machine: postroad alert set"));
        }
        Ok(endpoint::ALERT_TEST.answer(&tests))
    }
}

/// Explains why the list of alerts is not current, if it is not. Only the leader knows which problems have cleared.
const fn stale_list_warning(has_leader: bool, is_from_leader: bool) -> Option<&'static str> {
    match (has_leader, is_from_leader) {
        (false, _) => Some(
            "this list is not current, because the cluster has no leader. No alerts are sent or resolved until a \
             quorum of control nodes elects one. For the current state: postroad status",
        ),
        (true, false) => Some(
            "this list may show cleared alerts as active and omits failed deliveries, because the leader did not \
             respond. For the current state: postroad status",
        ),
        (true, true) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::stale_list_warning;

    #[test]
    fn list_has_a_warning_unless_it_comes_from_a_leader_with_quorum() {
        for (has_leader, is_from_leader) in [(false, true), (false, false), (true, false)] {
            let warning = stale_list_warning(has_leader, is_from_leader).unwrap();
            assert!(warning.ends_with("postroad status"), "{warning}");
            assert_eq!(warning.contains("no leader"), !has_leader, "{warning}");
        }
        assert_eq!(stale_list_warning(true, true), None);
    }
}
