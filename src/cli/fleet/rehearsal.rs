//! Simulates the changes on an in-process model of the cluster.
//!
//! The model is the cluster's real state machine. It detects what a control node would reject before anything is sent,
//! and determines the order of dependent changes.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::{
    Failure,
    types::{self, BalancerSet},
};
use postroad_client::options::link::LinkOptions;
use postroad_cluster::{
    balancer::view::BalancerSpec,
    command::{self, Command, LinkChange, LinkSpec, Outcome},
    failure_domain::FailureDomain,
    health::{HealthAction, server::ServerSpec},
    id::{Name, NodeId, Role, SecretKeyId, Version},
    limits::SPREAD_DEFAULT,
    refusal::{Refusal, code},
    sealed::{Ciphertext, Sealed},
    state::{ClusterState, NodeRecord},
    workload::{WorkloadAction, data::DataSpec, record::WorkloadSpec, secret::check_uses},
};
use postroad_core::{collect::Collect as _, time::WallTime};

use super::{
    changes::{Action, Change, Operation},
    cluster::Cluster,
    directory::{Files, located, to_config_error},
    forms::Kind,
};

/// The proposer of all commands in the model. No real cluster reaches this id.
const OPERATOR: NodeId = NodeId(u64::MAX);

/// A placeholder version that is used for every container definition.
const DEFINITION: Version = Version(0);

struct SimulatedCluster {
    state: ClusterState,
    /// Existing resources that the current rules would reject. They are missing from the model, so only the cluster
    /// validates changes to them.
    unknown: BTreeSet<(Kind, String)>,
}

/// Sorts the changes so that the cluster accepts each one.
///
/// # Errors
/// Returns the changes that the cluster would reject in any order, each as an error at the relevant key.
pub(super) fn order(mut waiting: Vec<Change>, files: &Files, cluster: &Cluster) -> Result<Vec<Change>, Failure> {
    if waiting.is_empty() {
        return Ok(waiting);
    }
    let mut model = SimulatedCluster::new(cluster);
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        if let Some(index) = waiting.iter().position(|change| model.rehearse(change, files).is_ok()) {
            ordered.push(waiting.remove(index));
            continue;
        }
        // If workloads link to each other, one of them has to start without its links.
        let not_yet_added = waiting
            .iter()
            .filter(|change| change.action == Action::Add)
            .map(|change| change.name.clone())
            .collect_set();
        let mut halves =
            waiting.iter().enumerate().filter_map(|(index, change)| Some((index, split(change, &not_yet_added)?)));
        let Some((index, (first, second))) = halves.find(|(_, (first, _))| model.rehearse(first, files).is_ok()) else {
            return Err(refusals(&mut model, &waiting, files));
        };
        ordered.push(first);
        waiting[index] = second;
    }
    Ok(ordered)
}

/// Splits a workload change in two: the workload without its links to `not_yet_added`, and a second change that
/// adds them.
fn split(change: &Change, not_yet_added: &BTreeSet<String>) -> Option<(Change, Change)> {
    let Operation::Workload(prepared) = &change.operation else { return None };
    let name = &prepared.draft.name;
    let full_spec = &prepared.draft.spec;
    let is_late = |link: &Name| link != name && not_yet_added.contains(link.as_str());
    let lines: Vec<String> = full_spec
        .links
        .keys()
        .filter(|target| is_late(target))
        .map(|target| format!("+ its link to {target}"))
        .collect();
    if lines.is_empty() {
        return None;
    }
    let mut early = prepared.clone();
    early.draft.spec.links.retain(|link, _| !is_late(link));
    early.draft.spec.aliases.retain(|link, _| !is_late(link));
    let operation = Operation::Links(name.clone(), Box::new(full_spec.clone()));
    let second = Change { action: Action::Change, lines, operation, ..change.clone() };
    Some((Change { operation: Operation::Workload(early), ..change.clone() }, second))
}

fn refusals(model: &mut SimulatedCluster, waiting: &[Change], files: &Files) -> Failure {
    let mut refused: Vec<(&Change, Failure)> =
        waiting.iter().filter_map(|change| Some((change, model.rehearse(change, files).err()?.into()))).collect();
    // Do not report a change that is only blocked by another rejected change.
    let is_cause = |(change, failure): &(&Change, Failure)| {
        let missing = model.first_missing_link(change);
        let waits_for_link = failure.code == code::LINK_UNKNOWN.as_str()
            && missing.is_some_and(|link| waiting.iter().any(|other| other.name == link.as_str()));
        change.action != Action::Remove && !waits_for_link
    };
    if refused.iter().any(is_cause) {
        refused.retain(is_cause);
    }
    let mut errors = Vec::new();
    for (change, failure) in refused {
        if let Some(source) = files.source(change.kind, &change.name) {
            errors.push(located(source, &failure));
            continue;
        }
        let names_resource = |value: &str| value.split(['=', ':']).next() == Some(&change.name);
        let user = files.sources().find_map(|source| {
            Some((source, source.all("link").find(|flag_value| names_resource(&flag_value.value))?))
        });
        let Some((source, flag_value)) = user else { return failure };
        let message = format!("{} has no file, so --prune would remove it", change.title());
        errors.push(source.error(Some(flag_value), &message, "remove this reference too, or add a file for it"));
    }
    to_config_error(&errors)
}

