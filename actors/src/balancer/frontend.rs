//! One listening port of a balancer. The port is opened at startup, or as soon as it becomes available, and stays open
//! when the actor restarts.

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use postroad_cluster::{balancer::database::settings::Port, limits::LISTEN_RETRY};
use postroad_runtime::locks::lock;
use postroad_transport::network::{Network, TcpListener};

use super::Shared;
use crate::ports::sleep;

/// The listener of the write port or of the read port.
pub(super) struct Frontend {
    pub(super) port: Port,
    wanted: SocketAddr,
    state: Mutex<State>,
}

enum State {
    /// Not open. Holds the error if an attempt to open it failed.
    Closed(Option<String>),
    Open(Arc<dyn TcpListener>),
    /// Permanently closed.
    Ended,
}

impl fmt::Debug for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frontend({} on {})", self.port.as_str(), self.wanted)
    }
}

impl Frontend {
    pub(super) const fn new(port: Port, wanted: SocketAddr) -> Self {
        Self { port, wanted, state: Mutex::new(State::Closed(None)) }
    }

    /// Returns the listener, opening it if necessary.
    pub(super) fn open(&self, network: &dyn Network) -> io::Result<Arc<dyn TcpListener>> {
        let mut state = lock(&self.state);
        match &*state {
            State::Open(listener) => return Ok(Arc::clone(listener)),
            State::Ended => return Err(io::Error::other("the balancer has stopped")),
            State::Closed(_) => {}
        }
        let opened = network.tcp_listen(self.wanted);
        *state = match &opened {
            Ok(listener) => State::Open(Arc::clone(listener)),
            Err(error) => State::Closed(Some(error.to_string())),
        };
        opened
    }

    /// Retries until the listener opens, because an address that is in use may become free.
    pub(super) async fn opened(&self, shared: &Shared) -> Arc<dyn TcpListener> {
        let mut logged = false;
        loop {
            match self.open(&*shared.network) {
                Ok(listener) => return listener,
                Err(error) if !logged => {
                    logged = true;
                    let port = self.port.as_str();
                    let address = self.wanted;
                    tracing::warn!(port, %address, %error, "cannot listen: retrying");
                }
                Err(_) => {}
            }
            sleep(&*shared.clock, LISTEN_RETRY).await;
        }
    }

    /// Returns the bound address, or the configured address if the port is not open.
    pub(super) fn address(&self) -> SocketAddr {
        match &*lock(&self.state) {
            State::Open(listener) => listener.local_address().unwrap_or(self.wanted),
            State::Closed(_) | State::Ended => self.wanted,
        }
    }

    /// Returns the last error if the port could not be opened.
    pub(super) fn failure(&self) -> Option<String> {
        match &*lock(&self.state) {
            State::Closed(failure) => failure.clone(),
            State::Open(_) | State::Ended => None,
        }
    }

    /// Closes the port permanently.
    pub(super) fn close(&self) {
        *lock(&self.state) = State::Ended;
    }
}
