//! Connects to media relays over raw QUIC, and verifies their certificates by name or fingerprint.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{address::host_and_port, media::table::RelaySpec};
use postroad_host::system::{
    dial::{
        self,
        tls::{TlsClient, TrustStore},
    },
    net,
};
use postroad_runtime::locks::lock;
use quinn::{ClientConfig, Endpoint, EndpointConfig, ServerConfig, TokioRuntime, crypto::rustls::QuicClientConfig};

use super::{
    limits::{DIAL_TIMEOUT, RELAY_IDLE_TIMEOUT},
    session::{Session, transport},
    wire::{self, Setup},
};

/// The initial round-trip estimate. With QUIC's default, a lost first packet would be retransmitted only after a
/// second.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(60);

/// Opens a socket with large buffers for QUIC.
pub fn endpoint(address: SocketAddr, server: Option<ServerConfig>) -> io::Result<Endpoint> {
    Endpoint::new(EndpointConfig::default(), server, net::bind_udp(address)?, Arc::new(TokioRuntime))
}

/// The parameters of a session to open.
#[derive(Clone, Copy)]
pub struct Dial<'a> {
    /// The relay to connect to.
    pub relay: &'a RelaySpec,
    /// The address at which the relay was last reached, which avoids a name lookup.
    pub known_address: Option<SocketAddr>,
    /// The protocol draft to use.
    pub draft: u8,
    /// The path and tokens to send.
    pub setup: &'a Setup,
    /// The keepalive interval.
    pub ping_interval: Duration,
}

/// Opens sessions with relays.
#[derive(Debug, Default)]
pub struct Dialer {
    authorities: TrustStore,
    /// The IPv4 and IPv6 endpoints, created on first use.
    endpoints: Mutex<[Option<Endpoint>; 2]>,
}

impl Dialer {
    /// Opens a session.
    ///
    /// # Errors
    /// Returns a human-readable reason.
    pub async fn dial(&self, request: Dial<'_>) -> Result<Arc<Session>, String> {
        self.dial_with_fallback(request, None).await
    }

    /// Opens a session, at `fallback` if the relay's name cannot be resolved.
    pub(super) async fn dial_with_fallback(
        &self,
        request: Dial<'_>,
        fallback: Option<SocketAddr>,
    ) -> Result<Arc<Session>, String> {
        let tls = self.tls_client(request).await?;
        let addresses = match request.known_address {
            Some(address) => vec![address],
            None => resolved_or(dial::resolve(&request.relay.address).await, fallback)?,
        };
        self.open(request, &tls, &addresses).await
    }

    /// Returns whether a new handshake at `address` fails because of the relay's certificate.
    pub(super) async fn rejects_certificate(&self, request: Dial<'_>, address: SocketAddr) -> bool {
        let Ok(tls) = self.tls_client(request).await else { return false };
        self.open(request, &tls, &[address]).await.is_err() && tls.refusal().is_some()
    }

    async fn tls_client(&self, Dial { relay, draft, .. }: Dial<'_>) -> Result<TlsClient, String> {
        let (name, _) = name_and_port(relay)?;
        let protocol = wire::protocol(draft);
        match &relay.fingerprint {
            Some(fingerprint) => TlsClient::pinned(&name, Some(&protocol), fingerprint),
            None => self.authorities.client(&name, Some(&protocol)).await,
        }
    }

    async fn open(&self, request: Dial<'_>, tls: &TlsClient, addresses: &[SocketAddr]) -> Result<Arc<Session>, String> {
        let Dial { relay, draft, .. } = request;
        let (name, port) = &name_and_port(relay)?;
        let mut config =
            ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls.config()).map_err(|error| error.to_string())?));
        let mut settings = transport(request.ping_interval, RELAY_IDLE_TIMEOUT);
        settings.initial_rtt(INITIAL_ROUND_TRIP);
        config.transport_config(Arc::new(settings));
        let config = &config;
        let connect = |address| async move {
            let endpoint = self.endpoint_for(address).map_err(|error| dial::plain(&error))?;
            let connecting = endpoint.connect_with(config.clone(), address, name).map_err(|error| error.to_string())?;
            let alpn_message =
                || format!("it does not support draft {draft} over raw QUIC, which the media table requires");
            connecting.await.map_err(|error| match (tls.refusal(), &relay.fingerprint) {
                (Some(reason), None) => {
                    format!("{reason}; a media relay with a self-signed certificate needs a fingerprint in the table")
                }
                _ => tls.quic_failure(&error, alpn_message),
            })
        };
        let connection = dial::first_of(addresses, DIAL_TIMEOUT, connect).await?;
        let authority =
            relay.server_name.as_ref().map_or_else(|| relay.address.clone(), |name| format!("{name}:{port}"));
        let opened =
            tokio::time::timeout(DIAL_TIMEOUT, Session::open(connection, draft, &request.setup.message(&authority)))
                .await;
        opened.ok().and_then(Result::ok).ok_or_else(|| "it did not accept a session".to_owned())
    }

    fn endpoint_for(&self, address: SocketAddr) -> io::Result<Endpoint> {
        match &mut lock(&self.endpoints)[usize::from(address.is_ipv6())] {
            Some(open) => Ok(open.clone()),
            none => Ok(none.insert(endpoint(dial::local_end(None, address), None)?).clone()),
        }
    }

    /// Closes all sessions.
    pub fn close(&self, reason: &str) {
        for endpoint in lock(&self.endpoints).iter().flatten() {
            endpoint.close(wire::close::NO_ERROR.into(), reason.as_bytes());
        }
    }
}

/// Returns the name that the relay's certificate must have, and the relay's port.
fn name_and_port(relay: &RelaySpec) -> Result<(String, u16), String> {
    let (host, port) = host_and_port("the address", &relay.address).map_err(|refusal| refusal.message)?;
    Ok((relay.server_name.clone().unwrap_or(host), port))
}

fn resolved_or<E>(lookup: Result<Vec<SocketAddr>, E>, fallback: Option<SocketAddr>) -> Result<Vec<SocketAddr>, E> {
    match (lookup, fallback) {
        (Err(_), Some(address)) => Ok(vec![address]),
        (lookup, _) => lookup,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_address_is_used_only_while_dns_fails() {
        let last = SocketAddr::from(([192, 0, 2, 1], 4443));
        let new = SocketAddr::from(([192, 0, 2, 2], 4443));
        for (lookup, fallback, expected) in [
            (Ok(vec![new]), Some(last), Ok(vec![new])),
            (Err("no response"), Some(last), Ok(vec![last])),
            (Err("no response"), None, Err("no response")),
        ] {
            assert_eq!(resolved_or(lookup, fallback), expected);
        }
    }
}
