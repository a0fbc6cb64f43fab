//! Plans the recovery from lost hosts, and describes its consequences to the operator.

use std::{collections::BTreeMap, sync::Arc};

use postroad_actors::workload::status::workloads_in_backup;
use postroad_api::{
    endpoint,
    recovery::{self, LostHosts},
    status::workload::WorkloadStatus,
    types::Node,
};
use postroad_client::{Client, ssh::Target};
use postroad_cluster::{
    command::highest_role,
    id::{Name, NameError, NodeId, Role},
    printable::some,
    refusal::{Refusal, code},
};
use postroad_core::{collect::Collect as _, level::Level, time::WallTime};
use postroad_host::output::{
    errors::Failure,
    format::{now, relative_time},
};
use postroad_trust::Fingerprint;

use super::{backup::OpenedBackup, clash, drains::Drains, level};
use crate::cli::setup::{
    fitness::unsuitable_host,
    inputs::{DesiredCluster, EnrolledNode, InspectedHost, Roster},
    plan::{self, Plan, Step},
    steps,
};

/// One `--off` argument.
#[derive(Clone, Debug)]
pub(super) struct LostNode {
    pub(super) node: Name,
    pub(super) target: Option<Target>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LostNodeError {
    #[error("{0}; expected a node name, as in fra-1=root@new-server")]
    InvalidName(NameError),
    #[error("{}", .0.message)]
    InvalidTarget(Failure),
}

/// Parses `NODE` or `NODE=TARGET`.
pub(super) fn parse_lost_node(text: &str) -> Result<LostNode, LostNodeError> {
    let (node, target) = text.split_once('=').map_or((text, None), |(node, target)| (node, Some(target)));
    let node = node.parse().map_err(LostNodeError::InvalidName)?;
    let target = target.map(str::parse).transpose().map_err(LostNodeError::InvalidTarget)?;
    Ok(LostNode { node, target })
}

pub(super) fn check_distinct(all: &[LostNode]) -> Result<(), Failure> {
    for (position, lost_node) in all.iter().enumerate() {
        if all[..position].iter().any(|earlier| earlier.node == lost_node.node) {
            return Err(
                Failure::usage(format!("--off lists {} twice", lost_node.node)).hint("List each node only once")
            );
        }
    }
    Ok(())
}

/// Lists all names without truncation, because the operator vouches for each of them.
pub(super) fn list(names: &[Name]) -> String {
    names.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

pub(super) fn refused(message: String, hint: impl Into<String>) -> Failure {
    Refusal::new(code::RECOVERY_REFUSED, message, hint.into()).into()
}

/// The cluster, according to a control node or a backup.
#[derive(Default)]
pub(super) struct ClusterView {
    roster: Roster,
    node_ids: BTreeMap<String, NodeId>,
    /// The control nodes that vote.
    voters: Vec<String>,
    has_leader: bool,
    level: Level,
    /// The nodes' reports. A backup contains none.
    nodes: Vec<Node>,
    workloads: Vec<WorkloadStatus>,
    /// When the backup was taken, if this view comes from a backup.
    taken: Option<WallTime>,
    drains: Drains,
}

impl ClusterView {
    pub(super) fn query(client: &Client) -> Result<Self, Failure> {
        let roster = steps::roster(client)?;
        let (list, _) = client.call(endpoint::NODE_LIST.request())?;
        let (control, _) = client.call(endpoint::CONTROL_LIST.request())?;
        let (page, _) = client.call(endpoint::WORKLOAD_PAGE.request())?;
        Ok(Self {
            roster,
            voters: control.voters().map(|member| member.name.clone()).collect(),
            has_leader: list.nodes.iter().any(|node| node.alive.is_some()),
            level: list.level,
            node_ids: list.nodes.iter().map(|node| (node.name.clone(), node.id)).collect_map(),
            nodes: list.nodes,
            workloads: page.workloads,
            drains: Drains::query(client)?,
            ..Self::default()
        })
    }

    pub(super) fn from_backup(opened: &OpenedBackup) -> Self {
        let state = &opened.backup.state;
        let mut view = Self { level: state.level, taken: Some(opened.document.time), ..Self::default() };
        view.workloads = workloads_in_backup(Arc::new(state.clone()), now());
        view.drains = Drains::from_backup(state);
        if let Some(authority) = state.authorities.first() {
            view.roster.fingerprint = Fingerprint::of(authority).to_string();
        }
        for record in state.nodes.values() {
            view.roster.nodes.push(EnrolledNode {
                id: None,
                name: record.name.to_string(),
                role: highest_role(&record.roles),
                address: record.advertised.clone(),
                site: record.domain.power.clone(),
                machine: record.domain.host.clone(),
                is_alive: false,
                is_promoted: false,
            });
        }
        view
    }

    fn is_control(&self, node: &Name) -> bool {
        self.roster.node(node).is_some_and(|node| node.role == Role::Control)
    }
}

/// How the cluster gets a leader.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    /// A majority of the voters survived.
    Quorum,
    /// The control node on this host continues without the other voters.
    SoleSurvivor { target: Target, lost: Vec<String> },
    /// The backup is restored on this new host.
    Restore { target: Target },
}

#[derive(Debug)]
pub(super) struct RecoveryPlan {
    /// All nodes given with `--off`.
    pub(super) named: Vec<Name>,
    /// The nodes that still have to be declared off. An earlier run has replaced the others.
    pub(super) declared: Vec<Name>,
    /// The nodes that get no replacement host.
    pub(super) unreplaced: Vec<Name>,
    /// The context's hosts that did not respond and were not given with `--off`.
    unreachable: Vec<String>,
    /// The declared hosts that could not be checked over SSH, because they are not in the context.
    unchecked: Vec<Name>,
    pub(super) strategy: Strategy,
}

impl RecoveryPlan {
    /// `in_context` lists the nodes in the context.
    pub(super) fn find(
        cluster: &Name,
        all: &[LostNode],
        view: &ClusterView,
        inspected: &[InspectedHost],
        in_context: &[&Name],
    ) -> Result<Self, Failure> {
        let mut declared = Vec::new();
        for lost_node in all {
            let node = &lost_node.node;
            let host = inspected.iter().find(|host| lost_node.target.as_ref() == Some(&host.target));
            // An earlier run may have removed a control node that nothing depended on, or left it out of a restore.
            if view.roster.node(node).is_none() && !in_context.contains(&node) {
                let names = some(view.roster.nodes.iter().map(|node| &node.name));
                let message = format!("{cluster} has no node {node}");
                return Err(Failure::not_found(code::NODE_UNKNOWN, message).hint(format!("Its nodes are {names}")));
            }
            if !host.map_or(Ok(false), |host| has_replaced(cluster, host, node, view))? {
                declared.push(node.clone());
            }
        }
        let named: Vec<Name> = all.iter().map(|lost_node| lost_node.node.clone()).collect();
        level::check(view.level, &view.nodes, &named, view.taken.is_some())?;
        let unreplaced =
            all.iter().filter(|lost_node| lost_node.target.is_none()).map(|lost_node| lost_node.node.clone()).collect();
        let not_inspected = in_context
            .iter()
            .filter(|node| !named.contains(node) && find_host(cluster, inspected, node.as_str()).is_none());
        let unreachable = not_inspected.map(ToString::to_string).collect();
        let strategy = if view.taken.is_some() {
            strategy_from_backup(cluster, all, view, inspected)?
        } else {
            strategy_with_survivors(cluster, &declared, view, inspected)?
        };
        let unchecked = declared.iter().filter(|node| !in_context.contains(node)).cloned().collect();
        Ok(Self { named, declared, unreplaced, unreachable, unchecked, strategy })
    }

