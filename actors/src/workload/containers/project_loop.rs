//! The loop that keeps a Compose project's services running, from when its keeper starts until the replica stops.
//!
//! Each iteration inspects the containers, registers the running ones with the keeper (the watchdog), blocks foreign
//! containers, persists any changes, and executes the one step that `services` chooses. It has three possible outcomes:
//!
//! | outcome | when | what follows |
//! |---|---|---|
//! | [`NextAction::SleepUntil`] | The step is done, or nothing is due. | The loop sleeps until that time. |
//! | an error | The engine is down or unresponsive, or registering a container failed. | The loop backs off. |
//! | [`NextAction::GiveUp`] | The engine rejects the first start, or registration keeps failing. | The replica stops. |
//!
//! The loop wakes early if the engine or the keeper reports a change, or the node makes a request. It also aborts if
//! all containers have stopped while the engine is down. It does not check whether the replica has stopped, because the
//! caller drops the future in that case.

use std::{collections::BTreeMap, convert::Infallible, mem::take, sync::Arc, time::Duration};

use postroad_core::time::MonotonicTime;
use tokio::task::JoinSet;

use super::{
    foreign::Guard,
    host::Host,
    launch::{Refusal, UNHELD_MAX, first_process, is_worth_retrying},
    observer::Observer,
    original::SEAL_TIMEOUT,
    project_notes::Stored,
    project_overlaps::{announce, check_ports},
    replica::Replica,
    replica_state::State,
    services::Step,
};
use crate::ports::{
    engine::{Container, ContainerPlan, EngineError, EngineErrorKind, EngineFuture},
    fence::{FenceHandle, FirstProcess, StopRule},
    services::{ExitCause, News, Part, ProjectEngine, ProjectStatus, Site},
    sleep,
};

/// How long a failure report or restart waits for the last output of the exited container.
const OUTPUT_WAIT: Duration = Duration::from_millis(600);

/// The delay after a step that repeats the previous step. Without it, a step with no effect would spin.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);

/// How long to wait for the response to a start request before inspecting the containers anyway. An inspection before
/// the container runs would cancel the watch that opens link listeners in its network namespace.
const RESPONSE_WAIT: Duration = Duration::from_secs(2);

pub(super) struct ProjectLoop<'a, 'b> {
    host: &'a Host,
    replica: &'a Replica,
    observer: &'b mut Observer<'a>,
    keeper: &'b dyn FenceHandle,
    engine: Arc<dyn ProjectEngine>,
    site: Site,
    stored: Stored,
    /// The last plan for which [`ProjectEngine::provide`] has prepared the mounts and files that containers need.
    provided: Option<Arc<ContainerPlan>>,
    /// The PID and stop rule that were last registered with the keeper for each running container, by container ID.
    held: BTreeMap<String, Held>,
    hold: Hold,
    /// Whether the engine was unavailable at any time since the services last received a container list.
    was_engine_down: bool,
    /// The status of the services in the latest iteration. The node is notified when it changes.
    last_status: ProjectStatus,
    last_step: Option<Step>,
}

#[derive(PartialEq, Eq)]
struct Held {
    pid: u32,
    rule: StopRule,
}

/// Whether every running container was registered with the keeper at the latest inspection.
enum Hold {
    Complete,
    /// No step is taken in this state, and the loop aborts once it has lasted for [`UNHELD_MAX`].
    Failing {
        since: MonotonicTime,
        why: String,
    },
}

/// The outcome of an iteration that did not end in a transient error.
enum NextAction {
    SleepUntil(MonotonicTime),
    GiveUp(Refusal),
}

/// The engine failed to create or start a container.
struct LaunchError {
    /// The service of that container, if it is known.
    service: Option<String>,
    error: EngineError,
}

