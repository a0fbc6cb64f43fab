//! Runs the `--before-rollout` commands that the log assigned to this worker, and reports their outcomes.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::{Name, Version},
    workload::{
        before_rollout::{CommandOrder, CommandOutcome, CommandReport, CommandView},
        lease::keeper::Order,
        limits::BEFORE_ROLLOUT_TIMEOUT,
        report::OUTPUT_LINES_MAX,
        view::WorkloadView,
    },
};
use postroad_core::{collect::Collect, time::WallTime};
use postroad_runtime::locks::lock;
use tokio::sync::oneshot;

use super::{
    Workloads,
    failures::{OUTPUTS_MAX, redact_secrets},
    placement,
    replicas::{OneOffSpec, Purpose, RunningReplica},
};
use crate::{
    addresses,
    ports::{
        command::{CommandOutput, CommandRequest},
        driver::ContainerHandle,
        services::StartBlocker,
        sleep,
    },
};

/// The prefix of the command's lines in the workload's output, in the style of a service name.
const LABEL: &str = "before-rollout";

/// Longer lines are split, which bounds the memory used by a command that never writes a newline.
const LINE_BYTES_MAX: usize = 16 << 10;

/// How long to wait for remaining output after the command exits.
const LAST_OUTPUT_WAIT: Duration = Duration::from_secs(5);

/// How long the command waits for a replica that is restarting, and how often it polls.
const REPLICA_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The one-offs that must be gone before a run starts, and before its outcome is reported.
const CONFLICTING_PURPOSES: [Purpose; 2] = [Purpose::BeforeRollout, Purpose::Found];

pub(super) struct Commands {
    /// Distinguishes this worker from earlier and later workers.
    pub(super) started: WallTime,
    runs: Mutex<BTreeMap<Name, Run>>,
}

struct Run {
    id: Version,
    outcome: Arc<OnceLock<CommandOutcome>>,
    /// The command is stopped when this is dropped.
    wanted: Option<oneshot::Sender<()>>,
    /// Becomes dangling when the task that runs the command finishes.
    task: Weak<()>,
}

impl Commands {
    pub(super) fn new(started: WallTime) -> Self {
        Self { started, runs: Mutex::default() }
    }

    /// A workload whose command outcome has not been recorded in the log yet, if any.
    pub(super) fn in_progress(&self) -> Option<Name> {
        lock(&self.runs).keys().next().cloned()
    }
}

/// Splits output into lines, and keeps the last ones.
#[derive(Default)]
struct Lines {
    /// The incomplete lines of standard output and standard error.
    open: [Vec<u8>; 2],
    last: VecDeque<String>,
}

impl Lines {
    /// Returns the lines that these bytes complete.
    fn add(&mut self, is_error: bool, bytes: &[u8]) -> Vec<String> {
        let open = &mut self.open[usize::from(is_error)];
        let mut complete_lines = Vec::new();
        for byte in bytes {
            if *byte != b'\n' {
                open.push(*byte);
            }
            if *byte == b'\n' || open.len() >= LINE_BYTES_MAX {
                complete_lines.push(String::from_utf8_lossy(open).into_owned());
                open.clear();
            }
        }
        self.last.extend(complete_lines.iter().cloned());
        self.last.drain(..self.last.len().saturating_sub(OUTPUT_LINES_MAX));
        complete_lines.iter().map(|line| format!("{LABEL} | {line}")).collect()
    }

    fn close(&mut self) -> Vec<String> {
        let open: Vec<bool> =
            [false, true].into_iter().filter(|is_error| !self.open[usize::from(*is_error)].is_empty()).collect();
        open.into_iter().flat_map(|is_error| self.add(is_error, b"\n")).collect()
    }
}

impl Workloads {
    /// Starts new runs, and stops runs that are no longer wanted.
    pub(super) fn follow_commands(self: &Arc<Self>, view: &WorkloadView) {
        let mut runs = lock(&self.commands.runs);
        runs.retain(|workload, run| view.commands.get(workload).is_some_and(|command| command.id == run.id));
        for (workload, command) in &view.commands {
            let run = runs.entry(workload.clone()).or_insert_with(|| self.begin_command(workload, command));
            if command.order.is_none() {
                run.wanted = None;
            }
        }
    }

