//! The DNS responder's actor. It publishes the zone and owns the tasks that answer queries from it.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    health::{
        dns::{Effect, Event, Records, Responder},
        ingress::NameLists,
        route::RouteServer,
    },
    id::Name,
};
use postroad_core::{collect::Collect, supervision::Restart};
use postroad_host::system::{
    dial,
    handover::kept::{self, Keeping},
    net::AnsweringSocket,
};
use postroad_runtime::{
    actor::EffectHandler,
    handle::Handle,
    locks::lock,
    supervisor::{ActorContext, SupervisorHandle},
};
use tokio::net::TcpListener;

use super::{
    queries::{Current, serve_tcp, serve_udp},
    zone::{Server, Zone},
};

pub(super) const ID: &str = "dns";

/// The timeout for a name lookup. It is long because lookups are queued, so the last of a thousand may wait for minutes
/// behind a slow resolver.
const RESOLVE_TIMEOUT: Duration = Duration::from_mins(5);

/// Reads the current routes and ingress host names.
pub(super) type Source = Arc<dyn Fn() -> (BTreeMap<Name, Vec<RouteServer>>, NameLists) + Send + Sync>;

/// The sockets survive actor restarts, during which queries queue in the kernel.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) address: SocketAddr,
    udp: AnsweringSocket,
    tcp: TcpListener,
    _keeping: Keeping,
}

impl Sockets {
    pub(super) async fn bind(listen: SocketAddr) -> io::Result<Arc<Self>> {
        let udp = AnsweringSocket::bind(listen).await?;
        let address = udp.local_addr()?;
        let (tcp, keeping) = kept::tcp(address)?;
        Ok(Arc::new(Self { address, udp, tcp, _keeping: keeping }))
    }
}

/// Starts the actor. It reads `routes` each time that it starts, and the caller must send it all later changes.
pub(super) fn start(
    supervisor: &SupervisorHandle,
    sockets: Arc<Sockets>,
    zone: Zone,
    routes: Source,
) -> io::Result<Handle<Responder>> {
    let handler = Handler { sockets, routes, current: Arc::new(Mutex::new(Arc::new(zone))) };
    let make = move |context: &ActorContext<Responder>| {
        let responder = context.me.published().map_or_default(|(before, _)| before.restarted());
        Ok((responder, handler.clone()))
    };
    supervisor.add_actor(ID, Restart::Permanent, make).map_err(io::Error::other)
}

#[derive(Clone)]
struct Handler {
    sockets: Arc<Sockets>,
    routes: Source,
    current: Current,
}

impl Handler {
    fn change(&self, change: impl FnOnce(&mut Zone)) {
        change(Arc::make_mut(&mut lock(&self.current)));
    }
}

impl EffectHandler<Responder> for Handler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Responder>) {
        match effect {
            Effect::Publish { routes, servers } => {
                let unreached =
                    servers.iter().filter(|(_, server)| server.unreached).map(|(name, _)| name.clone()).collect_set();
                let server =
                    |(name, Records { addresses, port, marked, .. })| (name, Server { addresses, port, marked });
                let servers = servers.into_iter().map(server).collect_map();
                self.change(|zone| {
                    zone.routes = routes;
                    zone.servers = servers;
                    zone.unreached = unreached;
                });
            }
            Effect::PublishNames { names } => self.change(|zone| zone.ingress = names),
            Effect::Readdress { server, addresses } => self.change(|zone| {
                zone.servers.entry(server).and_modify(|server| server.addresses = addresses);
            }),
            Effect::Answer => {
                let udp = self.clone();
                let tcp = self.clone();
                me.spawn(async move { serve_udp(&udp.sockets.udp, udp.current).await });
                me.spawn(async move { serve_tcp(&tcp.sockets.tcp, tcp.current).await });
            }
            Effect::Resolve { host } => {
                let expired = Event::Resolved { host: host.clone(), found: Err(dial::NO_ANSWER.to_owned()) };
                me.spawn_for_event(RESOLVE_TIMEOUT, expired, async move {
                    let found = dial::resolve(&host).await.map(|found| found.iter().map(SocketAddr::ip).collect());
                    Event::Resolved { host, found }
                });
            }
            Effect::FindOwnAddresses => {
                let own = own_addresses(self.sockets.address.ip());
                self.change(|zone| zone.own = own);
            }
            Effect::RefreshAfter { after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), 0, Event::RefreshTimer);
            }
            Effect::WarnUnresolved { host, why: reason } => {
                tracing::warn!(address = %host, why = %reason, "could not resolve a server's host name for DNS");
            }
            Effect::WarnShadowed { servers: shadowed } => {
                tracing::warn!(?shadowed, "in DNS, these servers are shadowed by routes with the same names");
            }
        }
    }

    fn on_start(&mut self, _me: &Handle<Responder>) -> Option<Event> {
        let (routes, names) = (self.routes)();
        self.change(|zone| zone.ingress = names);
        Some(Event::Started { routes })
    }
}

/// Returns the addresses at which clients reach a socket bound to `listen`. For a wildcard address, these are the
/// source addresses of this host's outgoing connections.
pub(super) fn own_addresses(listen: IpAddr) -> Vec<IpAddr> {
    if !listen.is_unspecified() {
        return vec![listen];
    }
    // Connecting a UDP socket sends nothing. The targets are addresses reserved for documentation.
    let towards = |from: IpAddr, far: IpAddr| {
        let socket = std::net::UdpSocket::bind((from, 0)).ok()?;
        socket.connect((far, 53)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let v4 = towards(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into());
    let v6 = towards(Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into());
    v4.into_iter().chain(v6.filter(|_| listen.is_ipv6())).collect()
}