impl<'a, 'b> ProjectLoop<'a, 'b> {
    pub(super) fn new(
        observer: &'b mut Observer<'a>,
        keeper: &'b dyn FenceHandle,
        engine: Arc<dyn ProjectEngine>,
    ) -> Self {
        let project = keeper.project().unwrap_or_default();
        let site = Site {
            epoch: observer.replica.id.epoch,
            gate: keeper.gate().unwrap_or_default(),
            is_lasting: !project.lasting.is_empty(),
            has_project_networks: project.has_project_networks,
        };
        Self {
            host: observer.host,
            replica: observer.replica,
            observer,
            keeper,
            stored: Stored::new(Arc::clone(&engine)),
            engine,
            provided: None,
            site,
            held: BTreeMap::new(),
            hold: Hold::Complete,
            was_engine_down: false,
            last_status: ProjectStatus::default(),
            last_step: None,
        }
    }

    /// Runs the loop until the replica cannot continue, and returns the reason.
    pub(super) async fn run(self) -> Refusal {
        self.replica.with_project(|project| project.services.workload = self.replica.id.workload.to_string());
        let guard = Guard::new(self.host, self.replica, self.keeper.project().unwrap_or_default().originals);
        tokio::select! {
            biased;
            refusal = self.run_loop(&guard) => refusal,
            never = guard.watch() => match never {},
        }
    }

    async fn run_loop(mut self, guard: &Guard<'_>) -> Refusal {
        let host = self.host;
        let replica = self.replica;
        let mut backoff = host.backoff();
        loop {
            // Subscribe before the iteration, so that a change during the iteration is not missed.
            let engine_changed = host.engine.changed();
            let keeper_changed = self.keeper.changed();
            let requests = replica.with_project(|project| project.requests);

            let is_main_running = self.check_main_service();
            let rest = match self.run_iteration(guard).await {
                Ok(NextAction::GiveUp(refusal)) => return refusal,
                Ok(NextAction::SleepUntil(until)) => {
                    backoff = host.backoff();
                    replica.change(|state| state.delay = None);
                    host.clock.sleep_until(until)
                }
                Err(error) => {
                    if error.kind == EngineErrorKind::Unavailable {
                        self.was_engine_down = true;
                    }
                    let have_all_stopped = self.running_containers().is_empty() && !self.has_never_run();
                    // An engine that shuts down stops its containers, which is not the revision's fault (AV-33).
                    if have_all_stopped && self.observer.inspect().await.is_err() {
                        return Refusal::Abandoned("its containers stopped while the container engine was down".into());
                    }
                    let delay = if is_main_running { None } else { Some(error.message) };
                    replica.change(|state| state.delay = delay);
                    backoff.pause()
                }
            };
            tokio::select! {
                biased;
                () = rest => {}
                () = engine_changed => {}
                () = keeper_changed => {}
                () = replica.wait_until(|state| has_new_request(state, requests)) => {}
            }
        }
    }

    /// The IDs of the containers whose init process is running. The keeper knows this even if the engine hangs.
    fn running_containers(&self) -> Vec<String> {
        self.keeper.project().map_or_default(|project| project.running)
    }

    /// Returns whether the main service is running. If the project has none, any running service counts. If the main
    /// service has exited, this also notifies the node immediately, so that it stops sending connections there.
    fn check_main_service(&self) -> bool {
        let running = self.running_containers();
        let main = self.last_status.main.as_ref();
        let mut was_held = false;
        let mut is_running = false;
        for (id, held) in &self.held {
            if main.is_none_or(|main| *main == held.rule.service) {
                was_held = true;
                is_running |= running.contains(id);
            }
        }
        if main.is_some() && was_held && !is_running {
            self.replica.with_project(|project| project.add_news(News { has_main_ended: true, ..News::default() }));
        }
        is_running
    }

