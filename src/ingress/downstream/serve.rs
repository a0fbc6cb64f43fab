//! Serves one client connection: first TLS, then HTTP/1.1 or HTTP/2.
//!
//! Most connections are idle most of the time, so every large future is boxed to keep the task of an idle connection
//! small.

mod http1;
mod http2;

use std::{
    io::{self, ErrorKind},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use hyper::StatusCode;
use postroad_host::system::{
    certificate::TlsAcceptor,
    net::{keep_alive, receive::TcpConnection},
};
use postroad_runtime::locks::lock;
use socket2::SockRef;
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_io_timeout::TimeoutStream;

use super::{
    body::LINGER, client::Client, client_stream::ClientStream, connection_slot::FIRST_REQUEST_GRACE, drain::Stage,
    slots::Listed,
};
use crate::proxy::Proxy;

/// The maximum number of response bytes that are buffered for a slow client.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// How many unsent bytes the kernel buffers for such a client. It would otherwise keep megabytes.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The TLS handshake timeout, which allows a few round trips on a slow network.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a drain keeps an idle HTTP/1.1 connection open. A request that races with the close is lost, and the client
/// cannot tell whether it was processed (RFC 9112, 9.5). A busy client sends its next request sooner than this, and the
/// response tells it to close.
const IDLE_GRACE: Duration = Duration::from_millis(250);

const NEEDS_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n\r\n\
                           400 Bad Request: this port needs https://\n";

/// Returns when the connection has ended or was upgraded. It stays listed until then.
pub(crate) async fn serve(
    tcp: TcpStream,
    client: Arc<Client>,
    _listed: Option<Listed>,
    tls: Option<TlsAcceptor>,
    proxy: Arc<Proxy>,
) {
    let Some(stream) = Box::pin(open(tcp, &client, tls)).await else {
        return;
    };
    let stream = if stream.is_http2() { Some(stream) } else { http1::serve(stream, &client, &proxy).await };
    if let Some(stream) = stream {
        Box::pin(http2::serve(stream, &client, &proxy)).await;
    }
}

async fn open(tcp: TcpStream, client: &Arc<Client>, tls: Option<TlsAcceptor>) -> Option<ClientStream> {
    // An error means that the client is gone.
    let _ = tcp.set_nodelay(true);
    let _ = keep_alive(&SockRef::from(&tcp));
    let _ = SockRef::from(&tcp).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let mut tcp = TimeoutStream::new(TcpConnection::new(tcp));
    tcp.set_write_timeout(Some(client.policy.limits.client_timeout));
    let tcp = Box::pin(tcp);
    let Some(tls) = tls else {
        return Some(ClientStream::new(tcp, client, false));
    };
    // Box the handshake because its state is large and plain HTTP clients do not need it.
    let accepting = Box::pin(timeout(HANDSHAKE_TIMEOUT, handshake(tcp, client, tls)));
    let accepted = tokio::select! {
        biased;
        accepted = accepting => accepted,
        () = drained(client) => return None,
    };
    match accepted {
        Ok(Ok(stream)) => return stream,
        // Health checks and port scans just connect and disconnect, which produces a different error kind.
        Ok(Err(error)) if client.policy.logs && error.kind() == ErrorKind::InvalidData => {
            tracing::info!(client = %client.address, %error, "TLS handshake failed");
        }
        Ok(Err(error)) => tracing::debug!(client = %client.address, %error, "TLS handshake failed"),
        Err(_) => tracing::debug!(client = %client.address, "TLS handshake timed out"),
    }
    None
}

/// Performs the TLS handshake. Returns `None` if the client sent plain HTTP.
async fn handshake(
    tcp: Pin<Box<TimeoutStream<TcpConnection>>>,
    client: &Arc<Client>,
    tls: TlsAcceptor,
) -> io::Result<Option<ClientStream>> {
    let mut first = [0];
    TimeoutStream::get_ref(&*tcp).peek(&mut first).await?;
    // An HTTP method starts with an uppercase letter, and a TLS record never does.
    if first[0].is_ascii_uppercase() {
        log_refusal(client, StatusCode::BAD_REQUEST, "plain HTTP request sent to http.listen_tls");
        close(ClientStream::new(tcp, client, false), client, Some(NEEDS_TLS)).await;
        return Ok(None);
    }
    let stream = tls.accept(tcp).await?;
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    if let Some(name) = stream.get_ref().1.server_name()
        && is_http2
    {
        client.server_name.get_or_init(|| name.trim_end_matches('.').into());
    }
    Ok(Some(ClientStream::new(Box::pin(stream), client, is_http2)))
}

/// Completes when a drain no longer waits for the first request, or for the next one over HTTP/1.1. Also completes if
/// the connection has to make way for a new client.
async fn drained(client: &Client) {
    tokio::select! {
        biased;
        () = client.place.evicted() => return,
        () = client.member.wait_for_stage(Stage::Draining) => {}
    }
    sleep(if client.activity.steps() > 0 { IDLE_GRACE } else { FIRST_REQUEST_GRACE }).await;
}

/// Logs a request whose head could not be read.
fn log_refusal(client: &Client, status: StatusCode, reason: &str) {
    if client.policy.logs {
        tracing::info!(client = %client.address, status = status.as_u16(), reason, "HTTP request");
    }
}

/// Closes an HTTP/1.1 connection. `refusal` is set if the client may still be sending a request, and holds the
/// unwritten rest of the response.
async fn close(mut stream: ClientStream, client: &Client, refusal: Option<&'static [u8]>) {
    lock(&client.heads).end();
    let closing = async {
        // An error means that the client is gone.
        let _ = stream.write_all(refusal.unwrap_or_default()).await;
        let _ = stream.shutdown().await;
        while refusal.is_some() && stream.receive().await {
            stream.input.clear();
        }
    };
    tokio::select! {
        biased;
        _ = timeout(LINGER, closing) => {}
        () = client.member.wait_for_stage(Stage::ClosingStreams) => {}
    }
}