    /// Builds the `setup` plan for the new hosts, against the cluster as it will be once the lost hosts are declared
    /// off.
    pub(super) fn plan_hosts(
        &self,
        desired: &mut DesiredCluster,
        view: &ClusterView,
        inspected: &[InspectedHost],
    ) -> Result<Plan, Failure> {
        desired.replaces = self.replaced();
        let is_among = |names: &[Name], node: &EnrolledNode| names.iter().any(|name| name.as_str() == node.name);
        let mut roster = view.roster.clone();
        roster.nodes.retain(|node| !is_among(&self.unreplaced, node));
        let first = match &self.strategy {
            Strategy::Restore { target } => desired.names.iter().find(|(host, _)| host == target.as_str()),
            Strategy::Quorum | Strategy::SoleSurvivor { .. } => None,
        };
        let first = first.map(|(_, name)| name.clone());
        for node in roster.nodes.iter_mut().filter(|node| is_among(&self.named, node)) {
            if first.as_ref().is_some_and(|first| first.as_str() == node.name) {
                node.is_promoted = true;
            } else if is_among(&self.declared, node) {
                node.is_promoted = false;
            }
            // A site that differs from the node's name was chosen by the operator, so keep it. Flags come later in the
            // list, and take precedence.
            if let Some(site) = node.site.clone().filter(|site| site.as_str() != node.name) {
                desired.sites.insert(0, (node.name.clone(), site));
            }
        }
        let mut plan = plan::plan(desired, inspected, Some(&roster))?;
        clash::check(&plan, &view.roster)?;
        for host in plan.hosts.iter_mut().filter(|host| Some(&host.name) == first.as_ref()) {
            for step in host.steps.iter_mut().filter(|step| **step == Step::Replace) {
                *step = Step::Restore;
            }
        }
        if !self.unreplaced.is_empty() {
            // The notes would suggest adding other hosts, but this command already explains how to replace the lost
            // hosts.
            plan.notes.clear();
        }
        Ok(plan)
    }

