//! The actor that runs health checks on this node's replica of a workload, with or without a lease.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    printable::shortened,
    workload::{
        check_plan::Probe,
        checker::{Checker, Effect, Event, Remedy},
        lease::Epoch,
        limits::END_BYTES_MAX,
        placement,
        report::ServiceReport,
    },
};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use tokio::sync::Semaphore;

use super::{
    Workloads,
    container_health::{self, CheckFailure},
    readiness::{self, Pass},
    replicas::RunningReplica,
};
use crate::{
    addresses,
    context::NodeContext,
    ports::{
        driver::ContainerHandle,
        services::{ProjectHandle, StartBlocker},
        sleep,
    },
};

type Me = Handle<Checker>;

/// While a container of a scaled service fails, the containers are checked again at this interval and up to this many
/// times. A container that was only slower to start then gets connections before the next regular check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECHECKS_MAX: u32 = 30;

/// Executes the checker's effects.
#[derive(Clone)]
pub(super) struct CheckerHandler {
    workloads: Arc<Workloads>,
    workload: Name,
    is_resumed: bool,
    /// Has one permit, which is held while the containers of a scaled service are being checked.
    container_checks: Arc<Semaphore>,
}

/// Converts a check result into an event. A failure does not count if the engine has not started the replica, or if the
/// node is out of file descriptors.
fn ended(node: &NodeContext, replica: &RunningReplica, result: Result<(), CheckFailure>) -> Event {
    let epoch = replica.epoch;
    let delay = replica.handle.containers().and_then(ContainerHandle::delay);
    let unanswered =
        |why: String, is_started| Event::Unanswered { epoch, reason: shortened(&why, END_BYTES_MAX), is_started };
    let is_starting = || replica.project().is_some_and(|project| project.project_status().is_main_starting);
    // While a service is manually stopped, the replica is neither restarted nor moved.
    if result.is_err()
        && let Some(project_status) = replica.project().map(ProjectHandle::project_status)
        && let Some(service) = &project_status.stopped_manually
    {
        // The service's report also says how to start it.
        let report = project_status.services.iter().find(|report| report.name == *service);
        let state = report.map_or(ServiceReport::WAS_STOPPED, |report| &report.state);
        return unanswered(format!("its service {service} {state}"), true);
    }
    if result.is_err()
        && replica.serves
        && let Some(service) = replica.project().and_then(|project| project.project_status().replaced_server)
    {
        return unanswered(format!("its service {service} is being replaced"), true);
    }
    if result.is_err() && node.settings.resources.as_ref().is_some_and(|meter| meter.is_out_of_descriptors()) {
        return unanswered(
            "it could not be checked: the node has no free file descriptors".to_owned(),
            delay.is_none(),
        );
    }
    match (result, delay) {
        (Ok(()), _) => Event::Checked { epoch, failure: None },
        (Err(_), Some(delay)) => unanswered(format!("its start is delayed: {delay}"), false),
        (Err(CheckFailure::NoResponse(why)), None) => unanswered(format!("it could not be checked: {why}"), true),
        (Err(CheckFailure::Waiting(why)), None) => Event::Waiting { epoch, reason: shortened(&why, END_BYTES_MAX) },
        (Err(CheckFailure::Failed(why)), None) if !replica.serves && is_starting() => {
            Event::Waiting { epoch, reason: shortened(&why, END_BYTES_MAX) }
        }
        (Err(CheckFailure::Failed(why)), None) => {
            Event::Checked { epoch, failure: Some(shortened(&why, END_BYTES_MAX)) }
        }
    }
}

async fn run(replica: &RunningReplica, command: Vec<String>, timeout: Duration) -> Result<(), CheckFailure> {
    if let Some(containers) = replica.handle.containers() {
        return container_health::check_command_result(&containers.exec_check(command, timeout).await?, timeout);
    }
    let checked = replica.handle.check(command, timeout).await;
    checked.map_err(|why| command_failure(why, readiness::is_serving_process(replica)))
}