    fn begin_command(self: &Arc<Self>, workload: &Name, command: &CommandView) -> Run {
        let (wanted, unwanted) = oneshot::channel();
        let task = Arc::new(());
        let run = Run { id: command.id, outcome: Arc::default(), wanted: Some(wanted), task: Arc::downgrade(&task) };
        let order = if command.started == self.commands.started { command.order.clone() } else { None };
        if let (Some(order), Some(node)) = (order, addresses::node(&self.node.registry)) {
            let this = Arc::clone(self);
            let workload = workload.clone();
            let outcome = Arc::clone(&run.outcome);
            node.spawn(async move {
                let ended = this.run_command(&workload, order, unwanted).await;
                for keeper in this.replicas.one_offs(&workload, &[Purpose::BeforeRollout]) {
                    keeper.ended().await;
                }
                let _ = outcome.set(ended);
                drop(task);
                this.report_soon.notify_waiters();
            });
        }
        run
    }

    pub(super) fn command_reports(&self) -> BTreeMap<Name, CommandReport> {
        let mut outputs = 0;
        let runs = lock(&self.commands.runs);
        let reports = runs.iter().map(|(workload, run)| {
            if run.task.strong_count() == 0 && self.replicas.one_offs(workload, &CONFLICTING_PURPOSES).is_empty() {
                let what = "has an unknown outcome, since its node has restarted. Look at what it has done";
                run.outcome.get_or_init(|| CommandOutcome::failed(self.node.wall(), what));
            }
            let mut outcome = run.outcome.get().cloned();
            outputs += usize::from(matches!(outcome, Some(CommandOutcome::Failed(_))));
            // A report carries a limited number of failures. The rest are reported once the log has recorded the first
            // ones.
            outcome.take_if(|outcome| outputs > OUTPUTS_MAX && *outcome != CommandOutcome::Succeeded);
            (workload.clone(), CommandReport { id: run.id, outcome })
        });
        reports.collect_map()
    }

    async fn run_command(
        &self,
        workload: &Name,
        order: CommandOrder,
        unwanted: oneshot::Receiver<()>,
    ) -> CommandOutcome {
        let limit = sleep(&*self.node.clock, BEFORE_ROLLOUT_TIMEOUT);
        let mut interrupted = pin!(async {
            tokio::select! {
                biased;
                _ = unwanted => "was stopped, since it is no longer wanted".to_owned(),
                () = limit => format!("was stopped after {} min", BEFORE_ROLLOUT_TIMEOUT.as_secs() / 60),
            }
        });
        let is_aborted = Arc::new(AtomicBool::new(false));
        let starting = async {
            let wanted = self.await_turn(workload, &order, Arc::clone(&is_aborted)).await?;
            self.start_one_off(workload, wanted).await
        };
        let started = tokio::select! {
            biased;
            reason = &mut interrupted => Err(reason),
            started = starting => started.map_err(|reason| format!("could not start: {reason}")),
        };
        let (started, enclosure) = match started {
            Ok(started) => started,
            Err(what) => return CommandOutcome::failed(self.node.wall(), &what),
        };
        tracing::info!(%workload, "--before-rollout command started");
        let ending = async {
            let status = tokio::select! {
                biased;
                status = started.control.ended() => status,
                reason = &mut interrupted => {
                    enclosure.0.order(Order::Stop);
                    enclosure.0.ended().await;
                    return Err(reason);
                }
            };
            enclosure.0.order(Order::Kill);
            // Check for a stop before the exit status, because a program may exit with any status on its stop signal.
            match (enclosure.0.ended().await.failure, status) {
                (Some(reason), _) => Err(format!("was stopped: {reason}")),
                _ if is_aborted.load(Ordering::Relaxed) => Err("was stopped with the replica beside it".to_owned()),
                (None, Ok(0)) => Ok(()),
                (None, Ok(status)) => Err(format!("exited with status {status}")),
                (None, Err(reason)) => Err(format!("has an unknown outcome: {reason}")),
            }
        };
        let mut lines = Lines::default();
        let ended = {
            let mut ending = pin!(ending);
            let mut copying = pin!(self.copy(workload, started.output, &mut lines));
            tokio::select! {
                biased;
                ended = &mut ending => {
                    tokio::select! {
                        biased;
                        () = copying => {}
                        () = sleep(&*self.node.clock, LAST_OUTPUT_WAIT) => {}
                    }
                    ended
                }
                () = &mut copying => ending.await,
            }
        };
        tracing::info!(%workload, failure = ended.as_ref().err().map(String::as_str), "--before-rollout command ended");
        let Err(what) = ended else { return CommandOutcome::Succeeded };
        let output = redact_secrets(&self.node, &order.program, lines.last.make_contiguous());
        CommandOutcome::with_output(self.node.wall(), &what, output)
    }