    /// The nodes that get a new host.
    pub(super) fn replaced(&self) -> Vec<Name> {
        self.named.iter().filter(|node| !self.unreplaced.contains(node)).cloned().collect()
    }

    pub(super) fn question(&self) -> String {
        if self.declared.is_empty() {
            return "the recovery will continue as planned".to_owned();
        }
        format!("these hosts must be powered off, and can never rejoin with their data: {}", list(&self.declared))
    }

    /// Describes the actions, the data loss, and what the lost hosts could still do.
    pub(super) fn describe(&self, view: &ClusterView) -> Vec<String> {
        let mut sentences = Vec::new();
        let declared = list(&self.declared);
        if !self.declared.is_empty() {
            sentences.push(format!(
                "Declared powered off: {declared}. The cluster will stop waiting for the replicas that ran there."
            ));
        }
        if !self.unchecked.is_empty() {
            sentences.push(format!(
                "Not checked over SSH, because they are not in your context: {}.",
                list(&self.unchecked)
            ));
        }
        sentences.extend(level::describe(view.level));
        if let Strategy::SoleSurvivor { target, .. } = &self.strategy {
            sentences.push(format!(
                "Changes that only the other control nodes had will be lost. The node on {target} restarts as the \
                 only control node."
            ));
        }
        if let Some(taken) = view.taken {
            let age = relative_time(taken, now());
            sentences.push(format!("The cluster reverts to its backup from {age}. Later changes will be lost."));
        }
        sentences.extend(view.drains.describe(&self.replaced()));
        sentences.extend(self.describe_workloads(view));
        if !self.unreachable.is_empty() {
            sentences.push(format!(
                "Not responding, but not listed with --off: {}. The cluster keeps waiting for any replicas that may \
                 be running there.",
                some(&self.unreachable)
            ));
        }
        if self.declared.is_empty() {
            return sentences;
        }
        let mut danger =
            "If one of the declared hosts boots again, the cluster rejects it. However, it can still start replicas \
             that need no lease, using its old data, and serve any clients that DNS sends to it."
                .to_owned();
        let controls = self.declared.iter().filter(|node| view.is_control(node)).count();
        if self.strategy != Strategy::Quorum && controls > 1 {
            danger.push_str(
                " If two of them boot, they can form a second cluster that runs every workload a second time.",
            );
        }
        sentences.push(format!(
            "{danger} Keep these hosts powered off. Their disks may hold the only copy of the latest writes."
        ));
        sentences
    }

    pub(super) fn lost_hosts(&self, view: &ClusterView) -> LostHosts {
        let names = |nodes: &[Name]| nodes.iter().map(Name::to_string).collect();
        LostHosts { nodes: names(&self.named), unreplaced: names(&self.unreplaced), level: view.level }
    }

