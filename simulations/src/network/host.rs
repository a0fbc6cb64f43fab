//! The simulated network as one host sees it.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use postroad_transport::network::{Network, Pending, TcpListener, TcpStream, UdpSocket};

use super::{
    Bound, Host, Inner, VirtualNetwork, bound,
    tcp::{self, Holder},
    udp,
};

/// The network port of one incarnation of one host.
#[derive(Clone, Debug)]
pub struct SimNetwork {
    pub(crate) fabric: VirtualNetwork,
    pub(crate) host: Host,
    pub(crate) incarnation: u64,
    /// The worker that owns this port. `None` for applications, which outlive workers.
    pub(crate) worker: Option<u64>,
}

impl SimNetwork {
    /// Whether this incarnation of the host still runs.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.check(&self.fabric.lock()).is_ok()
    }

    pub(crate) fn check(&self, inner: &Inner) -> io::Result<()> {
        let has_ended = self.worker.is_some_and(|worker| worker != inner.worker(self.host));
        if inner.incarnations.get(&self.host) == Some(&self.incarnation) && !has_ended {
            Ok(())
        } else {
            Err(io::Error::other("this incarnation of the host has crashed"))
        }
    }
}

impl Inner {
    /// Returns the actual address for a bind to `asked` on `host`.
    fn place(&mut self, host: Host, asked: SocketAddr) -> io::Result<SocketAddr> {
        if asked.is_ipv6() {
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, format!("{asked} is no address of this host")));
        }
        let port = if asked.port() == 0 { self.free_port(host) } else { asked.port() };
        Ok(SocketAddr::new(if asked.ip() == host.second_ip() { asked.ip() } else { host.ip() }, port))
    }
}

fn in_use(address: SocketAddr) -> io::Error {
    io::Error::new(io::ErrorKind::AddrInUse, format!("{address} is in use"))
}

impl Network for SimNetwork {
    fn udp_bind(&self, address: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        let mut inner = self.fabric.lock();
        self.check(&inner)?;
        let place = inner.place(self.host, address)?;
        if bound(&mut inner.udp, place).is_some() {
            return Err(in_use(place));
        }
        let is_wildcard = address.ip().is_unspecified();
        inner.udp.insert(place, Bound { socket: udp::Port::new(self.worker.is_some()), is_wildcard });
        drop(inner);
        Ok(Arc::new(udp::SimUdpSocket::new(self.clone(), place, is_wildcard)))
    }

    fn tcp_listen(&self, address: SocketAddr) -> io::Result<Arc<dyn TcpListener>> {
        let mut inner = self.fabric.lock();
        self.check(&inner)?;
        let place = inner.place(self.host, address)?;
        let holder = if self.worker.is_some() { Holder::Worker } else { Holder::Application };
        let queue = match bound(&mut inner.tcp, place) {
            None => tcp::AcceptQueue::default(),
            Some(kept) if (kept.holder, holder) == (Holder::Supervisor, Holder::Worker) => kept.clone(),
            Some(_) => return Err(in_use(place)),
        };
        let queue = queue.held_by(holder);
        inner.tcp.insert(place, Bound { socket: queue.clone(), is_wildcard: address.ip().is_unspecified() });
        drop(inner);
        Ok(Arc::new(tcp::SimTcpListener::new(self.clone(), place, queue)))
    }

    fn tcp_connect(&self, address: SocketAddr) -> Pending<TcpStream> {
        Box::pin(tcp::connect(self.clone(), address))
    }

    fn tcp_connect_from(&self, source: Option<IpAddr>, address: SocketAddr) -> Pending<TcpStream> {
        let Some(source) = source.filter(|source| !source.is_loopback() && *source != self.host.ip()) else {
            return self.tcp_connect(address);
        };
        let foreign = io::Error::new(io::ErrorKind::AddrNotAvailable, format!("{source} is no address of this host"));
        Box::pin(std::future::ready(Err(foreign)))
    }

    fn resolve(&self, host_port: &str) -> Pending<Vec<SocketAddr>> {
        let inner = self.fabric.lock();
        let response = match host_port.parse::<SocketAddr>() {
            Ok(address) => Ok(vec![address]),
            Err(_) if inner.without_resolver.contains(&self.host) => {
                Err(io::Error::other(format!("look up {host_port}: the resolver does not answer")))
            }
            Err(_) => host_port
                .rsplit_once(':')
                .and_then(|(name, port)| Some((inner.names.get(name)?, port.parse().ok()?)))
                .map(|(addresses, port)| addresses.iter().map(|ip| SocketAddr::new(*ip, port)).collect())
                .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no host is named {host_port}"))),
        };
        Box::pin(std::future::ready(response))
    }
}
