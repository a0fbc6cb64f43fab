//! The workload part of a node's snapshot (its *view*), and the reports that the node sends back.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, collect::Collect, level::Level};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::kill::KillReason;
pub use self::{
    kill::KILLED,
    report::{ClosedIngress, OtherWriter, PlacementReport, ReplicaReport, RunningReport, VoteReport, WorkloadReport},
};
pub use super::capacity::{Amount, Capacity, ReplicaUsage};
use super::{
    archivist::view::ArchivistView,
    before_rollout::CommandView,
    container::{
        original::{AdoptionState, OriginalOrder, OriginalView},
        preparation::PreparationView,
    },
    health::{check_plan::CheckPlan, http_probe::HealthCheck, restart::RestartBackoff},
    lease::{LeasePolicy, VoterId, Wanted},
    limits::{PROVE_AFTER_SECONDS, RESTART_PROVE_AFTER_SECONDS, STOP_TIMEOUT_SECONDS},
    record::{ProgramSpec, WorkloadRecord, WorkloadRecords},
    revision::Revision,
    rollout::{RestartState, RolloutState},
    routing::{answers::TrialView, backend::Backend, ingress::RoutesView, links, replacement::OrdersView},
    secret::{Sealed, SecretsView},
    spare::{SpareView, SparesView},
    spec::{mode::Scheduling, policy::Policy},
};
pub use crate::deprecated::in_workload_view::*;
use crate::id::{Name, NodeId, Version};

mod kill;
mod report;
mod spares;

/// A node's view: the workloads that it may run, that its relay votes on, and that its programs connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct WorkloadView {
    /// The workloads with a lease.
    pub workloads: BTreeMap<Name, WorkloadItem>,
    /// The workloads without a lease for which the node must run or stop a replica.
    #[serde(default)]
    pub placements: BTreeMap<Name, PlacementView>,
    /// The workloads with several replicas to which programs on the node connect.
    #[serde(default)]
    pub targets: BTreeMap<Name, TargetsView>,
    /// The health checks of the workloads that the node may run.
    #[serde(default)]
    pub checks: BTreeMap<Name, HealthCheck>,
    /// The HTTP routes that the node forwards to workloads.
    #[serde(default, with = "Since::<2>")]
    pub routes: BTreeMap<Name, RoutesView>,
    /// The HTTP routes to links. The state adds them to the snapshot, because the workload capability does not know
    /// about links.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub link_routes: BTreeMap<Name, RoutesView>,
    /// The encrypted secrets of the replicas that the node may start, and the definitions that it prepares.
    #[serde(default)]
    pub secrets: SecretsView,
    /// The container workloads whose images the node pulls or retains.
    #[serde(default)]
    pub preparations: BTreeMap<Name, PreparationView>,
    /// The adopted containers and projects of this host.
    #[serde(default)]
    pub originals: BTreeMap<Name, OriginalView>,
    /// The workloads that the node connects to and that have a replica on trial.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub trials: BTreeMap<Name, TrialView>,
    /// The `--before-rollout` commands that the node must run or stop.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub commands: BTreeMap<Name, CommandView>,
    /// The spares that the node's relay votes on, and the spares of the workloads that the node connects to.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub spares: BTreeMap<Name, SparesView>,
    /// The workloads whose data the node has or may receive.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub data: BTreeMap<Name, super::data::DataView>,
    /// The workloads in `data`, plus the workloads with data that may run only on this node.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub archivists: BTreeMap<Name, ArchivistView>,
    /// The data volumes of all revisions in a workload's history, keyed by the entry that added the workload. An empty
    /// set means that the workload still exists, so a node that was once its standby keeps protecting the volumes that
    /// it remembers.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub volumes: BTreeMap<Version, BTreeSet<String>>,
    /// For each workload in `preparations`, the entry that started its last successful restore.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub restored: BTreeMap<Name, Version>,
    /// The orders for the replicas of the workloads that the node connects to.
    #[serde(default, with = "Since::<6>")]
    pub orders: BTreeMap<Name, OrdersView>,
}

/// The replicas of a workload, as its consumers see them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetsView {
    /// The nodes that should receive connections.
    pub nodes: BTreeSet<NodeId>,
    /// How many seconds connections stay open to replicas that are no longer listed.
    pub drain_seconds: u32,
    /// The node whose replica halted a restart. The replica may still pass its check, so it is used only as a last
    /// resort.
    #[serde(default, with = "Since::<3>")]
    pub failed: Option<NodeId>,
}