fn record(name: Name, roles: BTreeSet<Role>, domain: FailureDomain) -> NodeRecord {
    NodeRecord {
        name,
        public: [0; 32],
        roles,
        advertised: None,
        domain,
        joined: WallTime(0),
        ready: true,
        ready_reason: String::new(),
        drain: None,
        policy_ends: None,
        is_unreachable: false,
        awaits_promotion: false,
        was_demoted: false,
    }
}

impl SimulatedCluster {
    fn new(cluster: &Cluster) -> Self {
        let mut state =
            ClusterState { cluster: Some(cluster.name.clone()), level: cluster.nodes.level, ..ClusterState::default() };
        for node in &cluster.nodes.nodes {
            if let Ok(name) = node.name.parse() {
                state
                    .nodes
                    .insert(node.id, record(name, node.roles.iter().copied().collect_set(), node.domain.clone()));
            }
        }
        state.nodes.insert(OPERATOR, record(cluster.name.clone(), [Role::Operator].into(), FailureDomain::default()));
        let mut model = Self { state, unknown: BTreeSet::new() };
        let current = &cluster.configuration;
        for (kind, name) in current.resources() {
            let added = match kind {
                Kind::Link => model.link(name, &current.links[name]),
                Kind::Balancer => model.balancer(name, &current.balancers[name]),
                Kind::Server => model.server(name, &current.servers[name].spec),
                _ => {
                    let spec = current.workloads[name].spec.clone();
                    model.workload(name, types::WorkloadSpec { links: BTreeMap::new(), ..spec }, false)
                }
            };
            model.unknown.extend(added.err().map(|_| (kind, name.to_string())));
        }
        for (name, workload) in current.workloads.iter().filter(|(_, workload)| !workload.spec.links.is_empty()) {
            let linked = model.workload(name, workload.spec.clone(), false);
            model.unknown.extend(linked.err().map(|_| (Kind::Workload, name.to_string())));
        }
        model
    }

    /// Applies a change to the model, unless the rules reject it.
    fn rehearse(&mut self, change: &Change, files: &Files) -> Result<(), Refusal> {
        let Ok(name) = &change.name.parse::<Name>() else { return Ok(()) };
        if self.unknown.contains(&(change.kind, change.name.clone())) {
            return Ok(());
        }
        match (&change.operation, change.kind, change.action) {
            (Operation::Workload(prepared), ..) => {
                self.workload(name, prepared.draft.spec.clone(), prepared.draft.definition_base64.is_some())
            }
            (Operation::Links(_, spec), ..) => self.workload(name, (**spec).clone(), false),
            (Operation::RemoveWorkload(_), ..) => self.apply(command::Action::Capability(
                WorkloadAction::Remove { name: name.clone(), is_vouched: true }.into(),
            )),
            (_, Kind::Link, Action::Remove) => match self.state.link_by_name(name) {
                Some((link, _)) => self.apply(command::Action::LinkRemove { link }),
                None => Ok(()),
            },
            (_, Kind::Server, Action::Remove) => {
                self.apply(command::Action::Capability(HealthAction::Remove { name: name.clone() }.into()))
            }
            (_, Kind::Balancer, Action::Remove) => {
                self.state.balancers.remove(name);
                Ok(())
            }
            (_, Kind::Link, _) => self.link(name, &files.links[name].1),
            (_, Kind::Balancer, _) => self.balancer(name, &files.balancers[name].1),
            (_, Kind::Server, _) => self.server(name, &files.servers[name].1),
            _ => Ok(()),
        }
    }

