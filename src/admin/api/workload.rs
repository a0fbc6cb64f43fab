//! Handlers for `/api/workloads`, which manage workloads and their placement, and for draining nodes.

use postroad_actors::{
    control::secrets,
    status::Status,
    workload::status::{RolloutStatus, WorkloadStatus},
};
use postroad_api::{
    endpoint,
    status::certificate::CertificateStatus,
    types::{RolloutRecord, Workload, WorkloadHistory, WorkloadOrder, WorkloadPage, WorkloadRevision},
};
use postroad_cluster::{
    command::{Action, Outcome},
    id::{Name, NodeId, Version},
    refusal::{Refusal, code},
    state::ClusterState,
    workload::{
        WorkloadAction,
        change::ReplicaOrder,
        container::original::{AdoptionState, Original},
        data::DataSpec,
        record::{WorkloadRecord, WorkloadSpec},
        revision::Template,
        timeline::TIMELINE_LEVEL,
    },
};
use postroad_core::collect::Collect as _;
use postroad_host::output::errors::Failure;
use postroad_trust::SecretValue;
use serde_json::json;

use super::{
    ApiResult, ApiState,
    listeners::{is_shared, new_workload_addresses},
    node_of,
    request::{ApiRequest, OpenTo, Route, data, serve},
    types, unknown,
};

mod backups;
mod comparison;
mod data;
mod definitions;
mod immovable;
mod refilled;
mod rehearsal;
mod restore;
mod root_user;
mod safety;
mod timeline;

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::WORKLOAD_PAGE.pattern, &ApiState::workload_page),
    serve(endpoint::WORKLOAD_LIST.pattern, &ApiState::workload_list),
    serve(endpoint::WORKLOAD_ADD.pattern, &ApiState::workload_add),
    serve(endpoint::WORKLOAD_SHOW.pattern, &ApiState::workload_show),
    serve(endpoint::WORKLOAD_HISTORY.pattern, &ApiState::workload_history),
    serve(endpoint::WORKLOAD_HISTORY_WITH_OUTPUT.pattern, &ApiState::workload_history_with_output)
        .open_to(OpenTo::Operators),
    serve(endpoint::WORKLOAD_ROLLBACK.pattern, &ApiState::workload_rollback),
    serve(endpoint::WORKLOAD_SET.pattern, &ApiState::workload_set),
    serve(endpoint::WORKLOAD_REHEARSE.pattern, &ApiState::workload_rehearse),
    serve(endpoint::WORKLOAD_REMOVE.pattern, &ApiState::workload_remove),
    serve(endpoint::WORKLOAD_ORDER.pattern, &ApiState::workload_order),
    serve(endpoint::WORKLOAD_DATA_ORDER.pattern, &ApiState::workload_data_order),
    serve(endpoint::WORKLOAD_RESTORE.pattern, &ApiState::workload_restore),
    serve(endpoint::WORKLOAD_GIVE_BACK.pattern, &ApiState::workload_release),
    serve(endpoint::WORKLOAD_COMPARE.pattern, &ApiState::workload_compare).open_to(OpenTo::ThisHost),
    serve(endpoint::NODE_DRAIN.pattern, &ApiState::node_drain),
    serve(endpoint::NODE_RESUME.pattern, &ApiState::node_resume),
    serve(endpoint::BACKUPS_PAGE.pattern, &ApiState::backups_page),
    serve(endpoint::BACKUPS_SET.pattern, &ApiState::backups_set).open_to(OpenTo::ThisHost),
    serve(endpoint::BACKUPS_RUN.pattern, &ApiState::backups_run),
    serve(endpoint::BACKUPS_DISABLE.pattern, &ApiState::backups_disable).open_to(OpenTo::ThisHost),
];

impl ApiState {
    /// Forwards a page request to a control node. Used by nodes that are not control nodes.
    async fn page_of_control(&self, call: &ApiRequest) -> ApiResult {
        let page = if call.forwarded { None } else { self.forward_to_control(&call.path).await };
        page.unwrap_or_else(|| {
            Err(Failure::unreachable("cannot list all workloads, because no control node is reachable").hint(
                "Replicas keep running, but a replica with a lease needs a majority of its voting relays. To see this \
                 host's logs: postroad workload logs NAME",
            ))
        })
    }

