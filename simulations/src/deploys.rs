//! The workloads of a random world, and their updates.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    command::Action,
    id::Name,
    workload::{
        WorkloadAction,
        check::CheckSpec,
        policy::Policy,
        record::{ProgramSpec, WorkloadRecord, WorkloadSpec},
    },
};
use rand::{RngExt, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{
    replicas::{Defect, SimProgram},
    world::World,
};

/// How long a replica proves its revision: so short that several rollouts end while faults happen.
const PROVE_AFTER_SECONDS: u32 = 8;

/// A workload of a random world, named after how its replicas are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Strict,
    Available,
    /// Three replicas, each replaced in place.
    Replicated,
    /// Two replicas, and a third during a change.
    Surging,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Strict, Self::Available, Self::Replicated, Self::Surging];

    #[must_use]
    pub fn name(self) -> Name {
        format!("{self:?}").to_lowercase().parse().expect("the names of the kinds are valid")
    }

    #[must_use]
    pub const fn policy(self) -> Policy {
        let quick = Policy { drain_seconds: 2, ..Policy::STRICT };
        match self {
            Self::Strict => Policy::STRICT,
            Self::Available => Policy { available_mode: true, ..quick },
            Self::Replicated => Policy { replicas: 3, ..quick },
            Self::Surging => Policy { replicas: 2, max_surge: 1, ..quick },
        }
    }

    const fn port(self) -> u16 {
        8_080 + self as u16
    }

    /// The action that adds the workload with a good program.
    #[must_use]
    pub fn add(self) -> Action {
        self.put(&SimProgram::good("first", Some(self.port())), None)
    }

    fn put(self, program: &SimProgram, known: Option<&WorkloadRecord>) -> Action {
        let check = CheckSpec {
            interval_seconds: Some(1),
            timeout_seconds: Some(1),
            start_period_seconds: Some(6),
            ..CheckSpec::default()
        };
        let spec = Box::new(WorkloadSpec {
            program: ProgramSpec { command: program.command(), ..ProgramSpec::default() },
            port: program.port,
            policy: self.policy(),
            health: Some("/up".to_owned()),
            check: Some(check),
            stop_timeout_seconds: Some(2),
            prove_after_seconds: Some(PROVE_AFTER_SECONDS),
            ..WorkloadSpec::default()
        });
        let changed = known.map(|record| record.changed);
        Action::Capability(WorkloadAction::Put { name: self.name(), spec, changed }.into())
    }

    /// The workload as the most advanced control node that runs has it.
    #[must_use]
    pub fn record(self, world: &World) -> Option<WorkloadRecord> {
        let members = world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref());
        let state = members.map(postroad_raft::Consensus::state).max_by_key(|state| state.version)?;
        state.workloads.workloads.get(&self.name()).cloned()
    }
}

/// An update of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    pub workload: Kind,
    /// What is wrong with the new program.
    pub defect: Option<Defect>,
    /// How long after a replica's start that shows.
    pub after_ms: u64,
}

impl Deploy {
    /// A random update. A defect shows before the proof is over, so that no bad revision may be proven.
    #[must_use]
    pub fn draw(workload: Kind, rng: &mut StdRng) -> Self {
        let defect = [Defect::Crash, Defect::Unhealthy, Defect::Hang].get(rng.random_range(0..5_usize)).copied();
        Self { workload, defect, after_ms: if rng.random_bool(0.5) { 0 } else { rng.random_range(1_500..4_000) } }
    }

    /// Proposes it at a control node, and does not wait: like an operator's command, it may be refused or lost. `number`
    /// tells its program from all others.
    pub fn propose(self, number: usize, world: &World) {
        let service = world.hosts.iter().find_map(|host| host.node.as_ref()?.service().map(Arc::clone));
        let Some((service, known)) = service.zip(self.workload.record(world)) else { return };
        let good = SimProgram::good(&format!("v{number}"), Some(self.workload.port()));
        let program = SimProgram { defect: self.defect, after: Duration::from_millis(self.after_ms), ..good };
        let action = self.workload.put(&program, Some(&known));
        tokio::spawn(async move { _ = service.propose(action, None).await });
    }
}
