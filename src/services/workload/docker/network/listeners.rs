//! Manages the listeners for a replica's links, one per link in each network namespace.

use std::{
    collections::BTreeMap,
    io, mem,
    net::SocketAddrV4,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::ports::links::{LinkGateway, ReplicaLinks};
use postroad_cluster::{id::Name, workload::links};
use postroad_core::collect::Collect;
use postroad_host::system::net::NetworkNamespace;
use postroad_runtime::locks::lock;
use postroad_transport::network::TcpListener;
use tokio::task::AbortHandle;

/// The delay after a failed accept. It avoids a busy loop when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);

/// The link that receives a listener's connections, and the gateway to that link.
type LinkRoute = Arc<Mutex<(Name, Arc<dyn LinkGateway>)>>;

/// The listeners, keyed by namespace and address.
#[derive(Debug, Default)]
pub(super) struct Listeners(BTreeMap<(u64, SocketAddrV4), Listener>);

/// A listener that closes when it is dropped. Connections that it accepted stay open.
#[derive(Debug)]
struct Listener {
    task: AbortHandle,
    /// Where accepted connections are forwarded. It is updated in place when other links change or the alias points to
    /// a new link, because reopening the listener would briefly refuse connections.
    route: LinkRoute,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Listeners {
    /// Ensures that these links have listeners in these namespaces, and closes all other listeners. Returns an error
    /// message for each listener that could not be opened.
    pub(super) fn set<'a>(
        &mut self,
        namespaces: impl Iterator<Item = &'a NetworkNamespace>,
        links: &ReplicaLinks,
    ) -> Vec<String> {
        let mut before = mem::take(&mut self.0);
        let mut failures = Vec::new();
        let Some(gateway) = &links.gateway else { return failures };
        // Services of a project may share a namespace.
        let namespaces: BTreeMap<u64, _> = namespaces.map(|namespace| (namespace.id(), namespace)).collect_map();
        for (id, namespace) in namespaces {
            for (link, port) in &links.ports {
                let address = SocketAddrV4::new(links::address_of(links.name_of(link)), *port);
                let key = (id, address);
                match before.remove(&key).map_or_else(|| Listener::open(namespace, link, address, gateway), Ok) {
                    Ok(listener) => {
                        *lock(&listener.route) = (link.clone(), Arc::clone(gateway));
                        self.0.insert(key, listener);
                    }
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                        failures.push(format!(
                            "the link {link} needs port {port}, but a container is already listening on it"
                        ));
                    }
                    Err(error) => failures.push(format!("the link {link} is closed: could not {error}")),
                }
            }
        }
        failures
    }
}

impl Listener {
    fn open(
        namespace: &NetworkNamespace,
        link: &Name,
        address: SocketAddrV4,
        gateway: &Arc<dyn LinkGateway>,
    ) -> io::Result<Self> {
        let runtime = gateway.runtime();
        let _entered = runtime.enter();
        let listener = namespace.listen(address)?;
        let route = Arc::new(Mutex::new((link.clone(), Arc::clone(gateway))));
        let task = runtime.spawn(accept(listener, Arc::clone(&route))).abort_handle();
        Ok(Self { task, route })
    }
}

async fn accept(listener: Arc<dyn TcpListener>, route: LinkRoute) {
    loop {
        let accepting = lock(&route).1.accept(Arc::clone(&listener));
        let accepted = accepting.await;
        let (link, gateway) = lock(&route).clone();
        match accepted {
            Ok(tcp) => gateway.carry(&link, tcp).await,
            Err(error) => {
                tracing::warn!(%link, %error, "could not accept a connection from a container");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
