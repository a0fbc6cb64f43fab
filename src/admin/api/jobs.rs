//! Handlers for `/api/engines` and `/api/jobs`, which let a control node run jobs on a host's container engine.
//!
//! A job can outlast any request timeout, and the same request can reach the host through several control nodes. Each
//! job therefore has an ID, runs only once, and is polled until it is done.

mod table;

use std::{sync::Arc, time::Duration};

use postroad_actors::{
    control::{secrets, status::LeaderFacts},
    ports::{
        backup::Snapshot,
        engine::{EngineError, EngineErrorKind},
    },
    workload::Workloads,
};
use postroad_api::{
    Output, endpoint,
    status::workload::backup::BackupFault,
    types::{
        EngineHost, EnginePage, ExecResult, Job, JobCall, JobRequest, Task, backups::ListedBackup, storage::StorageTask,
    },
};
use postroad_client::answer::read;
use postroad_cluster::{
    capability::ClusterInfo as _,
    command::Action,
    id::{Name, NodeId, Role},
    limits::REMOTE_ACTION_TIMEOUT,
    printable::printable,
    refusal::{Refusal, code},
    workload::{WorkloadAction, backup::BackupError, container::EngineReport, limits::EXEC_NOTE_BYTES_MAX},
};
use postroad_core::level::Level;
use postroad_host::{api::exchange, output::errors::Failure};
use postroad_trust::SecretValue;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use self::table::Work;
use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, OpenTo, Route, serve},
};

pub(super) use self::table::Jobs;

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::ENGINE_LIST.pattern, &ApiState::engine_list),
    serve(endpoint::JOB_BEGIN.pattern, &ApiState::job_start).open_to(OpenTo::ThisHost),
    serve(endpoint::JOB_FOLLOW.pattern, &ApiState::job_follow).open_to(OpenTo::ThisHost),
    serve(endpoint::JOB_HERE.pattern, &ApiState::job_here).open_to(OpenTo::ControlNodes),
];

/// How long a host holds a long poll for a running job. The response must arrive within the caller's timeout.
const LONG_POLL_MAX: Duration = Duration::from_secs(REMOTE_ACTION_TIMEOUT.as_secs() / 2);

impl ApiState {
    async fn engine_list(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        secrets::require_level_2(self.control()).await?;
        let has_asked_engines = |facts: &LeaderFacts| {
            let mut reachable = facts.reports.iter().filter(|(node, _)| facts.hears(**node));
            reachable.all(|(_, report)| report.workloads.engine != Some(EngineReport::default()))
        };
        let Some(facts) = self.facts_when(has_asked_engines).await else {
            let message = "cannot list the hosts' container engines, because the leader did not respond";
            return Err(Refusal::new(
                code::NO_LEADER,
                message,
                "Try again in a few seconds, or check the control nodes: postroad control list",
            )
            .into());
        };
        let hosts = state.nodes.iter().filter_map(|(id, record)| {
            let engine = match facts.reports.get(id).map(|report| &report.workloads) {
                Some(report) => report.engine.clone().filter(|_| report.is_host)?,
                // The node has not reported since the election, so we cannot claim that it has no engine.
                None => EngineReport::default(),
            };
            let problem = if facts.hears(*id) { engine.problem } else { Some("its node is unreachable".to_owned()) };
            let engine = EngineReport { problem, ..engine };
            let is_control = record.roles.contains(&Role::Control);
            Some(EngineHost { id: *id, node: record.name.to_string(), engine, is_control })
        });
        let relays = state.nodes.values().filter(|record| record.roles.contains(&Role::Relay)).count();
        Ok(endpoint::ENGINE_LIST.answer(&EnginePage { hosts: hosts.collect(), relays }).warn(warnings))
    }

    /// Starts a job on a host. A command in a replica is recorded in the audit log before it runs.
    async fn job_start(&self, call: &ApiRequest) -> ApiResult {
        let JobRequest { node, task } = call.read(endpoint::JOB_BEGIN)?;
        let (state, _) = self.state().await?;
        let (node, _) = node_of(&state, &node)?;
        secrets::require_level_2(self.control()).await?;
        if let Task::Storage(_) = &task {
            state.check_level(Level(3))?;
        }
        if let Task::ListBackups { .. } = &task {
            state.check_level(Level(4))?;
        }
        if let Task::Exec { workload, command, timeout_seconds, .. } = &task {
            if command.is_empty() || !(1..=Task::EXEC_SECONDS_MAX).contains(timeout_seconds) {
                let max = Task::EXEC_SECONDS_MAX;
                return Err(Failure::usage(format!("exec requires a command and a timeout between 1 and {max} s")));
            }
            self.audit_command(workload, node, command).await?;
        }
        let id = format!("{:016x}", self.context().entropy.next_u64());
        match self.forward_to_host(node, JobCall { id: id.clone(), task: Some(task) }).await {
            // The host may have started the job. The command finds out on its next poll.
            Err(failure) if failure.code == code::NODE_SILENT.as_str() => {
                Ok(endpoint::JOB_BEGIN.answer(&Job { id, is_done: false, result: Value::Null }))
            }
            result => result,
        }
    }