impl WorkloadView {
    /// Every encrypted value that the node may decrypt.
    #[doc(hidden)]
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        let repositories = self.archivists.values().filter_map(|view| view.repository.as_ref());
        self.secrets.values().chain(repositories.flat_map(|repository| [&repository.variables, &repository.password]))
    }

    /// The replicas that the node may run.
    pub fn replicas(&self) -> impl Iterator<Item = (&Name, &ReplicaView)> {
        let with_lease = self.workloads.iter().filter_map(|(name, item)| Some((name, item.replica.as_ref()?)));
        with_lease.chain(self.placements.iter().map(|(name, placement)| (name, &placement.replica)))
    }
}

/// One of several replicas, as its node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementView {
    /// Increases with each change.
    pub revision: u64,
    /// What the replica runs when it starts.
    #[serde(rename = "copy")]
    pub replica: ReplicaView,
    /// A replica with a lower version is replaced.
    pub oldest: Version,
    /// Whether the replica should run.
    pub is_wanted: bool,
    /// The port on which the replica accepts connections, if any.
    pub port: Option<u16>,
    /// How many seconds the replica keeps serving open connections when it is told to stop.
    pub drain_seconds: u32,
    /// Whether an older replica keeps serving until its successor on this node is ready.
    #[serde(default, with = "Since::<2>")]
    pub has_two_slots: bool,
    /// Set if the node is a spare, which may replace a lost replica without being told to.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub spare: Option<SpareView>,
}

/// A workload as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadItem {
    /// The lease's candidates and voters, and whether a replica should run.
    pub lease: LeasePolicy,
    /// What to run, if the node is a candidate.
    #[serde(rename = "copy")]
    pub replica: Option<ReplicaView>,
}

/// What a node needs to run a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaView {
    /// The log entry that assigned this program to the replica.
    pub version: Version,
    /// The program to run.
    pub program: ProgramSpec,
    /// How long the replica has for a planned stop, if not the default.
    #[serde(default, with = "Since::<2>")]
    pub stop_timeout_seconds: Option<u32>,
    /// The health check. At format level 1, it is in [`WorkloadView::checks`] and [`PlacementView::port`] instead.
    #[serde(default, with = "Since::<2>")]
    pub check: Option<CheckPlan>,
    #[serde(default, with = "Since::<2>")]
    pub restart: RestartBackoff,
    /// How long the replica must be healthy to prove its revision. Set while the revision is unproven or is still
    /// rolling out.
    #[serde(default, with = "Since::<2>")]
    pub prove_after_seconds: Option<u32>,
    /// Log index of the last reload order.
    #[serde(default, with = "Since::<2>")]
    pub reloaded: Version,
    /// The revision number under which the node prepares the program, or 0 for a process.
    #[serde(default, with = "Since::<2>")]
    pub revision: u32,
    /// The names that its containers reach, each with its port.
    #[serde(default, with = "Since::<2>")]
    pub links: BTreeMap<Name, u16>,
    /// How long a planned stop of a replica with a lease waits for open connections, if not the default.
    #[serde(default, with = "Since::<3>")]
    pub drain_seconds: Option<u32>,
    /// The host port on which no other program may listen.
    #[serde(default, with = "Since::<3>")]
    pub host_port: Option<u16>,
    /// For a Compose project, the lowest version of a running replica that can be updated to this version in place. A
    /// restart raises it.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub renews_from: Option<Version>,
    /// Alternative names for some of the links inside the containers.
    #[serde(default, with = "Since::<3>")]
    pub aliases: BTreeMap<Name, String>,
    /// For a Compose project, whether the main service must wait until the `--before-rollout` command has succeeded.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub awaits_command: bool,
    /// The entry that added the workload. A host may have a data record from an earlier workload with the same name.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub added: Version,
    /// The workload's own port in this version.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub port: Option<u16>,
    /// The services and ports that the workload's addresses refer to. Only these and the workload's own port accept
    /// connections.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub backends: BTreeSet<Backend>,
    /// Whether connections to the containers come from an address other than 127.0.0.1.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub avoids_loopback: bool,
    /// In available mode, the services of a project that a URL routes to. The main service may have an empty name here.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub available_services: BTreeSet<String>,
}

impl ReplicaView {
    /// Whether a running replica of this version is updated in place, by replacing only the services that have changed.
    #[doc(hidden)]
    #[must_use]
    pub fn renews(&self, version: Version) -> bool {
        self.renews_from.is_some_and(|lowest| version >= lowest)
    }

    /// How long a planned stop waits for open connections, if the replica has a lease.
    #[doc(hidden)]
    #[must_use]
    pub fn drain_time(&self) -> Duration {
        Duration::from_secs(self.drain_seconds.unwrap_or(Policy::STRICT.drain_seconds).into())
    }

    /// How long the replica has for a planned stop.
    #[must_use]
    pub fn stop_timeout(&self) -> Duration {
        Duration::from_secs(self.stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS).into())
    }
}

