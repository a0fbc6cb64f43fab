//! Creates sockets inside the network namespaces of a replica's containers: connections to their ports, and listeners
//! for their links. No ports are published, and the containers' networks, routes and resolvers are not changed.
//!
//! - `process`: finds the namespace of a container's process, even while the container is starting
//! - `listeners`: keeps one listener per link in each namespace
//! - `hosts`: adds link names to a container that is already running
//! - `pins`: pins the names of a service while its old and new containers overlap
//! - `proxies`: makes the project's own proxies resolve names again
//! - `unix_sockets`: lists the Unix sockets on which a container listens

mod hosts;
mod listeners;
pub(super) mod pins;
mod process;
mod proxies;
mod unix_sockets;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use postroad_actors::ports::{
    engine::{Container, ContainerState, EngineError, EngineFuture, Gate, ReplicaNetwork},
    links::ReplicaLinks,
    services::{Announcement, UnixListener},
};
use postroad_cluster::id::Name;
use postroad_host::system::net::NetworkNamespace;
use postroad_runtime::locks::lock;
use postroad_transport::network::{Pending, TcpStream};
use tokio::task::spawn_blocking;

use self::listeners::Listeners;

/// The interval for polling a starting replica for new network namespaces. It is short because a runtime starts the
/// program only a few tens of milliseconds after it creates the namespace. The kernel sends no notification for either
/// event.
const WATCH_INTERVAL: Duration = Duration::from_millis(2);

/// How long to keep polling. A project's services may wait for each other to become healthy. Containers that start
/// after this get their listeners shortly after their programs start.
const WATCH_MAX: Duration = Duration::from_mins(5);

/// The sockets of one replica.
#[derive(Debug)]
pub struct ContainerNetwork(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    workload: Name,
    desired: Mutex<DesiredState>,
    /// This lock is held while files are written, so the code that makes connections must never wait for it. Lock it
    /// before `desired`.
    listeners: Mutex<Listeners>,
    /// Whether a call to [`Shared::apply`] is already queued.
    is_queued: AtomicBool,
}

#[derive(Clone, Debug, Default)]
struct DesiredState {
    links: ReplicaLinks,
    running: Vec<Arc<Running>>,
    /// The namespaces that were discovered during startup, before the engine reported their containers.
    starting: Vec<Arc<NetworkNamespace>>,
    /// Incremented when a start begins or ends, which stops the polling thread of any earlier start.
    watch: u64,
    is_closed: bool,
}

/// A running container.
#[derive(Debug)]
struct Running {
    id: String,
    pid: u32,
    name: String,
    service: String,
    hosts_path: PathBuf,
    namespace: io::Result<Arc<NetworkNamespace>>,
}

impl ContainerNetwork {
    #[must_use]
    pub fn new(workload: Name) -> Self {
        let (desired, listeners, is_queued) = Default::default();
        Self(Arc::new(Shared { workload, desired, listeners, is_queued }))
    }

    /// Updates the desired state, and then opens and closes listeners to match it on a blocking thread.
    fn change(&self, change: impl FnOnce(&mut DesiredState)) {
        let mut desired = lock(&self.0.desired);
        if desired.is_closed {
            return;
        }
        let before = desired.links.clone();
        change(&mut desired);
        let with_ports = [&desired.links, &before].into_iter().find(|links| !links.ports.is_empty());
        let Some(gateway) = with_ports.and_then(|links| links.gateway.clone()) else { return };
        drop(desired);
        if !self.0.is_queued.swap(true, Ordering::AcqRel) {
            let shared = Arc::clone(&self.0);
            gateway.runtime().spawn_blocking(move || shared.apply());
        }
    }
}

impl ReplicaNetwork for ContainerNetwork {
    fn expect(&self, gate: &Gate) {
        let mut desired = lock(&self.0.desired);
        if desired.is_closed || desired.links.ports.is_empty() || gate.cgroup.is_empty() {
            return;
        }
        desired.watch += 1;
        let shared = Arc::downgrade(&self.0);
        let number = desired.watch;
        let cgroup = PathBuf::from(&gate.cgroup);
        drop(desired);
        let watching = move || watch(&shared, number, &cgroup);
        if let Err(error) = thread::Builder::new().name("container-start".to_owned()).spawn(watching) {
            tracing::warn!(workload = %self.0.workload, %error, "the replica's links will not open until after it has \
                started");
        }
    }

    fn enter(&self, containers: &[Container]) {
        let known = lock(&self.0.desired).running.clone();
        let running = containers.iter().filter_map(|container| {
            let pid = container.pid()?;
            let entered = known
                .iter()
                .find(|entered| entered.id == container.id && entered.pid == pid && entered.namespace.is_ok());
            Some(entered.map_or_else(|| Arc::new(Running::enter(container, pid)), Arc::clone))
        });
        let running = running.collect();
        let has_started =
            !containers.is_empty() && containers.iter().all(|container| container.state != ContainerState::Created);
        self.change(|desired| {
            desired.running = running;
            if has_started {
                desired.starting.clear();
                desired.watch += 1;
            }
        });
    }

    fn connect(&self, service: &str, port: u16) -> Pending<TcpStream> {
        self.connect_among(service, port, false, &|_, _| true)
    }

