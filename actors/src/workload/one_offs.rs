//! Starts one-off commands: for `workload run`, and before a rollout.

use std::sync::Arc;

use postroad_cluster::{
    id::Name,
    workload::{lease::keeper::Order, limits::OUTLIVES_INTERVAL},
};

use super::{
    Workloads, placement,
    replicas::{OneOffSpec, Purpose},
};
use crate::{
    addresses,
    ports::{
        command::{CommandControl, CommandFuture, CommandRequest, StartedCommand, TerminalSize},
        replica::ReplicaHandle,
        sleep,
    },
};

/// A guard for a one-off's keeper. Dropping it kills any remaining processes.
pub(super) struct Enclosure(pub(super) Arc<dyn ReplicaHandle>);

impl Drop for Enclosure {
    fn drop(&mut self) {
        self.0.order(Order::Kill);
    }
}

/// A command whose one-off is killed when the command exits.
struct Enclosed {
    command: Arc<dyn CommandControl>,
    enclosure: Arc<Enclosure>,
}

impl CommandControl for Enclosed {
    fn resize(&self, size: TerminalSize) -> CommandFuture<()> {
        self.command.resize(size)
    }

    fn hang_up(&self) -> CommandFuture<()> {
        self.command.hang_up()
    }

    fn kill(&self) -> CommandFuture<()> {
        let enclosure = Arc::clone(&self.enclosure);
        Box::pin(async move {
            enclosure.0.order(Order::Kill);
            Ok(())
        })
    }

    fn ended(&self) -> CommandFuture<i32> {
        let ended = self.command.ended();
        let enclosure = Arc::clone(&self.enclosure);
        Box::pin(async move {
            let status = ended.await;
            enclosure.0.order(Order::Kill);
            status
        })
    }
}

impl Workloads {
    /// Runs a command in a new process or container, with the revision that this node runs. It is killed when the
    /// future or the command's control is dropped.
    #[doc(hidden)]
    pub fn run_one_off(self: &Arc<Self>, workload: &Name, request: CommandRequest) -> CommandFuture<StartedCommand> {
        let this = Arc::clone(self);
        let workload = workload.clone();
        Box::pin(async move {
            let absent = || format!("no replica of {workload} is running on this node");
            let placed = this.placement(&workload).filter(|view| view.is_wanted).map(|view| view.replica);
            let deadline = placed.is_some().then(|| placement::deadline(this.node.now()));
            let view = placed.or_else(|| this.item(&workload)?.replica).ok_or_else(absent)?;
            let mut beside = None;
            if deadline.is_none() || view.program.workload_kind().has_services() {
                beside = Some(this.replicas.get(&workload).ok_or_else(absent)?);
            }
            let purpose = Purpose::Run;
            let program = view.program;
            let links = view.links;
            let wanted = OneOffSpec { purpose, program, links, request, beside, deadline, is_aborted: Arc::default() };
            let (started, enclosure) = this.start_one_off(&workload, wanted).await?;
            let control = Arc::new(Enclosed { command: started.control, enclosure: Arc::new(enclosure) });
            Ok(StartedCommand { input: started.input, output: started.output, control })
        })
    }

    pub(super) async fn start_one_off(
        &self,
        workload: &Name,
        wanted: OneOffSpec,
    ) -> Result<(StartedCommand, Enclosure), String> {
        if wanted.request.words.is_empty() {
            return Err("no command was specified".to_owned());
        }
        let has_own_deadline = wanted.beside.is_none();
        let opened = self.replicas.open_one_off(workload, wanted).await?;
        let enclosure = Enclosure(opened.keeper);
        if has_own_deadline {
            self.prolong(Arc::clone(&enclosure.0));
        }
        let started = tokio::select! {
            biased;
            end = enclosure.0.ended() => return Err(end.failure.unwrap_or_else(|| "it was stopped".to_owned())),
            started = opened.start => started?,
        };
        Ok((started, enclosure))
    }

    /// Periodically extends the deadline of a one-off that is not bound to a replica, until the one-off has ended.
    fn prolong(&self, keeper: Arc<dyn ReplicaHandle>) {
        let Some(actor) = addresses::node(&self.node.registry) else { return };
        let node = Arc::clone(&self.node);
        actor.spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    _ = keeper.ended() => return,
                    () = sleep(&*node.clock, OUTLIVES_INTERVAL) => {}
                }
                keeper.order(Order::Extend(placement::deadline(node.now())));
            }
        });
    }
}
