//! Runs the database balancers of a node (DB-43).
//!
//! A balancer runs on a node if it is both *assigned* by the node's snapshot and *configured* by a file on the host. In
//! this module's name, "role" means that job of a node. It is unrelated to the role (primary or secondary) of a
//! *database node*, which is a database server behind the balancer.

use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

pub use postroad_api::status::balancer::{BalancerRoleStatus, BalancerState};
use postroad_cluster::{
    balancer::{epochs::KnownEpochs, view::BalancerView},
    command::Action,
    id::{Name, Version},
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_core::{collect::StableSort, supervision::Restart};
use postroad_runtime::{
    handle::SendError,
    locks::lock,
    supervisor::{AddError, ChildSpec, SupervisorHandle},
};

use super::{
    BalancerConfig, BalancerHandle, PARCEL_KIND, Shared, children, memory::StateStore, status::BalancerStatus,
};
use crate::{
    addresses::BALANCERS,
    component::{Component, StatusInput},
    context::NodeContext,
    ports::handover::{Deferred, Detached, Stragglers},
    problem::{ProblemCollector, Severity, immediate, persistent},
};

/// The balancers of one node.
pub struct Balancers {
    node: Arc<NodeContext>,
    /// The local configuration of each balancer, by name.
    configs: BTreeMap<Name, BalancerConfig>,
    running: Mutex<BTreeMap<Name, Running>>,
    /// How many balancers have been started. It makes the ids of their supervisors unique.
    started: AtomicU64,
}

struct Running {
    handle: Arc<BalancerHandle>,
    /// The id of its supervisor below [`BALANCERS`].
    child: String,
    /// The log entry that last changed it.
    changed: Version,
}

impl fmt::Debug for Balancers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(lock(&self.running).keys()).finish()
    }
}

impl Balancers {
    /// Creates the component from the local configurations. No balancer runs until a snapshot assigns it.
    pub(crate) fn new(node: Arc<NodeContext>, configs: BTreeMap<Name, BalancerConfig>) -> Arc<Self> {
        Arc::new(Self { node, configs, running: Mutex::default(), started: AtomicU64::new(0) })
    }

    /// A running balancer.
    pub fn get(&self, name: &Name) -> Option<Arc<BalancerHandle>> {
        lock(&self.running).get(name).map(|running| Arc::clone(&running.handle))
    }

    /// The addresses that a balancer would open if it were assigned to this node. There are none if it is already
    /// running or is not configured here.
    pub fn unopened_ports(&self, name: &Name) -> Vec<SocketAddr> {
        let config = self.configs.get(name).filter(|_| self.get(name).is_none());
        config.map_or_default(|config| [config.rw].into_iter().chain(config.ro).collect())
    }

    /// Starts the `assigned` balancers that are configured here, and stops all others. A changed list of database nodes
    /// drops no connection (DB-44).
    fn reconcile(&self, assigned: &BTreeMap<Name, BalancerView>, epochs: &BTreeMap<Name, KnownEpochs>) {
        let mut running = lock(&self.running);
        let supervisor = SupervisorHandle::find(&self.node.registry, BALANCERS);
        running.retain(|name, running| {
            let stays = assigned.contains_key(name);
            if !stays {
                tracing::info!(balancer = %name, "balancer stopped: no longer assigned to this node");
                running.handle.end();
                // A supervisor that is down has already stopped its children.
                let _ = supervisor.as_ref().map(|supervisor| supervisor.remove(&running.child));
            }
            stays
        });
        for (name, view) in assigned {
            match (running.get_mut(name), self.configs.get(name)) {
                (Some(known), _) => {
                    known.changed = view.changed;
                    if let Err(error) = known.handle.set_nodes(view.databases.clone()) {
                        tracing::error!(balancer = %name, %error, "cannot update the list of nodes");
                    }
                }
                (None, None) => tracing::warn!(
                    balancer = %name,
                    "balancer assigned but not configured here: add [balancers] {name} = FILE"
                ),
                (None, Some(config)) => match self.start(supervisor.as_ref(), name, config, view, epochs.get(name)) {
                    Ok((handle, child)) => {
                        tracing::info!(balancer = %name, rw = %config.rw, nodes = view.databases.len(), "balancer started");
                        running.insert(name.clone(), Running { handle, child, changed: view.changed });
                    }
                    Err(error) => tracing::error!(balancer = %name, %error, "balancer failed to start"),
                },
            }
        }
        for (name, running) in running.iter() {
            running.handle.set_agreed_epochs(epochs.get(name).unwrap_or(&KnownEpochs::new()));
        }
        for name in self.configs.keys().filter(|name| !assigned.contains_key(*name)) {
            tracing::info!(balancer = %name, "balancer configured but not assigned: postroad balancer add");
        }
    }