/// Recognizes a check command that could not start because of the process limit (`EAGAIN`). The keeper, which may be
/// from an earlier release, reports only a sentence. If the command did run, that sentence starts with "the command".
fn command_failure(why: String, is_serving_process: bool) -> CheckFailure {
    if is_serving_process && why.ends_with("(os error 11)") && !why.starts_with("the command ") {
        return CheckFailure::NoResponse("the host has reached its process limit".to_owned());
    }
    CheckFailure::Failed(why)
}

async fn inspect(node: &NodeContext, replica: &RunningReplica, timeout: Duration) -> Result<(), CheckFailure> {
    let containers =
        replica.handle.containers().ok_or_else(|| CheckFailure::Failed("it has no containers".to_owned()))?;
    tokio::select! {
        biased;
        inspected = containers.inspect() => match replica.project() {
            Some(project) => container_health::project_health(inspected?, project.project_status().main.as_deref()),
            None => container_health::containers_health(&inspected?),
        },
        () = sleep(&*node.clock, timeout) => {
            Err(CheckFailure::NoResponse(format!("the engine did not respond within {} s", timeout.as_secs())))
        }
    }
}

/// Checks the health that the engine reports. To confirm an update, this also runs the main service's own check,
/// because the engine's result may predate the stop of the old containers.
async fn query_engine(
    node: &NodeContext,
    replica: &RunningReplica,
    timeout: Duration,
    is_confirming: bool,
) -> Result<(), CheckFailure> {
    inspect(node, replica, timeout).await?;
    if !is_confirming {
        return Ok(());
    }
    let Some(project) = replica.project() else { return Ok(()) };
    if project.repeat_own_check().await? {
        return Ok(());
    }
    let main = project.project_status().main.unwrap_or_default();
    Err(CheckFailure::Failed(format!(
        "service {main} has been failing its health check since the old containers stopped"
    )))
}

/// Checks each container of a scaled main service, and returns whether none failed. The results only select the
/// containers that get connections.
async fn check_containers(node: &NodeContext, replica: &RunningReplica, probe: &Probe, timeout: Duration) -> bool {
    let Some(project) = replica.project() else { return true };
    let mut is_healthy = true;
    for id in project.scaled_containers() {
        let has_passed = match probe {
            Probe::Http(http) => Some(readiness::passes_in(node, replica, &id, http, timeout).await),
            Probe::Command(command) => {
                let output = project.exec_in_container(&id, command.clone(), timeout).await;
                output.ok().map(|output| output.exit_code == Some(0))
            }
            // Each connection already skips the containers that refuse it or fail their own check.
            Probe::Tcp { .. } | Probe::Engine { .. } => None,
        };
        project.note_container_check(&id, has_passed);
        is_healthy &= has_passed != Some(false);
    }
    is_healthy
}

impl CheckerHandler {
    /// Creates the checker. After a handover, it resumes where the previous worker's checker left off.
    pub(super) fn begin(workloads: &Arc<Workloads>, workload: &Name) -> (Checker, Self) {
        let mut checker = Checker::default();
        if let Some(watched) = workloads.replicas.watched(workload) {
            workloads.replicas.update(workload, watched.epoch, |replica| {
                if let Some(progress) = replica.progress.take() {
                    checker = Checker::resume(*watched, progress);
                    replica.health = checker.health();
                }
            });
        }
        let is_resumed = checker.watch.is_some();
        let container_checks = Arc::new(Semaphore::new(1));
        (checker, Self { workloads: Arc::clone(workloads), workload: workload.clone(), is_resumed, container_checks })
    }

    /// The replica with this epoch, unless it is stopping. The checker learns about a stop slightly later.
    fn replica(&self, epoch: Epoch) -> Option<RunningReplica> {
        self.workloads.replicas.get(&self.workload).filter(|replica| replica.epoch == epoch && !replica.is_ending)
    }