    /// Waits until earlier runs are gone, the data may be used, and the replica that the command needs has started.
    async fn await_turn(
        &self,
        workload: &Name,
        order: &CommandOrder,
        is_aborted: Arc<AtomicBool>,
    ) -> Result<OneOffSpec, String> {
        for keeper in self.replicas.one_offs(workload, &CONFLICTING_PURPOSES) {
            keeper.ended().await;
        }
        // A problem with the host's data is not the revision's fault, so wait instead of failing.
        while self.replicas.check_and_pass(workload).await.is_err() {
            sleep(&*self.node.clock, POLL_INTERVAL).await;
        }
        // The workload may get a lease during the wait for its replica.
        let follows_lease = || order.needs_replica && self.placement(workload).is_none();
        let mut beside = None;
        if order.needs_replica {
            beside = Some(self.await_replica(workload, follows_lease()).await?);
        }
        Ok(OneOffSpec {
            purpose: Purpose::BeforeRollout,
            program: order.program.clone(),
            links: order.links.clone(),
            request: CommandRequest { words: order.words.clone(), ..CommandRequest::default() },
            beside,
            deadline: (!follows_lease()).then(|| placement::deadline(self.node.now())),
            is_aborted,
        })
    }

    /// Waits for the replica that the command needs. The services of a project may wait minutes for each other, so only
    /// the command's own timeout bounds the total wait.
    async fn await_replica(&self, workload: &Name, follows_lease: bool) -> Result<RunningReplica, String> {
        let mut seen = self.node.now();
        let mut failure = None;
        while self.node.now().duration_since(seen) < REPLICA_WAIT {
            let wanted =
                self.placement(workload).map(|placement| placement.replica).or_else(|| self.item(workload)?.replica);
            // A failed service blocks the command only if the replica is waiting for this command. If the replica runs
            // an earlier revision, the command may be the fix for that service.
            let first = wanted.filter(|wanted| wanted.awaits_command).map(|wanted| wanted.version);
            let replica = self.replicas.get(workload).filter(|replica| !replica.is_ending);
            if let Some(replica) = replica
                && (!follows_lease || self.replicas.has_deadline(workload))
            {
                let containers = replica.handle.containers().map(ContainerHandle::inspect);
                let Some(containers) = containers else { return Ok(replica) };
                let exists = containers.await.is_ok_and(|containers| !containers.is_empty());
                let is_due = exists && first.is_none_or(|version| replica.version >= version);
                // The command has the same dependencies as the main service, such as a healthy database.
                match replica.project().and_then(|project| project.project_status().blocker) {
                    Some(StartBlocker::Failed(reason)) if first.is_some() => failure = Some(reason),
                    None | Some(StartBlocker::Command | StartBlocker::Failed(_)) if is_due => return Ok(replica),
                    _ => {
                        seen = self.node.now();
                        failure = None;
                    }
                }
            }
            sleep(&*self.node.clock, POLL_INTERVAL).await;
        }
        Err(failure.unwrap_or_else(|| "the replica beside which it was to run has stopped".to_owned()))
    }

    /// Appends the command's output to the workload's output.
    async fn copy(&self, workload: &Name, mut output: CommandOutput, lines: &mut Lines) {
        while let Some(written) = output.recv().await {
            let complete_lines = match written {
                Ok(written) => lines.add(written.is_error, &written.bytes),
                Err(reason) => lines.add(true, format!("postroad: some output was lost here: {reason}\n").as_bytes()),
            };
            self.replicas.write_output(workload, complete_lines).await;
        }
        self.replicas.write_output(workload, lines.close()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stdout_and_stderr_are_split_into_lines_separately_and_the_tail_is_kept() {
        let mut lines = Lines::default();
        assert_eq!(lines.add(false, b"one\ntw"), ["before-rollout | one"]);
        assert_eq!(lines.add(true, b"error\nopen"), ["before-rollout | error"]);
        assert_eq!(lines.add(false, b"o\n"), ["before-rollout | two"]);
        assert_eq!(lines.close(), ["before-rollout | open"]);
        assert_eq!(lines.last, ["one", "error", "two", "open"]);
        assert_eq!(lines.add(false, &vec![b'x'; 30 * LINE_BYTES_MAX]).len(), 30);
        assert_eq!(lines.last.len(), OUTPUT_LINES_MAX);
    }
}
