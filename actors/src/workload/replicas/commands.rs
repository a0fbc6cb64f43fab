//! Operator access to the replicas on this node: running commands in them and reading their output.

use std::{future::ready, sync::Arc, time::Duration};

use postroad_cluster::id::Name;

use super::Replicas;
use crate::ports::{
    command::{CommandFuture, CommandRequest, StartedCommand},
    engine::{EngineError, EngineFuture, ExecOutput, KeptOutput},
    replica::{OutputPlace, TimedOutputFuture},
    sleep,
};

impl Replicas {
    /// Starts a command in the serving replica, or else in the newest replica.
    pub(in crate::workload) fn start_command(
        &self,
        workload: &Name,
        request: CommandRequest,
    ) -> CommandFuture<StartedCommand> {
        match self.shown(workload) {
            Some(replica) => replica.handle.start_command(request),
            None => Box::pin(ready(Err(format!("no replica of {workload} is running on this node")))),
        }
    }

    /// Runs a command in the same replica without input, and returns the start of its output.
    pub(in crate::workload) fn exec(
        &self,
        workload: &Name,
        service: Option<String>,
        words: Vec<String>,
        timeout: Duration,
    ) -> EngineFuture<ExecOutput> {
        let replica = self.shown(workload);
        if let Some(containers) = replica.as_ref().and_then(|replica| replica.handle.containers()) {
            return containers.exec(service, words, timeout);
        }
        let starting = self.start_command(workload, CommandRequest { service, words, ..CommandRequest::default() });
        let node = Arc::clone(&self.node);
        let running = async move {
            let StartedCommand { mut output, control, .. } = starting.await?;
            let mut kept = KeptOutput::default();
            let run_to_exit = async {
                while let Some(part) = output.recv().await {
                    let part = part?;
                    kept.add(part.is_error, &part.bytes);
                }
                control.ended().await
            };
            let exit_code = tokio::select! {
                biased;
                () = sleep(&*node.clock, timeout) => control.kill().await.map(|()| None)?,
                status = run_to_exit => Some(status?),
            };
            Ok::<_, String>(kept.with(exit_code))
        };
        Box::pin(async move { running.await.map_err(EngineError::refused) })
    }

    pub(in crate::workload) fn timed_output(&self, workload: &Name, place: OutputPlace) -> TimedOutputFuture {
        match &self.runner {
            Some(runner) => runner.timed_output(workload, place),
            None => Box::pin(ready(Ok(None))),
        }
    }
}
