//! Probes servers as their clients would, using the same name, address and protocol, up to the first response.
//!
//! | Protocol | Implementation |
//! |---|---|
//! | TCP, TLS | This file, using `system/dial.rs`. TLS sessions are cached in `probe/sessions.rs`. |
//! | QUIC | `probe/quic.rs` |
//! | HTTP, HTTPS | `probe/http.rs` |
//! | PostgreSQL, MariaDB, MySQL | `probe/database.rs`. The pauses between logins are in `probe/quiet.rs`. |
//! | Postroad relay | `actors/src/health/prober.rs`, because only nodes have the required certificates. |

mod database;
mod http;
mod quic;
mod quiet;
mod sessions;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

use postroad_actors::ports::probe::{ProbeFuture, ServerProbes};
use postroad_cluster::{
    address::host_and_port,
    health::{
        prober::ProbeSuccess,
        server::Protocol,
        view::{ProbeError, ProbeStep, Target},
    },
};
use postroad_core::{collect::Collect, time::WallTime};
use postroad_host::system::dial::{
    self,
    tls::{Encrypted, TrustStore},
};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

use self::{
    database::Login,
    quiet::{Pause, Pauses},
    sessions::Sessions,
};

/// A probe finishes early by its timeout divided by this number. It must finish before the caller cancels it, so that
/// it can report which step timed out.
const SPARE_DIVISOR: u32 = 20;

/// The real implementation of server probes.
#[derive(Clone, Debug, Default)]
pub struct SystemServerProbes {
    trust: Arc<TrustStore>,
    sessions: Arc<Sessions>,
    pauses: Arc<Pauses>,
    /// The source address on a host with several addresses. Firewalls identify nodes by it.
    source: Option<IpAddr>,
}

impl SystemServerProbes {
    /// Creates probes that use the same source address as the node's other outgoing connections, if one is configured.
    pub fn new(outbound: IpAddr) -> Self {
        Self { source: Some(outbound).filter(|outbound| !outbound.is_unspecified()), ..Self::default() }
    }
}

impl ServerProbes for SystemServerProbes {
    fn probe(&self, target: Target, within: Duration) -> ProbeFuture {
        Box::pin(self.clone().probe_server(target, within.saturating_sub(within / SPARE_DIVISOR)))
    }
}

/// Whether this host has a route to an address. For example, a host without IPv6 cannot judge IPv6 addresses.
fn has_route(source: Option<IpAddr>, address: SocketAddr) -> bool {
    // Connecting a UDP socket sends nothing.
    UdpSocket::bind(dial::local_end(source, address)).and_then(|socket| socket.connect(address)).is_ok()
}

/// Tracks the current step of a probe and the durations of the finished steps.
#[derive(Clone)]
struct Steps {
    current: ProbeStep,
    began: Instant,
    took_us: BTreeMap<ProbeStep, u64>,
}

impl Steps {
    fn new() -> Self {
        Self { current: ProbeStep::Name, began: Instant::now(), took_us: BTreeMap::new() }
    }

    /// Finishes the current step and starts the next one.
    fn next(&mut self, step: ProbeStep) {
        self.took_us.insert(self.current, self.began.elapsed().as_micros() as u64);
        self.current = step;
        self.began = Instant::now();
    }

    fn end(mut self) -> BTreeMap<ProbeStep, u64> {
        self.next(self.current);
        self.took_us
    }
}