    /// Starts checking the containers of a scaled main service, unless that is already in progress.
    fn spawn_container_checks(&self, replica: &RunningReplica, probe: &Probe, timeout: Duration, me: &Me) {
        if !replica.project().is_some_and(|project| project.is_scaled("")) {
            return;
        }
        let Ok(permit) = Arc::clone(&self.container_checks).try_acquire_owned() else { return };
        let handler = self.clone();
        let RunningReplica { epoch, version, .. } = *replica;
        let probe = probe.clone();
        me.spawn(async move {
            let node = &handler.workloads.node;
            for _ in 0..RECHECKS_MAX {
                let Some(replica) = handler.replica(epoch).filter(|replica| replica.version == version) else { break };
                if check_containers(node, &replica, &probe, timeout).await {
                    break;
                }
                sleep(&*node.clock, RECHECK_INTERVAL).await;
            }
            drop(permit);
        });
    }

    /// Runs one health check. If it fails while the replica is paused for a copy, it is repeated afterward. The second
    /// result always counts, so that frequent copies cannot hide a hung replica.
    fn check(&self, epoch: Epoch, probe: Probe, timeout: Duration, is_repeated: bool, me: &Me) {
        let Some(replica) = self.replica(epoch) else { return };
        let handler = self.clone();
        let back = me.clone();
        let same = probe.clone();
        me.spawn(async move {
            let Self { workloads, workload, .. } = handler.clone();
            let node = Arc::clone(&workloads.node);
            if is_repeated {
                workloads.replicas.thawed(&workload).await;
            }
            let began = node.now();
            let project_status = replica.project().map_or_default(ProjectHandle::project_status);
            let is_settled = project_status.may_prove;
            let report_result = |result: Result<(), CheckFailure>| {
                // The result is dropped if the main service was updated or restarted during the check, because it
                // describes the earlier run.
                if workloads.replicas.get(&workload).is_some_and(|now| now.epoch == epoch && now.run != replica.run) {
                    return;
                }
                if result.is_err() && !is_repeated && workloads.replicas.was_paused(&workload, began) {
                    return handler.check(epoch, same.clone(), timeout, true, &back);
                }
                if let Some(project) = replica.project()
                    && result.is_ok()
                {
                    project.note_passed();
                }
                workloads.replicas.note_check(&workload, &replica, is_settled, result.is_ok());
                let _ = back.send(ended(&node, &replica, result));
            };
            match project_status.blocker {
                Some(StartBlocker::Waiting(why)) => return report_result(Err(CheckFailure::Waiting(why))),
                Some(command @ StartBlocker::Command) => {
                    return report_result(Err(CheckFailure::Waiting(format!("it {}", command.into_reason()))));
                }
                Some(StartBlocker::Failed(why)) => return report_result(Err(CheckFailure::Failed(why))),
                None => handler.spawn_container_checks(&replica, &probe, timeout, &back),
            }
            // Another program on the port could pass the check instead of the replica.
            let owned = match replica.host_port {
                Some(port) => replica.handle.check_port(port).await,
                None => Ok(()),
            };
            workloads.replicas.update(&workload, epoch, |replica| replica.is_port_suspect = owned.is_err());
            if let Err(why) = owned {
                return report_result(Err(CheckFailure::Failed(why)));
            }
            let backends = workloads.replicas.backends_on_trial(&workload, &replica);
            let unserved = readiness::find_unserved(&node, &replica, backends, timeout).await;
            workloads.replicas.update(&workload, epoch, |replica| replica.unserved_address = unserved);
            let report_port = |result: Result<Pass, CheckFailure>| {
                workloads
                    .replicas
                    .update(&workload, epoch, |replica| replica.is_redirected = result == Ok(Pass::Redirect));
                report_result(result.map(drop));
            };
            let is_confirming = is_settled && replica.is_confirmation_due();
            match probe {
                Probe::Http(http) => {
                    readiness::check(&node, &replica, http.port, Some(&http), timeout, report_port).await;
                }
                Probe::Tcp { port } => readiness::check(&node, &replica, port, None, timeout, report_port).await,
                Probe::Command(command) => report_result(run(&replica, command, timeout).await),
                Probe::Engine { port } => match (query_engine(&node, &replica, timeout, is_confirming).await, port) {
                    (verdict @ Err(CheckFailure::Failed(_)), _) | (verdict, None) => report_result(verdict),
                    // A refused connection is a failure even while the engine is unresponsive.
                    (verdict, Some(port)) => {
                        let report_both = |result: Result<Pass, CheckFailure>| report_result(result.and(verdict));
                        readiness::check(&node, &replica, port, None, timeout, report_both).await;
                    }
                },
            }
        });
    }

