//! The state shared by the node and a Compose project's loop.

use std::sync::Arc;

use postroad_cluster::workload::{container::mount::MountKind, record::ProgramSpec, secret::SecretUse};
use postroad_core::time::MonotonicTime;
use serde_json::json;

use super::services::{Services, Step};
use crate::ports::{
    engine::ContainerPlan,
    fence::{FenceHandle, HeldProject},
    replica::ReplicaStart,
    services::{News, Quiet, Service},
};

/// The additional state of a container replica that runs a project.
pub(super) struct Project {
    pub(super) services: Services,
    /// The inputs for creating the containers. A replica that was rediscovered after a worker restart has no plan until
    /// the node provides one.
    pub(super) plan: Option<Arc<ContainerPlan>>,
    /// Whether a newer revision is waiting for its images or its `--before-rollout` command.
    pub(super) has_pending_revision: bool,
    /// The settings that its keeper was started with. See [`terms`].
    pub(super) terms: String,
    /// One future per service that an update replaces, which completes when the service's connections have drained. The
    /// next stop step waits for all of them.
    pub(super) quiet: Quiet,
    /// How many requests the node has made. The loop wakes when this changes.
    pub(super) requests: u64,
    /// Changes that the node has not picked up yet. `Some` with default contents means that only the status of a
    /// service changed.
    pub(super) news: Option<News>,
    /// Whether the loop's current step creates or starts containers.
    pub(super) is_launching: bool,
    /// The number of start calls for adopted containers that got no response. The engine may still execute them, and
    /// closing the gate does not prevent that, because adopted containers do not mount the gate directory.
    pub(super) pending_original_starts: usize,
}

/// Whether a new replica gets persistent containers, which later replicas reuse. That is not allowed under a lease,
/// because a container keeps the epoch (a fencing token) that it was created with. It is also not possible with scratch
/// volumes, which are new for each replica.
pub(super) fn is_persistent(start: &ReplicaStart) -> bool {
    let mut mounts = start.program.containers.iter().flat_map(|containers| &containers.mounts);
    let has_scratch = mounts.any(|mount| mount.kind == MountKind::Scratch);
    start.program.workload_kind().has_services() && start.setup.has_level_4 && !start.setup.has_lease && !has_scratch
}

/// The settings that a keeper is started with. A version with different terms needs a new keeper, and therefore a new
/// replica. Per-service secrets are not included, because they reach their containers without the keeper.
///
/// Keepers and persistent containers carry this text across upgrades, so no release may format it differently.
pub(super) fn terms(program: &ProgramSpec) -> String {
    let is_untied = program.containers.as_ref().is_some_and(|containers| containers.is_untied);
    let shared: Vec<&SecretUse> = program.secrets.iter().filter(|used| used.target.service().is_none()).collect();
    json!([program.limits, is_untied, shared]).to_string()
}

/// The main service that a plan names, or an empty string.
fn named_main(plan: &ContainerPlan) -> &str {
    plan.program.containers.as_ref().map_or("", |containers| &containers.service)
}

impl Project {
    /// `lasting_gate` is the cgroup parent of the containers if they are persistent, and otherwise empty.
    pub(super) fn new(held: &HeldProject, lasting_gate: String) -> Self {
        Self {
            services: Services::new(held, lasting_gate),
            plan: None,
            has_pending_revision: false,
            terms: held.terms.clone(),
            quiet: Quiet::new(),
            requests: 0,
            news: None,
            is_launching: false,
            pending_original_starts: 0,
        }
    }

    /// Builds the state for the project that a keeper supervises. `None` if the keeper was not started for a project.
    pub(super) fn held_by(keeper: &dyn FenceHandle) -> Option<Self> {
        let held = keeper.project()?;
        let lasting_gate = if held.lasting.is_empty() { String::new() } else { keeper.gate()?.cgroup_parent };
        Some(Self::new(&held, lasting_gate))
    }

    /// Gives a new replica its plan.
    pub(super) fn begin(&mut self, now: MonotonicTime, plan: ContainerPlan, services: Vec<Service>) {
        self.services.begin(now, services, named_main(&plan));
        self.plan = Some(Arc::new(plan));
    }