impl SystemServerProbes {
    /// Probes each address of a server separately, because network blocking applies to individual addresses (MH-28).
    /// The probe succeeds if any address responds.
    async fn probe_server(self, target: Target, within: Duration) -> Result<ProbeSuccess, ProbeError> {
        let steps = Steps::new();
        let resolved = timeout(within, dial::resolve(&target.address)).await;
        let resolved = resolved.unwrap_or_else(|_| Err(dial::NO_ANSWER.to_owned()));
        let addresses = resolved.map_err(|detail| ProbeError { step: ProbeStep::Name, detail })?;
        let left = within.saturating_sub(steps.began.elapsed());
        // When a node checks its own service, the addresses are not probed separately, because they are never given to
        // clients.
        if target.is_own || addresses.len() == 1 {
            return self.probe_at(&target, &addresses, steps, left).await;
        }
        let mut routed: Vec<SocketAddr> =
            addresses.iter().copied().filter(|address| has_route(self.source, *address)).collect();
        routed.dedup();
        let mut probes = JoinSet::new();
        for address in routed.iter().copied() {
            let own = self.clone();
            let target = target.clone();
            let steps = steps.clone();
            probes.spawn(async move { (address, own.probe_at(&target, &[address], steps, left).await) });
        }
        let outcomes = probes.join_all().await;
        let answered = outcomes.iter().map(|(address, outcome)| (address.ip(), outcome.is_ok())).collect_map();
        let mut successes = outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().ok());
        let certificate_ends = successes.clone().filter_map(|success| success.certificate_ends).min();
        if let Some(fastest) = successes.next() {
            return Ok(ProbeSuccess {
                steps_us: fastest.steps_us.clone(),
                certificate_ends,
                addresses: answered,
                front: None,
            });
        }
        match outcomes.into_iter().find(|(address, _)| Some(address) == routed.first()) {
            Some((_, preferred)) => preferred,
            // This host has no route to any of the addresses. Try anyway, to get an error that explains why.
            None => self.probe_at(&target, &addresses, steps, left).await,
        }
    }

    /// Probes the first of these addresses that accepts a connection.
    async fn probe_at(
        &self,
        target: &Target,
        addresses: &[SocketAddr],
        mut steps: Steps,
        within: Duration,
    ) -> Result<ProbeSuccess, ProbeError> {
        let detail = match timeout(within, self.probe_once(target, addresses, &mut steps, within)).await {
            Ok(Ok(certificate_ends)) => {
                return Ok(ProbeSuccess { steps_us: steps.end(), certificate_ends, ..ProbeSuccess::default() });
            }
            Ok(Err(reason)) => reason,
            Err(_) => dial::NO_ANSWER.to_owned(),
        };
        Err(ProbeError { step: steps.current, detail })
    }

    /// Runs one probe, and returns the expiry time of the server's certificate if it presented one. The caller
    /// attributes an error to the current step.
    async fn probe_once(
        &self,
        target: &Target,
        addresses: &[SocketAddr],
        steps: &mut Steps,
        left: Duration,
    ) -> Result<Option<WallTime>, String> {
        let Self { trust, source, .. } = self;
        let (host, port) = host_and_port("the address", &target.address).map_err(|refusal| refusal.message)?;
        let name = target.probe.name.as_deref().unwrap_or(&host);
        // Each address has its own TLS session and its own pause between logins.
        let place = if let [address] = addresses { address.to_string() } else { target.address.clone() };
        if target.probe.protocol == Protocol::Quic {
            steps.next(ProbeStep::Handshake);
            let tls = trust.client(name, Some(target.probe.alpn.as_deref().unwrap_or(quic::HTTP_3))).await?;
            quic::connect(&tls, name, *source, addresses, left).await?;
            return Ok(tls.certificate_ends());
        }
        steps.next(ProbeStep::Connect);
        if matches!(target.probe.protocol, Protocol::Postgres | Protocol::Mysql) {
            return self.database(target, &place, addresses, steps, left).await.map(|()| None);
        }
        let stream = dial::tcp(*source, addresses, left).await?;
        match target.probe.protocol {
            // Only `Tcp` gets here. The other protocols of this arm are handled earlier.
            Protocol::Tcp | Protocol::Quic | Protocol::Relay | Protocol::Postgres | Protocol::Mysql => Ok(None),
            Protocol::Tls => {
                let started = Instant::now();
                let alpn = target.probe.alpn.as_deref();
                let (stream, certificate_ends) = self.encrypt((&place, name), alpn, stream, steps).await?;
                tokio::spawn(sessions::read_tickets(stream, started.elapsed()));
                Ok(certificate_ends)
            }
            Protocol::Http => {
                steps.next(ProbeStep::Answer);
                http::get(stream, &http::authority(name, port, 80), &target.probe)
                    .await
                    .map_err(|error| error.to_string())?;
                Ok(None)
            }
            Protocol::Https => {
                let (stream, certificate_ends) =
                    self.encrypt((&place, name), Some(postroad_host::system::http::ALPN), stream, steps).await?;
                steps.next(ProbeStep::Answer);
                http::get(stream, &http::authority(name, port, 443), &target.probe)
                    .await
                    .map_err(|error| error.to_string())?;
                Ok(certificate_ends)
            }
        }
    }

    /// Logs in to a database, unless a login was rejected recently.
    async fn database(
        &self,
        target: &Target,
        place: &str,
        addresses: &[SocketAddr],
        steps: &mut Steps,
        within: Duration,
    ) -> Result<(), String> {
        let is_postgres = target.probe.protocol == Protocol::Postgres;
        let pause = self.pauses.take(place);
        let started = Instant::now();
        let stream = match pause {
            Some(pause) if !is_postgres => quiet::half_open(self.source, addresses, within, pause).await?,
            _ => Some(dial::tcp(self.source, addresses, within).await?),
        };
        let mut next = pause;
        if let Some(stream) = stream {
            let renewed = pause.unwrap_or(Pause::new(started.elapsed()));
            steps.next(ProbeStep::Answer);
            if is_postgres && pause.is_some() {
                database::postgres_responds(stream).await.map_err(|error| error.to_string())?;
            } else {
                let login = if is_postgres { database::postgres(stream).await } else { database::mysql(stream).await };
                let login = login.map_err(|error| error.to_string())?;
                next = (login == Login::Rejected).then_some(renewed);
            }
        }
        if let Some(pause) = next {
            self.pauses.put(place, pause);
        }
        Ok(())
    }

    /// Performs the TLS handshake with the server of this address and name. Returns the stream and the certificate's
    /// expiry time.
    async fn encrypt(
        &self,
        server: (&str, &str),
        alpn: Option<&str>,
        stream: TcpStream,
        steps: &mut Steps,
    ) -> Result<(Encrypted, Option<WallTime>), String> {
        steps.next(ProbeStep::Handshake);
        let (encrypted, client) = self.sessions.encrypt(&self.trust, server, alpn, stream).await?;
        Ok((encrypted, client.certificate_ends()))
    }
}
