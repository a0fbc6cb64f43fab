//! Handlers for `/api/balancers`, which manage the cluster's database balancers (DB-43).

use std::collections::{BTreeMap, BTreeSet};

use postroad_actors::balancer::role::BalancerRoleStatus;
use postroad_api::{endpoint, types::NewListeners};
use postroad_cluster::{
    balancer::view::{BalancerRecord, BalancerSpec},
    command::Action,
    id::{Name, NodeId, Version},
    report::FleetReport,
    state::ClusterState,
};
use postroad_host::output::errors::Failure;

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, Route, serve},
    types, unknown,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::BALANCER_LIST.pattern, &ApiState::balancer_list),
    serve(endpoint::BALANCER_ADD.pattern, &ApiState::balancer_add),
    serve(endpoint::BALANCER_SHOW.pattern, &ApiState::balancer_show),
    serve(endpoint::BALANCER_SET.pattern, &ApiState::balancer_set),
    serve(endpoint::BALANCER_REMOVE.pattern, &ApiState::balancer_remove),
];

type Reports = BTreeMap<NodeId, FleetReport>;

fn runner(
    state: &ClusterState,
    name: &Name,
    record: &BalancerRecord,
    node: NodeId,
    reports: &Reports,
) -> types::BalancerNode {
    let report = reports.get(&node).and_then(|report| report.balancers.get(name));
    types::BalancerNode {
        node: state.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.to_string()),
        runs: report.map(|report| report.changed.is_some()),
        current: report.and_then(|report| report.changed).map(|changed| changed == record.changed),
        primary: report.and_then(|report| report.primary.clone()),
        error: report.and_then(|report| report.error.clone()),
    }
}

fn row(state: &ClusterState, name: &Name, record: &BalancerRecord, reports: &Reports) -> types::Balancer {
    let runners = record.spec.on.iter().map(|node| runner(state, name, record, *node, reports));
    types::Balancer {
        name: name.to_string(),
        databases: record.spec.databases.clone(),
        on: runners.collect(),
        made: Some(record.made),
        changed: Some(record.changed.0),
    }
}

/// Describes a balancer using only this node's local state.
fn local_balancer(
    node: &Name,
    role: &BalancerRoleStatus,
    databases: Option<BTreeMap<String, String>>,
) -> types::Balancer {
    let status = role.status.as_ref();
    let runner = types::BalancerNode {
        node: node.to_string(),
        runs: Some(status.is_some()),
        current: None,
        primary: status.and_then(|status| status.primary.clone()),
        error: role.error.clone(),
    };
    types::Balancer {
        name: role.name.clone(),
        databases: databases.unwrap_or_default(),
        on: if role.changed.is_some() { vec![runner] } else { Vec::new() },
        made: None,
        changed: role.changed,
    }
}

impl ApiState {
    fn roles(&self) -> Vec<BalancerRoleStatus> {
        self.node.components().balancer.views()
    }

    /// Lists all balancers on a control node, and only the local balancers on any other node.
    async fn balancers(&self) -> Result<(Vec<types::Balancer>, Vec<String>), Failure> {
        if self.consensus().is_ok() {
            let (state, warnings) = self.state().await?;
            let reports = self.facts().await.map_or_default(|facts| facts.reports);
            let rows = state.balancers.iter().map(|(name, record)| row(&state, name, record, &reports));
            return Ok((rows.collect(), warnings));
        }
        let context = self.context();
        let listed = context.snapshot().map_or_default(|accepted| accepted.content.balancers.clone());
        let databases =
            |role: &BalancerRoleStatus| Some(listed.get(&role.name.parse::<Name>().ok()?)?.databases.clone());
        let rows =
            self.roles().into_iter().map(|role| local_balancer(&context.name, &role, databases(&role))).collect();
        Ok((
            rows,
            vec!["showing only this node's balancers; run the command on a control node to see all of them".to_owned()],
        ))
    }

    async fn balancer_list(&self, _: &ApiRequest) -> ApiResult {
        let (balancers, warnings) = self.balancers().await?;
        Ok(endpoint::BALANCER_LIST.answer(&types::BalancerList { balancers }).warn(warnings))
    }