    /// Gives a rediscovered replica its plan.
    pub(super) fn resume(&mut self, now: MonotonicTime, plan: ContainerPlan, services: Vec<Service>) {
        self.services.resume(now, services, named_main(&plan));
        self.plan = Some(Arc::new(plan));
    }

    /// Switches to the plan of another version, and returns whether that replaces the main service.
    pub(super) fn renew(
        &mut self,
        now: MonotonicTime,
        plan: ContainerPlan,
        services: Vec<Service>,
        mut quiet: Quiet,
    ) -> bool {
        let replaces_main = self.services.renew(now, services, named_main(&plan));
        let is_serving_during_update = self.services.is_serving_during_update(named_main(&plan));
        self.plan = Some(Arc::new(plan));
        self.has_pending_revision = false;
        let stops_main = replaces_main && !is_serving_during_update;
        quiet.retain(|service, _| if service.is_empty() { stops_main } else { self.services.is_outgoing(service) });
        self.quiet = quiet;
        // Clear unread events from the earlier version, because the node would attribute them to this version.
        if let Some(news) = &mut self.news {
            news.failure = None;
            news.is_renewed = false;
            news.has_main_ended &= !is_serving_during_update;
        }
        replaces_main
    }

    /// Makes the loop provide the plan's mounts again if a pending revision was abandoned.
    pub(super) fn note_pending_revision(&mut self, is_pending: bool) {
        if self.has_pending_revision && !is_pending {
            // The loop compares plans by identity, so it treats a copy as a plan that it has not provided yet.
            self.plan = self.plan.as_deref().cloned().map(Arc::new);
        }
        self.has_pending_revision = is_pending;
    }

    /// Adds to the changes that the node has not picked up yet. A later failure replaces an earlier failure.
    pub(super) fn add_news(&mut self, fresh: News) {
        let news = self.news.get_or_insert_default();
        if fresh.failure.is_some() {
            news.failure = fresh.failure;
        }
        news.has_main_ended |= fresh.has_main_ended;
        news.has_switched |= fresh.has_switched;
        news.is_renewed |= fresh.is_renewed;
    }

    /// Chooses the loop's next step, and returns it with the plan. Without a plan there is no step.
    pub(super) fn begin_step(&mut self, now: MonotonicTime) -> Option<(Step, Arc<ContainerPlan>)> {
        let step = self.services.next_step(now);
        self.services.note_step(&step);
        self.is_launching = matches!(step, Step::Create(_) | Step::Start(_));
        Some((step, self.plan.clone()?))
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{id::Version, workload::secret::SecretTarget};

    use super::*;

    #[test]
    fn keeper_terms_exclude_per_service_secrets() {
        let secret = |variable: &str| SecretUse {
            name: "key".parse().unwrap(),
            target: SecretTarget::Variable(variable.to_owned()),
            version: Some(Version(7)),
        };
        let program = ProgramSpec { secrets: vec![secret("KEY"), secret("web:TOKEN")], ..ProgramSpec::default() };
        let released = json!([
            { "memory_bytes": null, "cpu_percent": null, "tasks": null },
            false,
            [{ "name": "key", "target": { "variable": "KEY" }, "version": 7 }],
        ]);
        assert_eq!(terms(&program), released.to_string());
    }

    #[test]
    fn news_is_merged_until_the_node_takes_it() {
        let failure = |reason: &str| News { failure: Some(reason.to_owned()), ..News::default() };
        let main_ended = News { has_main_ended: true, ..News::default() };
        let renewed = News { is_renewed: true, ..News::default() };
        for (first, second, expected) in [
            (News::default(), News::default(), News::default()),
            (failure("first"), News::default(), failure("first")),
            (failure("first"), failure("second"), failure("second")),
            (main_ended, renewed, News { has_main_ended: true, is_renewed: true, ..News::default() }),
        ] {
            let mut project = Project::new(&HeldProject::default(), String::new());
            project.add_news(first);
            project.add_news(second);
            assert_eq!(project.news, Some(expected));
        }
    }
}