/// Builds a node's view at the cluster's format level.
pub(super) fn view(records: &WorkloadRecords, node: NodeId, level: Level) -> WorkloadView {
    let all = || records.workloads.iter();
    let linked = links::linked_from(records, node);
    let connects =
        |name: &Name, record: &WorkloadRecord| record.spec.consumers.contains_key(&node) || linked.contains(name);
    let workloads =
        all().filter_map(|(name, record)| Some((name.clone(), item(record, node, connects(name, record), level)?)));
    let placements = all().filter_map(|(name, record)| Some((name.clone(), placed(record, node, level)?)));
    let reached = all().filter(|(name, record)| connects(name, record));
    let trials = reached.clone().filter(|_| level >= Level(3));
    let trials = trials.filter_map(|(name, record)| Some((name.clone(), record.trial()?))).collect_map();
    let orders = reached.clone().filter(|_| level >= Level(6));
    let orders = orders.filter_map(|(name, record)| Some((name.clone(), record.orders()?))).collect_map();
    let targets = reached.filter_map(|(name, record)| Some((name.clone(), targets(record)?)));
    let own = records.workloads.iter().filter(|(_, record)| record.targets().any(|target| target == node));
    let checks =
        own.filter_map(|(name, record)| Some((name.clone(), record.template_on(node).health_check()?))).collect_map();
    let workloads: BTreeMap<_, WorkloadItem> = workloads.collect_map();
    let placements: BTreeMap<_, PlacementView> = placements.collect_map();
    let with_lease = workloads.values().filter_map(|item| item.replica.as_ref());
    let may_run = placements.values().filter(|placement| placement.is_wanted || placement.spare.is_some());
    let may_start = with_lease.chain(may_run.map(|placement| &placement.replica));
    let spares =
        all().filter_map(|(name, record)| Some((name.clone(), spares::all(record, node, connects(name, record))?)));
    let preparations: BTreeMap<Name, PreparationView> =
        all().filter_map(|(name, record)| Some((name.clone(), record.preparation(node, level)?))).collect_map();
    let mut secrets = records.secrets.view(may_start.flat_map(|replica| &replica.program.secrets));
    let commands: BTreeMap<Name, CommandView> =
        all().filter_map(|(name, record)| Some((name.clone(), record.command_on(node)?))).collect_map();
    secrets.extend(
        records
            .secrets
            .view(commands.values().flat_map(|command| &command.order).flat_map(|order| &order.program.secrets)),
    );
    // A standby fetches the keys in advance, so that a lost key is noticed before a promotion needs it.
    for record in records.workloads.values() {
        if let Some(ownership) = &record.ownership
            && level >= Level(4)
            && ownership.receivers().any(|receiver| receiver == node)
        {
            secrets.extend(records.secrets.view(record.template_on(ownership.owner).program.secrets.iter()));
        }
    }
    let definitions = preparations
        .values()
        .flat_map(|preparation| preparation.revisions.values())
        .filter_map(ProgramSpec::definition);
    secrets.extend(definitions.filter_map(|at| Some((at, records.definitions.get(&at)?.clone()))));
    let prepared = all().filter(|(name, _)| preparations.contains_key(*name));
    let restored = prepared.filter_map(|(name, record)| Some((name.clone(), record.last_restored()?))).collect_map();
    WorkloadView {
        workloads,
        restored,
        orders,
        placements,
        secrets,
        targets: targets.collect_map(),
        checks,
        routes: links::routes(records, node),
        link_routes: BTreeMap::new(),
        preparations,
        trials,
        commands,
        spares: spares.collect_map(),
        data: all().filter_map(|(name, record)| Some((name.clone(), record.data_view(node)?))).collect_map(),
        volumes: all().filter_map(|(_, record)| Some((record.added, record.volumes_for(node, level)?))).collect_map(),
        archivists: archivists(records, node, level),
        originals: all().filter_map(|(name, record)| Some((name.clone(), original(record, node)?))).collect_map(),
    }
}

fn archivists(records: &WorkloadRecords, node: NodeId, level: Level) -> BTreeMap<Name, ArchivistView> {
    if level < Level(4) {
        return BTreeMap::new();
    }
    let all = records.workloads.iter();
    all.filter_map(|(name, record)| Some((name.clone(), record.archivist_view(node, &records.backups, level)?)))
        .collect_map()
}

fn original(record: &WorkloadRecord, node: NodeId) -> Option<OriginalView> {
    let adoption = record.adoption.as_ref().filter(|adoption| adoption.original.node == node)?;
    let order = match adoption.state {
        AdoptionState::Adopting => OriginalOrder::TakeOver,
        AdoptionState::Adopted | AdoptionState::Closing => OriginalOrder::Keep,
        AdoptionState::GivingBack => OriginalOrder::GiveBack { starts: record.is_wanted() },
    };
    Some(OriginalView { added: record.added, original: adoption.original.clone(), order })
}

