//! Handlers that explain what the leader will do next with a workload. Only the leader's planner has the timers that
//! decide this, so every other node asks the leader.

use std::time::Duration;

use postroad_api::{
    compat::is_unknown_request,
    endpoint,
    page::workload_plan::{Decision, PendingConcern, WorkloadPlan},
};
use postroad_cluster::{
    id::NodeId,
    refusal::{Refusal, code},
    workload::planner::{Answer, Finding},
};
use postroad_host::output::{errors::Failure, format};

use crate::api::{ApiResult, ApiState, request::ApiRequest, workload::find};

/// The leader's planner runs every second. It is considered stuck if it has not run for this long.
const PLANNER_STUCK_AFTER: Duration = Duration::from_secs(5);

impl ApiState {
    /// Returns the plan page. Works on any node.
    pub(super) async fn workload_plan_page(&self, call: &ApiRequest) -> ApiResult {
        let Ok(consensus) = self.consensus() else { return self.plan_by_control_nodes(call).await };
        if consensus.leader() == Some(self.context().me) {
            return self.workload_plan_of_leader(call).await;
        }
        let path = endpoint::WORKLOAD_PLAN_OF_LEADER.pattern.path_with(&call.parameter);
        let failure = match self.get_from_leader(&path).await {
            Some(Err(failure)) if is_unknown_request(&failure) => too_old("the leader"),
            Some(response) => return response,
            None => no_leader(),
        };
        // An error about a mistyped name is more useful, and does not need a leader.
        find(&consensus.state(), &call.parameter)?;
        Err(failure)
    }

    /// Tries each control node in turn, because the first may be cut off from the leader.
    async fn plan_by_control_nodes(&self, call: &ApiRequest) -> ApiResult {
        if call.forwarded {
            return Err(self.not_control());
        }
        let mut last_failure = if self.has_workload_in_snapshot(&call.parameter) {
            no_leader()
        } else {
            Failure::unreachable("cannot look up the workload, because no control node is reachable")
                .hint("Check the cluster: postroad status")
        };
        for control in self.control().connections().into_keys() {
            let Ok(response) = self.get_page(control, &call.path).await else { continue };
            match response {
                Err(failure) if is_unknown_request(&failure) => last_failure = too_old("a control node"),
                Err(failure) if failure.code != "WORKLOAD_UNKNOWN" => last_failure = failure,
                response => return response,
            }
        }
        Err(last_failure)
    }

    /// Whether this node runs the workload, votes on its lease, or connects to it.
    fn has_workload_in_snapshot(&self, name: &str) -> bool {
        let Some(snapshot) = self.context().snapshot() else { return false };
        let view = &snapshot.content.workloads;
        let mut workloads = view.workloads.keys().chain(view.placements.keys()).chain(view.targets.keys());
        let mut links = snapshot.content.links.iter();
        workloads.any(|known| known.as_str() == name)
            || links.any(|(id, link)| id.leads_to_replica() && link.name.as_str() == name)
    }

    /// Builds the page from this node's planner, if this node is the leader.
    pub(super) async fn workload_plan_of_leader(&self, call: &ApiRequest) -> ApiResult {
        let state = self.consensus()?.state();
        let (name, _) = find(&state, &call.parameter)?;
        let leader = &self.context().name;
        let now = self.context().now();
        let (planner, published) = self.node.components().workload.published_planner().ok_or_else(no_leader)?;
        let Some(findings) = planner.explain(now, name) else {
            let message = format!("{leader} has no plan for {name} yet, because the leader or the workload is new");
            return Err(Refusal::new(code::NO_LEADER, message, "Try again in a few seconds").into());
        };
        let name_of =
            |node: NodeId| state.nodes.get(&node).map_or_else(|| node.to_string(), |known| known.name.to_string());
        let page = plan_page(name.to_string(), leader.to_string(), &findings, &name_of);
        let mut output = endpoint::WORKLOAD_PLAN_OF_LEADER.answer(&page);
        let age = now.duration_since(published);
        if age >= PLANNER_STUCK_AFTER {
            output.warnings.push(format!("the planner on {leader} has made no progress for {}", format::duration(age)));
        }
        Ok(output)
    }
}

/// Builds the page. The first of the `findings` determines the decision.
fn plan_page(
    workload: String,
    leader: String,
    findings: &[Finding],
    name_of: &dyn Fn(NodeId) -> String,
) -> WorkloadPlan {
    let Some((deciding, others)) = findings.split_first() else {
        let reason = "The leader has nothing to do.".to_owned();
        return WorkloadPlan {
            workload,
            leader,
            decision: Decision::Nothing,
            concern: None,
            reason,
            pending: Vec::new(),
        };
    };
    let describe_pending = |finding: &Finding| PendingConcern {
        concern: finding.concern.to_owned(),
        reason: finding.display(name_of).to_string(),
    };
    WorkloadPlan {
        workload,
        leader,
        decision: if matches!(deciding.answer, Answer::Change(_)) { Decision::Change } else { Decision::Wait },
        concern: Some(deciding.concern.to_owned()),
        reason: deciding.display(name_of).to_string(),
        pending: others.iter().map(describe_pending).collect(),
    }
}

fn no_leader() -> Failure {
    let message = "cannot get the workload's plan, because no leader is reachable";
    let hint = "Replicas keep running, but a replica with a lease needs a majority of its voting relays. Check the \
                cluster: postroad status";
    Refusal::new(code::NO_LEADER, message, hint).into()
}

fn too_old(who: &str) -> Failure {
    Failure::refused("NODE_TOO_OLD", format!("{who} runs an older release that does not report its plan"))
        .hint("Check each node's release: postroad node list")
}
