//! Handlers for `/api/status` and `/api/leader`, and helpers for fetching the facts that only the leader knows.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::{
    control::status::{ControlView, LeaderFacts, facts_from_leader, leader_facts, leader_summary},
    problem::Problem,
    relays::status::{Relays, Session},
    status::{self, Status},
};
use postroad_api::{
    endpoint,
    status::{contact::Contact, problem},
};
use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::NodeId,
    limits::{REPORT_INTERVAL, REPORT_STALE},
    report::FleetReport,
};
use postroad_core::{collect::Collect, level::Level};
use postroad_host::{api::exchange, output::errors::Failure, system::handover::worker};
use postroad_runtime::inspect::ROWS_SECONDS;
use tokio::time::{Instant, sleep, timeout};

use super::{
    ApiResult, ApiState,
    names::NodeNames,
    request::{ApiRequest, Route, serve},
};
use crate::{api::compat::tolerant, model::alerts::serious_problems_of_nodes};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::STATUS_SHOW.pattern, &ApiState::status_show),
    serve(endpoint::LEADER.pattern, &ApiState::leader),
    serve(endpoint::CONTACT_PAGE.pattern, &ApiState::contact_page),
    serve(endpoint::PROBLEMS_PAGE.pattern, &ApiState::problems_page),
];

/// The timeout for the leader's response. `status` must work even if the leader does not respond.
pub(super) const FACTS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long it takes for every connected node to report again. `POLL_INTERVAL` is the polling interval during that
/// time.
const REPORTS_TIMEOUT: Duration = REPORT_INTERVAL.saturating_add(Duration::from_secs(1));
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The reports of the nodes that the leader considers reachable, which also depends on what other nodes report.
pub(super) fn reachable_reports(facts: &LeaderFacts) -> BTreeMap<NodeId, FleetReport> {
    let reachable = facts.reports.iter().filter(|(node, _)| facts.hears(**node));
    reachable.map(|(node, report)| (*node, report.clone())).collect_map()
}

/// A status, which handlers return in full or in part.
pub(super) struct StatusResponse(Status);

impl StatusResponse {
    pub(super) fn into_inner(self) -> Status {
        self.0
    }

    pub(super) const fn control(&self) -> Option<&ControlView> {
        self.0.control.as_ref()
    }

    pub(super) const fn relays(&self) -> &Relays {
        &self.0.relays
    }

    pub(super) fn session(&self, relay: NodeId) -> Option<&Session> {
        self.0.sessions.iter().find(|session| session.relay == relay)
    }
}

impl ApiState {
    /// Returns the status. A node that is not a control node also fetches the cluster's problems from a control node,
    /// so that they are visible on every host.
    async fn status_show(&self, call: &ApiRequest) -> ApiResult {
        let (status, warning) = self.status_with_fleet(call).await;
        let mut output = endpoint::STATUS_SHOW.answer(&status).warn(warning);
        output.data["process"] = serde_json::json!(worker::report());
        Ok(output)
    }

    /// The problems that `status` reports for a link, as warnings.
    pub(super) async fn link_problems(&self, call: &ApiRequest, link: &str) -> Vec<String> {
        let (status, warning) = self.status_with_fleet(call).await;
        let is_of_link = |problem: &Problem| problem.noun() == "link" && problem.name() == link;
        status.problems.into_iter().filter(is_of_link).map(|problem| problem.message).chain(warning).collect()
    }

    /// The status including cluster-wide problems, with a warning if those could not be fetched.
    async fn status_with_fleet(&self, call: &ApiRequest) -> (Status, Option<String>) {
        let mut status = self.status().await.into_inner();
        if self.consensus().is_ok() || call.forwarded {
            let reported = self.problems_of_nodes(&status, status.node.name.as_str()).await;
            status.problems.extend(reported);
            problem::sort(&mut status.problems);
            status.severity = problem::worst(&status.problems);
            return (status, None);
        }
        let address = format!("/api/console/problems?for={}", self.context().name);
        let page = timeout(FACTS_TIMEOUT, self.forward_to_control(&address)).await.ok().flatten();
        let fleet = page.and_then(Result::ok).and_then(|page| tolerant::known::<Vec<Problem>>(&page.data).ok());
        let Some(fleet) = fleet else {
            let warning = "showing only this node's local view, because no control node has reported the cluster state";
            return (status, Some(warning.to_owned()));
        };
        status.add_problems(fleet);
        (status, None)
    }

    /// Asks the nodes for the serious problems that only they can see. `requester` already knows its own problems.
    async fn problems_of_nodes(&self, status: &Status, requester: &str) -> Vec<Problem> {
        // Without a leader, every node would only repeat the effects of that.
        if status.flows.fleet.is_none() {
            return Vec::new();
        }
        self.poll_all_nodes().await;
        serious_problems_of_nodes(&status.problems, &self.own_overview().await.cards, requester)
    }