    fn describe_workloads(&self, view: &ClusterView) -> Vec<String> {
        let lost = self.lost_hosts(view);
        let is_declared = |node: &str| self.declared.iter().any(|declared| declared.as_str() == node);
        // An earlier run may have recovered a workload already.
        let down = view.workloads.iter().filter(|status| status.serving().all(|replica| is_declared(&replica.node)));
        down.flat_map(|status| recovery::describe(status, &lost, now())).collect()
    }
}

/// Whether an earlier run already made this host the node. Rejects a host that may still run the lost node's replicas.
fn has_replaced(cluster: &Name, host: &InspectedHost, node: &Name, view: &ClusterView) -> Result<bool, Failure> {
    let Some(member) = host.membership_in(cluster).filter(|member| member.name == *node) else {
        if host.facts.has("keepers") && host.facts.membership() == Ok(None) {
            return Err(unsuitable_host(
                host,
                "is still running replicas of a previous node",
                "Reboot it and run this command again",
            ));
        }
        return Ok(false);
    };
    if view.node_ids.get(node.as_str()).is_some_and(|number| *number != member.id) {
        let hint = "Stop its node, and move away its data directory and its workloads' data, which may hold the only \
                    copy of the latest writes. Reinstalling the host also works, but erases that data";
        return Err(refused(
            format!("{} is the former host of {node}, and the cluster has revoked it", host.target),
            hint,
        ));
    }
    Ok(true)
}

fn find_host<'a>(cluster: &Name, inspected: &'a [InspectedHost], node: &str) -> Option<&'a InspectedHost> {
    inspected.iter().find(|host| host.membership_in(cluster).is_some_and(|member| member.name.as_str() == node))
}

fn strategy_with_survivors(
    cluster: &Name,
    declared: &[Name],
    view: &ClusterView,
    inspected: &[InspectedHost],
) -> Result<Strategy, Failure> {
    let is_declared = |voter: &&String| declared.iter().any(|node| node.as_str() == *voter);
    let (lost, left): (Vec<&String>, Vec<&String>) = view.voters.iter().partition(is_declared);
    let runs = |voter: &&String| {
        find_host(cluster, inspected, voter)
            .and_then(|host| host.membership_in(cluster))
            .is_some_and(|member| member.is_running)
    };
    let (running, unreachable): (Vec<&String>, Vec<&String>) = left.iter().copied().partition(runs);
    let is_majority = |count: usize| count > view.voters.len() / 2;
    if is_majority(running.len()) || is_majority(left.len()) && view.has_leader {
        return Ok(Strategy::Quorum);
    }
    if let [only] = left[..]
        && let Some(host) = find_host(cluster, inspected, only)
    {
        return Ok(Strategy::SoleSurvivor { target: host.target.clone(), lost: lost.into_iter().cloned().collect() });
    }
    if !unreachable.is_empty() {
        let message =
            format!("the cluster has no quorum, because these control nodes are not responding: {}", some(unreachable));
        return Err(refused(message, "Start them. If one is permanently lost, list it with --off too"));
    }
    let message = format!(
        "the surviving control nodes do not form a quorum, and recovery can continue from only one of them: {}",
        some(left)
    );
    Err(refused(
        message,
        "Start more control nodes if you can. Otherwise, on all but one of them, stop the node and move away its \
         data directory and its workloads' data. Then add --off NODE=TARGET for each of those hosts",
    ))
}

fn strategy_from_backup(
    cluster: &Name,
    all: &[LostNode],
    view: &ClusterView,
    inspected: &[InspectedHost],
) -> Result<Strategy, Failure> {
    let controls = view.roster.nodes.iter().filter(|node| node.role == Role::Control);
    let unnamed: Vec<&String> = controls
        .map(|node| &node.name)
        .filter(|name| all.iter().all(|lost_node| lost_node.node.as_str() != *name))
        .collect();
    if !unnamed.is_empty() {
        let message = format!("a restore revokes every control node, but --off does not list {}", some(unnamed));
        let hint = "If one of them is a voter, start its node, because that loses fewer changes. Otherwise, power it \
                    off, and list it with --off too";
        return Err(refused(message, hint));
    }
    let replaced: Vec<&LostNode> =
        all.iter().filter(|lost_node| lost_node.target.is_some() && view.is_control(&lost_node.node)).collect();
    // An earlier run may have restored the backup without starting the node.
    let restored = replaced.iter().find(|lost_node| find_host(cluster, inspected, lost_node.node.as_str()).is_some());
    let Some(target) = restored.or(replaced.first()).and_then(|lost_node| lost_node.target.clone()) else {
        return Err(
            Failure::usage("a restore needs a new server for a control node").hint("Add one: --off NODE=TARGET")
        );
    };
    Ok(Strategy::Restore { target })
}

#[cfg(test)]
pub(super) mod tests;