    /// Lists the status of every workload. Works on any node.
    async fn workload_page(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_err() {
            return self.page_of_control(call).await;
        }
        let (_, warnings) = self.state().await?;
        let workloads = self.status().await.into_inner().workloads;
        Ok(endpoint::WORKLOAD_PAGE.answer(&WorkloadPage { now: self.context().wall(), workloads }).warn(warnings))
    }

    /// Lists every workload with its spec. A request for a single workload computes the status of all of them, so
    /// commands that need them all use this route. Waits for any reports that a new leader is still missing.
    async fn workload_list(&self, _: &ApiRequest) -> ApiResult {
        if !self.consensus()?.state().workloads.workloads.is_empty() {
            self.settled_facts().await;
        }
        let (state, warnings) = self.state().await?;
        let Status { workloads, certificates, .. } = self.status().await.into_inner();
        let mut statuses = workloads.into_iter().map(|status| (status.name.clone(), status)).collect_map();
        let mut all = Vec::new();
        for (name, record) in &state.workloads.workloads {
            all.push(to_api_workload(&state, name, record, statuses.remove(name), &certificates));
        }
        Ok(endpoint::WORKLOAD_LIST.answer(&all).warn(warnings))
    }

    async fn workload_show(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_err() {
            return self.page_of_control(call).await;
        }
        if call.filters().get("reports") == "settled" {
            self.settled_facts().await;
        }
        self.workload(&call.parameter, None).await
    }

    /// Returns the history, including the output of failed replicas if this node may read it. A forwarded request could
    /// come from any member, so it does not get the output.
    async fn workload_history(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_ok() {
            return self.history(&call.parameter, !call.forwarded).await;
        }
        let address = format!("/api/console/rollouts/{}/output", call.parameter);
        if !call.forwarded
            && let Some(Ok(page)) = self.forward_to_control(&address).await
        {
            return Ok(page);
        }
        self.page_of_control(call).await
    }

    async fn workload_history_with_output(&self, call: &ApiRequest) -> ApiResult {
        self.history(&call.parameter, true).await
    }