    /// The status of every balancer that is assigned to this node or configured on it.
    pub fn views(&self) -> Vec<BalancerRoleStatus> {
        let running: BTreeMap<Name, (Arc<BalancerHandle>, Version)> = {
            let running = lock(&self.running);
            running
                .iter()
                .map(|(name, balancer)| (name.clone(), (Arc::clone(&balancer.handle), balancer.changed)))
                .collect()
        };
        let assigned = self.node.snapshot().map_or_default(|accepted| accepted.content.balancers.clone());
        let mut names: Vec<&Name> = self.configs.keys().chain(assigned.keys()).chain(running.keys()).collect();
        names.stable_sort();
        names.dedup();
        let status_of = |name: &Name| {
            let found = running.get(name);
            let standing = match (found, assigned.contains_key(name)) {
                (Some(_), _) => BalancerState::Running,
                // The balancer failed to start, or the node has not applied the snapshot yet. The error below reports
                // that it has not started.
                (None, true) if self.configs.contains_key(name) => BalancerState::Running,
                (None, true) => BalancerState::NotConfigured,
                (None, false) => BalancerState::NotListed,
            };
            let status = found.and_then(|(handle, _)| handle.published());
            let error = match standing {
                BalancerState::NotConfigured => {
                    Some(format!("not configured on this host: add [balancers] {name} = FILE to postroad.toml"))
                }
                BalancerState::NotListed => None,
                BalancerState::Running => {
                    status.as_ref().map_or_else(|| Some("it has not started yet".to_owned()), describe_error)
                }
            };
            let changed = found.map(|(_, changed)| changed.0);
            BalancerRoleStatus { name: name.to_string(), standing, changed, error, status }
        };
        names.into_iter().map(status_of).collect()
    }

    fn handles(&self) -> Vec<Arc<BalancerHandle>> {
        lock(&self.running).values().map(|running| Arc::clone(&running.handle)).collect()
    }

    /// Closes the ports and connections of all balancers, because the node stops.
    pub(crate) fn stop_all(&self) {
        for running in std::mem::take(&mut *lock(&self.running)).into_values() {
            running.handle.end();
        }
    }

    /// Starts a balancer and adopts the connections that the previous worker left. Returns its handle and its
    /// supervisor's id.
    fn start(
        &self,
        supervisor: Option<&SupervisorHandle>,
        name: &Name,
        config: &BalancerConfig,
        view: &BalancerView,
        epochs: Option<&KnownEpochs>,
    ) -> Result<(Arc<BalancerHandle>, String), AddError> {
        let supervisor = supervisor.ok_or_else(|| SendError::Down { path: BALANCERS.into() })?;
        // The id is numbered, because an earlier balancer of this name may still be stopping under its own id.
        let child = format!("{name}-{}", self.started.fetch_add(1, Ordering::Relaxed));
        let clock = Arc::clone(&self.node.clock);
        let path = format!("{BALANCERS}/{child}");
        let network = Arc::clone(&self.node.network);
        let memory = StateStore::new(self.node.store.clone(), name.as_str());
        let shared = Shared::new(path, format!("{PARCEL_KIND}/{name}"), clock, network, config.clone(), Some(memory));
        *lock(&shared.agreed_epochs) = epochs.cloned().unwrap_or_default();
        shared.take_over(&*self.node.handover.port, &view.databases);
        let specs = children(&shared, view.databases.clone());
        let spec = ChildSpec::supervisor(&child, Restart::Permanent, move |_| specs.clone());
        // Without the actors, nothing would ever close the adopted connections.
        supervisor.add(spec).inspect_err(|_| shared.connections.abort())?;
        // Only a standalone balancer owns a tree of actors. This one is part of the node's tree.
        let root = tokio::sync::Mutex::new(None);
        Ok((Arc::new(BalancerHandle { shared, registry: self.node.registry.clone(), root }), child))
    }
}

