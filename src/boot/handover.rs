//! The steps that a node's worker takes to hand over to its successor. `docs/design/handover.md` explains their order.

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
    /// Hands over the connections and exits the process. Returns only if a stop interrupted the preparation (with the
    /// cause of the stop), or if the handover was deferred and this worker continues to serve (with `None`).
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

    /// Does the slow work while new clients are still being served. Then pauses the servers, so new clients have to
    /// wait.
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

/// Passes the detached connections to the supervisor and returns their counts. On failure, all count as reset.
async fn deposit(node: &NodeHandle, Detached { kept, reset }: Detached) -> Detached {
    if let Err(error) = node.hand_over().await {
        tracing::error!(%error, "resetting connections, because they could not be handed over to the supervisor");
        return Detached { kept: 0, reset: kept + reset };
    }
    tracing::info!(kept, reset, "connections handed over");
    Detached { kept, reset }
}

/// Shuts down a node whose startup failed after its actors were started. Connections that it took over from the
/// previous worker go back to the supervisor for the next worker.
pub(super) async fn abort_startup(node: &NodeHandle) {
    if worker::is_replacement()
        && let Ok(detached) = node.detach(Stragglers::Reset).await
    {
        deposit(node, detached).await;
    } else {
        node.stop().await;
    }
}