    async fn history(&self, text: &str, has_output: bool) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let (name, record) = find(&state, text)?;
        let status = self.workload_status(name).await;
        let history = record.history();
        let spec = to_api_spec(&state, &record.spec);
        let after_rollback = |number| state.workloads.rollback_template(record, number, &*state);
        let revisions = history.revisions.iter().map(|revision| WorkloadRevision {
            keeps_current_secrets: after_rollback(revision.number).is_some_and(|after| after != revision.template),
            number: revision.number,
            made: revision.made,
            proven: revision.proven,
            previous: revision.previous,
            spec: spec.clone().with(revision.template.clone()),
        });
        let rollouts = history.rollouts.iter().map(|rollout| RolloutRecord {
            rollout: RolloutStatus::of(rollout, &|node| node_name_or_id(&state, node)),
            output: has_output.then(|| rollout.output.clone()),
            output_lines: if has_output { rollout.output.lines().map(str::to_owned).collect() } else { Vec::new() },
        });
        let revisions: Vec<WorkloadRevision> = revisions.collect();
        // A rollback is rejected if a secret's value is no longer stored.
        let can_run = |number: &u32| {
            let uses = after_rollback(*number).map_or_default(|template| template.program.secrets);
            uses.iter().all(|used| state.workloads.secrets.of(used).is_some())
        };
        let rollback_target = state.workloads.default_rollback(record, &*state).filter(can_run);
        let rollouts: Vec<RolloutRecord> = rollouts.collect();
        let entries = state.workloads.timelines.get(name).map_or_default(|timeline| &timeline.entries[..]);
        let preferred = record.spec.on.iter().take(record.spec.policy.replicas as usize);
        let preferred_nodes: Vec<String> = preferred.map(|node| node_name_or_id(&state, *node)).collect();
        let page = WorkloadHistory {
            timeline: timeline::events(rollouts.iter().map(|record| &record.rollout), entries),
            is_timeline_recorded: state.level >= TIMELINE_LEVEL,
            backup_nodes: timeline::backup_nodes(status.as_ref(), &preferred_nodes),
            preferred_nodes,
            name: name.clone(),
            now: self.context().wall(),
            current: history.current,
            rollback_target,
            revisions,
            rollouts,
            status,
        };
        Ok(endpoint::WORKLOAD_HISTORY.answer(&page).warn(warnings))
    }

    async fn workload_rollback(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_ROLLBACK)?;
        let (state, _) = self.state().await?;
        let (name, record) = find(&state, &call.parameter)?;
        let Some(revision) = wanted.revision.or_else(|| state.workloads.default_rollback(record, &*state)) else {
            let message = format!("workload {name} has no earlier proven revision to roll back to");
            let hint = format!("List its revisions: postroad workload history {name}");
            return Err(Refusal::new(code::WORKLOAD_NO_PROVEN_REVISION, message, hint).into());
        };
        let warning = self.refilled_files_warning(&state, record, revision).await;
        Ok(self
            .change_workload(call, WorkloadAction::Rollback { name: name.clone(), revision }, name)
            .await?
            .warn(warning))
    }

    async fn workload_add(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_ADD)?;
        let name: Name = wanted.name.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let (state, _) = self.state().await?;
        let spec = to_stored_spec(&state, wanted.spec)?;
        self.check_user(&state, &name, &spec).await?;
        self.upsert_workload(call, &name, spec, None, wanted.definition_base64.as_deref(), wanted.original).await
    }

    async fn workload_set(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_SET)?;
        let (state, _) = self.state().await?;
        let (name, record) = find(&state, &call.parameter)?;
        let spec = to_stored_spec(&state, wanted.spec)?;
        self.check_user(&state, name, &spec).await?;
        if let Some(text) = &wanted.definition_base64
            && comparison::is_from_release_0_3(definition(text)?.expose())
        {
            self.check_no_deployed_files(&state, record).await?;
        }
        let changed = Some(Version(wanted.changed));
        self.upsert_workload(call, name, spec, changed, wanted.definition_base64.as_deref(), None).await
    }

    /// Adds or changes a workload. A container definition is encrypted before it is written to the log.
    async fn upsert_workload(
        &self,
        call: &ApiRequest,
        name: &Name,
        spec: WorkloadSpec,
        changed: Option<Version>,
        definition_base64: Option<&str>,
        original: Option<Original>,
    ) -> ApiResult {
        let (state, _) = self.state().await?;
        if let Some(text) = definition_base64
            && original.is_none()
        {
            self.check_ports(&state, name, &spec, definition(text)?.expose()).await?;
        }
        self.check_journals(&state, name, &spec).await?;
        let consumers = spec.consumers.clone();
        let listeners = new_workload_addresses(&state, name, &spec, definition_base64.is_some(), original.is_some());
        let spec = Box::new(spec);
        let action = match (definition_base64, original.map(Box::new)) {
            (None, None) => WorkloadAction::Put { name: name.clone(), spec, changed },
            (None, Some(_)) => return Err(Failure::usage("an original requires definition_base64")),
            (Some(text), original) => {
                let definition = secrets::seal(self.control(), &definition(text)?).await?;
                WorkloadAction::Define { name: name.clone(), spec, changed, definition, original }
            }
        };
        let proposal = Action::Capability(action.clone().into());
        self.check_listeners(&state, &proposal, listeners, |address| is_shared(&consumers, address)).await?;
        self.change_workload(call, action, name).await
    }

    async fn workload_release(&self, call: &ApiRequest) -> ApiResult {
        let before = self.workload(&call.parameter, None).await?;
        let (state, _) = self.state().await?;
        let (name, _) = find(&state, &call.parameter)?;
        self.check_original(name).await?;
        self.propose(Action::Capability(WorkloadAction::GiveBack { name: name.clone() }.into())).await?;
        // The workload may be gone by now.
        Ok(before)
    }

    async fn workload_order(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_ORDER)?;
        let (state, _) = self.state().await?;
        let (name, _) = find(&state, &call.parameter)?;
        let order = match wanted {
            WorkloadOrder::Start => ReplicaOrder::Start,
            WorkloadOrder::Stop => ReplicaOrder::Stop,
            WorkloadOrder::Restart => ReplicaOrder::Restart,
            WorkloadOrder::Retry => ReplicaOrder::Retry,
            WorkloadOrder::Reload => ReplicaOrder::Reload,
            WorkloadOrder::Move { to } => {
                let (node, record) = node_of(&state, &to)?;
                self.check_candidate(name, record.name.as_str()).await?;
                ReplicaOrder::MoveTo(node)
            }
        };
        self.change_workload(call, WorkloadAction::Order { name: name.clone(), order }, name).await
    }

    /// Rejects releasing an adopted container or project if its node could not complete the release. A release stops
    /// all other replicas and cannot be canceled. The check is skipped until the adoption has completed, because there
    /// are no other replicas before that.
    async fn check_original(&self, name: &Name) -> Result<(), Failure> {
        let original = self.workload_status(name).await.and_then(|status| status.original);
        let Some(original) = original.filter(|original| original.state == AdoptionState::Adopted) else {
            return Ok(());
        };
        let Some(obstacle) = &original.obstacle else { return Ok(()) };
        let node = &original.node;
        let message = format!("{node} cannot give {} back now: {obstacle}; nothing was changed", original.name);
        Err(Failure::refused("AVAILABILITY_NODE_UNFIT", message).hint(format!(
            "Try again when {node} and its container engine are working. Or disable failover and keep the workload on \
             another node: postroad workload disable {name} --on NODE"
        )))
    }

    /// Rejects moving a running replica to a node that cannot run it.
    async fn check_candidate(&self, name: &Name, node: &str) -> Result<(), Failure> {
        let status = self.workload_status(name).await;
        // Skip this check for a workload with data, unless the node is unreachable. The node's last error may be
        // outdated, because a data move makes it try again. If the error persists, the leader reports it.
        let status = status.filter(|status| status.data.as_ref().is_none_or(|data| data.is_unreachable(node)));
        let known = status.and_then(|status| status.candidates.into_iter().find(|candidate| candidate.node == node));
        // Two obstacles are not rejected here. The state machine rejects a drained node with its own hint, and a move
        // waits for a node that is still fetching images.
        match known
            .filter(|candidate| !candidate.is_drained && !candidate.is_preparing)
            .and_then(|candidate| candidate.obstacle)
        {
            None => Ok(()),
            Some(obstacle) => {
                Err(Failure::refused("AVAILABILITY_NODE_UNFIT", format!("{node} cannot run {name} now: {obstacle}"))
                    .hint(format!("See which nodes can: postroad workload show {name}")))
            }
        }
    }

    /// Drains a node unless a replica has nowhere to go, and returns the workloads that have to leave it.
    async fn node_drain(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (node, record) = node_of(&state, &call.parameter)?;
        let now = self.context().wall();
        let mut workloads = self.status().await.into_inner().workloads;
        workloads.retain(|status| status.replicas.iter().any(|replica| replica.node == record.name.as_str()));
        // Only the first request fails if a replica cannot move. A repeated request waits for the moves.
        let is_new = !state.workloads.drained.contains(&node);
        if is_new {
            immovable::check_drain(&state, &record.name, &workloads, now)?;
        }
        self.propose(Action::Capability(WorkloadAction::Drain { node, is_drained: true }.into())).await?;
        Ok(endpoint::NODE_DRAIN.answer(&WorkloadPage { now, workloads }))
    }

    async fn node_resume(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (node, record) = node_of(&state, &call.parameter)?;
        self.propose(Action::Capability(WorkloadAction::Drain { node, is_drained: false }.into())).await?;
        Ok(data(json!({ "node": record.name })))
    }

    /// With `vouched=1`, the workload is removed even if parts of it may still run.
    async fn workload_remove(&self, call: &ApiRequest) -> ApiResult {
        let removed = self.workload(&call.parameter, None).await?;
        let (state, _) = self.state().await?;
        let (name, _) = find(&state, &call.parameter)?;
        let is_vouched = call.filters().get("vouched") == "1";
        let action = WorkloadAction::Remove { name: name.clone(), is_vouched };
        self.propose(Action::Capability(action.into())).await?;
        Ok(removed)
    }

    /// Applies a change and returns the updated workload.
    async fn change_workload(&self, call: &ApiRequest, action: WorkloadAction, name: &Name) -> ApiResult {
        let version = |state: &ClusterState| state.workloads.workloads.get(name).map(|record| record.changed.0);
        let outcome = self.propose_if_unchanged(call, Action::Capability(action.into()), version).await?;
        let entry = if let Outcome::Done { version } = outcome { Some(version.0) } else { None };
        self.workload(name.as_str(), entry).await
    }

    async fn workload(&self, text: &str, entry: Option<u64>) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let (name, record) = find(&state, text)?;
        let Status { workloads, certificates, .. } = self.status().await.into_inner();
        let status = workloads.into_iter().find(|status| status.name == *name);
        let workload = Workload { entry, ..to_api_workload(&state, name, record, status, &certificates) };
        Ok(endpoint::WORKLOAD_SHOW.answer(&workload).warn(warnings))
    }

    async fn workload_status(&self, name: &Name) -> Option<WorkloadStatus> {
        self.status().await.into_inner().workloads.into_iter().find(|status| status.name == *name)
    }
}

