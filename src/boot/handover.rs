//! The order in which a node's worker hands over. `docs/design/handover.md` has the reasons.

use postroad_actors::{
    ports::handover::{Deferred, Detached, Stragglers},
    start::NodeHandle,
};
use postroad_admin::{api::server::ApiServer, console::server::ConsoleServer};
use postroad_host::system::{
    handover::{orders::Orders, worker},
    logging,
};
use postroad_services::{ingress::HttpServer, media::port::MediaPort};

/// The parts of a worker that have connections to finish or to pass on.
pub(super) struct Handover<'a> {
    pub(super) node: &'a NodeHandle,
    pub(super) requests: &'a HttpServer,
    pub(super) media: &'a MediaPort,
    pub(super) api: &'a mut ApiServer,
    pub(super) console: Option<&'a ConsoleServer>,
}

impl Handover<'_> {
    /// Hands the connections over and exits the process. It returns in two cases: with the cause of a stop that has
    /// interrupted the preparation, or with `None` if the handover is deferred and this worker goes on serving.
    pub(super) async fn run(mut self, orders: &mut Orders, force: bool) -> Option<&'static str> {
        tracing::info!(force, "handing over to a new worker");
        let stop = tokio::select! {
            biased;
            cause = orders.stop() => Some(cause),
            () = self.prepare(force) => None,
        };
        if stop.is_some() {
            self.node.resume();
            self.requests.resume();
            self.media.resume();
            return stop;
        }
        let stragglers = if force { Stragglers::Reset } else { Stragglers::Defer };
        // Applications wait from here until the next worker has taken their connections.
        match self.node.detach(stragglers).await {
            Ok(detached) => {
                let Detached { kept, reset } = deposit(self.node, detached).await;
                logging::flush();
                worker::leave(kept, reset)
            }
            Err(Deferred(reason)) => {
                self.requests.resume();
                self.media.resume();
                self.api.resume();
                if let Some(console) = self.console {
                    console.resume();
                }
                worker::defer(reason);
                None
            }
        }
    }

    /// Does the slow work first, while new clients are still served. Then it pauses the servers, and new clients wait.
    async fn prepare(&mut self, force: bool) {
        let finish_requests = async {
            if !force {
                self.requests.prepare_handover().await;
            }
        };
        tokio::join!(self.node.prepare_handover(), finish_requests);
        let console = self.console;
        let pause_console = async {
            if let Some(console) = console {
                console.pause().await;
            }
        };
        tokio::join!(self.requests.pause(), self.media.pause(), self.api.pause(), pause_console);
    }
}

/// Leaves the detached connections with the supervisor. Returns their counts, with all of them as reset if that fails.
async fn deposit(node: &NodeHandle, Detached { kept, reset }: Detached) -> Detached {
    if let Err(error) = node.hand_over().await {
        tracing::error!(%error, "cannot leave the connections with the supervisor, so they are reset");
        return Detached { kept: 0, reset: kept + reset };
    }
    tracing::info!(kept, reset, "connections handed over");
    Detached { kept, reset }
}

/// Ends a node whose start has failed after its actors began to run. The connections that it has taken over from the
/// last worker go back to the supervisor, for the next one.
pub(super) async fn give_back(node: &NodeHandle) {
    if worker::is_replacement()
        && let Ok(detached) = node.detach(Stragglers::Reset).await
    {
        deposit(node, detached).await;
    } else {
        node.stop().await;
    }
}
