//! Defines the per-connection state that a client's requests share, and the policy that applies to all connections.

use std::{
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use hyper::header::HeaderValue;
use postroad_cluster::balancer::proxy_header::TrustedSources;
use postroad_host::config::http::HttpLimits;

use super::{
    activity::Activity,
    admission::{Admission, Overload, RequestPermit, Share},
    connection_slot::ConnectionSlot,
    drain::Member,
    http1_heads::Http1Heads,
};
use crate::http2_frames::Bodies;

/// The limits and settings that apply to all clients of this host.
#[derive(Debug)]
pub(crate) struct ClientPolicy {
    pub(crate) limits: HttpLimits,
    pub(crate) trusted: TrustedSources,
    /// The port to which plain HTTP clients are redirected.
    pub(crate) tls_port: u16,
    /// Whether each request is logged.
    pub(crate) logs: bool,
    admission: Arc<Admission>,
    /// Request ids are a keyed hash of a counter. This needs no system call and does not reveal the counter.
    id_key: RandomState,
    ids: AtomicU64,
}

impl ClientPolicy {
    pub(crate) fn new(limits: HttpLimits, trusted: TrustedSources, tls_port: u16, logs: bool) -> Self {
        let admission = Admission::new(limits.connections, limits.client_requests);
        Self { limits, trusted, tls_port, logs, admission, id_key: RandomState::new(), ids: AtomicU64::new(0) }
    }

    pub(crate) fn next_request_id(&self) -> HeaderValue {
        let id = self.id_key.hash_one(self.ids.fetch_add(1, Ordering::Relaxed));
        let digits: [u8; 16] = std::array::from_fn(|index| b"0123456789abcdef"[((id >> (4 * index)) & 15) as usize]);
        HeaderValue::from_bytes(&digits).expect("digits are valid in a header")
    }
}

/// The other end of a connection.
#[derive(Debug)]
pub(crate) struct Client {
    /// The peer's address. The peer may be a proxy.
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    /// Whether it is a trusted proxy.
    pub(crate) is_proxy: bool,
    pub(crate) has_tls: bool,
    /// The server name (SNI) from the TLS handshake. It is set only for HTTP/2.
    pub(crate) server_name: OnceLock<Box<str>>,
    /// Makes a drain wait until the connection and its requests have ended.
    pub(crate) member: Member,
    pub(crate) place: ConnectionSlot,
    pub(crate) activity: Activity,
    /// Encoded HTTP/1.1 interim responses that wait for the stream to write them. hyper cannot write them itself.
    pub(crate) interim_bytes: Mutex<Vec<u8>>,
    pub(crate) heads: Mutex<Http1Heads>,
    /// The HTTP/2 request bodies of this connection.
    pub(crate) bodies: Bodies,
    pub(crate) policy: Arc<ClientPolicy>,
    share: Arc<Share>,
}

impl Client {
    pub(crate) fn new(
        address: IpAddr,
        has_tls: bool,
        member: Member,
        place: ConnectionSlot,
        policy: &Arc<ClientPolicy>,
    ) -> Self {
        let address = address.to_canonical();
        Self {
            address,
            address_text: address_text(address),
            is_proxy: policy.trusted.contains(address),
            has_tls,
            server_name: OnceLock::new(),
            member,
            place,
            activity: Activity::default(),
            interim_bytes: Mutex::default(),
            heads: Mutex::default(),
            bodies: Bodies::default(),
            policy: Arc::clone(policy),
            share: policy.admission.share(address),
        }
    }

    /// Counts a request that comes from `origin`: this client, or a client behind this proxy.
    pub(crate) fn admit(&self, origin: IpAddr) -> Result<RequestPermit, Overload> {
        if origin == self.address {
            return Arc::clone(&self.share).admit(self.is_proxy);
        }
        self.policy.admission.share(origin).admit(self.policy.trusted.contains(origin))
    }
}

pub(crate) fn address_text(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is valid in a header")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use postroad_host::system::limiter::Limiter;

    use super::*;

    pub(crate) const LIMITS: HttpLimits = HttpLimits {
        body_bytes: None,
        header_bytes: 1 << 16,
        connections: 10,
        client_requests: 1,
        idle_timeout: Duration::from_secs(80),
        client_timeout: Duration::from_secs(40),
        answer_timeout: Duration::from_mins(10),
    };

    /// A client of a host that trusts the proxies in 10.0.0.0/8.
    pub(crate) fn client(address: &str) -> Client {
        let address = address.parse().unwrap();
        client_in(address, ConnectionSlot::new(Limiter::new(1, 1).acquire(address, false).unwrap(), None))
    }

    pub(crate) fn client_in(address: IpAddr, place: ConnectionSlot) -> Client {
        let policy = Arc::new(ClientPolicy::new(LIMITS, TrustedSources::parse(["10.0.0.0/8"]).unwrap(), 443, false));
        Client::new(address, false, Member::new(&tokio::sync::watch::Sender::default()), place, &policy)
    }

    #[test]
    fn clients_behind_a_proxy_are_counted_separately() {
        let proxy = client("10.0.0.1");
        let admit = |origin: &str| proxy.admit(origin.parse().unwrap());
        let held = ["192.0.2.1", "192.0.2.2", "10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.2"].map(admit);
        assert!(held.iter().all(Result::is_ok));
        assert_eq!(admit("192.0.2.1").unwrap_err(), Overload::Client);
    }
}
