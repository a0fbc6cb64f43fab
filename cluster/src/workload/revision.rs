//! A workload's revision history: the versions that its replicas have run, and which versions are proven.

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

use super::{
    before_rollout::CommandState,
    health::{
        check_plan::{CheckPlan, CheckSpec},
        http_probe::{CheckOrigin, HealthCheck},
        restart::RestartBackoff,
    },
    rollout::{RestartState, Rollout, RolloutState},
    spec::{ProgramSpec, WorkloadSpec},
};
use crate::id::Version;

/// The part of a spec that defines what a replica runs and how it is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    pub program: ProgramSpec,
    pub port: Option<u16>,
    /// The path or the URL of an HTTP health check.
    pub health: Option<String>,
    pub check: Option<CheckSpec>,
    pub restart: RestartBackoff,
    pub stop_timeout_seconds: Option<u32>,
}

impl Template {
    #[must_use]
    pub fn of(spec: &WorkloadSpec) -> Self {
        Self {
            program: spec.program.clone(),
            port: spec.port,
            health: spec.health.clone(),
            check: spec.check.clone(),
            restart: spec.restart,
            stop_timeout_seconds: spec.stop_timeout_seconds,
        }
    }

    /// Returns `spec` with its template fields replaced by this template.
    #[must_use]
    pub fn within(&self, spec: &WorkloadSpec) -> WorkloadSpec {
        let Self { program, port, health, check, restart, stop_timeout_seconds } = self.clone();
        WorkloadSpec { program, port, health, stop_timeout_seconds, check, restart, ..spec.clone() }
    }

    /// The plain HTTP health check, if there is one.
    #[must_use]
    pub fn health_check(&self) -> Option<HealthCheck> {
        Some(HealthCheck::new(self.port?, self.health.as_deref()?))
    }

    /// How a node checks a replica.
    #[must_use]
    pub fn check_plan(&self) -> Option<CheckPlan> {
        let path = self.health.as_deref();
        let spec = self.check.as_ref();
        if self.program.workload_kind().needs_engine() {
            Some(CheckPlan::of_containers(self.port, path, spec))
        } else {
            CheckPlan::of(self.port, path, spec)
        }
    }

    /// Whether a change to `other` replaces the replicas. The stop timeout and the restart backoff change in place, and
    /// so does a port that is only added or removed (AV-24).
    #[must_use]
    pub fn needs_rollout_to(&self, other: &Self) -> bool {
        let Self { program, port, health, check, restart: _, stop_timeout_seconds: _ } = self;
        !program.runs_like(&other.program)
            || (health, check) != (&other.health, &other.check)
            || port.zip(other.port).is_some_and(|(own, other)| own != other)
    }
}

/// One version of what a workload's replicas run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Starts at 1 for each workload. A rollback returns to an earlier number, and numbers are never reused.
    pub number: u32,
    pub made: WallTime,
    pub template: Template,
    /// The proven revision that this revision was meant to replace.
    pub previous: Option<u32>,
    /// When the revision was proven, by a replica that was healthy for long enough. It is cleared if the rollout fails
    /// afterwards.
    pub proven: Option<WallTime>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub check_origin: CheckOrigin,
}

impl Revision {
    /// The host port on which only the replica may listen. Returns `None` if the replica may be just a placeholder for
    /// a server that runs separately on the same host. That is assumed if its check is `/bin/true`, or if its revision
    /// is from a release that allowed such placeholders.
    pub(super) fn own_port(&self) -> Option<u16> {
        let Template { program, port, check, .. } = &self.template;
        let command = check.as_ref().and_then(|check| check.command.as_ref()?.first());
        let is_unchecked = command.is_some_and(|command| command.ends_with("/bin/true"));
        port.filter(|_| program.uses_host_network() && !is_unchecked && self.check_origin != CheckOrigin::Released)
    }
}

/// The latest revisions and rollouts of a workload. In a format level 1 record, this is empty until the workload's
/// first update, so read it through [`history`](super::record::WorkloadRecord::history).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// Oldest first.
    pub revisions: Vec<Revision>,
    /// The number of the revision that the specification describes.
    pub current: u32,
    /// The highest revision number assigned so far.
    pub newest: u32,
    /// Oldest first. Only the last rollout can be in progress.
    pub rollouts: Vec<Rollout>,
    /// Log index of the last restart. Replicas placed before it are replaced regardless of their revision.
    pub restarted: Version,
    /// Whether a restart is queued until the rollout ends (AV-61).
    pub is_restart_queued: bool,
    /// The revision that keeps running until the hosts have the current revision's images and its `--before-rollout`
    /// command has succeeded.
    #[serde(default)]
    pub held: Option<u32>,
    /// The progress of the last restart, until it ends. Read this through `WorkloadRecord::restart_state`.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub restart: Option<RestartState>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub command: CommandState,
}

impl History {
    /// The current revision, or the previous revision until the hosts have the images.
    #[must_use]
    pub fn active(&self) -> u32 {
        self.held.unwrap_or(self.current)
    }

    #[must_use]
    pub fn revision(&self, number: u32) -> Option<&Revision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    #[must_use]
    pub fn is_proven(&self, number: u32) -> bool {
        self.revision(number).is_some_and(|revision| revision.proven.is_some())
    }

    /// The latest rollout, whether it is in progress or has ended.
    #[must_use]
    pub fn rollout(&self) -> Option<&Rollout> {
        self.rollouts.last()
    }

    /// The rollout that a log entry started, unless it has been pruned or the entry started no rollout.
    #[must_use]
    pub fn rollout_of(&self, entry: Version) -> Option<&Rollout> {
        self.rollouts.iter().find(|rollout| rollout.entry == entry)
    }

    /// The current revision if it is proven, and otherwise the proven revision that it is meant to replace.
    #[must_use]
    pub fn last_proven(&self) -> Option<u32> {
        if self.is_proven(self.current) { Some(self.current) } else { self.rollout()?.fallback }
    }

    /// The rollback target if the operator specifies no revision. After an automatic rollback, this is the current
    /// revision, so that a script that rolls back after a failed deploy does not go back twice.
    #[must_use]
    pub fn rollback_target(&self) -> Option<u32> {
        if self.rollout().is_some_and(|rollout| rollout.has_failed() && rollout.fallback == Some(self.current)) {
            return Some(self.current);
        }
        let previous = self.revision(self.current)?.previous.filter(|number| self.is_proven(*number));
        let mut earlier = self.revisions.iter().rev().map(|revision| revision.number);
        previous.or_else(|| earlier.find(|number| *number < self.current && self.is_proven(*number)))
    }

    /// Whether replicas are being replaced by another revision. The first start of a workload replaces nothing.
    #[must_use]
    pub fn is_updating(&self) -> bool {
        let replaces = |rollout: &Rollout| rollout.revision > 1 || rollout.is_rollback();
        self.held.is_some() || self.rollout().is_some_and(|rollout| rollout.state.is_under_way() && replaces(rollout))
    }

    /// Whether the current revision has yet to be proven. Until it is, it must not replace more than one replica.
    #[must_use]
    pub fn awaits_proof(&self) -> bool {
        !self.revisions.is_empty() && !self.is_proven(self.current)
    }

    /// Whether a revision was abandoned without being proven. A replica that runs such a revision is not worth keeping.
    #[must_use]
    pub fn is_abandoned(&self, number: u32) -> bool {
        let has_failed = |rollout: &Rollout| rollout.revision == number && rollout.state == RolloutState::Failed;
        number != self.current
            && !self.is_proven(number)
            && (self.last_proven().is_some() || self.rollouts.iter().any(has_failed))
    }
}
