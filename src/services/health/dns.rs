//! Routes over DNS: the names under which clients find the servers that are healthy. It answers for one zone from what
//! this node knows, so it needs no control node.
//!
//! | name | records |
//! |---|---|
//! | `ROUTE.ZONE` | the addresses of the route's servers, without those that nobody reaches while it has better ones |
//! | `SERVER.ZONE` | the addresses of a server that some route has, unless a route has the same name |
//! | `_ROUTE._tcp.ZONE` | SRV: the route's servers with their ports |
//! | `ZONE` | the addresses of this DNS server |
//! | `NAME.ZONE`, or `NAME` within the zone | the addresses of a host name of the ingress |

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
    system::{clock::BootClock, entropy::SystemEntropy},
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

/// How often a server without a node asks for its routes: a fraction of the time that clients keep answers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Every route with its servers, as far as the node knows.
pub type Routes = Vec<(Name, Vec<RouteServer>)>;

/// A DNS server; it stops when it is dropped.
#[derive(Debug)]
pub struct DnsServer {
    address: SocketAddr,
    supervisor: SupervisorHandle,
    /// Without a node it has a tree of its own, and a task that asks for the routes.
    alone: Option<(ActorTree, JoinHandle<()>)>,
    /// The next worker gets them only if they are still open when this one leaves, also after its actors have failed.
    _sockets: Arc<Sockets>,
}

/// Checks the keys of `[health]` together. Returns the address and the empty zone, if a DNS server is configured.
///
/// # Errors
/// `HEALTH_DNS_INCOMPLETE` when only one of the two is set, or the zone cannot be made of its keys.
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
        refused(format!("health.dns_zone is {name:?}, which is not a DNS name"), "Write it as fleet.example.com")
    })?;
    let zone = zone.served_by(config.dns_name_servers.as_deref().unwrap_or_default()).map_err(|why| {
        let hint = "Use the names that the parent DNS zone delegates to, as ns1.example.com, ns2.example.com";
        refused(format!("health.dns_name_servers cannot be used: {why}"), hint)
    })?;
    Ok(Some((listen, zone)))
}

/// Starts the DNS server, if it is configured. Without its address the node runs all the same, since its flows matter
/// more.
///
/// # Errors
/// Those of [`check`].
pub async fn serve(config: &config::Health, health: &Arc<Health>) -> Result<Option<DnsServer>, Failure> {
    let Some((listen, zone)) = check(config)? else { return Ok(None) };
    match DnsServer::of_node(listen, zone, Arc::clone(health)).await {
        Ok(server) => {
            tracing::info!(address = %server.address, zone = config.dns_zone, "answering DNS queries for the routes");
            Ok(Some(server))
        }
        Err(error) => {
            tracing::warn!(%listen, %error, "cannot answer DNS queries: health.dns_listen is in use or not permitted");
            Ok(None)
        }
    }
}

impl DnsServer {
    /// Answers for `zone` on this address, over UDP and TCP.
    ///
    /// # Errors
    /// When the address cannot be used, or the zone's name is none.
    pub async fn start(
        listen: SocketAddr,
        zone: &str,
        routes: impl Fn() -> Routes + Send + 'static,
    ) -> io::Result<Self> {
        let zone = Zone::new(zone).ok_or_else(|| io::Error::other(format!("{zone} is not a DNS name")))?;
        let sockets = Sockets::bind(listen).await?;
        let routes = Mutex::new(routes);
        let routes: Source = Arc::new(move || (lock(&routes)().into_iter().collect_map(), NameLists::new()));
        let context = RuntimeContext::new(Arc::new(BootClock::start()?), Arc::new(SystemEntropy), "dns");
        let failed = |reason| tracing::error!(reason, "the DNS responder's supervisor gave up");
        let tree = ActorTree::start(context, "root", |_| Vec::new(), failed).await.map_err(io::Error::other)?;
        let supervisor = tree.supervisor().clone();
        let responder = actor::start(&supervisor, Arc::clone(&sockets), zone, Arc::clone(&routes))?;
        let polling = tokio::spawn(async move {
            loop {
                sleep(POLL_INTERVAL).await;
                let _ = responder.send(Event::Routes { routes: routes().0 });
            }
        });
        Ok(Self { address: sockets.address, supervisor, alone: Some((tree, polling)), _sockets: sockets })
    }

    async fn of_node(listen: SocketAddr, zone: Zone, health: Arc<Health>) -> io::Result<Self> {
        let supervisor = health.supervisor().ok_or_else(|| io::Error::other("the node has stopped"))?;
        let sockets = Sockets::bind(listen).await?;
        actor::start(
            &supervisor,
            Arc::clone(&sockets),
            zone,
            Arc::new(move || (health.all_routes(), health.name_lists())),
        )?;
        Ok(Self { address: sockets.address, supervisor, alone: None, _sockets: sockets })
    }

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        // A supervisor that has stopped has stopped the actor too.
        let _ = self.supervisor.remove(actor::ID);
        if let Some((tree, polling)) = &self.alone {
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
    async fn a_responder_that_fails_is_restarted_on_its_sockets_and_frees_them_at_its_end() {
        let steps = async {
            // On an address of its own, no other test has the TCP port that belongs to the UDP port.
            let server = DnsServer::start(([127, 0, 77, 53], 0).into(), "test", Vec::new).await.unwrap();
            let (address, client) = (server.address(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
            let responder = server.alone.as_ref().unwrap().0.registry().find::<Responder, ()>("root/dns").unwrap();
            for _ in 0..2 {
                let mut answer = [0; 512];
                client.send_to(QUERY, address).await.unwrap();
                let length = client.recv(&mut answer).await.unwrap();
                assert!(answer[..length].ends_with(&[127, 0, 77, 53]), "{:?}", &answer[..length]);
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
