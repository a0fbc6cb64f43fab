//! The workloads of a random run, and their updates.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_actors::control::secrets;
use postroad_cluster::{
    command::Action,
    id::{Name, NodeId},
    refusal::Refusal,
    workload::{
        WorkloadAction,
        check_plan::CheckSpec,
        container::{ContainerKind, original::Original},
        policy::Policy,
        record::{Limits, ProgramSpec, WorkloadRecord, WorkloadSpec},
    },
};
use postroad_trust::SecretValue;
use rand::{RngExt, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{
    replicas::{Defect, SimProgram},
    world::World,
};

/// How long a replica must run to prove its revision. It is short, so that several rollouts finish during the faults.
const PROVE_AFTER_SECONDS: u32 = 8;

/// How long a process takes to stop. It has no connections to drain, and the checks would miss a replica that is down
/// for only an instant.
const STOP_DURATION: Duration = Duration::from_millis(1_800);

/// After this long without quorum, spares have replaced every replica that they can. By then, other faults have ended,
/// nodes have reconnected to their relays, and `--replace-after` has passed.
pub(crate) const OUTAGE: Duration = Duration::from_mins(1);

/// The memory limit of every replica.
pub(crate) const REPLICA_BYTES: u64 = 1 << 30;

/// A workload in a random run, named after how its replicas are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Strict,
    Available,
    /// Three replicas, each replaced in place.
    Replicated,
    /// Two replicas, and a third during a change.
    Surging,
    /// A container in strict mode, which ran before it was adopted.
    Adopted,
    /// One replica with two slots.
    Deployment,
    /// Two replicas of a Compose project.
    Project,
}

impl Kind {
    pub const ALL: [Self; 7] = [
        Self::Strict,
        Self::Available,
        Self::Replicated,
        Self::Surging,
        Self::Adopted,
        Self::Deployment,
        Self::Project,
    ];

    #[must_use]
    pub const fn containers(self) -> Option<ContainerKind> {
        match self {
            Self::Strict | Self::Available | Self::Replicated | Self::Surging => None,
            Self::Adopted => Some(ContainerKind::Container),
            Self::Deployment => Some(ContainerKind::Deployment),
            Self::Project => Some(ContainerKind::Compose),
        }
    }

    #[must_use]
    pub fn name(self) -> Name {
        format!("{self:?}").to_lowercase().parse().expect("valid name")
    }

    #[must_use]
    pub const fn policy(self) -> Policy {
        let quick = Policy { drain_seconds: 2, ..Policy::STRICT };
        match self {
            Self::Strict | Self::Adopted => Policy::STRICT,
            Self::Available | Self::Deployment => Policy { available_mode: true, ..quick },
            Self::Replicated => Policy { replicas: 3, ..quick },
            Self::Project => Policy { replicas: 2, ..quick },
            Self::Surging => Policy { replicas: 2, max_surge: 1, ..quick },
        }
    }

    const fn port(self) -> u16 {
        8_080 + self as u16
    }

    /// Adds the workload with a program that has no defect.
    ///
    /// # Errors
    /// Fails if the cluster rejects the change.
    pub async fn add(self, world: &World) -> Result<(), Refusal> {
        self.add_with(BTreeMap::new(), world).await
    }

    pub(crate) async fn add_with(self, consumers: BTreeMap<NodeId, String>, world: &World) -> Result<(), Refusal> {
        world.replicas.set_ends_after(STOP_DURATION);
        let name = self.name();
        let spec = self.spec(&SimProgram::good("first", Some(self.port())));
        let spec = WorkloadSpec { consumers, ..spec };
        let owner = world.hosts.last().and_then(|host| Some((host.host, host.id?))).filter(|_| self == Self::Adopted);
        let original = owner.map(|(host, node)| Original {
            node,
            name: name.to_string(),
            containers: world.engines.run_original(host, &name, &spec.program),
        });
        let action = if self.containers().is_some() {
            defining(world, name, spec, original).await?
        } else {
            Action::Capability(WorkloadAction::Put { name, spec: Box::new(spec), changed: None }.into())
        };
        world.propose(action).await.map(|_| ())
    }