    async fn run_iteration(&mut self, guard: &Guard<'_>) -> Result<NextAction, EngineError> {
        let host = self.host;
        self.replica.with_project(|project| project.is_launching = false);
        self.stored.read_overlaps(self.replica).await?;
        let containers = self.inspect_and_hold().await?;
        let now = host.clock.now();
        let is_stop_requested = self.replica.state().is_stop_requested;
        let is_ending = is_stop_requested || self.keeper.project().is_some_and(|project| project.is_stopping);
        if let Hold::Failing { since, why } = &self.hold {
            if now.duration_since(*since) >= UNHELD_MAX {
                return Ok(NextAction::GiveUp(Refusal::Unfenced(why.clone())));
            }
            return Err(EngineError::new(EngineErrorKind::Unanswered, why.clone()));
        }
        if is_ending {
            // Once the keeper is shutting down, containers cannot start and their exits are expected.
            return Ok(NextAction::SleepUntil(MonotonicTime::NEVER));
        }
        for container in &containers {
            if container.pid().is_none() {
                host.within(OUTPUT_WAIT, self.observer.output_recorded(&container.id)).await;
            }
        }

        self.stored.read(self.replica, &containers).await?;
        let causes = self.query_exit_causes(&containers).await?;
        // Check after the inspection. Compose creates a replacement before it stops one of our containers, so if the
        // inspection saw such a stop, this check finds the replacement.
        let checked = guard.check().await?;
        check_ports(self.replica, &containers);
        let Some((step, plan)) = self.choose_step(containers.clone(), &causes) else {
            return Ok(NextAction::SleepUntil(MonotonicTime::NEVER));
        };
        self.stored.write(self.replica, &plan).await?;
        self.unseal_idle_originals().await;
        if !self.provided.as_ref().is_some_and(|provided| Arc::ptr_eq(provided, &plan)) {
            let provided = self.engine.provide(Arc::clone(&plan), self.site.clone()).await;
            if !provided.as_ref().is_err_and(is_worth_retrying) {
                self.provided = Some(Arc::clone(&plan));
            }
            if let Err(error) = provided {
                return self.end_iteration(vec![LaunchError { service: None, error }], MonotonicTime::ZERO);
            }
        }

        let is_repeated = self.last_step.as_ref() == Some(&step);
        self.last_step = Some(step.clone());
        let mut errors = Vec::new();
        match step {
            Step::Rest(until) => return Ok(NextAction::SleepUntil(until)),
            // The plan arrived during this iteration, so its services have not been checked for foreign containers yet.
            Step::Start(_) if !checked.is_some_and(|checked| Arc::ptr_eq(&checked, &plan)) => {}
            Step::Announce(announcement) => announce(host, self.replica, announcement).await,
            Step::Stop(stops) => self.stop(stops).await?,
            Step::Seal(id) => self.seal(&id).await?,
            Step::Remove(ids) => self.remove(ids).await?,
            Step::Create(part) => errors = self.create(plan, part).await,
            Step::Rename(due) => self.rename(&plan, due).await?,
            Step::Start(ids) => errors = self.start(ids, &containers).await,
        }
        let next_turn = if is_repeated { host.clock.now().saturating_add(REPEAT_PAUSE) } else { MonotonicTime::ZERO };
        self.end_iteration(errors, next_turn)
    }

    /// Inspects the containers, and registers the running ones with the keeper.
    async fn inspect_and_hold(&mut self) -> Result<Vec<Container>, EngineError> {
        let containers = self.observer.inspect().await?;
        self.held.retain(|id, _| containers.iter().any(|container| container.id == *id && container.pid().is_some()));
        let mut failure = None;
        for container in &containers {
            let Some(process) = first_process(container) else { continue };
            let rule = self.replica.with_project(|project| project.services.stop_rule(&container.service));
            let held = Held { pid: process.pid, rule: rule.clone() };
            if self.held.get(&container.id) == Some(&held) {
                continue;
            }
            // Register every service as a one-off, so that the keeper does not stop the replica when a service exits.
            let process = FirstProcess { is_one_off: true, ..process };
            match self.keeper.hold_service(process, rule).await {
                Ok(()) => {
                    self.held.insert(container.id.clone(), held);
                }
                Err(why) => {
                    failure = Some(format!("the keeper cannot supervise its service {}: {why}", container.service));
                }
            }
        }
        let since = match self.hold {
            Hold::Complete => self.host.clock.now(),
            Hold::Failing { since, .. } => since,
        };
        self.hold = match failure {
            None => Hold::Complete,
            Some(why) => Hold::Failing { since, why },
        };
        Ok(containers)
    }

