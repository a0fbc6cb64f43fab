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

type Gateway = Arc<Mutex<Arc<dyn LinkGateway>>>;

/// By namespace, link and port.
#[derive(Debug, Default)]
pub(super) struct Listeners(BTreeMap<(u64, Name, u16), Listener>);

/// It is closed when it is dropped. The connections that it has accepted go on.
#[derive(Debug)]
struct Listener {
    task: AbortHandle,
    /// A listener outlasts a change of the other links, so that it refuses no connection meanwhile.
    gateway: Gateway,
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
        let (mut before, mut failures) = (mem::take(&mut self.0), Vec::new());
        let Some(gateway) = &links.gateway else { return failures };
        // Services of a project may share a namespace.
        let namespaces: BTreeMap<u64, _> = namespaces.map(|namespace| (namespace.id(), namespace)).collect_map();
        for (id, namespace) in namespaces {
            for (link, port) in &links.ports {
                let key = (id, link.clone(), *port);
                match before.remove(&key).map_or_else(|| Listener::open(namespace, link, *port, gateway), Ok) {
                    Ok(listener) => {
                        *lock(&listener.gateway) = Arc::clone(gateway);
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
    fn open(namespace: &NetworkNamespace, link: &Name, port: u16, gateway: &Arc<dyn LinkGateway>) -> io::Result<Self> {
        let runtime = gateway.runtime();
        let _entered = runtime.enter();
        let listener = namespace.listen(SocketAddrV4::new(links::address(link), port))?;
        let gateway = Arc::new(Mutex::new(Arc::clone(gateway)));
        let task = runtime.spawn(accept(listener, link.clone(), Arc::clone(&gateway))).abort_handle();
        Ok(Self { task, gateway })
    }
}

async fn accept(listener: Arc<dyn TcpListener>, link: Name, gateway: Gateway) {
    loop {
        let accepting = lock(&gateway).accept(Arc::clone(&listener));
        match accepting.await {
            Ok(tcp) => {
                let carrying = lock(&gateway).carry(&link, tcp);
                carrying.await;
            }
            Err(error) => {
                tracing::warn!(%link, %error, "cannot accept a container's connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
