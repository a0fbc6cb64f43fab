//! Simulated HTTP clients for the workloads of a random run. The ingress actor, its routing and its retries
//! are the production code. Only the listener and the HTTP wire format are simulated.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    future::{pending, ready},
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::{
    context::NodeContext,
    workload::routing::{
        Routing,
        forward::{Body, Connection, Forwarder, HttpRoute, Request, Unanswered},
        listeners::{IngressHost, Task},
        stream::ReplicaStream,
    },
};
use postroad_cluster::{
    id::NodeId,
    workload::{
        listeners::{Listeners, Port, Served},
        route,
    },
};
use postroad_core::time::Clock as _;
use postroad_runtime::locks::lock;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom as _};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    deploys::Kind,
    event_log::EventLog,
    replicas::visit::{END, SimRequest},
    world::{HOSTS, World},
};

/// The number of ingress hosts. It is high enough that one often hosts the replica, or is partitioned along with it.
const INGRESSES: usize = 3;

/// A client's longest pause. Most pauses are shorter than a connection's idle timeout, and some race with it.
const PAUSE_MS_MAX: u64 = 1_100;

/// The longest time that a program spends on a request, so that faults hit requests that are in flight.
const DURATION_MS_MAX: u64 = 300;

/// Longer than it takes to find and kill a replica that hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// One client for each workload on each ingress host.
pub(crate) struct Clients {
    hosts: Vec<usize>,
    shared: Arc<Shared>,
}

struct Shared {
    workloads: BTreeSet<Kind>,
    log: EventLog,
    rng: Mutex<StdRng>,
    /// When each host's client for each workload last got a successful response.
    served: Mutex<BTreeMap<(usize, Kind), Instant>>,
}

/// The ingress of one run of a node.
#[derive(Clone)]
struct SimIngress {
    index: usize,
    node: Arc<NodeContext>,
    routing: Arc<Routing>,
    shared: Arc<Shared>,
}

fn host_name(workload: Kind) -> String {
    format!("{}.test", workload.name())
}

impl Clients {
    pub(crate) fn new(seed: u64, workloads: BTreeSet<Kind>, log: EventLog) -> Self {
        // Use a separate random stream, so that a seed's faults do not change.
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7669_7369_746F_7273);
        let mut hosts = (0..HOSTS).collect::<Vec<_>>();
        hosts.shuffle(&mut rng);
        hosts.truncate(if workloads.is_empty() { 0 } else { INGRESSES });
        Self { hosts, shared: Arc::new(Shared { workloads, log, rng: Mutex::new(rng), served: Mutex::default() }) }
    }

    /// The address of a workload at each node that accepts requests.
    pub(crate) fn addresses(&self, workload: Kind, world: &World) -> BTreeMap<NodeId, String> {
        let nodes = self.hosts.iter().filter_map(|index| world.hosts[*index].id);
        nodes.map(|node| (node, format!("http://{}", host_name(workload)))).collect()
    }

    /// Starts the ingress on each running node that does not have one yet.
    pub(crate) fn follow(&self, world: &World) -> Result<(), String> {
        for &index in &self.hosts {
            let host = &world.hosts[index];
            let lacking =
                host.node.as_ref().filter(|node| node.registry().find::<Listeners, ()>("node/ingress").is_none());
            let Some(node) = lacking else { continue };
            let routing = &node.components().workload.routing;
            let shared = Arc::clone(&self.shared);
            let ingress = SimIngress { index, node: Arc::clone(node.context()), routing: Arc::clone(routing), shared };
            let port = Port { address: SocketAddr::new(host.host.ip(), 80), has_tls: false };
            routing.start_ingress(Listeners::new(&[port], None), Arc::new(ingress))?;
        }
        Ok(())
    }

    /// Ends the requests of a host, as a node does before it stops or hands over.
    pub(crate) fn leave(&self, index: usize, world: &World) {
        if let Some(node) = world.hosts[index].node.as_ref().filter(|_| self.hosts.contains(&index)) {
            node.components().workload.routing.stop_ingress();
        }
    }

    /// Checks that every client has received a successful response since `since`.
    pub(crate) fn are_served(&self, since: Instant) -> Result<(), String> {
        let served = lock(&self.shared.served);
        let mut all = self.hosts.iter().flat_map(|index| self.shared.workloads.iter().map(|kind| (*index, *kind)));
        match all.find(|visitor| served.get(visitor).is_none_or(|at| *at < since)) {
            Some((index, workload)) => Err(format!("{workload:?} does not respond to any request at host {index}")),
            None => Ok(()),
        }
    }
}

