//! Serves a client's session from SETUP to close, and dispatches each of its requests.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use postroad_cluster::media::{balancer::Routing, table::Mode};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    client::{Backend, Client, RequestError},
    exchange::{self, ForwardedRequest},
    limits::{OVERLAP_MAX, RELOAD_GOAWAY_TIMEOUT, SETUP_TIMEOUT},
    namespaces,
    peer::Peer,
    proxy::Proxy,
    publisher,
    session::{RequestStream, Session, StreamError},
    subscription,
    wire::{GoAway, Message, Request, Writer, close, error, kind},
};

/// How long a client's relay sessions outlive the client's own session, so that a publisher's last objects are
/// delivered.
const LAST_OBJECTS_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a relay session is checked. A session without requests is closed, so that a draining relay becomes empty.
const UNUSED_AFTER: Duration = Duration::from_secs(5);

/// How long a redirected client may stay connected.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a client until its session ends.
pub(super) async fn serve(proxy: Arc<Proxy>, session: Arc<Session>) {
    let (opened, mut backends) = mpsc::channel(1);
    let client = Client::new(proxy, Peer::new(Arc::clone(&session)), opened);
    let handler_client = Arc::clone(&client);
    let requests = client
        .peer
        .serve(&client.proxy.balancer.traffic, move |request, stream| handle_request(handler_client, request, stream));
    let relays = async {
        let mut served = JoinSet::new();
        while let Some(backend) = backends.recv().await {
            while served.try_join_next().is_some() {}
            served.spawn(serve_backend(Arc::clone(&client), backend));
        }
    };
    let closed = async {
        if timeout(SETUP_TIMEOUT, client.peer.setup.wait()).await.is_err() {
            session.close(close::PROTOCOL_VIOLATION, "timed out waiting for SETUP");
        }
        session.connection.closed().await;
    };
    let ended = async {
        tokio::select! {
            biased;
            () = closed => {}
            () = goaway_on_reload(&client) => {}
        }
        // An exiting worker must close its relay sessions first, or the relays would keep its announcements.
        if !*client.proxy.is_leaving.borrow() {
            sleep(LAST_OBJECTS_TIMEOUT).await;
        }
    };
    tokio::select! {
        biased;
        () = ended => {}
        _ = async { tokio::join!(requests, relays) } => {}
    }
}

/// When this worker hands over, tells the client to reconnect to the same address and closes its session.
async fn goaway_on_reload(client: &Client) {
    let session = &client.peer.session;
    let mut is_leaving = client.proxy.is_leaving.subscribe();
    // The client holds the sender, so this cannot fail.
    let _ = is_leaving.wait_for(|is_leaving| *is_leaving).await;
    let notified = async {
        // A second GOAWAY would violate the protocol.
        if !client.is_redirected.swap(true, Relaxed) {
            // The client must repeat all requests, starting with the first.
            let message = GoAway { url: Vec::new(), timeout: RELOAD_GOAWAY_TIMEOUT }.message(session.draft, 0);
            let _ = session.send_control(&message).await;
        }
        session.connection.closed().await;
    };
    let _ = timeout(RELOAD_GOAWAY_TIMEOUT, notified).await;
    session.close(close::GOAWAY_TIMEOUT, "the balancer is reloading: reconnect");
}

/// Closes a session on drop, even if the tasks of its streams still hold references to it.
struct Closing<'a>(&'a Session);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.close(close::NO_ERROR, "");
    }
}

/// Serves a relay session until it is unused, or until the relay has left the table or its address and has had time to
/// hand over.
async fn serve_backend(client: Arc<Client>, backend: Backend) {
    let peer = &backend.peer;
    let proxy = Arc::clone(&client.proxy);
    let own_backend = backend.clone();
    let _closing = Closing(&peer.session);
    let used = async {
        sleep(UNUSED_AFTER).await;
        while peer.is_used() {
            sleep(UNUSED_AFTER).await;
        }
    };
    let listed = async {
        proxy.wait_until(|routing, _| !backend.is_listed(routing)).await;
        loop {
            sleep(OVERLAP_MAX).await;
            // Keep the session while the table has no active relay, so that a table in which every address is mistyped
            // does not interrupt streams that are still playing.
            if proxy.with_routing(|routing, now| !backend.is_listed(routing) && !routing.active(now).is_empty()) {
                return;
            }
        }
    };
    let moved = async {
        backend.follow_relay(&proxy).await;
        sleep(OVERLAP_MAX).await;
    };
    tokio::select! {
        biased;
        () = used => {}
        () = moved => {}
        () = listed => {}
        () = peer.serve(&proxy.balancer.traffic, move |request, stream| {
            publisher::serve(client, own_backend, request, stream)
        }) => {}
    }
}

async fn handle_request(client: Arc<Client>, request: Request, mut stream: RequestStream) {
    if let Err(reason) = dispatch(&client, ForwardedRequest::new(&client.peer, request), &mut stream).await {
        client.record_error(&reason);
        stream.end_with(&reason.message()).await;
    }
}

