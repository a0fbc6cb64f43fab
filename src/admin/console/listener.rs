//! The console's listener, and the verification of tokens. Remote clients connect over TLS with the operator's
//! certificate.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    extract::connect_info::Connected,
    serve::{IncomingStream, Listener},
};
use postroad_host::{output::errors::Failure, system::certificate::TlsAcceptor};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    actions::{ActionFiles, Identity},
    gate::AcceptGate,
};

/// The TLS handshake timeout. It allows a few round trips over a slow connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of concurrent handshakes. Further connections wait in the listen backlog.
const HANDSHAKES_MAX: usize = 64;

/// The delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// How long the response to a wrong token is delayed, to slow down guessing.
const WRONG_TOKEN_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of delayed responses to wrong tokens. Further wrong tokens are rejected immediately.
const WRONG_TOKENS_MAX: usize = 16;

/// A connection, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

type Accepted = (Box<dyn Stream>, SocketAddr);

/// The remote address of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer(pub(super) SocketAddr);

impl Connected<IncomingStream<'_, TlsListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, TlsListener>) -> Self {
        Self(*stream.remote_addr())
    }
}

/// The listening socket.
pub(super) struct TlsListener {
    listener: TcpListener,
    gate: Arc<AcceptGate>,
    tls: Option<TlsAcceptor>,
    handshakes: Arc<Semaphore>,
    done: mpsc::Receiver<Accepted>,
    ready: mpsc::Sender<Accepted>,
}

impl TlsListener {
    pub(super) fn new(listener: TcpListener, gate: Arc<AcceptGate>, tls: Option<TlsAcceptor>) -> Self {
        let (ready, done) = mpsc::channel(HANDSHAKES_MAX);
        Self { listener, gate, tls, handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)), done, ready }
    }

    /// Runs a TLS handshake in its own task, so that a slow handshake does not delay others.
    fn spawn_handshake(&self, acceptor: TlsAcceptor, tcp: TcpStream, from: SocketAddr, permit: OwnedSemaphorePermit) {
        let ready = self.ready.clone();
        tokio::spawn(async move {
            let _permit = permit;
            match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await {
                // The listener may have been closed in the meantime.
                Ok(Ok(stream)) => drop(ready.send((Box::new(stream), from)).await),
                Ok(Err(error)) => tracing::debug!(%from, %error, "TLS handshake failed"),
                Err(_) => tracing::debug!(%from, "TLS handshake timed out"),
            }
        });
    }
}

impl Listener for TlsListener {
    type Io = Box<dyn Stream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> Accepted {
        loop {
            let permit = tokio::select! {
                biased;
                Some(arrived) = self.done.recv() => return arrived,
                Ok(permit) = Arc::clone(&self.handshakes).acquire_owned() => permit,
            };
            let accepted = tokio::select! {
                biased;
                Some(arrived) = self.done.recv() => return arrived,
                accepted = self.gate.accept(&self.listener) => accepted,
            };
            match (accepted, self.tls.clone()) {
                (Ok((tcp, from)), None) => return (Box::new(tcp), from),
                (Ok((tcp, from)), Some(acceptor)) => self.spawn_handshake(acceptor, tcp, from, permit),
                (Err(error), _) => {
                    tracing::warn!(%error, "the console cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Authenticates requests.
#[derive(Clone, Debug)]
pub(super) struct Authenticator {
    actions: ActionFiles,
    wrong: Arc<Semaphore>,
}

impl Authenticator {
    pub(super) fn new(actions: ActionFiles) -> Self {
        Self { actions, wrong: Arc::new(Semaphore::new(WRONG_TOKENS_MAX)) }
    }

    /// Returns the holder of a token or session key, or `None` if it is not valid. The files are read for every call, so
    /// that a revocation takes effect immediately.
    pub(super) async fn identify(&self, secret: &str) -> Result<Option<Identity>, Failure> {
        let actions = self.actions.clone();
        let secret = secret.to_owned();
        let found = spawn_blocking(move || actions.identify(&secret)).await;
        found.map_err(|_| Failure::failed("NO_RUNTIME", "the request was interrupted"))?
    }

    /// Delays the response to a wrong token.
    pub(super) async fn wait(&self) -> Result<(), Failure> {
        let Ok(_permit) = self.wrong.try_acquire() else {
            return Err(Failure::refused("TOKEN_RATE_LIMITED", "too many invalid tokens were sent to this console")
                .hint("Wait a few seconds. The node's log lists the addresses that sent them"));
        };
        sleep(WRONG_TOKEN_DELAY).await;
        Ok(())
    }
}

/// Extracts the token from an `Authorization` header: either a bearer token or the password of basic authentication.
pub(super) fn token_in(authorization: &str) -> Option<String> {
    let (scheme, rest) = authorization.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return (!rest.is_empty()).then(|| rest.to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(base64(rest)?).ok()?;
    let (_, password) = decoded.split_once(':')?;
    (!password.is_empty()).then(|| password.to_owned())
}

/// Decodes Base64, or returns `None` if it is invalid.
fn base64(text: &str) -> Option<Vec<u8>> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bits = 0_u32;
    let mut count = 0;
    let mut bytes = Vec::new();
    for byte in text.trim_end_matches('=').bytes() {
        let value = ALPHABET.iter().position(|sign| *sign == byte)?;
        bits = bits << 6 | value as u32;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_token_from_bearer_or_basic_auth() {
        assert_eq!(token_in("Bearer abc"), Some("abc".to_owned()));
        assert_eq!(token_in("bearer  abc "), Some("abc".to_owned()));
        // ann:abc
        assert_eq!(token_in("Basic YW5uOmFiYw=="), Some("abc".to_owned()));
        for bad in ["", "Bearer", "Bearer ", "abc", "Basic YW5u", "Basic %%%", "Basic YW5uOg==", "Digest abc"] {
            assert_eq!(token_in(bad), None, "{bad}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_concurrent_guesses_are_rejected_immediately() {
        let directory = tempfile::tempdir().unwrap();
        let authenticator = Authenticator::new(ActionFiles::within(directory.path()));
        authenticator.wait().await.unwrap();
        let _busy = Arc::clone(&authenticator.wrong).try_acquire_many_owned(WRONG_TOKENS_MAX as u32).unwrap();
        assert_eq!(authenticator.wait().await.unwrap_err().code, "TOKEN_RATE_LIMITED");
    }
}
