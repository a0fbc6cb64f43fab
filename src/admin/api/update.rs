//! Handlers for `/api/update` and `/api/console/updates`, which plan, start, monitor and control rolling updates.

use std::time::Duration;

use postroad_actors::{
    control::status::LeaderFacts,
    update::status::{self, UpdateStatus},
};
use postroad_api::{
    endpoint,
    types::{UpdateConfirmed, UpdateRetry, UpdateStart},
};
use postroad_cluster::{
    command::{Action, Command, Outcome},
    control::update,
    id::NodeId,
    refusal::{Refusal, code},
    state::ClusterState,
    update::{
        UpdateAction,
        fleet::Fleet,
        limits::OBSERVE_DEFAULT,
        plan::Plan,
        record::{Options, RunState, Target},
    },
};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;
use tokio::time::timeout;

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, Route, serve},
    status::reachable_reports,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::UPDATE_PAGE.pattern, &ApiState::update_page),
    serve(endpoint::UPDATE_PLAN.pattern, &ApiState::update_plan),
    serve(endpoint::UPDATE_START.pattern, &ApiState::update_start),
    serve(endpoint::UPDATE_PAUSE.pattern, &ApiState::update_pause),
    serve(endpoint::UPDATE_RETRY.pattern, &ApiState::update_retry),
    serve(endpoint::UPDATE_ABANDON.pattern, &ApiState::update_abandon),
    serve(endpoint::UPDATE_RESTORE.pattern, &ApiState::update_restore),
    serve(endpoint::UPDATE_CONFIRM.pattern, &ApiState::update_confirm),
];

/// How long the page waits for the leader. A small cluster has no leader while a control node is being replaced.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);

impl ApiState {
    /// The status of the latest run. For an inactive run, the nodes' releases are added from the leader's reports, if
    /// the leader responds. An active run tracks the releases itself, and its status is polled often.
    async fn update_status(&self, state: &ClusterState, has_leader: bool) -> UpdateStatus {
        let mut run = status::run(state);
        if let Some(run) = run.as_mut().filter(|run| has_leader && !run.is_active())
            && let Some(facts) = self.facts().await
        {
            status::add_releases(run, &facts.reports);
        }
        UpdateStatus { now: self.context().wall(), level: state.level, run }
    }

    /// Returns the latest run. Works on any node.
    async fn update_page(&self, call: &ApiRequest) -> ApiResult {
        let Ok(consensus) = self.consensus() else {
            let page = if call.forwarded { None } else { self.forward_to_control("/api/console/updates").await };
            return page.unwrap_or_else(|| {
                Err(Failure::unreachable("cannot get the update status, because no control node is reachable")
                    .hint("To see this node's own problems: postroad status"))
            });
        };
        let is_current = matches!(timeout(PAGE_TIMEOUT, consensus.read_index()).await, Ok(Ok(_)));
        let warning = (!is_current).then(|| "this may be out of date because the leader did not respond".to_owned());
        Ok(endpoint::UPDATE_PAGE.answer(&self.update_status(&consensus.state(), is_current).await).warn(warning))
    }

    /// The leader's view of the nodes.
    async fn update_fleet(&self, state: &ClusterState) -> Result<Fleet, Failure> {
        // Also wait for nodes that have just joined.
        let is_complete = |facts: &LeaderFacts| {
            state.nodes.keys().all(|node| facts.silent_ms.contains_key(node))
                && !self.fleet_of(state, facts).awaits_sessions()
        };
        let Some(facts) = self.facts_when(is_complete).await else {
            let hint = "Start the control nodes that are down. To list them: postroad control list";
            let found = "cannot get the nodes' releases, because the leader did not respond";
            return Err(Refusal::new(code::NO_LEADER, found, hint).into());
        };
        Ok(self.fleet_of(state, &facts))
    }

    fn fleet_of(&self, state: &ClusterState, facts: &LeaderFacts) -> Fleet {
        let mut fleet = update::fleet(state, &reachable_reports(facts), self.context().wall());
        fleet.leader = facts.control.leader;
        for voter in facts.control.voters() {
            let follows = update::follows(voter.silent_ms, voter.lag_entries.unwrap_or_default());
            fleet.control_voters.insert(voter.id, follows || Some(voter.id) == fleet.leader);
        }
        fleet
    }

