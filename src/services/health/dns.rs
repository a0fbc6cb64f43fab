//! An authoritative DNS server through which clients find the healthy servers of each route. It serves one zone from
//! this node's snapshot, so it works without a control node.
//!
//! | Name | Records |
//! |---|---|
//! | `ROUTE.ZONE` | The addresses of the route's servers. Unreached servers are omitted if there are better ones. |
//! | `SERVER.ZONE` | The addresses of a server that is in a route, unless a route has the same name. |
//! | `_ROUTE._tcp.ZONE` | SRV records for the route's servers and their ports. |
//! | `ZONE` | The addresses of this DNS server. |
//! | `NAME.ZONE`, or `NAME` within the zone | The addresses of an ingress host name. |

mod actor;
#[doc(hidden)]
pub mod host;
mod queries;
pub mod zone;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::health::Health;
use postroad_cluster::{
    health::{dns::Event, ingress::NameLists, route::RouteServer},
    id::Name,
};
use postroad_core::collect::Collect;
use postroad_host::{
    config,
    output::errors::Failure,
    system::{clock::BootClock, entropy::SystemEntropy, handover::worker},
};
use postroad_runtime::{
    locks::lock,
    registry::RuntimeContext,
    supervisor::{ActorTree, SupervisorHandle},
};
use tokio::{task::JoinHandle, time::sleep};

use self::{
    actor::{Sockets, Source},
    zone::Zone,
};

/// How often a standalone DNS server polls its routes. It is a fraction of the TTL.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before retrying after the listen address was unavailable.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Every route with its servers, as far as the node knows.
pub type Routes = Vec<(Name, Vec<RouteServer>)>;

/// A DNS server; it stops when it is dropped.
#[derive(Debug)]
pub struct DnsServer {
    address: SocketAddr,
    supervisor: SupervisorHandle,
    /// A standalone server's own actor tree, and the task that polls the routes.
    standalone: Option<(ActorTree, JoinHandle<()>)>,
    /// Held here so that the sockets are still open for the next worker at a handover, even if the actors have failed.
    _sockets: Arc<Sockets>,
}

/// Validates the DNS keys of `[health]`. Returns the listen address and an empty zone if a DNS server is configured.
///
/// # Errors
/// Returns `HEALTH_DNS_INCOMPLETE` if only one of the address and the zone is set, or if the zone's keys are invalid.
pub fn check(config: &config::Health) -> Result<Option<(SocketAddr, Zone)>, Failure> {
    let refused = |message: String, hint: &str| Failure::refused("HEALTH_DNS_INCOMPLETE", message).hint(hint);
    let (listen, name) = match (config.dns_listen, &config.dns_zone) {
        (None, None) => return Ok(None),
        (Some(listen), Some(name)) => (listen, name),
        _ => {
            let message = "only one of health.dns_listen and health.dns_zone is set";
            return Err(refused(message.to_owned(), "Set both, or neither"));
        }
    };
    let zone = Zone::new(name).ok_or_else(|| {
        refused(
            format!("health.dns_zone is {name:?}, which is not a valid DNS name"),
            "Use a name such as fleet.example.com",
        )
    })?;
    let zone = zone.served_by(config.dns_name_servers.as_deref().unwrap_or_default()).map_err(|reason| {
        let hint = "Use the names that the parent DNS zone delegates to, such as ns1.example.com, ns2.example.com";
        refused(format!("health.dns_name_servers is invalid: {reason}"), hint)
    })?;
    Ok(Some((listen, zone)))
}

/// Starts the DNS server if it is configured. If the address is unavailable, the node runs without DNS, because its
/// flows are more important.
///
/// # Errors
/// See [`check`].
pub async fn serve(config: &config::Health, health: &Arc<Health>) -> Result<Option<DnsServer>, Failure> {
    let Some((listen, zone)) = check(config)? else { return Ok(None) };
    let opened = open(listen, zone, health).await;
    Ok(opened.inspect_err(|reason| tracing::warn!("not serving DNS: {reason}")).ok())
}

/// Makes one attempt to start a node's DNS server, and records the result for `status`.
async fn open(listen: SocketAddr, zone: Zone, health: &Arc<Health>) -> Result<DnsServer, String> {
    match DnsServer::for_node(listen, zone, Arc::clone(health)).await {
        Ok(server) => {
            tracing::info!(address = %server.address, "serving DNS for routes");
            health.set_responder_failure(None);
            Ok(server)
        }
        Err(error) => {
            let reason = format!("cannot listen on health.dns_listen {listen}: {error}");
            health.set_responder_failure(Some(reason.clone()));
            Err(reason)
        }
    }
}

/// A node's DNS port, which may not be open yet. It closes when it is dropped.
#[doc(hidden)]
#[derive(Debug)]
pub enum DnsPort {
    Open(DnsServer),
    /// The task retries, and then holds the server.
    Opening(JoinHandle<()>),
}