    /// Records a command in the audit log.
    pub(super) async fn audit_command(&self, workload: &Name, node: NodeId, command: &[String]) -> Result<(), Failure> {
        let note = WorkloadAction::Exec { name: workload.clone(), node, command: audit_line(command) };
        self.propose(Action::Capability(note.into())).await.map(drop)
    }

    /// Polls a job. The `node` query parameter selects its host.
    async fn job_follow(&self, call: &ApiRequest) -> ApiResult {
        let (node, _) = node_of(&self.consensus()?.state(), call.filters().get("node"))?;
        secrets::require_level_2(self.control()).await?;
        self.forward_to_host(node, JobCall { id: call.parameter.clone(), task: None }).await
    }

    /// Runs a task that takes less than one long poll, and returns its result.
    pub(super) async fn run_short_job<T: DeserializeOwned>(&self, node: NodeId, task: Task) -> Result<T, Failure> {
        let id = format!("{:016x}", self.context().entropy.next_u64());
        let job: Job = read(&self.forward_to_host(node, JobCall { id, task: Some(task) }).await?)?;
        if !job.is_done {
            let failure = Failure::failed("STORAGE_FAILED", "the host did not finish in time");
            return Err(failure.hint("Check the host's disks, and try again"));
        }
        read(&Output::new(job.result, ""))
    }

    async fn forward_to_host(&self, node: NodeId, call: JobCall) -> ApiResult {
        let (status, body) =
            self.service()?.act_with_body(node, "/api/job".to_owned(), json!(call).to_string().into()).await?;
        exchange::parse(status, &body)
    }

    async fn job_here(&self, call: &ApiRequest) -> ApiResult {
        let JobCall { id, task } = call.read(endpoint::JOB_HERE)?;
        if let Some(task) = task {
            let limit = task.time_limit();
            let work = self.prepare_work(task)?;
            let counted = self.node.components().workload.count_job();
            let work = async move {
                let _counted = counted;
                work.await
            };
            self.jobs.begin(&id, limit, Box::pin(work))?;
        }
        let result = self.jobs.result(&id, LONG_POLL_MAX).await?;
        Ok(endpoint::JOB_HERE.answer(&Job { id, is_done: result.is_some(), result: result.unwrap_or_default() }))
    }

    fn prepare_work(&self, task: Task) -> Result<Work, Failure> {
        let workloads = &self.node.components().workload;
        let engine = workloads.engine().ok_or_else(no_engine);
        Ok(match task {
            Task::Describe(query) => engine_work(engine?.describe(query)),
            Task::ListRunning => engine_work(engine?.list_running()),
            Task::AwaitRemoval { workload } => {
                engine_work(engine?.projects().ok_or_else(no_engine)?.await_removal(workload))
            }
            Task::FindOutdated { networks, volumes } => {
                engine_work(engine?.projects().ok_or_else(no_engine)?.find_outdated(networks, volumes))
            }
            Task::FindImage { reference } => {
                let finding = engine?.find_image(reference);
                Box::pin(async move {
                    finding.await.map(|found| json!(found)).map_err(|error| match error.kind {
                        // The image name is invalid. The engine itself is fine.
                        EngineErrorKind::Refused => not_pinned(error),
                        _ => engine_failed(error),
                    })
                })
            }
            Task::Storage(StorageTask::Measure(wanted)) => {
                let no_host = || {
                    Failure::failed("STORAGE_FAILED", "it does not accept workloads")
                        .hint("Set run under [workload] in its postroad.toml, and restart the node")
                };
                let measuring = workloads.data_host().ok_or_else(no_host)?.measure(wanted);
                let failed = |why| storage_failed(EngineError::refused(why));
                Box::pin(async move { measuring.await.map(|measured| json!(measured)).map_err(failed) })
            }
            Task::Storage(StorageTask::Journals { paths }) => {
                let finding = workloads.data_host().map(|host| host.journals(paths));
                Box::pin(async move {
                    let Some(finding) = finding else { return Ok(json!([])) };
                    finding.await.map(|found| json!(found)).map_err(|why| storage_failed(EngineError::refused(why)))
                })
            }
            Task::Storage(task) => {
                let is_pull = matches!(task, StorageTask::Pull { .. } | StorageTask::PinFromRegistry { .. });
                let failed = if is_pull { not_pinned } else { storage_failed };
                let working = engine?.storage(task);
                Box::pin(async move { working.await.map_err(failed) })
            }
            Task::ListBackups { workload } => Box::pin(list_backups(Arc::clone(workloads), workload)),
            Task::ListClusterBackups => {
                let state = self.consensus()?.state();
                let workloads = Arc::clone(workloads);
                Box::pin(async move { describe_snapshots(workloads.cluster_snapshots(&state).await) })
            }
            Task::ExportProject { workload } => {
                let exporting =
                    workloads.export_project(&workload).map_err(|why| storage_failed(EngineError::refused(why)))?;
                Box::pin(async move { exporting.await.map(|path| json!(path)).map_err(storage_failed) })
            }
            Task::Pin { reference, id } => {
                let pinning = engine?.pin(reference, id);
                Box::pin(async move { pinning.await.map(|image| json!(image)).map_err(not_pinned) })
            }
            Task::Exec { workload, service, command, timeout_seconds } => {
                let running = workloads.exec(&workload, service, command, Duration::from_secs(timeout_seconds.into()));
                Box::pin(async move {
                    let output = running.await.map_err(|error| {
                        Failure::failed("EXEC_FAILED", error.message)
                            .hint(format!("List its replicas: postroad workload show {workload}"))
                    })?;
                    let encoded = |text: String| SecretValue::new(text.into_bytes()).to_base64();
                    Ok(json!(ExecResult {
                        exit_code: output.exit_code,
                        stdout_base64: encoded(output.stdout),
                        stderr_base64: encoded(output.stderr),
                        is_cut: output.is_cut,
                    }))
                })
            }
        })
    }
}