/// Converts a workload in the cluster state to its API type. `certificates` covers all workloads.
fn to_api_workload(
    state: &ClusterState,
    name: &Name,
    record: &WorkloadRecord,
    status: Option<WorkloadStatus>,
    certificates: &[CertificateStatus],
) -> Workload {
    let history = record.history();
    let rollouts =
        history.rollouts.iter().map(|rollout| RolloutStatus::of(rollout, &|node| node_name_or_id(state, node)));
    Workload {
        name: name.clone(),
        spec: to_api_spec(state, &record.spec),
        made: record.made,
        changed: record.changed.0,
        status,
        certificates: certificates.iter().filter(|known| known.workloads.contains(name)).cloned().collect(),
        rollouts: rollouts.collect(),
        as_of: state.version.0,
        entry: None,
        default_stop_timeout_seconds: record.default_stop_timeout_seconds(),
    }
}

fn definition(base64: &str) -> Result<SecretValue, Failure> {
    SecretValue::from_base64(base64).ok_or_else(|| Failure::usage("definition_base64 is not valid Base64"))
}

fn node_name_or_id(state: &ClusterState, node: NodeId) -> String {
    state.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.to_string())
}

pub(super) fn to_api_spec(state: &ClusterState, spec: &WorkloadSpec) -> types::WorkloadSpec {
    let placement = types::WorkloadSpec {
        on: spec.on.iter().map(|node| node_name_or_id(state, *node)).collect(),
        from: spec.consumers.iter().map(|(node, listen)| (node_name_or_id(state, *node), listen.clone())).collect(),
        unordered: spec.is_unordered,
        failover: spec.failover,
        policy: spec.policy,
        prove_after_seconds: spec.prove_after_seconds,
        before_rollout: spec.before_rollout.clone(),
        links: spec.links.clone(),
        aliases: spec.aliases.clone(),
        protocol: spec.protocol,
        request_buffer_bytes: spec.request_buffer_bytes,
        reserved: spec.is_reserved,
        data: DataSpec { earlier_seconds: None, ..spec.data.clone() },
        keep_earlier_seconds: spec.data.earlier_seconds.clone(),
        ..types::WorkloadSpec::default()
    };
    placement.with(Template::of(spec))
}

