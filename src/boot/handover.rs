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

/// What has connections to finish or to pass on.
pub(super) struct Handover<'a> {
    pub(super) node: &'a NodeHandle,
    pub(super) requests: &'a HttpServer,
    pub(super) media: &'a MediaPort,
    pub(super) api: &'a mut ApiServer,
    pub(super) console: Option<&'a ConsoleServer>,
}

impl Handover<'_> {
    /// Ends the process, unless the handover is deferred or a stop comes first. It returns the cause of such a stop.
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
        // Applications wait from here on.
        match self.node.detach(if force { Stragglers::Reset } else { Stragglers::Defer }).await {
            Ok(detached) => {
                let Detached { kept, reset } = deposit(self.node, detached).await;
                logging::flush();
                worker::leave(kept, reset)
            }
            Err(Deferred(reason)) => {
                self.requests.resume();
                self.media.resume();
                self.api.resume();
                self.console.into_iter().for_each(ConsoleServer::resume);
                worker::defer(reason);
                None
            }
        }
    }

    /// First what takes long while new clients are still served, then what makes them wait.
    async fn prepare(&mut self, force: bool) {
        let long_requests = async {
            if !force {
                self.requests.prepare_handover().await;
            }
        };
        tokio::join!(self.node.prepare_handover(), long_requests);
        let console = self.console;
        let pages = async {
            if let Some(console) = console {
                console.pause().await;
            }
        };
        tokio::join!(self.requests.pause(), self.media.pause(), self.api.pause(), pages);
    }
}

async fn deposit(node: &NodeHandle, Detached { kept, reset }: Detached) -> Detached {
    if let Err(error) = node.hand_over().await {
        tracing::error!(%error, "cannot leave the connections with the supervisor, so they are reset");
        return Detached { kept: 0, reset: kept + reset };
    }
    tracing::info!(kept, reset, "connections handed over");
    Detached { kept, reset }
}

/// Ends a node whose start has failed late. What it has taken over by then goes to the worker that follows.
pub(super) async fn give_back(node: &NodeHandle) {
    if worker::is_replacement()
        && let Ok(detached) = node.detach(Stragglers::Reset).await
    {
        deposit(node, detached).await;
    } else {
        node.stop().await;
    }
}