fn is_proxy(routing: &Routing) -> bool {
    routing.table().is_none_or(|table| table.mode == Mode::Proxy)
}

async fn dispatch(
    client: &Arc<Client>,
    forwarded: ForwardedRequest,
    stream: &mut RequestStream,
) -> Result<(), RequestError> {
    let request = &forwarded.request;
    let routing = client.proxy.balancer.routing();
    let placed = routing.place(client.proxy.balancer.now(), &request.namespace);
    let is_split = routing.table().is_some_and(|table| table.splits(&request.namespace));
    let is_broadcast = is_split && matches!(request.kind, kind::SUBSCRIBE_NAMESPACE | kind::PUBLISH_NAMESPACE);
    let permits = is_broadcast.then(|| client.split_requests.try_acquire()).transpose();
    let _split_permit = permits
        .map_err(|_| RequestError::new(error::EXCESSIVE_LOAD, "too many prefixes that span multiple media relays"))?;
    match request.kind {
        kind::FETCH if let Some(subscription) = request.joins() => {
            exchange::forward_joining_fetch(&forwarded, subscription, stream).await;
        }
        kind::SUBSCRIBE_NAMESPACE if placed.is_err() || (is_split && !is_proxy(&routing)) => {
            if offer_prefix(client, request, stream).await.is_ok() {
                namespaces::serve(client, forwarded, stream, true).await?;
            }
        }
        kind::SUBSCRIBE_TRACKS if is_split => {
            return Err(RequestError::new(
                error::NOT_SUPPORTED,
                "this prefix spans multiple media relays: use SUBSCRIBE_NAMESPACE",
            ));
        }
        _ if let Some(table) = routing.table()
            && !is_proxy(&routing) =>
        {
            redirect(client, request, table.relays[&placed?.relay].public_address(), stream).await;
        }
        kind::SUBSCRIBE_NAMESPACE | kind::PUBLISH_NAMESPACE => {
            placed?;
            namespaces::serve(client, forwarded, stream, false).await?;
        }
        _ => forward_track_request(client, forwarded, stream).await?,
    }
    Ok(())
}

/// Forwards a track request to its relay.
async fn forward_track_request(
    client: &Arc<Client>,
    forwarded: ForwardedRequest,
    stream: &mut RequestStream,
) -> Result<(), RequestError> {
    let relay_response = tokio::select! {
        biased;
        _ = stream.sender.stopped() => return Ok(()),
        relay_response = client.send_to_assigned_relay(&forwarded) => relay_response?,
    };
    if (forwarded.request.kind, relay_response.response.kind) == (kind::SUBSCRIBE, kind::SUBSCRIBE_OK) {
        subscription::serve(client, forwarded, relay_response, stream).await;
    } else {
        relay_response.exchange.relay(relay_response.response, stream).await;
    }
    Ok(())
}

/// Announces the requested prefix itself as a namespace, for as long as the request cannot be forwarded to a relay. If
/// `SUBSCRIBE_NAMESPACE` were rejected instead, viewers would wait forever. The announcement makes them subscribe, and
/// they then show the error or follow the redirect that they receive.
async fn offer_prefix(client: &Client, request: &Request, stream: &mut RequestStream) -> Result<(), StreamError> {
    let no_suffix = |kind| Writer::default().integer(0).message(kind);
    stream.sender.send(&Message::ok()).await?;
    stream.sender.send(&no_suffix(kind::NAMESPACE)).await?;
    tokio::select! {
        biased;
        () = stream.cancelled() => Err(StreamError::Closed),
        () = client.proxy.wait_until(|routing, now| is_proxy(routing) && routing.place(now, &request.namespace).is_ok()) => {
            stream.sender.send(&no_suffix(kind::NAMESPACE_DONE)).await
        }
    }
}

/// Redirects the client to a relay (CA-12). Some clients follow a GOAWAY and others follow the response to their
/// request, so both are sent.
async fn redirect(client: &Client, request: &Request, address: &str, stream: &mut RequestStream) {
    let session = &client.peer.session;
    let path = &client.peer.setup.wait().await.path;
    let scheme = if session.web_path().is_some() { "https" } else { "moqt" };
    let path = path.strip_prefix(b"/").unwrap_or(path);
    let url = [format!("{scheme}://{address}/").as_bytes(), path].concat();
    let response = Message::redirect(&url, &format!("this namespace is at {address}"));
    if client.is_redirected.swap(true, Relaxed) {
        return stream.end_with(&response).await;
    }
    client.proxy.balancer.traffic.redirects.fetch_add(1, Relaxed);
    let _ = session.send_control(&GoAway { url, timeout: REDIRECT_TIMEOUT }.message(session.draft, request.id)).await;
    stream.end_with(&response).await;
    sleep(REDIRECT_TIMEOUT).await;
    session.close(close::GOAWAY_TIMEOUT, &response.reason());
}
