//! A run's workload with data, and the operator's actions on it.
#![doc(hidden)]

use std::{collections::BTreeMap, sync::Arc};

use postroad_actors::{
    control::status::leader_facts, problem::ProblemAges, status::status, workload::status::WorkloadStatus,
};
use postroad_cluster::{
    command::Action,
    id::{Name, NodeId},
    refusal::Refusal,
    workload::{
        WorkloadAction,
        archivist::view::ArchivistReport,
        change::ReplicaOrder,
        container::{
            ContainerKind,
            mount::{Mount, MountOrigin},
        },
        data::{DataOrder, DataReport, DataRoot, DataSpec, Ownership},
        record::{FailoverSpeed, ProgramSpec, WorkloadRecord, WorkloadSpec},
        view::WorkloadReport,
    },
};
use rand::{RngExt as _, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{
    deploys::defining,
    replicas::SimProgram,
    world::{HOSTS, World, host},
};

/// Short enough that several copies are made per minute.
pub const COPY_EVERY_SECONDS: u32 = 10;

const DIRECTORIES: [&str; 2] = ["/srv/shop/db", "/srv/shop/uploads"];
const VOLUME: &str = "shop_db";

/// An event for the workload in a random run. Positions refer to the three hosts that the workload lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum DataEvent {
    /// A move to the host that is `ahead` positions after the owner. The move may be canceled or lose a host.
    Move {
        ahead: usize,
        upset: Option<(u64, Upset)>,
    },
    /// The owner is gone for `for_ms`, and an operator keeps trying to promote the standby during that time.
    Loss {
        how: Loss,
        for_ms: u64,
    },
    Discard {
        place: usize,
    },
    FullDisk {
        place: usize,
        for_ms: u64,
    },
    /// An accident. It is delayed until the workload runs on its owner and the standby has a copy.
    Accident(Accident),
}

/// A mistake or fault that must not cause data loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Accident {
    /// The contents of one of the running workload's directories are deleted.
    Emptied,
    /// A directory is deleted and recreated while the owner is down.
    OwnerPruned,
    StandbyPruned,
    /// The owner's disk is rolled back to a snapshot. The operator then either accepts its files or promotes the
    /// standby.
    SetBack {
        is_accepted: bool,
    },
    /// After `after_calls` calls, all of the copier's calls on the standby fail with one of `SimData::ERRORS`.
    FailingCalls {
        error: usize,
        after_calls: u64,
        for_ms: u64,
    },
}

/// A disruption that happens shortly after a move was ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Upset {
    Cancel,
    OwnerCrashes,
    TargetCrashes,
    LeaderCrashes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Loss {
    Crash,
    Cut,
    /// The owner crashes, and comes back without its data.
    EmptyDisk,
}

impl DataEvent {
    #[must_use]
    pub fn draw(rng: &mut StdRng) -> Self {
        const DISRUPTIONS: [Upset; 4] =
            [Upset::Cancel, Upset::OwnerCrashes, Upset::TargetCrashes, Upset::LeaderCrashes];
        let place = rng.random_range(0..3);
        match rng.random_range(0..6) {
            0 => Self::Discard { place },
            1 => Self::FullDisk { place, for_ms: rng.random_range(2_000..20_000) },
            _ => {
                let upset =
                    DISRUPTIONS.get(rng.random_range(0..7_usize)).map(|upset| (rng.random_range(0..4_000), *upset));
                Self::Move { ahead: rng.random_range(1..=2), upset }
            }
        }
    }

    #[must_use]
    pub fn draw_loss(rng: &mut StdRng) -> Self {
        let how = [Loss::Crash, Loss::Cut, Loss::EmptyDisk][rng.random_range(0..3_usize)];
        Self::Loss { how, for_ms: rng.random_range(15_000..45_000) }
    }
}

impl Accident {
    /// Generates a random accident. A standby with a full disk may reject copies before it sees their numbers, and
    /// would then not notice repeated numbers. A run with a full disk therefore never rolls back an owner.
    #[must_use]
    pub fn draw(rng: &mut StdRng, has_full_disk: bool) -> Self {
        match rng.random_range(0..6) {
            0 => Self::OwnerPruned,
            1 => Self::StandbyPruned,
            2 => Self::FailingCalls {
                error: rng.random_range(0..3),
                after_calls: rng.random_range(1..600),
                for_ms: rng.random_range(12_000..25_000),
            },
            3 | 4 if !has_full_disk => Self::SetBack { is_accepted: rng.random_bool(0.5) },
            _ => Self::Emptied,
        }
    }
}

/// Returns the hosts that the workload lists in a random run.
#[must_use]
pub fn hosts(seed: u64) -> [usize; 3] {
    [0, 1, 3].map(|ahead| ((seed / 10) as usize + ahead) % HOSTS)
}

#[must_use]
pub fn name() -> Name {
    "shop".parse().expect("the name is valid")
}