impl IngressHost for SimIngress {
    fn open(&self, _port: Port) -> Result<Task<Infallible>, String> {
        if lock(&self.shared.rng).random_ratio(1, 5) {
            return Err("the port is in use".to_owned());
        }
        let this = self.clone();
        Ok(Box::pin(async move {
            let forwarder = Arc::new(Forwarder::new(&this.routing, true, false));
            let mut clients = JoinSet::new();
            for workload in &this.shared.workloads {
                clients.spawn(this.clone().send_requests(*workload, Arc::clone(&forwarder)));
            }
            pending().await
        }))
    }

    fn read_files(&self) -> Task<()> {
        Box::pin(ready(()))
    }

    /// The simulated port has no TLS.
    fn serve_certificates(&self) -> Served {
        Served::default()
    }

    fn next_reload(&self) -> Task<()> {
        Box::pin(pending())
    }
}

impl Body for SimRequest {
    fn is_held(&self) -> bool {
        !self.is_streamed
    }

    fn for_try(&mut self) -> Self {
        *self
    }
}

impl SimIngress {
    async fn send_requests(self, workload: Kind, forwarder: Arc<Forwarder<ReplicaStream>>) {
        loop {
            let (pause, mut visit) = self.draw();
            self.node.clock.sleep_until(self.node.now().saturating_add(pause)).await;
            let Some(route) = self.route(workload, visit) else { continue };
            let method = visit.method();
            let request =
                Request { route: &route, method, is_http2: false, session: None, is_long_poll: false, has_page: false };
            let send = |connection, visit| self.send(connection, visit, &forwarder);
            let ended = forwarder.pass(&request, &mut visit, |_, _| (), send).await;
            let index = self.index;
            let number = visit.number;
            self.shared.log.note(format_args!("{method} {number} for {workload:?} at host {index}: {ended:?}"));
            if matches!(ended.answer, Ok(200)) {
                lock(&self.shared.served).insert((index, workload), Instant::now());
            }
        }
    }

    fn draw(&self) -> (Duration, SimRequest) {
        let mut rng = lock(&self.shared.rng);
        let visit = SimRequest {
            number: rng.random(),
            is_write: rng.random_bool(0.5),
            is_streamed: rng.random_ratio(1, 10),
            takes_ms: rng.random_range(0..DURATION_MS_MAX),
            is_dropped: rng.random_ratio(1, 100),
            admitted: None,
        };
        (Duration::from_millis(rng.random_range(1..PAUSE_MS_MAX)), visit)
    }

    fn route(&self, workload: Kind, visit: SimRequest) -> Option<HttpRoute> {
        let snapshot = self.node.snapshot()?;
        let view = &snapshot.content.workloads;
        Some(HttpRoute::new(view, route::find(view, &host_name(workload), &visit.path())?))
    }

    /// Makes one attempt. It classifies failures in the same way as the real HTTP/1.1 exchange.
    async fn send(
        &self,
        connection: Connection<ReplicaStream>,
        mut visit: SimRequest,
        forwarder: &Forwarder<ReplicaStream>,
    ) -> Result<(u16, u16), Unanswered<SimRequest, Infallible>> {
        let (Connection::Stream(mut stream) | Connection::Http2(mut stream)) = connection;
        visit.admitted = (stream.node == self.node.me).then(|| self.node.now());
        let request = visit.request();
        let mut response = Vec::new();
        let exchange = async {
            let written = stream.write(request.as_bytes()).await;
            let written = written.map_err(|error| Unanswered::Unsent(Box::new(visit), error.to_string()))?;
            // If the rest cannot be written, the next read reports why.
            let _ = stream.write_all(&request.as_bytes()[written..]).await;
            while !response.ends_with(END) {
                match stream.read_buf(&mut response).await {
                    Ok(1..) => {}
                    Ok(0) => return Err(Unanswered::Sent("the connection was closed".to_owned())),
                    Err(_) if stream.was_refused() => return Err(Unanswered::Refused),
                    Err(error) => return Err(Unanswered::Sent(error.to_string())),
                }
            }
            Ok(())
        };
        timeout(RESPONSE_TIMEOUT, exchange).await.unwrap_or(Err(Unanswered::Late))?;
        let status = visit.status(&response).expect("the response matches the current request");
        if let Some(pool) = &forwarder.http1 {
            pool.put(stream);
        }
        Ok((status, status))
    }
}
