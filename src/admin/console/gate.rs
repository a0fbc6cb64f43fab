//! Pauses the console for a handover: open requests finish, while new connections wait in the listen backlog.

use std::{io, net::SocketAddr, sync::Mutex, time::Duration};

use postroad_runtime::locks::lock;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{RwLock, RwLockReadGuard, watch},
    time::{Instant, sleep_until, timeout},
};

/// How long a newly accepted client has to complete its handshake and send its request.
const REQUEST_GRACE: Duration = Duration::from_millis(200);

/// How long pausing the console may take. The wait also delays the ingress's clients.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Controls whether the console accepts connections. It starts out open.
#[derive(Debug, Default)]
pub(super) struct AcceptGate {
    is_closed: watch::Sender<bool>,
    accepted_at: Mutex<Option<Instant>>,
    /// Each request in progress holds a read lock.
    requests: RwLock<()>,
}

impl AcceptGate {
    /// Accepts the next connection, but not while the console is paused. This is cancel safe.
    pub(super) async fn accept(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        let mut is_closed = self.is_closed.subscribe();
        loop {
            let is_open = !*is_closed.borrow_and_update();
            tokio::select! {
                biased;
                _ = is_closed.changed() => {}
                accepted = listener.accept(), if is_open => {
                    *lock(&self.accepted_at) = Some(Instant::now());
                    return accepted;
                }
            }
        }
    }

    /// Marks a request as in progress. [`Self::close`] waits until the guard is dropped.
    pub(super) async fn request(&self) -> RwLockReadGuard<'_, ()> {
        self.requests.read().await
    }

    /// Stops accepting connections, and waits for the accepted clients to get their responses.
    pub(super) async fn close(&self) {
        self.is_closed.send_replace(true);
        let accepted_at = *lock(&self.accepted_at);
        let drained = async {
            if let Some(at) = accepted_at {
                sleep_until(at + REQUEST_GRACE).await;
            }
            drop(self.requests.write().await);
        };
        _ = timeout(CLOSE_TIMEOUT, drained).await;
    }

    pub(super) fn open(&self) {
        self.is_closed.send_replace(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn closing_gate_waits_for_clients_and_leaves_new_ones_in_backlog() {
        let gate = AcceptGate::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closing = async || {
            let began = Instant::now();
            gate.close().await;
            began.elapsed()
        };
        assert_eq!(closing().await, Duration::ZERO);

        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(timeout(Duration::from_secs(1), gate.accept(&listener)).await.is_err());
        gate.open();
        assert_eq!(gate.accept(&listener).await.unwrap().1, client.local_addr().unwrap());
        assert_eq!(closing().await, REQUEST_GRACE);
        let _request = gate.request().await;
        assert_eq!(closing().await, CLOSE_TIMEOUT);
    }
}