    fn update(self, program: &SimProgram, known: &WorkloadRecord) -> Action {
        let mut spec = Box::new(self.spec(program));
        spec.consumers.clone_from(&known.spec.consumers);
        if let Some(containers) = &mut spec.program.containers {
            containers.definition = known.spec.program.definition();
        }
        Action::Capability(WorkloadAction::Put { name: self.name(), spec, changed: Some(known.changed) }.into())
    }

    fn spec(self, program: &SimProgram) -> WorkloadSpec {
        let check = CheckSpec {
            interval_seconds: Some(1),
            timeout_seconds: Some(1),
            start_period_seconds: Some(6),
            ..CheckSpec::default()
        };
        let process = || ProgramSpec { command: program.command(), ..ProgramSpec::default() };
        let limits = Limits { memory_bytes: Some(REPLICA_BYTES), ..Limits::default() };
        WorkloadSpec {
            program: ProgramSpec { limits, ..self.containers().map_or_else(process, |kind| program.contained(kind)) },
            port: program.port,
            policy: self.policy(),
            health: Some("/up".to_owned()),
            check: Some(check),
            stop_timeout_seconds: Some(2),
            prove_after_seconds: Some(PROVE_AFTER_SECONDS),
            ..WorkloadSpec::default()
        }
    }

    /// Returns the workload's record from the most up-to-date control node that is running.
    #[must_use]
    pub fn record(self, world: &World) -> Option<WorkloadRecord> {
        let members = world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref());
        let state = members.map(postroad_raft::Consensus::state).max_by_key(|state| state.version)?;
        state.workloads.workloads.get(&self.name()).cloned()
    }
}

/// Builds the action that adds a container workload with an encrypted definition, after storing its key on the control
/// nodes.
///
/// # Errors
/// Fails if the control nodes reject the key.
///
/// # Panics
/// Panics if no control node is running.
pub async fn defining(
    world: &World,
    name: Name,
    spec: WorkloadSpec,
    original: Option<Original>,
) -> Result<Action, Refusal> {
    let control = world.control().expect("a control node runs").control();
    let definition = secrets::seal(control, &SecretValue::new(name.as_str().into())).await?;
    let spec = Box::new(spec);
    let original = original.map(Box::new);
    Ok(Action::Capability(WorkloadAction::Define { name, spec, changed: None, definition, original }.into()))
}

/// An update of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    pub workload: Kind,
    /// What is wrong with the new program.
    pub defect: Option<Defect>,
    /// How long after a replica's start the defect appears.
    pub after_ms: u64,
}

impl Deploy {
    /// Generates a random update. A defect appears before the proving period ends, so a bad revision must never be
    /// proven.
    #[must_use]
    pub fn draw(workload: Kind, rng: &mut StdRng) -> Self {
        let defect = [Defect::Crash, Defect::Unhealthy, Defect::Hang].get(rng.random_range(0..5_usize)).copied();
        Self { workload, defect, after_ms: if rng.random_bool(0.5) { 0 } else { rng.random_range(1_500..4_000) } }
    }

    /// Proposes the update on a control node without waiting. Like an operator's command, it may be rejected or lost.
    /// `number` makes the program unique.
    pub fn propose(self, number: usize, world: &World) {
        let service = world.hosts.iter().find_map(|host| host.node.as_ref()?.service().map(Arc::clone));
        let Some((service, known)) = service.zip(self.workload.record(world)) else { return };
        let good = SimProgram::good(&format!("v{number}"), Some(self.workload.port()));
        let program = SimProgram { defect: self.defect, after: Duration::from_millis(self.after_ms), ..good };
        let action = self.workload.update(&program, &known);
        tokio::spawn(async move { _ = service.propose(action, None).await });
    }
}
