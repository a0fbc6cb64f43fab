//! Checks that this host has what its process workloads need to start: the program, its user, its paths, its
//! secrets and its health command. Otherwise only a failover would reveal that a spare cannot take over. The preparer
//! does the same for containers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    printable::shortened,
    workload::{check_plan::Probe, limits::DATA_REASON_BYTES_MAX, record::ProgramSpec},
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use tokio::sync::Notify;

use super::{replicas::Replicas, secrets};
use crate::context::NodeContext;

/// The minimum time between two rounds. A round looks up a user and a few paths for each workload.
const INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct StartChecks {
    node: Arc<NodeContext>,
    replicas: Arc<Replicas>,
    report_soon: Arc<Notify>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    obstacles: BTreeMap<Name, String>,
    /// This is `NEVER` during a round, so that a hung disk blocks at most one thread.
    next_round: MonotonicTime,
}

/// Returns why this host could not start the workload's program, or could not run its health command.
pub(super) async fn find_obstacle(
    node: &NodeContext,
    replicas: &Replicas,
    workload: &Name,
    program: ProgramSpec,
) -> Option<String> {
    let reason = if let Err(error) = secrets::check(node, &program) {
        error.to_string()
    } else if let Some(reason) = replicas.find_obstacle(program.clone()).await {
        reason
    } else {
        let command = health_command(node, workload)?;
        let reason = replicas.find_obstacle(ProgramSpec { command, ..program }).await?;
        format!("its health command could not run: {reason}")
    };
    Some(shortened(&reason, DATA_REASON_BYTES_MAX))
}

fn health_command(node: &NodeContext, workload: &Name) -> Option<Vec<String>> {
    let accepted = node.snapshot()?;
    let (_, replica) = accepted.content.workloads.replicas().find(|(name, _)| *name == workload)?;
    let Probe::Command(command) = &replica.check.as_ref()?.probe else { return None };
    Some(command.clone())
}

impl StartChecks {
    pub(super) fn new(node: Arc<NodeContext>, replicas: Arc<Replicas>, report_soon: Arc<Notify>) -> Self {
        Self { node, replicas, report_soon, state: Arc::default() }
    }

    /// Returns the result of the last round of checks, and starts the next round if it is due.
    pub(super) fn obstacles(&self) -> BTreeMap<Name, String> {
        let mut state = lock(&self.state);
        if self.node.now() >= state.next_round {
            let programs = self.idle_programs();
            if programs.is_empty() {
                state.obstacles.clear();
            } else {
                state.next_round = MonotonicTime::NEVER;
                self.spawn_round(programs);
            }
        }
        state.obstacles.clone()
    }

    /// The processes that this host may have to start. A workload with data is checked by its standby's custodian.
    fn idle_programs(&self) -> Vec<(Name, ProgramSpec)> {
        let mut programs = Vec::new();
        let Some(accepted) = self.node.snapshot() else { return programs };
        let view = &accepted.content.workloads;
        let running = self.replicas.running();
        for (name, replica) in view.replicas() {
            let is_process = !replica.program.workload_kind().needs_engine();
            // A node no longer gets the secrets of a replica that it was told to remove.
            let placement = view.placements.get(name);
            let may_start = placement.is_none_or(|placement| placement.is_wanted || placement.spare.is_some());
            if is_process && may_start && !running.contains(name) && !view.data.contains_key(name) {
                programs.push((name.clone(), replica.program.clone()));
            }
        }
        programs
    }

    fn spawn_round(&self, programs: Vec<(Name, ProgramSpec)>) {
        let node = Arc::clone(&self.node);
        let replicas = Arc::clone(&self.replicas);
        let state = Arc::clone(&self.state);
        let report_soon = Arc::clone(&self.report_soon);
        self.node.io_runtime.spawn(async move {
            let mut obstacles = BTreeMap::new();
            for (name, program) in programs {
                if let Some(reason) = find_obstacle(&node, &replicas, &name, program).await {
                    obstacles.insert(name, reason);
                }
            }
            let mut state = lock(&state);
            if state.obstacles != obstacles {
                report_soon.notify_waiters();
            }
            *state = State { obstacles, next_round: node.now().saturating_add(INTERVAL) };
        });
    }
}