    /// Asks the engine why containers exited. The result is keyed by container ID.
    async fn query_exit_causes(&self, containers: &[Container]) -> Result<BTreeMap<String, ExitCause>, EngineError> {
        let mut causes = BTreeMap::new();
        for container in self.replica.with_project(|project| project.services.new_exits(containers)) {
            let id = container.id.clone();
            let cause = match self.engine.exit_cause(container).await? {
                // Not every engine reports its own shutdown, so attribute an exit during an outage to a shutdown.
                ExitCause::Own if self.was_engine_down => ExitCause::Shutdown,
                cause => cause,
            };
            causes.insert(id, cause);
        }
        Ok(causes)
    }

    /// Unseals the stopped adopted containers that may run again, so that the node and `docker start` can start them.
    /// They were sealed after a reboot, or when the previous replica stopped.
    async fn unseal_idle_originals(&self) {
        for id in self.replica.with_project(|project| project.services.idle_originals()) {
            // If a seal remains, the start fails, and that failure is reported.
            let _ = self.host.fence.unseal_container(&self.replica.id.workload, &id).await;
        }
    }

    /// Passes the containers to the services, and notifies the node of changes. Returns the next step and the plan, or
    /// `None` if there is no plan yet.
    fn choose_step(
        &mut self,
        containers: Vec<Container>,
        causes: &BTreeMap<String, ExitCause>,
    ) -> Option<(Step, Arc<ContainerPlan>)> {
        let replica = self.replica;
        let now = self.host.clock.now();
        self.was_engine_down = false;
        let (next, present, has_original) = replica.with_project(|project| {
            project.services.observe(now, containers, causes);
            let news = take(&mut project.services.news);
            let project_status = project.services.project_status(now);
            if news != News::default() || project_status != self.last_status {
                project.add_news(news);
            }
            self.last_status = project_status;
            let next = project.begin_step(now);
            (next, project.services.present(), project.services.has_original())
        });
        replica.change(|state| {
            state.containers = present;
            if !has_original {
                state.is_original = false;
            }
        });
        next
    }

    /// Stops containers. If an update replaces services that have connections, this call only waits for them to drain.
    async fn stop(&mut self, stops: Vec<(String, Duration)>) -> Result<(), EngineError> {
        let quiet = self.replica.with_project(|project| take(&mut project.quiet));
        if !quiet.is_empty() {
            // The next iteration chooses the step again. Do not delay it as a repeated step.
            self.last_step = None;
            for service_is_quiet in quiet.into_values() {
                service_is_quiet.await;
            }
            return Ok(());
        }
        let calls = stops.into_iter().map(|(id, grace)| self.engine.stop(id, grace)).collect();
        run_concurrently(calls).await
    }

    async fn seal(&self, container: &str) -> Result<(), EngineError> {
        let host = self.host;
        let replica = self.replica;
        let seal = || host.fence.seal_container(&replica.id.workload, container);
        if host.within(SEAL_TIMEOUT, host.retry_until_ok(seal)).await.is_none() {
            // Try once more to get the error.
            seal().await.map_err(|why| EngineError::new(EngineErrorKind::Unanswered, why))?;
        }
        replica.with_project(|project| project.services.note_sealed(container));
        Ok(())
    }

    async fn remove(&self, ids: Vec<String>) -> Result<(), EngineError> {
        let calls = ids.into_iter().map(|id| self.engine.remove(id)).collect();
        run_concurrently(calls).await
    }

    /// Creates containers in one call, so an error counts for each of their services.
    async fn create(&self, plan: Arc<ContainerPlan>, part: Part) -> Vec<LaunchError> {
        let services: Vec<String> = part.counts.keys().cloned().collect();
        let created = self.engine.create(plan, self.site.clone(), part).await;
        let Err(error) = created else { return Vec::new() };
        services.into_iter().map(|service| LaunchError { service: Some(service), error: error.clone() }).collect()
    }