fn targets(record: &WorkloadRecord) -> Option<TargetsView> {
    match record.scheduling() {
        // Consumers ask the voters who holds the lease.
        Scheduling::Lease => return None,
        Scheduling::Placements => {}
    }
    let serving = record.placements.iter().filter(|(_, placement)| record.is_wanted() && !placement.is_leaving);
    let nodes = serving.map(|(node, _)| *node).collect_set();
    let failed = match record.restart_state() {
        Some(RestartState::Halted(failure)) => failure.node,
        _ => None,
    };
    Some(TargetsView { nodes, drain_seconds: record.spec.policy.drain_seconds, failed })
}

fn item(record: &WorkloadRecord, node: NodeId, connects: bool, level: Level) -> Option<WorkloadItem> {
    let runs = record.lease.candidates.contains(&node);
    let votes = record.lease.voters.contains(&VoterId::of(node));
    let replica = runs.then(|| replica(record, node, level));
    let wanted = match record.unconfirmed() {
        _ if record.starts_after_command() || record.is_closed() => Wanted::Stopped,
        Some(only) if record.lease.admits(only) => Wanted::OnlyOn(only),
        Some(_) => Wanted::Stopped,
        None => record.lease.wanted,
    };
    let item = || WorkloadItem { lease: LeasePolicy { wanted, ..record.lease.clone() }, replica };
    (record.has_lease() && (runs || votes || connects || record.unleased == Some(node))).then(item)
}

fn placed(record: &WorkloadRecord, node: NodeId, level: Level) -> Option<PlacementView> {
    let placement = record.placement_on(node)?;
    Some(PlacementView {
        revision: record.lease.revision,
        replica: replica(record, node, level),
        oldest: placement.replica_version,
        is_wanted: record.is_wanted() && !placement.is_leaving && !record.starts_after_command() && !record.is_closed(),
        port: record.template_on(node).port,
        drain_seconds: record.spec.policy.drain_seconds,
        has_two_slots: record.spec.has_two_slots(),
        spare: spares::own(record, node),
    })
}

fn replica(record: &WorkloadRecord, node: NodeId, level: Level) -> ReplicaView {
    let template = record.template_on(node);
    let history = &record.history;
    // A replica that starts for another reason while it waits for its turn in a restart does not need to restart again.
    let placement = record.placement_on(node).filter(|_| !record.awaits_restart(node));
    let is_unproven = history.revision(record.revision_on(node)).is_some_and(|revision| revision.proven.is_none());
    let is_spreading = history.rollout().is_some_and(|rollout| rollout.state == RolloutState::Replacing);
    let trial_seconds = if is_unproven || is_spreading && record.has_current(node) {
        Some(PROVE_AFTER_SECONDS)
    } else {
        record.restart_state().filter(|_| !record.is_outdated(node)).map(|_| RESTART_PROVE_AFTER_SECONDS)
    };
    ReplicaView {
        version: placement.map_or(record.replica_version, |placement| placement.replica_version),
        program: template.program.clone(),
        stop_timeout_seconds: template.stop_timeout_seconds.or_else(|| record.default_stop_timeout_seconds()),
        check: record.check_plan_on(node).filter(|_| level >= Level(2)),
        restart: template.restart,
        prove_after_seconds: trial_seconds.map(|default| record.spec.prove_after_seconds.unwrap_or(default)),
        reloaded: record.reloaded,
        revision: if record.needs_preparation() { record.revision_on(node) } else { 0 },
        links: record.spec.links.iter().filter_map(|(name, port)| Some((name.clone(), (*port)?))).collect_map(),
        drain_seconds: Some(record.spec.policy.drain_seconds)
            .filter(|seconds| record.has_lease() && *seconds != Policy::STRICT.drain_seconds),
        host_port: history.revision(record.revision_on(node)).and_then(Revision::own_port),
        renews_from: (level >= Level(3) && template.program.workload_kind().has_services())
            .then(|| record.restarted().max(record.added)),
        aliases: record.spec.aliases.clone(),
        awaits_command: record.serves_after_command() && record.has_current(node),
        added: if level >= Level(3) { record.added } else { Version(0) },
        port: if level >= Level(4) { record.port_on(node) } else { None },
        backends: record.spec.backends(),
        avoids_loopback: record.avoids_loopback(&template.program),
        available_services: if level >= Level(4) && template.program.workload_kind().has_services() {
            record.spec.policy.available_services(record.spec.consumers.values())
        } else {
            BTreeSet::new()
        },
    }
}
