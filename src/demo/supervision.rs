//! Demo step: the actor that listens for the link fails, and its supervisor restarts it.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};

use postroad_api::{compat::tolerant, endpoint};
use postroad_client::Client;
use postroad_host::{
    config::{self, Sources},
    output::{errors::Failure, progress::ProgressOutput},
};
use postroad_runtime::inspect::ActorView;
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

use super::{
    deadline::Deadline,
    fleet::Fleet,
    report::milliseconds,
    setup::{CONSUMER, LINK},
    story, target,
    timeouts::WAIT_TIMEOUT,
    traffic::{self, Traffic},
};

/// Makes the actor fail, and waits until it has restarted and works again. `listener` is the link's target. Returns the
/// results as JSON.
///
/// # Errors
/// Fails if a request fails or the actor does not recover.
pub(super) async fn show(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    listener: &Arc<TcpListener>,
) -> Result<Value, Failure> {
    let status =
        fleet.wait_until(CONSUMER, "the link is listed", WAIT_TIMEOUT, |seen| seen.link_id(LINK).is_some()).await?;
    let path = format!("node/links/link-{}", status.link_id(LINK).unwrap_or_default());
    let before = inspect_actor(fleet, &path).await?;
    story::note(progress, "every node is a supervision tree of actors, each with its own mailbox and state");

    let began = Instant::now();
    make_fail(fleet, &path).await?;
    story::note(progress, &format!("the actor {path} listens for the link on {CONSUMER}"));
    story::injected_failure(
        progress,
        "the actor is forced to fail, using the same request as a restart from the console",
    );
    let deadline = Deadline::new("the supervisor has restarted the actor", CONSUMER);
    let after = loop {
        let actor = inspect_actor(fleet, &path).await?;
        if actor.restarts > before.restarts && actor.handled > before.handled {
            break actor;
        }
        deadline.pause(fleet).await?;
    };
    wait_for_link(fleet, listener).await?;
    let took = began.elapsed();

    let supervisor = after.supervisor.unwrap_or_default();
    let restarts = after.restarts;
    story::observed(
        progress,
        &format!(
            "its supervisor {supervisor} restarted it (restarts: {restarts}), and the link accepts connections again"
        ),
    );
    Ok(json!({
        "node": CONSUMER,
        "path": path,
        "supervisor": supervisor,
        "restarts": restarts,
        "took_ms": milliseconds(took),
    }))
}

async fn inspect_actor(fleet: &Fleet, path: &str) -> Result<ActorView, Failure> {
    let page = fleet.step(CONSUMER, &["actor", path], None)?.run().await?;
    tolerant::known(&page["actor"]).map_err(|error| {
        Failure::failed("DEMO_STATUS_UNKNOWN", format!("the actor {path} has an unknown format: {error}"))
    })
}

/// Makes the actor fail by sending the same API request as the console, because no command does this.
async fn make_fail(fleet: &mut Fleet, path: &str) -> Result<(), Failure> {
    let sources = Sources { file: Some(fleet.member(CONSUMER)?.config.clone()), ..Sources::default() };
    let socket = config::load(&sources)?.config.api.socket;
    let client = Client::new(socket, String::new());
    if let Err(failure) = client.fetch(&endpoint::RESTART.request(path)).await {
        let message = format!("could not make the actor {path} fail: {} ({})", failure.message, failure.code);
        return Err(fleet.with_log(Failure::failed("DEMO_STEP_FAILED", message), CONSUMER));
    }
    Ok(())
}

/// Waits until a new connection through the link gets a reply.
async fn wait_for_link(fleet: &mut Fleet, listener: &Arc<TcpListener>) -> Result<(), Failure> {
    let mut serving = JoinSet::new();
    serving.spawn(target::serve(Arc::clone(listener), Traffic::new(0, 0)));
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, fleet.link_port));
    let deadline = Deadline::new("the link accepts connections again", CONSUMER);
    while traffic::probe(address, WAIT_TIMEOUT).await.is_err() {
        deadline.pause(fleet).await?;
    }
    serving.shutdown().await;
    Ok(())
}