    fn report_result(&self, epoch: Epoch, serves: bool) {
        self.workloads.replicas.update(&self.workload, epoch, |replica| replica.serves = serves);
        if let Some(placed) = addresses::placement(&self.workloads.node.registry, &self.workload) {
            let _ = placed.send(placement::Event::Checked { epoch, accepts: serves });
        }
    }

    fn fail(&self, epoch: Epoch, reason: String, remedy: Remedy, me: &Me) {
        let Some(replica) = self.replica(epoch) else { return };
        let Self { workloads, workload, .. } = self.clone();
        tracing::warn!(%workload, epoch = epoch.0, reason, "replica is unhealthy");
        me.spawn(async move {
            // Record the failure first, so that the output ends with its cause rather than with the stop.
            workloads.note_failure(&workload, &replica, reason.clone()).await;
            if remedy != Remedy::Wait {
                workloads.replicas.stop_unhealthy(&workload, &replica, &reason, remedy);
            }
        });
    }

    fn reload(&self, epoch: Epoch, order: Version, me: &Me) {
        let Some(replica) = self.replica(epoch) else { return };
        let Self { workloads, workload, .. } = self.clone();
        // A replica of an earlier revision may have no reload signal. Skipping it is fine, because its successor starts
        // after the reload order.
        let Some(signal) = replica.program.settings.reload_signal else { return };
        me.spawn(async move {
            if let Err(error) = replica.handle.reload(signal).await {
                return tracing::warn!(%workload, epoch = epoch.0, error, "failed to reload replica");
            }
            workloads.replicas.update(&workload, epoch, |replica| replica.reloaded = replica.reloaded.max(order));
            workloads.report_soon.notify_waiters();
        });
    }
}

impl EffectHandler<Checker> for CheckerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Check { epoch, probe, timeout } => self.check(epoch, probe, timeout, false, me),
            Effect::Tell { epoch, serves } => self.report_result(epoch, serves),
            Effect::Fail { epoch, reason, remedy } => self.fail(epoch, reason, remedy, me),
            Effect::Stop { epoch } => {
                if let Some(replica) = self.replica(epoch) {
                    self.workloads.replicas.stop_when_quiet(&self.workload, &replica);
                }
            }
            Effect::GiveWay { epoch, reason } => {
                if let Some(replica) = self.replica(epoch) {
                    tracing::warn!(workload = %self.workload, epoch = epoch.0, reason, "yielding to another node");
                    self.workloads.replicas.stop_unhealthy(&self.workload, &replica, &reason, Remedy::Move);
                }
            }
            Effect::Reload { epoch, order } => self.reload(epoch, order, me),
            Effect::Report { epoch, health, is_news } => {
                self.workloads.replicas.update(&self.workload, epoch, |replica| replica.health = health);
                if is_news {
                    self.workloads.report_soon.notify_waiters();
                }
            }
            Effect::TimerAfter { number, after } => me.set_timer_after(after, 0, Event::Timer { number }),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        if self.is_resumed {
            let _ = me.send(Event::Timer { number: 0 });
        }
        Some(Event::Changed { replica: self.workloads.replicas.watched(&self.workload) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_at_its_process_limit_does_not_fail_a_serving_process() {
        let limit = "Resource temporarily unavailable (os error 11)";
        for (why, is_serving_process, counts) in [
            (format!("could not start the command: {limit}"), true, false),
            (format!("could not run /bin/check: {limit}"), true, false),
            (format!("could not start the command: {limit}"), false, true),
            (format!("the command exited with status 1: {limit}"), true, true),
            ("could not run /bin/check: No such file or directory (os error 2)".to_owned(), true, true),
        ] {
            let failure = command_failure(why.clone(), is_serving_process);
            assert_eq!(matches!(failure, CheckFailure::Failed(_)), counts, "{why}");
        }
    }
}