    /// Returns the first link target of a workload change that is missing from the model. The rules report that target
    /// when they reject the change.
    fn first_missing_link<'a>(&self, change: &'a Change) -> Option<&'a Name> {
        let spec: &types::WorkloadSpec = match &change.operation {
            Operation::Workload(prepared) => &prepared.draft.spec,
            Operation::Links(_, spec) => spec,
            _ => return None,
        };
        let exists = |link: &Name| {
            link.as_str() == change.name
                || self.state.link_by_name(link).is_some()
                || self.state.workloads.workloads.contains_key(link)
                || self.unknown.iter().any(|(_, name)| name == link.as_str())
        };
        spec.links.keys().find(|link| !exists(link))
    }

    fn apply(&mut self, action: command::Action) -> Result<(), Refusal> {
        let command = Command { at: WallTime(0), proposer: OPERATOR, expected: None, action };
        match self.state.apply(self.state.version.0 + 1, command) {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Returns a node's id in the model. An unknown name maps to an unused id, which the rules then reject.
    fn node(&self, name: &str) -> NodeId {
        self.state.nodes.iter().find(|(_, node)| node.name.as_str() == name).map_or(NodeId(0), |(id, _)| *id)
    }

    fn link(&mut self, name: &Name, options: &LinkOptions) -> Result<(), Refusal> {
        let consumers = options.from.iter().map(|end| (self.node(&end.node), end.address.clone())).collect_map();
        let target = self.node(options.rest.to.as_deref().unwrap_or_default());
        let target_address = options.rest.address.clone().unwrap_or_default();
        let spread = options.rest.spread.unwrap_or(SPREAD_DEFAULT);
        let Some((link, record)) = self.state.link_by_name(name) else {
            let link = LinkSpec { consumers, target, target_address, spread };
            return self.apply(command::Action::LinkAdd { name: name.clone(), link });
        };
        let change = LinkChange {
            remove: record.spec.consumers.keys().copied().filter(|node| !consumers.contains_key(node)).collect_set(),
            add: consumers,
            target: Some(target),
            target_address: Some(target_address),
            spread: Some(spread),
            reserved: None,
        };
        self.apply(command::Action::LinkSet { link, change })
    }

    fn balancer(&mut self, name: &Name, options: &BalancerSet) -> Result<(), Refusal> {
        let on = options.on.iter().map(|node| self.node(node)).collect_set();
        let name = name.clone();
        let spec = BalancerSpec { databases: options.to.clone(), on };
        self.apply(match self.state.balancers.get(&name) {
            Some(record) => command::Action::BalancerSet { changed: record.changed, name, spec },
            None => command::Action::BalancerAdd { name, spec },
        })
    }

    fn server(&mut self, name: &Name, spec: &types::ServerSpec) -> Result<(), Refusal> {
        let types::ServerSpec { address, probe, node, local, domain, routes, checker } = spec.clone();
        let node = node.map(|node| self.node(&node));
        let name = name.clone();
        let spec = Box::new(ServerSpec { node, address, probe, local, domain, routes, checker });
        let action = match self.state.health.servers.get(&name) {
            Some(record) => HealthAction::Set { changed: record.changed, name, spec },
            None => HealthAction::Add { name, spec },
        };
        self.apply(command::Action::Capability(action.into()))
    }

    /// Adds or changes a workload. The model has no real secrets or container definitions.
    fn workload(&mut self, name: &Name, mut spec: types::WorkloadSpec, is_defined: bool) -> Result<(), Refusal> {
        check_uses(name, &std::mem::take(&mut spec.secrets), &spec.program.environment)?;
        let known = self.state.workloads.workloads.get(name);
        let changed = known.map(|known| known.changed);
        let was_defined = known.and_then(|known| known.spec.program.definition());
        if let Some(containers) = &mut spec.containers
            && (is_defined || containers.definition.or(was_defined).is_some())
        {
            containers.definition = Some(DEFINITION);
            let sealed = Sealed { key: SecretKeyId(0), ciphertext: Ciphertext::default() };
            self.state.workloads.definitions.insert(DEFINITION, sealed);
        }
        spec.links.retain(|link, _| self.unknown.iter().all(|(_, name)| name != link.as_str()));
        let stored = spec.template().within(&WorkloadSpec {
            on: spec.on.iter().map(|node| self.node(node)).collect(),
            consumers: spec.from.into_iter().map(|(node, listen)| (self.node(&node), listen)).collect_map(),
            is_unordered: spec.unordered,
            failover: spec.failover,
            policy: spec.policy,
            prove_after_seconds: spec.prove_after_seconds,
            before_rollout: spec.before_rollout,
            links: spec.links,
            aliases: spec.aliases,
            protocol: spec.protocol,
            request_buffer_bytes: spec.request_buffer_bytes,
            is_reserved: spec.reserved,
            data: DataSpec { earlier_seconds: spec.keep_earlier_seconds, ..spec.data },
            ..WorkloadSpec::default()
        });
        self.apply(command::Action::Capability(
            WorkloadAction::Put { name: name.clone(), spec: Box::new(stored), changed }.into(),
        ))
    }
}