/// Returns the most serious error of a running balancer. In order of priority:
///
/// 1. A port is not open.
/// 2. There is no primary.
/// 3. A healthy database node rejects probes, so a change of its role could go unnoticed.
fn describe_error(status: &BalancerStatus) -> Option<String> {
    let closed_port = status.ports.iter().find_map(|port| {
        let failure = port.failure.as_ref()?;
        Some(format!("cannot listen on {} for {}: {failure}", port.address, port.port.as_str()))
    });
    let refused_probe = || {
        let (node, reason) = status.nodes.iter().find_map(|node| Some((&node.report.node, node.report.refusal()?)))?;
        Some(format!("{node} cannot be monitored and keeps its last known role: {reason}"))
    };
    let no_primary = || status.no_primary.as_ref().map(|reason| format!("writes are rejected: {reason}"));
    closed_port.or_else(no_primary).or_else(refused_probe)
}

impl Component for Balancers {
    type Status = Vec<BalancerRoleStatus>;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        vec![ChildSpec::supervisor("balancers", Restart::Permanent, |_| Vec::new())]
    }

    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        // Without `before`, this reconciles even if no balancer is assigned. The node's actor may have restarted, and
        // balancers that it started earlier may still run.
        let balancers = &after.content.balancers;
        let epochs = &after.content.database_epochs;
        let same = |before: &ActiveSnapshot| {
            before.content.balancers == *balancers && before.content.database_epochs == *epochs
        };
        if !before.is_some_and(same) {
            self.reconcile(balancers, epochs);
        }
    }

    fn proposals(&self) -> Vec<Action> {
        let running = lock(&self.running);
        let found = running.iter().map(|(name, running)| (name.clone(), running.handle.epochs_to_propose()));
        let to_propose = found.filter(|(_, epochs)| !epochs.is_empty());
        to_propose.map(|(balancer, epochs)| Action::DatabaseEpochs { balancer, epochs }).collect()
    }

    fn report(&self, report: &mut FleetReport) {
        let statuses = self.views().into_iter();
        report.balancers = statuses.filter_map(|status| Some((status.name.parse().ok()?, status.report()?))).collect();
    }

    fn status(&self, _input: &StatusInput<'_>) -> Vec<BalancerRoleStatus> {
        self.views()
    }

    fn problems(status: &Vec<BalancerRoleStatus>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        remote_problems(collector, input);
        local_problems(collector, status, &input.name(input.me));
    }

    async fn detach(&self, _stragglers: Stragglers) -> Result<Detached, Deferred> {
        let mut detached = Detached::default();
        for balancer in self.handles() {
            detached += balancer.detach().await;
        }
        Ok(detached)
    }

    fn resume(self: &Arc<Self>) {
        for balancer in self.handles() {
            balancer.resume();
        }
    }

    async fn deposit(&self) -> io::Result<()> {
        let mut deposited = Ok(());
        for balancer in self.handles() {
            deposited = deposited.and(balancer.deposit(&*self.node.handover.port).await);
        }
        deposited
    }

    fn release(&self) {
        self.stop_all();
    }
}

