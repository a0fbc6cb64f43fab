//! The listeners of a replica's links, one for each link in each network namespace.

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

/// Without free descriptors, accept fails again at once: the pause avoids a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);

/// The link that gets a listener's connections, and the way into it.
type Way = Arc<Mutex<(Name, Arc<dyn LinkGateway>)>>;

/// By namespace and address.
#[derive(Debug, Default)]
pub(super) struct Listeners(BTreeMap<(u64, SocketAddrV4), Listener>);

/// It is closed when it is dropped. The connections that it has accepted go on.
#[derive(Debug)]
struct Listener {
    task: AbortHandle,
    /// A listener outlasts a change of the other links, and of the link behind its alias, so that it refuses no
    /// connection meanwhile.
    way: Way,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Listeners {
    /// Keeps or opens the listeners of these links in these namespaces, and closes all others. Returns why some could
    /// not be opened.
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
                        *lock(&listener.way) = (link.clone(), Arc::clone(gateway));
                        self.0.insert(key, listener);
                    }
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                        failures
                            .push(format!("the link {link} needs port {port}, on which a container itself listens"));
                    }
                    Err(error) => failures.push(format!("the link {link} is closed: cannot {error}")),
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
        let way = Arc::new(Mutex::new((link.clone(), Arc::clone(gateway))));
        let task = runtime.spawn(accept(listener, Arc::clone(&way))).abort_handle();
        Ok(Self { task, way })
    }
}

async fn accept(listener: Arc<dyn TcpListener>, way: Way) {
    loop {
        let accepting = lock(&way).1.accept(Arc::clone(&listener));
        let accepted = accepting.await;
        let (link, gateway) = lock(&way).clone();
        match accepted {
            Ok(tcp) => gateway.carry(&link, tcp).await,
            Err(error) => {
                tracing::warn!(%link, %error, "cannot accept a container's connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
