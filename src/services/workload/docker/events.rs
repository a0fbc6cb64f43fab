//! Subscribes to the engine's events. An event only wakes waiting tasks, which then inspect the containers for their
//! state.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    time::Duration,
};

use postroad_actors::ports::engine::{EngineError, EngineErrorKind, WakeFuture};
use tokio::{sync::watch, time::sleep};

use super::client::{Client, Request, filters};

/// The delay before resubscribing after the stream breaks. An engine restart takes a few seconds.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Events {
    client: Client,
    /// Initialized by the first waiter, so that a host without replicas does not subscribe.
    wakes: Arc<OnceLock<watch::Receiver<()>>>,
}

impl Events {
    pub(super) fn new(client: Client) -> Self {
        Self { client, wakes: Arc::default() }
    }

    pub(super) fn changed(&self) -> WakeFuture {
        let subscribe = || {
            let (wake, wakes) = watch::channel(());
            let client = self.client.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = wake.closed() => {}
                    never = follow(&client, &wake) => match never {},
                }
            });
            wakes
        };
        let mut wakes = self.wakes.get_or_init(subscribe).clone();
        wakes.mark_unchanged();
        Box::pin(async move {
            if wakes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }
}

async fn follow(client: &Client, wake: &watch::Sender<()>) -> Infallible {
    loop {
        let Err(error) = listen(client, wake).await;
        tracing::debug!(%error, "not receiving events from the container engine");
        sleep(RESUBSCRIBE_DELAY).await;
    }
}

async fn listen(client: &Client, wake: &watch::Sender<()>) -> Result<Infallible, EngineError> {
    // Without the filter, every health check of any container would produce three events.
    let filter = filters(&[
        ("type", "container"),
        ("event", "create"),
        ("event", "start"),
        ("event", "die"),
        ("event", "destroy"),
        // Podman's name for `destroy`.
        ("event", "remove"),
        ("event", "health_status"),
    ]);
    let mut events = client.stream(Request::get(format!("/events?{filter}"))).await?.patient();
    // Wake the waiters, because events may have been missed while there was no subscription.
    wake.send_replace(());
    loop {
        let next = events.chunk().await;
        wake.send_replace(());
        if next?.is_none() {
            return Err(EngineError::new(EngineErrorKind::Unanswered, "the engine closed the event stream"));
        }
    }
}