    async fn rename(&self, plan: &Arc<ContainerPlan>, due: Vec<Container>) -> Result<(), EngineError> {
        for container in due {
            let id = container.id.clone();
            match self.engine.rename(Arc::clone(plan), container).await {
                Ok(()) => {}
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => {
                    self.replica.with_project(|project| project.services.note_name_taken(self.host.clock.now(), &id));
                }
            }
        }
        Ok(())
    }

    /// Starts the containers with these ids, which are among `all`.
    async fn start(&mut self, ids: Vec<String>, all: &[Container]) -> Vec<LaunchError> {
        let host = self.host;
        let replica = self.replica;
        replica.network.expect(&self.site.gate);
        let originals = replica.with_project(|project| project.services.idle_originals());
        let mut starts = JoinSet::new();
        for id in ids {
            self.observer.forget(&id);
            if originals.contains(&id) {
                replica.with_project(|project| project.pending_original_starts += 1);
            }
            let starting = self.engine.start(id.clone());
            starts.spawn(async move { (id, starting.await) });
        }
        let outcomes = tokio::select! {
            biased;
            outcomes = starts.join_all() => outcomes,
            never = self.hold_as_they_start() => match never {},
        };
        let mut errors = Vec::new();
        for (id, outcome) in outcomes {
            let is_unanswered = outcome.as_ref().is_err_and(|error| error.kind == EngineErrorKind::Unanswered);
            if originals.contains(&id) && !is_unanswered {
                replica.with_project(|project| project.pending_original_starts -= 1);
            }
            let Err(error) = outcome else {
                replica.with_project(|project| project.services.note_started(host.clock.now(), &id));
                continue;
            };
            let container = all.iter().find(|container| container.id == id);
            if let Some(container) = container
                && error.kind == EngineErrorKind::Missing
            {
                replica.with_project(|project| project.services.note_broken(host.clock.now(), container));
            }
            errors.push(LaunchError { service: container.map(|container| container.service.clone()), error });
        }
        errors
    }

    /// Registers containers with the keeper while their start calls are pending, because a response may be lost.
    async fn hold_as_they_start(&mut self) -> Infallible {
        let host = self.host;
        sleep(&*host.clock, RESPONSE_WAIT).await;
        loop {
            let changed = host.engine.changed();
            // If this fails, the next iteration registers the containers.
            let _ = self.inspect_and_hold().await;
            changed.await;
        }
    }

    /// Determines the outcome of an iteration from the errors of its step. If the engine rejects a replica before any
    /// of its containers has run, the replica stops, so that another node can try. A later rejection is only a fault of
    /// the affected service.
    fn end_iteration(&self, errors: Vec<LaunchError>, next_turn: MonotonicTime) -> Result<NextAction, EngineError> {
        let host = self.host;
        let mut outcome = Ok(NextAction::SleepUntil(next_turn));
        for LaunchError { service, error } in errors {
            if is_worth_retrying(&error) {
                outcome = Err(error);
            } else if self.has_never_run() {
                return Ok(NextAction::GiveUp(Refusal::Failed(format!("it could not be started: {error}"))));
            } else if let Some(service) = service {
                self.replica
                    .with_project(|project| project.services.note_refusal(host.clock.now(), &service, &error.message));
            }
        }
        outcome
    }

    fn has_never_run(&self) -> bool {
        self.replica.with_project(|project| project.services.has_never_run())
    }
}

/// Whether the node has made a request since the request count was `known`.
fn has_new_request(state: &State, known: u64) -> bool {
    state.project.as_ref().is_some_and(|project| project.requests != known)
}

/// Runs all calls concurrently to completion, and returns the first error.
async fn run_concurrently(calls: Vec<EngineFuture<()>>) -> Result<(), EngineError> {
    let tasks: JoinSet<Result<(), EngineError>> = calls.into_iter().collect();
    tasks.join_all().await.into_iter().collect()
}
