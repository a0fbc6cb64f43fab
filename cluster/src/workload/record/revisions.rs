//! Queries on a workload's history: which revision each node runs, and what a rollout is still waiting for.

use std::borrow::Cow;

use postroad_core::collect::Collect;

use super::WorkloadRecord;
use crate::{
    id::{NodeId, Version},
    workload::{
        before_rollout::{CommandOrder, CommandView},
        health::http_probe::CheckOrigin,
        revision::{History, Revision, Template},
        rollout::{FailureKind, RestartState, Rollout, RolloutState},
        routing::answers::TrialView,
        spec::ProgramSpec,
    },
};

impl WorkloadRecord {
    /// The workload's revisions and rollouts. For a format level 1 record, the running program counts as the first
    /// revision, and as proven.
    #[must_use]
    pub fn history(&self) -> Cow<'_, History> {
        if !self.history.revisions.is_empty() {
            return Cow::Borrowed(&self.history);
        }
        let created_at = self.made;
        let template = Template::of(&self.spec);
        let first = Revision {
            number: 1,
            made: created_at,
            template,
            previous: None,
            proven: Some(created_at),
            check_origin: CheckOrigin::Released,
        };
        Cow::Owned(History {
            revisions: vec![first],
            current: 1,
            newest: 1,
            restarted: self.replica_version,
            ..History::default()
        })
    }

    /// The number of the revision that a replica starts with on a node.
    #[must_use]
    pub fn revision_on(&self, node: NodeId) -> u32 {
        self.placement_on(node).map_or(self.history.active(), |placement| placement.revision).max(1)
    }

    /// The revision that a new placement gets. This is the last proven revision while another replica is proving the
    /// current revision, or while its images are being pulled.
    #[must_use]
    pub fn revision_to_place(&self) -> u32 {
        let history = &self.history;
        if let Some(held) = history.held {
            return history.last_proven().filter(|_| !history.is_proven(held)).unwrap_or(held);
        }
        let has_first =
            self.placements.values().any(|placement| !placement.is_leaving && placement.revision == history.current);
        history.last_proven().filter(|_| has_first).unwrap_or(history.current)
    }

    /// What a replica on a node runs when it starts.
    #[must_use]
    pub fn template_on(&self, node: NodeId) -> Cow<'_, Template> {
        let revision = self.history.revision(self.revision_on(node));
        revision.map_or_else(|| Cow::Owned(Template::of(&self.spec)), |revision| Cow::Borrowed(&revision.template))
    }

    /// Whether connections to a program's containers come from an address other than 127.0.0.1.
    #[doc(hidden)]
    #[must_use]
    pub fn avoids_loopback(&self, program: &ProgramSpec) -> bool {
        program.containers.is_some() && program.loopback.map_or(self.avoids_loopback_by_default, |is_on| !is_on)
    }

    /// The port at which connections reach the replica on a node.
    #[must_use]
    pub fn port_on(&self, node: NodeId) -> Option<u16> {
        let revision = self.history.revision(self.revision_on(node));
        revision.and_then(|revision| revision.template.port).or(self.spec.port)
    }

    /// Whether a replica on a node starts with the current revision.
    #[must_use]
    pub fn has_current(&self, node: NodeId) -> bool {
        self.revision_on(node) == self.history.current.max(1)
    }

    /// The lowest version of a replica that has the current revision and needs no restart.
    pub(in crate::workload) const fn restarted(&self) -> Version {
        if self.history.revisions.is_empty() { self.replica_version } else { self.history.restarted }
    }

    /// Whether a node's placement still has to be replaced, for another revision or for a restart.
    #[must_use]
    pub fn is_outdated(&self, node: NodeId) -> bool {
        let placement = self.placements.get(&node);
        placement.is_some_and(|placement| !self.has_current(node) || placement.replica_version < self.restarted())
    }

    /// Whether a node's placement has the current revision, and still has to be restarted.
    pub(in crate::workload) fn awaits_restart(&self, node: NodeId) -> bool {
        self.has_current(node) && self.is_outdated(node)
    }

    /// The state of a restart in progress. Returns `None` in strict mode, where halting the restart could not save any
    /// other replica.
    #[doc(hidden)]
    #[must_use]
    pub fn restart_state(&self) -> Option<&RestartState> {
        let has_begun = !self.history.is_restart_queued && !self.spec.policy.mode().needs_lease();
        if has_begun { self.history.restart.as_ref() } else { None }
    }

    /// Whether the `--before-rollout` command has yet to succeed for the current revision. A revision that has run
    /// before, such as a rollback target or an adopted container, does not need the command.
    #[doc(hidden)]
    #[must_use]
    pub fn is_command_due(&self) -> bool {
        let history = &self.history;
        history.command.is_due && history.awaits_proof() && self.adoption_under_way().is_none()
    }

    /// Whether the `--before-rollout` command is running or about to run. After a failure, it waits for an operator.
    #[doc(hidden)]
    #[must_use]
    pub fn may_run_command(&self) -> bool {
        let failures = self.history.rollout().map_or(&[][..], |rollout| &rollout.failures);
        self.is_command_due()
            && self.is_wanted()
            && failures.iter().all(|failure| failure.kind != FailureKind::BeforeRollout)
    }

    /// Whether the workload is out of service until the `--before-rollout` command succeeds, because there is no
    /// earlier revision running.
    pub(in crate::workload) fn serves_after_command(&self) -> bool {
        self.is_command_due() && self.history.held.is_none()
    }

    /// Whether replicas are blocked from starting until the `--before-rollout` command succeeds. A Compose project
    /// instead starts without its main service, because the command needs the other services.
    #[doc(hidden)]
    #[must_use]
    pub fn starts_after_command(&self) -> bool {
        self.serves_after_command() && !self.spec.program.workload_kind().has_services()
    }

    pub(in crate::workload) fn command_needs_replica(&self) -> bool {
        self.spec.program.workload_kind().has_services() || self.has_lease() && !self.starts_after_command()
    }

    /// The run of the `--before-rollout` command, if it is assigned to this node.
    pub(in crate::workload) fn command_on(&self, node: NodeId) -> Option<CommandView> {
        let run = self.history.command.run.filter(|run| run.node == node)?;
        let order = (!run.is_cancelled && self.may_run_command()).then(|| CommandOrder {
            words: self.spec.before_rollout.clone(),
            program: self.spec.program.clone(),
            links: self.spec.links.iter().filter_map(|(name, port)| Some((name.clone(), (*port)?))).collect_map(),
            needs_replica: self.command_needs_replica(),
        });
        Some(CommandView { id: run.id, started: run.started, order })
    }

    /// The replicas that are on trial in place of proven replicas: the first replica of an update or of a restart.
    pub(in crate::workload) fn trial(&self) -> Option<TrialView> {
        let is_tried = |rollout: &&Rollout| rollout.state == RolloutState::Proving && rollout.fallback.is_some();
        let (entry, is_restart) = match self.history.rollout().filter(is_tried) {
            _ if !self.is_wanted() || self.history.held.is_some() => return None,
            Some(rollout) => (rollout.entry, false),
            None if self.restart_state() == Some(&RestartState::Proving) => (self.restarted(), true),
            None => return None,
        };
        let is_new = |node: &NodeId| self.has_current(*node) && !(is_restart && self.is_outdated(*node));
        let nodes = self.targets().filter(|node| self.spare(*node).is_none());
        Some(TrialView { entry, nodes: nodes.filter(is_new).collect_set() })
    }

    /// Whether a replica with this reported version is what the workload should be running now.
    #[must_use]
    pub fn runs_current(&self, node: NodeId, version: Version) -> bool {
        match self.placements.get(&node) {
            Some(placement) => self.has_current(node) && version >= placement.replica_version.max(self.restarted()),
            None => self.history.held.is_none() && version >= self.replica_version,
        }
    }

    /// The revisions that must be kept: the current revision, the revisions of placements and spares, and the target of
    /// an automatic rollback. May contain duplicates.
    pub fn revisions_in_use(&self) -> impl Iterator<Item = u32> {
        let staying = self.placements.iter().filter(|(_, placement)| !placement.is_leaving);
        let under_way = self.history.rollout().filter(|rollout| rollout.state.is_under_way());
        let fallback = under_way.and_then(|rollout| rollout.fallback);
        let earlier =
            fallback.into_iter().chain(self.history.held).chain(self.history.held.map(|_| self.revision_to_place()));
        let spares = self.spares.nodes.iter().filter(|spare| !spare.is_leaving).map(|spare| spare.revision);
        staying
            .map(|(node, _)| self.revision_on(*node))
            .chain(spares)
            .chain(earlier)
            .chain([self.history.current.max(1)])
    }
}