    async fn balancer_show(&self, call: &ApiRequest) -> ApiResult {
        let name = call.parameter.as_str();
        let (balancers, warnings) = self.balancers().await?;
        let found = balancers.iter().find(|balancer| balancer.name == name);
        let balancer = found
            .ok_or_else(|| not_found_error(name, balancers.iter().map(|balancer| balancer.name.as_str())))?
            .clone();
        let here = self.roles().into_iter().find(|role| role.name == name);
        Ok(endpoint::BALANCER_SHOW.answer(&types::BalancerDetails { balancer, here }).warn(warnings))
    }

    async fn balancer_add(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::BALANCER_ADD)?;
        let (state, _) = self.state().await?;
        let name: Name = wanted.name.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let spec = BalancerSpec { databases: wanted.to, on: nodes(&state, &wanted.on)? };
        let on = spec.on.clone();
        self.propose_balancer(&state, Action::BalancerAdd { name: name.clone(), spec }, &name, &on).await?;
        let (state, warnings) = self.state().await?;
        let (name, record) = balancer_of(&state, name.as_str())?;
        Ok(endpoint::BALANCER_ADD.answer(&row(&state, name, record, &Reports::new())).warn(warnings))
    }

    async fn balancer_set(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::BALANCER_SET)?;
        let (state, _) = self.state().await?;
        let (name, record) = balancer_of(&state, &call.parameter)?;
        let before = row(&state, name, record, &Reports::new());
        let mut spec = record.spec.clone();
        for id in &wanted.without {
            if spec.databases.remove(id).is_none() {
                let known = spec.databases.keys().map(String::as_str);
                let hint = format!("List them: postroad balancer show {name}");
                return Err(unknown("DATABASE_UNKNOWN", "database node", id, known, &hint));
            }
        }
        spec.databases.extend(wanted.to);
        for node in nodes(&state, &wanted.off)? {
            if !spec.on.remove(&node) {
                let node = state.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.to_string());
                return Err(Failure::refused("BALANCER_NOT_ASSIGNED", format!("{node} does not run {name}"))
                    .hint(format!("List the nodes that run it: postroad balancer show {name}")));
            }
        }
        spec.on.extend(nodes(&state, &wanted.on)?);
        let changed: Version = record.changed;
        let on = spec.on.clone();
        self.propose_balancer(&state, Action::BalancerSet { name: name.clone(), spec, changed }, name, &on).await?;
        let (after, warnings) = self.state().await?;
        let (name, record) = balancer_of(&after, name.as_str())?;
        let balancer = row(&after, name, record, &Reports::new());
        let changed = record.changed != changed;
        Ok(endpoint::BALANCER_SET.answer(&types::BalancerSetResult { balancer, before, changed }).warn(warnings))
    }

    /// Proposes a change after which the balancer runs on the nodes `on`, unless a new node cannot open its ports.
    async fn propose_balancer(
        &self,
        state: &ClusterState,
        action: Action,
        name: &Name,
        on: &BTreeSet<NodeId>,
    ) -> Result<(), Failure> {
        let is_new = |node: &&NodeId| state.balancers.get(name).is_none_or(|record| !record.spec.on.contains(node));
        let listeners = on.iter().filter(is_new).map(|node| (*node, NewListeners::Balancer(name.clone()))).collect();
        // Several balancers may share a floating IP address.
        self.check_listeners(state, &action, listeners, |_| on.len() > 1).await?;
        self.propose(action).await.map(drop)
    }

    async fn balancer_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (name, record) = balancer_of(&state, &call.parameter)?;
        let row = row(&state, name, record, &Reports::new());
        self.propose(Action::BalancerRemove { name: name.clone() }).await?;
        Ok(endpoint::BALANCER_REMOVE.answer(&row))
    }
}

fn nodes(state: &ClusterState, names: &[String]) -> Result<BTreeSet<NodeId>, Failure> {
    names.iter().map(|name| node_of(state, name).map(|(node, _)| node)).collect()
}

fn balancer_of<'a>(state: &'a ClusterState, name: &str) -> Result<(&'a Name, &'a BalancerRecord), Failure> {
    let found = name.parse::<Name>().ok().and_then(|name| state.balancers.get_key_value(&name));
    found.ok_or_else(|| not_found_error(name, state.balancers.keys().map(Name::as_str)))
}

fn not_found_error<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Failure {
    unknown("BALANCER_UNKNOWN", "balancer", name, names, "List the balancers: postroad balancer list")
}
