//! Tests addresses that select a service of a Compose project, through an ingress on another node and on the replica's
//! own node.

use std::{convert::Infallible, sync::Arc};

use postroad_actors::{
    context::NodeContext,
    workload::routing::{
        forward::{Body, Connection, Forwarder, HttpRoute, Request, Unanswered},
        stream::ReplicaStream,
    },
};
use postroad_cluster::workload::{backend::Backend, route};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{services::pid, *};

const ADDRESSES: &str = "http://web.test http://worker.test#service=worker";

/// A request after which a simulated program keeps its connection open.
const VISIT: &str = concat!(
    r#"GET /visit/{"number":1,"is_write":false,"is_streamed":false,"takes_ms":0,"is_dropped":false,"admitted":null}"#,
    " HTTP/1.1\r\n\r\n"
);

struct NoBody;

impl Body for NoBody {
    fn is_held(&self) -> bool {
        true
    }

    fn for_try(&mut self) -> Self {
        Self
    }
}

/// The real retry logic and idle connection pool of a node's ingress.
struct Ingress {
    node: Arc<NodeContext>,
    forwarder: Forwarder<ReplicaStream>,
}

impl Ingress {
    fn new(world: &World, index: usize) -> Self {
        let node = world.hosts[index].node.as_ref().unwrap();
        let forwarder = Forwarder::new(&node.components().workload.routing, true, false);
        Self { node: Arc::clone(node.context()), forwarder }
    }

    fn route(&self, host: &str) -> HttpRoute {
        let snapshot = self.node.snapshot().unwrap();
        let view = &snapshot.content.workloads;
        HttpRoute::new(view, route::find(view, host, "/").unwrap())
    }

    /// Whether a request gets a response within a second.
    async fn answers(&self, route: &HttpRoute) -> bool {
        let request =
            Request { route, method: "GET", is_http2: false, session: None, is_long_poll: false, has_page: false };
        let mut body = NoBody;
        let passing = self.forwarder.pass(&request, &mut body, |_, _| (), |connection, _| self.send(connection));
        timeout(seconds(1), passing).await.is_ok_and(|ended| ended.answer.is_ok())
    }

    /// Whether the addresses of `web` and `worker` respond. Each request finds the other's idle connection in the pool.
    async fn both_answer(&self) -> [bool; 2] {
        [self.answers(&self.route("web.test")).await, self.answers(&self.route("worker.test")).await]
    }

    async fn send(&self, connection: Connection<ReplicaStream>) -> Result<(u16, ()), Unanswered<NoBody, Infallible>> {
        let (Connection::Stream(mut stream) | Connection::Http2(mut stream)) = connection;
        // If the request is not accepted, the next read reports why.
        let _ = stream.write_all(VISIT.as_bytes()).await;
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            match stream.read_u8().await {
                Ok(byte) => response.push(byte),
                Err(_) if stream.was_refused() => return Err(Unanswered::Refused),
                Err(error) => return Err(Unanswered::Sent(error.to_string())),
            }
        }
        assert!(response.starts_with(b"HTTP/1.1 200"), "{response:?}");
        self.forwarder.http1.as_ref().unwrap().put(stream);
        Ok((200, ()))
    }
}

/// A proven project on the first host, with [`ADDRESSES`] on that host and on the edge. With two hosts it has a lease.
async fn project(seed: u64, hosts: usize) -> World {
    let world = world(seed).await;
    let mut spec = spec(&world, ContainerKind::Compose, Policy::STRICT);
    spec.on.truncate(hosts);
    spec.consumers = [EDGE, A].map(|index| (world.hosts[index].id.unwrap(), ADDRESSES.to_owned())).into();
    add(&world, spec, None).await;
    settles(&world, RolloutState::Done, 1).await;
    sleep(seconds(3)).await;
    world
}

async fn edit(world: &World, edit: impl FnOnce(&mut WorkloadSpec)) {
    let known = record(world);
    let mut spec = Box::new(known.spec);
    edit(&mut spec);
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
}

/// Changes the image of one service.
async fn update(world: &World, service: &str) {
    let image = program("v2", ContainerKind::Compose).containers.unwrap().images.remove(service).unwrap();
    edit(world, |spec| _ = spec.program.containers.as_mut().unwrap().images.insert(service.to_owned(), image)).await;
}

#[test]
fn each_address_reaches_its_service_even_while_the_other_is_down() {
    for (hosts, index) in [(1, EDGE), (1, A), (2, EDGE), (2, A)] {
        run(move || async move {
            let world = project(90, hosts).await;
            let ingress = Ingress::new(&world, index);
            for (service, expected) in [("worker", [true, false]), ("web", [false, true])] {
                assert_eq!(ingress.both_answer().await, [true, true], "{hosts} {index}");
                let stopped = containers(&world, A).into_iter().find(|container| container.service == service).unwrap();
                world.engines.stop(host(A), &stopped.id);
                sleep(seconds(5)).await;
                assert_eq!(ingress.both_answer().await, expected, "{hosts} {index} without {service}");
                assert!(world.engines.start(host(A), &stopped.id));
                sleep(seconds(5)).await;
            }
            // The service listens on that port, but no address refers to this combination of service and port.
            let backend = Backend { service: "worker".to_owned(), port: Some(PORT) }.id();
            assert!(!ingress.answers(&HttpRoute { backend, ..ingress.route("worker.test") }).await);
            assert_invariants(&world);
        });
    }
}

#[test]
fn service_stays_reachable_during_main_service_replacement_and_after_reload() {
    for hosts in [1, 2] {
        run(move || async move {
            let mut world = project(91, hosts).await;
            let ingress = Ingress::new(&world, EDGE);
            let web = pid(&world, "web");
            let visiting = async {
                loop {
                    assert!(ingress.answers(&ingress.route("worker.test")).await, "{hosts}");
                    sleep(ms(50)).await;
                }
            };
            let updating = async {
                update(&world, "web").await;
                settles(&world, RolloutState::Done, 2).await;
            };
            tokio::select! {
                biased;
                () = Box::pin(updating) => {}
                () = Box::pin(visiting) => {}
            }
            assert!(pid(&world, "web") > web);

            world.engines.fail(host(A), Some(EngineFault::Hang));
            world.reload(A).await.unwrap();
            sleep(seconds(3)).await;
            assert_eq!(ingress.both_answer().await, [true, true], "{hosts}");
            assert_invariants(&world);
        });
    }
}

#[test]
fn revision_is_not_proven_until_its_new_services_listen() {
    run(|| async {
        let world = project(92, 1).await;
        let wrong_port = format!("{ADDRESSES}#port={}", PORT + 1);
        edit(&world, |spec| _ = spec.consumers.insert(world.hosts[EDGE].id.unwrap(), wrong_port)).await;
        update(&world, "web").await;
        settles(&world, RolloutState::Done, 2).await;
        update(&world, "worker").await;
        sleep(seconds(60)).await;
        assert!(!record(&world).history.is_proven(3));
        edit(&world, |spec| _ = spec.consumers.insert(world.hosts[EDGE].id.unwrap(), ADDRESSES.to_owned())).await;
        settles(&world, RolloutState::Done, 3).await;
    });
}