impl DnsPort {
    /// Like [`serve`], but keeps retrying in the background if the address is unavailable.
    ///
    /// # Errors
    /// See [`check`].
    pub async fn start(config: &config::Health, health: &Arc<Health>) -> Result<Option<Self>, Failure> {
        let Some((listen, zone)) = check(config)? else { return Ok(None) };
        let warning = match open(listen, zone.clone(), health).await {
            Ok(server) => return Ok(Some(Self::Open(server))),
            Err(reason) => format!("DNS is not served yet: {reason}"),
        };
        tracing::warn!("{warning}");
        // `node reload` shows the worker's warnings.
        worker::warn(warning.clone());
        let health = Arc::clone(health);
        Ok(Some(Self::Opening(tokio::spawn(async move {
            let _server = loop {
                sleep(RETRY_PAUSE).await;
                if let Ok(server) = open(listen, zone.clone(), &health).await {
                    break server;
                }
            };
            worker::withdraw_warning(&warning);
            std::future::pending::<()>().await;
        }))))
    }
}

impl Drop for DnsPort {
    fn drop(&mut self) {
        if let Self::Opening(task) = self {
            task.abort();
        }
    }
}

impl DnsServer {
    /// Starts a standalone server for `zone` on this address, over UDP and TCP.
    ///
    /// # Errors
    /// Fails if the address cannot be bound or the zone name is invalid.
    pub async fn start(
        listen: SocketAddr,
        zone: &str,
        routes: impl Fn() -> Routes + Send + 'static,
    ) -> io::Result<Self> {
        let zone = Zone::new(zone).ok_or_else(|| io::Error::other(format!("{zone} is not a valid DNS name")))?;
        let sockets = Sockets::bind(listen).await?;
        let routes = Mutex::new(routes);
        let routes: Source = Arc::new(move || (lock(&routes)().into_iter().collect_map(), NameLists::new()));
        let context = RuntimeContext::new(Arc::new(BootClock::start()?), Arc::new(SystemEntropy), "dns");
        let failed = |reason| tracing::error!(reason, "the DNS server stopped after repeated failures");
        let tree = ActorTree::start(context, "root", |_| Vec::new(), failed).await.map_err(io::Error::other)?;
        let supervisor = tree.supervisor().clone();
        let responder = actor::start(&supervisor, Arc::clone(&sockets), zone, Arc::clone(&routes))?;
        let polling = tokio::spawn(async move {
            loop {
                sleep(POLL_INTERVAL).await;
                let _ = responder.send(Event::Routes { routes: routes().0 });
            }
        });
        Ok(Self { address: sockets.address, supervisor, standalone: Some((tree, polling)), _sockets: sockets })
    }

    async fn for_node(listen: SocketAddr, zone: Zone, health: Arc<Health>) -> io::Result<Self> {
        let supervisor = health.supervisor().ok_or_else(|| io::Error::other("the node has stopped"))?;
        let sockets = Sockets::bind(listen).await?;
        actor::start(
            &supervisor,
            Arc::clone(&sockets),
            zone,
            Arc::new(move || (health.all_routes(), health.name_lists())),
        )?;
        Ok(Self { address: sockets.address, supervisor, standalone: None, _sockets: sockets })
    }

    /// Returns the listen address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        // Ignore errors. If the supervisor has already stopped, the actor has stopped too.
        let _ = self.supervisor.remove(actor::ID);
        if let Some((tree, polling)) = &self.standalone {
            polling.abort();
            tree.crash();
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::health::dns::Responder;
    use tokio::{net::UdpSocket, time::timeout};

    use super::*;

    /// A query for the address of `test.`
    const QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x04test\0\0\x01\0\x01";

    #[tokio::test]
    async fn failed_responder_restarts_on_same_sockets_and_releases_them_on_drop() {
        let steps = async {
            // Use a dedicated address, so that no other test can hold the TCP port that matches the UDP port.
            let server = DnsServer::start(([127, 0, 77, 53], 0).into(), "test", Vec::new).await.unwrap();
            let address = server.address();
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let responder = server.standalone.as_ref().unwrap().0.registry().find::<Responder, ()>("root/dns").unwrap();
            for _ in 0..2 {
                let mut response = [0; 512];
                client.send_to(QUERY, address).await.unwrap();
                let length = client.recv(&mut response).await.unwrap();
                assert!(response[..length].ends_with(&[127, 0, 77, 53]), "{:?}", &response[..length]);
                responder.fail("a planted failure".to_owned());
                while responder.is_up() {
                    tokio::task::yield_now().await;
                }
            }
            drop(server);
            while UdpSocket::bind(address).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_mins(1), steps).await.unwrap();
    }
}