async fn list_backups(workloads: Arc<Workloads>, workload: Name) -> Result<Value, Failure> {
    describe_snapshots(workloads.backup_snapshots(&workload).await)
}

fn describe_snapshots(snapshots: Result<Vec<Snapshot>, BackupError>) -> Result<Value, Failure> {
    let snapshots = snapshots.map_err(|error| {
        let hint = "Check the backups: postroad backups list";
        let failure = Failure::from(Refusal::new(code::BACKUP_REPOSITORY, error.reason, hint));
        failure.details(json!({ "cause": BackupFault::from(error.cause) }))
    })?;
    let mut listed = Vec::new();
    for Snapshot { id, taken, bytes, files, is_foreign, cluster, .. } in snapshots {
        let cluster = cluster.as_ref().map(ToString::to_string);
        listed.push(ListedBackup { snapshot: id, taken, bytes, files, is_foreign, cluster });
    }
    Ok(json!(listed))
}

fn engine_work<T: Serialize>(call: impl Future<Output = Result<T, EngineError>> + Send + 'static) -> Work {
    Box::pin(async move { call.await.map(|result| json!(result)).map_err(engine_failed) })
}

pub(super) fn no_engine() -> Failure {
    Failure::refused("NO_ENGINE", "it has no container engine configured")
        .hint("Set engine under [workload] in its postroad.toml, and restart the node")
}

fn engine_failed(error: EngineError) -> Failure {
    Failure::failed("ENGINE_FAILED", error.message).hint("Check the engine on that host: docker info")
}

fn storage_failed(error: EngineError) -> Failure {
    Failure::failed("STORAGE_FAILED", error.message).hint("Check that path or volume on the node, and its disk")
}

fn not_pinned(error: EngineError) -> Failure {
    Failure::failed("IMAGE_NOT_PINNED", error.message)
        .hint("Check the image's name, or build or pull it on one of the workload's hosts")
}

/// Formats a command as one audit log line, with a marker if it was truncated.
fn audit_line(command: &[String]) -> String {
    const TRUNCATION_MARK: &str = " [cut]";
    let is_plain = |word: &str| !word.is_empty() && !word.contains([' ', '"', '\\']) && printable(word) == word;
    let words = command.iter().map(|word| if is_plain(word) { word.clone() } else { format!("{word:?}") });
    let line = words.collect::<Vec<_>>().join(" ");
    if line.len() <= EXEC_NOTE_BYTES_MAX {
        return line;
    }
    format!("{}{TRUNCATION_MARK}", &line[..line.floor_char_boundary(EXEC_NOTE_BYTES_MAX - TRUNCATION_MARK.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_line_quotes_arguments_and_is_truncated() {
        let line = |words: &[&str]| audit_line(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
        assert_eq!(line(&["sh", "-c", "echo a\necho \u{1b}b", ""]), r#"sh -c "echo a\necho \u{1b}b" """#);
        let long = line(&["echo", &"ü".repeat(500)]);
        assert!(long.len() <= EXEC_NOTE_BYTES_MAX && long.ends_with("ü [cut]"), "{long}");
    }
}