/// A process with two directories, or a project with a volume and a bind mount.
#[must_use]
pub fn spec(world: &World, on: &[usize], has_containers: bool) -> WorkloadSpec {
    let simulated = SimProgram::good("first", None);
    let mut data = DataSpec { copy_every_seconds: Some(COPY_EVERY_SECONDS), ..DataSpec::default() };
    let mut program = ProgramSpec { command: simulated.command(), ..ProgramSpec::default() };
    if has_containers {
        program = simulated.contained(ContainerKind::Compose);
        let mount = |service: &str, origin, source: &str| Mount {
            service: service.to_owned(),
            target: "/data".to_owned(),
            origin,
            name: source.to_owned(),
            source: source.to_owned(),
            ..Mount::default()
        };
        let mounts = [mount("web", MountOrigin::Bind, DIRECTORIES[1]), mount("worker", MountOrigin::Volume, VOLUME)];
        program.containers.as_mut().expect("the program has containers").mounts = mounts.into();
    } else {
        data.directories = DIRECTORIES.map(str::to_owned).into();
    }
    let on = on.iter().filter_map(|index| world.hosts[*index].id).collect();
    WorkloadSpec { program, on, data, failover: FailoverSpeed::Normal, ..WorkloadSpec::default() }
}

/// Creates the initial files on the workload's first host, and adds the workload.
///
/// # Errors
/// Fails if the cluster rejects the change.
pub async fn add(world: &World, spec: WorkloadSpec) -> Result<(), Refusal> {
    let mut roots = DIRECTORIES.map(|path| DataRoot::Path(path.to_owned()));
    if spec.program.containers.is_some() {
        roots[0] = DataRoot::Volume(VOLUME.to_owned());
    }
    let first = world.index_of(spec.on[0]).expect("the spec lists known hosts");
    world.data.install(&name(), &roots, host(first));
    let action = if spec.program.containers.is_some() {
        defining(world, name(), spec, None).await?
    } else {
        Action::Capability(WorkloadAction::Put { name: name(), spec: Box::new(spec), changed: None }.into())
    };
    world.propose(action).await.map(drop)
}

#[must_use]
pub fn moving(to: NodeId) -> Action {
    Action::Capability(WorkloadAction::Order { name: name(), order: ReplicaOrder::MoveTo(to) }.into())
}

#[must_use]
pub fn ordering(order: DataOrder) -> Action {
    Action::Capability(WorkloadAction::Data { name: name(), order }.into())
}

/// Proposes an action on a control node without waiting. Like an operator's command, it may be rejected or lost.
pub fn propose(world: &World, action: Action) {
    if let Some(service) = world.hosts.iter().find_map(|host| host.node.as_ref()?.service().map(Arc::clone)) {
        tokio::spawn(async move { _ = service.propose(action, None).await });
    }
}

/// Returns the workload's record from the most up-to-date control node that is running.
#[must_use]
pub fn record(world: &World) -> Option<WorkloadRecord> {
    let members = world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref());
    let state = members.map(postroad_raft::Consensus::state).max_by_key(|state| state.version)?;
    state.workloads.workloads.get(&name()).cloned()
}

#[must_use]
pub fn ownership(world: &World) -> Option<Ownership> {
    record(world)?.ownership.map(|ownership| *ownership)
}

/// Fetches the workloads as an operator would: through JSON, and from a control node that may not be the leader.
///
/// # Errors
/// Fails if no node leads.
pub fn statuses(world: &World) -> Result<Vec<WorkloadStatus>, String> {
    let leader = world.leader().and_then(|index| world.hosts[index].node.as_ref()).ok_or("there is no leader")?;
    let mut running = world.hosts.iter().filter_map(|host| host.node.as_ref());
    let asked = running.rfind(|node| node.control().group().is_some()).unwrap_or(leader);
    let seen = ProblemAges::default();
    let shown = status(asked.components(), leader_facts(leader.control(), &seen), &[], &seen);
    serde_json::to_value(shown.workloads).and_then(serde_json::from_value).map_err(|error| error.to_string())
}

/// Returns each host's latest workload report to the leader.
fn workload_reports(world: &World) -> impl Iterator<Item = (usize, WorkloadReport)> {
    let leader = world.leader().and_then(|leader| world.hosts[leader].node.as_ref());
    let facts = leader.and_then(|node| leader_facts(node.control(), &ProblemAges::default()));
    let reports = facts.map_or_default(|facts| facts.reports);
    reports.into_iter().filter_map(move |(node, report)| Some((world.index_of(node)?, report.workloads)))
}

/// Returns each host's latest report about its data.
#[must_use]
pub fn reports(world: &World) -> BTreeMap<usize, DataReport> {
    workload_reports(world).filter_map(|(index, mut report)| Some((index, report.data.remove(&name())?))).collect()
}

/// Returns each host's latest report about its copies, backups and restores.
#[must_use]
pub fn archivist_reports(world: &World) -> BTreeMap<usize, ArchivistReport> {
    workload_reports(world)
        .filter_map(|(index, mut report)| Some((index, report.archivists.remove(&name())?)))
        .collect()
}