    /// Connects to the first of the selected containers that accepts the connection.
    fn connect_among(
        &self,
        service: &str,
        port: u16,
        avoids_loopback: bool,
        is_chosen: &dyn Fn(&str, &str) -> bool,
    ) -> Pending<TcpStream> {
        let mut running = lock(&self.0.desired).running.clone();
        running.retain(|container| service.is_empty() || container.service == service);
        running.retain(|container| is_chosen(&container.service, &container.id));
        Box::pin(async move {
            let mut connected = Err(io::Error::new(io::ErrorKind::ConnectionRefused, "its container is not running"));
            for container in running {
                connected = match &container.namespace {
                    Ok(namespace) if avoids_loopback => namespace.connect_avoiding_loopback(port).await,
                    Ok(namespace) => namespace.connect(port).await,
                    Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
                };
                if connected.is_ok() {
                    break;
                }
            }
            connected
        })
    }

    fn listening_ports(&self, container: &Container) -> BTreeSet<u16> {
        container.pid().map_or_default(process::listening_ports)
    }

    fn unix_listeners(&self, container: &Container) -> Vec<UnixListener> {
        container.pid().and_then(|pid| unix_sockets::listeners_of(pid).ok()).unwrap_or_default()
    }

    fn announce(&self, announcement: Announcement) -> EngineFuture<BTreeSet<String>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let announced = spawn_blocking(move || shared.announce(&announcement)).await;
            announced.unwrap_or_else(|lost| Err(lost.to_string())).map_err(EngineError::refused)
        })
    }

    fn set_links(&self, links: ReplicaLinks) {
        self.change(|desired| desired.links = links);
    }

    fn close(&self) {
        self.change(|desired| {
            let links = ReplicaLinks { gateway: desired.links.gateway.take(), ..ReplicaLinks::default() };
            *desired = DesiredState { links, watch: desired.watch + 1, is_closed: true, ..DesiredState::default() };
        });
    }
}

impl Running {
    fn enter(container: &Container, pid: u32) -> Self {
        Self {
            id: container.id.clone(),
            pid,
            name: container.name.clone(),
            service: container.service.clone(),
            hosts_path: PathBuf::from(&container.hosts_path),
            namespace: process::namespace(pid, &container.id).map(Arc::new),
        }
    }

    /// Makes the link names resolvable in the container.
    fn name_links(&self, links: &ReplicaLinks) -> Result<(), String> {
        let named = match &self.namespace {
            // The container has exited since it was inspected.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
            Ok(namespace) if namespace.is_own() => {
                Err("it uses the host's network, where each link is available at its --from address".to_owned())
            }
            Ok(_) => hosts::add(&self.hosts_path, links.ports.keys().map(|link| links.name_of(link)))
                .map_err(|error| error.to_string()),
        };
        named.map_err(|reason| format!("the container {} cannot reach links by name: {reason}", self.name))
    }
}

impl Shared {
    /// Pins the service names in each container's `/etc/hosts`, and then reloads the containers' proxies. If one
    /// container fails, the others are still updated.
    fn announce(&self, announcement: &Announcement) -> Result<BTreeSet<String>, String> {
        let Announcement { content, running, reloaded } = announcement;
        let mut outcome = Ok(());
        // Take the lock, because link names are written to the same files.
        let writing = lock(&self.listeners);
        let pinned: Vec<&Container> =
            running.iter().filter(|container| content.pinned.contains(&container.id)).collect();
        for container in running {
            outcome = outcome.and(pins::write(container, &pinned));
        }
        drop(writing);
        let mut without_proxy = BTreeSet::new();
        for container in running.iter().filter(|container| reloaded.contains(&container.id)) {
            match proxies::reload(container) {
                Ok(0) => _ = without_proxy.insert(container.id.clone()),
                reloads => outcome = outcome.and(reloads.map(drop).map_err(|error| error.to_string())),
            }
        }
        outcome.map(|()| without_proxy)
    }

    /// Opens and closes listeners to match the desired state. The next call retries anything that fails.
    fn apply(&self) {
        let mut listeners = lock(&self.listeners);
        self.is_queued.store(false, Ordering::Release);
        let DesiredState { links, running, starting, .. } = lock(&self.desired).clone();
        let entered = running.iter().filter_map(|container| container.namespace.as_ref().ok());
        // A listener in the host's namespace would expose the link to every program on the host.
        let namespaces = entered.chain(&starting).filter(|namespace| !namespace.is_own());
        let mut failures = listeners.set(namespaces.map(|namespace| &**namespace), &links);
        if !links.ports.is_empty() {
            failures.extend(running.iter().filter_map(|container| container.name_links(&links).err()));
        }
        if let Some(gateway) = &links.gateway {
            gateway.note_failure(failures.into_iter().next());
        }
    }
}

/// Polls a cgroup for new network namespaces and opens the link listeners in each, so that they exist before a starting
/// program first connects to a link.
fn watch(shared: &Weak<Shared>, number: u64, cgroup: &Path) {
    let started = Instant::now();
    let mut entered = BTreeSet::new();
    while started.elapsed() < WATCH_MAX {
        let found = process::new_namespaces(cgroup, &mut entered);
        let Some(shared) = shared.upgrade() else { return };
        let mut desired = lock(&shared.desired);
        if desired.watch != number {
            return;
        }
        let has_found = !found.is_empty();
        desired.starting.extend(found.into_iter().map(Arc::new));
        drop(desired);
        if has_found {
            shared.apply();
        }
        thread::sleep(WATCH_INTERVAL);
    }
}