    async fn contact_page(&self, call: &ApiRequest) -> ApiResult {
        let contact = if timeout(FACTS_TIMEOUT, self.reaches_leader(call)).await.unwrap_or(false) {
            Contact::Leader
        } else if self.consensus().is_ok() {
            Contact::NoLeader
        } else {
            Contact::CutOff
        };
        Ok(endpoint::CONTACT_PAGE.answer(&contact))
    }

    async fn reaches_leader(&self, call: &ApiRequest) -> bool {
        if let Ok(consensus) = self.consensus() {
            return consensus.leader().is_some() && consensus.read_index().await.is_ok();
        }
        if call.forwarded {
            return false;
        }
        match self.forward_to_control(&call.path).await {
            Some(Ok(page)) => matches!(tolerant::known::<Contact>(&page.data), Ok(Contact::Leader)),
            // A control node of an older release does not have this page.
            Some(Err(_)) => true,
            None => false,
        }
    }

    /// Lists the cluster-wide problems, excluding those that are local to this node. With `for=NODE`, the list also has
    /// the serious local problems of every node other than that one.
    async fn problems_page(&self, call: &ApiRequest) -> ApiResult {
        let status = self.recent_status().await;
        let mut problems: Vec<Problem> = status.problems.iter().filter(|problem| !problem.local).cloned().collect();
        let filters = call.filters();
        let requester = filters.get("for");
        if !requester.is_empty() {
            problems.extend(self.problems_of_nodes(&status, requester).await);
        }
        Ok(endpoint::PROBLEMS_PAGE.answer(&problems))
    }

    /// The status of this node. On a control node, it also covers the cluster.
    pub(super) async fn status(&self) -> StatusResponse {
        let facts = self.facts().await;
        let rows = self.rows(ROWS_SECONDS);
        let mut found = status::status(self.node.components(), facts, &rows, &self.seen);
        NodeNames::new(self.control()).replace_in_status(&mut found);
        self.cache.record_term(&found);
        StatusResponse(found)
    }

    /// Returns the facts that only the leader knows.
    async fn leader(&self, call: &ApiRequest) -> ApiResult {
        let find = if call.filters().get("reports") == "none" { leader_summary } else { leader_facts };
        let facts = find(self.control(), &self.seen);
        facts
            .map(|facts| endpoint::LEADER.answer(&facts))
            .ok_or_else(|| Failure::unreachable("this node is not the leader"))
    }

    /// Gets the leader's facts on any control node. Returns `None` if the leader does not respond.
    pub(super) async fn facts(&self) -> Option<LeaderFacts> {
        let ask = |path| async move { tolerant::known(&self.get_from_leader(path).await?.ok()?.data).ok() };
        match leader_facts(self.control(), &self.seen) {
            Some(facts) => Some(facts),
            None if self.control().level() == Level::FIRST => ask("/api/leader").await,
            None => facts_from_leader(self.control(), ask("/api/leader?reports=none"), FACTS_TIMEOUT).await,
        }
    }

    /// Gets the leader's facts for a command that bases a decision on them. A leader has no reports after an election
    /// or its own reload, so this waits until every node has reported or counts as unreachable. Nodes may first have to
    /// reconnect to the leader.
    pub(super) async fn settled_facts(&self) -> Option<LeaderFacts> {
        self.facts_when(|_| true).await
    }

    /// Like [`Self::settled_facts`], but also waits for `is_complete`, because a node sends its first report while it
    /// is still starting.
    pub(super) async fn facts_when(&self, is_complete: impl Fn(&LeaderFacts) -> bool) -> Option<LeaderFacts> {
        let consensus = self.consensus().ok()?;
        let began = Instant::now();
        let is_settled = |facts: &LeaderFacts| {
            let state = consensus.state();
            let has_reported = |node: &NodeId| facts.reports.contains_key(node) && facts.silent_ms.contains_key(node);
            began.elapsed().max(self.context().wall().since(facts.control.leads_since)) > REPORT_STALE
                || state.nodes.keys().all(|node| has_reported(node) || state.awaits_host(*node))
        };
        loop {
            let facts = self.facts().await;
            let is_late = began.elapsed() >= REPORTS_TIMEOUT;
            if facts.as_ref().map_or(is_late, |facts| is_settled(facts) && (is_late || is_complete(facts))) {
                return facts;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a GET request to the leader. Returns `None` if the leader does not respond, if this node is the leader, or
    /// if this is not a control node.
    pub(super) async fn get_from_leader(&self, path: &str) -> Option<ApiResult> {
        let leader = self.control().consensus.as_ref()?.leader().filter(|leader| *leader != self.context().me)?;
        let request = ControlRequest::Api { method: "GET".to_owned(), path: path.to_owned(), body: Vec::new() };
        match self.control().client.ask(leader, &request, FACTS_TIMEOUT).await {
            Ok(ControlResponse::Api { status, body }) => Some(exchange::parse(status, &body)),
            _ => None,
        }
    }
}