/// Collects the balancer problems that other nodes report. `local_problems` covers this node.
fn remote_problems(collector: &mut ProblemCollector<'_>, input: &StatusInput<'_>) {
    let Some(state) = &input.agreed else { return };
    for (id, report) in input.reports.iter().filter(|(node, _)| **node != input.me) {
        let node = input.name(*id);
        // Only balancers that are assigned to the node count. A compromised node could otherwise report so many made-up
        // balancers that the problems of the fleet would not fit into a status.
        let is_assigned = |name: &Name| state.balancers.get(name).is_some_and(|balancer| balancer.spec.on.contains(id));
        for (name, balancer) in report.balancers.iter().filter(|(name, _)| is_assigned(name)) {
            let Some(error) = &balancer.error else { continue };
            let message = format!("balancer {name} on {node}: {error}");
            let hint = format!("On {node}, check the state of each database node: postroad balancer show {name}");
            let subject = format!("balancer {name} on {node}");
            collector.add(persistent(Severity::Degraded, "BALANCER_ERROR"), subject, message, hint);
        }
    }
}

/// Problems of this node's own balancers (DB-41, DB-43).
fn local_problems(collector: &mut ProblemCollector<'_>, balancers: &[BalancerRoleStatus], node: &str) {
    for balancer in balancers {
        let Some(error) = &balancer.error else { continue };
        let name = &balancer.name;
        let subject = format!("balancer {} on {node}", balancer.name);
        let message = format!("balancer {name} on {node}: {error}");
        let (kind, hint) = match balancer.standing {
            BalancerState::Running => (
                persistent(Severity::Degraded, "BALANCER_ERROR"),
                format!("Check the state of each database node: postroad balancer show {name}"),
            ),
            BalancerState::NotConfigured | BalancerState::NotListed => (
                immediate(Severity::Degraded, "BALANCER_NOT_CONFIGURED"),
                format!(
                    "Create the balancer's configuration file and restart the node. For a template: postroad balancer \
                     example. To remove the balancer from this node instead: postroad balancer set {name} --off {node}"
                ),
            ),
        };
        collector.add_own(kind, subject, message, hint);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use postroad_cluster::{
        balancer::view::{BalancerRecord, BalancerReport, BalancerSpec},
        id::NodeId,
        state::ClusterState,
    };
    use postroad_core::time::WallTime;

    use super::*;
    use crate::problem::ProblemAges;

    #[test]
    fn node_can_report_problems_only_for_its_own_balancers() {
        let broken = BalancerReport { changed: None, primary: None, error: Some("no primary".into()) };
        let named = |name: &str| (name.parse().unwrap(), broken.clone());
        let mut balancers: BTreeMap<Name, BalancerReport> =
            (0..300).map(|number| named(&format!("x-{number}"))).collect();
        balancers.extend([named("orders"), named("stock")]);
        let record = |on: u64| BalancerRecord {
            spec: BalancerSpec { databases: BTreeMap::new(), on: BTreeSet::from([NodeId(on)]) },
            made: WallTime(0),
            changed: Version(1),
        };
        let mut state = ClusterState::default();
        state.balancers.insert("orders".parse().unwrap(), record(2));
        state.balancers.insert("stock".parse().unwrap(), record(3));
        let reports = BTreeMap::from([(NodeId(2), FleetReport { balancers, ..FleetReport::default() })]);
        let seen = ProblemAges::default();
        let input = StatusInput { agreed: Some(Arc::new(state)), ..StatusInput::from_reports(reports, &seen) };
        let found = [0, 20_000].map(|now| {
            let mut collector = ProblemCollector::new(&seen, WallTime(now));
            remote_problems(&mut collector, &input);
            collector.finish().into_iter().map(|problem| problem.subject).collect::<Vec<_>>()
        });
        assert_eq!(
            found,
            [vec![], vec!["balancer orders on n2".to_owned()]],
            "the problem should be reported once it persists"
        );
    }
}