fn to_stored_spec(state: &ClusterState, spec: types::WorkloadSpec) -> Result<WorkloadSpec, Failure> {
    let template = spec.template();
    let request_buffer_bytes = spec.request_buffer_bytes;
    let types::WorkloadSpec { on, failover, from, policy, prove_after_seconds, links, protocol, reserved, .. } = spec;
    let id = |node: &String| node_of(state, node).map(|(node, _)| node);
    let on = on.iter().map(id).collect::<Result<_, _>>()?;
    let consumers = from.into_iter().map(|(node, listen)| Ok((id(&node)?, listen))).collect::<Result<_, Failure>>()?;
    Ok(template.within(&WorkloadSpec {
        on,
        is_unordered: spec.unordered,
        failover,
        consumers,
        policy,
        prove_after_seconds,
        before_rollout: spec.before_rollout,
        links,
        aliases: spec.aliases,
        protocol,
        request_buffer_bytes,
        is_reserved: reserved,
        data: DataSpec { earlier_seconds: spec.keep_earlier_seconds, ..spec.data },
        ..WorkloadSpec::default()
    }))
}

pub(super) fn find<'a>(state: &'a ClusterState, text: &str) -> Result<(&'a Name, &'a WorkloadRecord), Failure> {
    let workloads = &state.workloads.workloads;
    let found = text.parse::<Name>().ok().and_then(|name| workloads.get_key_value(&name));
    found.ok_or_else(|| {
        let names = workloads.keys().map(Name::as_str);
        unknown("WORKLOAD_UNKNOWN", "workload", text, names, "List the workloads: postroad workload list")
    })
}