    /// Dry-runs an action against the state, and returns the error if it would be rejected.
    fn update_refusal(&self, state: &ClusterState, action: UpdateAction) -> Option<Refusal> {
        let at = self.context().wall();
        let proposer = self.context().me;
        let command = Command { at, proposer, expected: None, action: Action::Capability(action.into()) };
        match state.clone().apply(state.version.0 + 1, command) {
            Outcome::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }

    /// The plan for a request, and the action that starts it.
    async fn planned(&self, call: &ApiRequest) -> Result<(Plan, UpdateAction), Failure> {
        let UpdateStart { archives, batch, observe_seconds, force } = call.read(endpoint::UPDATE_START)?;
        let (state, _) = self.state().await?;
        let target = Target::of(archives)?;
        let observe_seconds = observe_seconds.unwrap_or(OBSERVE_DEFAULT.as_secs());
        let start = |batch| UpdateAction::Start {
            archives: target.archives.clone(),
            options: Options { batch, observe_seconds, force },
        };
        match self.update_refusal(&state, start(batch.unwrap_or(1))) {
            Some(refusal) if refusal.code == code::LEVEL_TOO_LOW => {
                let hint = "Upgrade every node manually this one time, then run: postroad node raise-level";
                return Err(Failure::from(refusal).hint(hint));
            }
            Some(refusal) => return Err(refusal.into()),
            None => {}
        }
        let fleet = self.update_fleet(&state).await?;
        let plan = Plan::of(&target, &fleet, state.level, state.updates.run.as_deref(), batch);
        let action = start(plan.batch);
        Ok((plan, action))
    }

    async fn update_plan(&self, call: &ApiRequest) -> ApiResult {
        Ok(endpoint::UPDATE_PLAN.answer(&self.planned(call).await?.0))
    }

    async fn update_start(&self, call: &ApiRequest) -> ApiResult {
        let (plan, action) = self.planned(call).await?;
        match plan.refusal {
            Some(refusal) => Err(refusal.into()),
            None => self.change_run(action).await,
        }
    }

    async fn change_run(&self, action: UpdateAction) -> ApiResult {
        let before = self.consensus()?.state();
        self.propose(Action::Capability(action.into())).await?;
        let (state, warnings) = self.state().await?;
        let unchanged = state.updates.run.as_ref().filter(|run| !run.is_active() && state.updates == before.updates);
        let unchanged = unchanged.map(|run| format!("nothing changed, because {} had already stopped", run.title()));
        Ok(endpoint::UPDATE_START.answer(&self.update_status(&state, true).await).warn(warnings).warn(unchanged))
    }

    async fn update_pause(&self, _: &ApiRequest) -> ApiResult {
        self.change_run(UpdateAction::Pause).await
    }

    async fn update_retry(&self, call: &ApiRequest) -> ApiResult {
        let UpdateRetry { skip, force } = call.read(endpoint::UPDATE_RETRY)?;
        let (state, _) = self.state().await?;
        let find = |name: &String| -> Result<NodeId, Failure> { Ok(node_of(&state, name)?.0) };
        let skip = skip.iter().map(find).collect::<Result<_, _>>()?;
        self.change_run(UpdateAction::Retry { skip, force }).await
    }

    async fn update_abandon(&self, _: &ApiRequest) -> ApiResult {
        self.change_run(UpdateAction::Abandon).await
    }

    async fn update_restore(&self, call: &ApiRequest) -> ApiResult {
        let UpdateRetry { force, .. } = call.read(endpoint::UPDATE_RESTORE)?;
        self.change_run(UpdateAction::Restore { force }).await
    }

    async fn update_confirm(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let is_manual = match self.update_refusal(&state, UpdateAction::Confirm) {
            None => false,
            // A manual upgrade leaves no update to confirm, but its level still has to be raised.
            Some(refusal) if refusal.code == code::UPDATE_NONE && state.level < Level::NEWEST => true,
            Some(refusal) => return Err(refusal.into()),
        };
        // The level is raised before the confirmation. If a node prevents that, the update can still be rolled back.
        let is_finished = is_manual || state.updates.run.as_ref().is_some_and(|run| run.state == RunState::Finished);
        let (before, level) =
            if is_finished { self.service()?.raise_level().await? } else { (state.level, state.level) };
        if !is_manual {
            self.propose(Action::Capability(UpdateAction::Confirm.into())).await?;
        }
        Ok(endpoint::UPDATE_CONFIRM.answer(&UpdateConfirmed { before, level }).warn(warnings))
    }
}
