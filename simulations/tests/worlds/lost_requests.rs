//! Tests HTTP requests whose replica's host dies before it responds. The requests use the real retry loop of the
//! ingress.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    future::poll_fn,
    io::{self, IoSlice},
    sync::{Arc, Mutex},
};

use postroad_actors::workload::routing::{
    forward::{Body, Connection, Failure, Forwarder, HttpRoute, Request, Unanswered},
    stream::{ReplicaStream, Tried},
};
use postroad_cluster::workload::{WorkloadAction, policy::Policy, record::WorkloadSpec, route};
use postroad_simulations::world::World;
use postroad_transport::network::TcpStream;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::sleep,
};

use crate::{
    support::{listen, run, seconds, until, within},
    workload::{AMS, DB, FRA, PAR, PORT, WEB, api, change, cut, next_byte, spec, world_with},
};

/// The body of the request under test.
const TESTED: u8 = b'!';

/// The body of a request that only leaves an idle connection behind.
const WARM_UP: u8 = b'?';

/// Records that the request under test has reached a replica.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    host: usize,
    /// Whether its connection had carried an earlier request.
    is_reused: bool,
}

type Arrivals = Arc<Mutex<Vec<Arrival>>>;

/// A body that is buffered in memory, so that only the method determines whether the request may be retried.
struct HeldBody;

impl Body for HeldBody {
    fn is_held(&self) -> bool {
        true
    }

    fn for_try(&mut self) -> Self {
        Self
    }
}

/// Responds to each request with the host number. The first replica that receives the request under test never
/// responds.
async fn serve(mut tcp: TcpStream, host: usize, arrivals: Arrivals) {
    let mut is_reused = false;
    while let Some(byte) = next_byte(&mut tcp).await {
        let is_answered = match byte {
            WARM_UP => true,
            TESTED => {
                let mut arrivals = arrivals.lock().unwrap();
                arrivals.push(Arrival { host, is_reused });
                arrivals.len() > 1
            }
            _ => false,
        };
        if is_answered {
            poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(&[host as u8])])).await.unwrap();
            is_reused = true;
        }
    }
}

/// A simulation with replicas on `web` and `db`, and the ingress on `ams`.
async fn two_replicas(arrivals: &Arrivals) -> World {
    let world = world_with(3_650, &[WEB, DB]).await;
    for host in [WEB, DB] {
        let listener = listen(&world, host, PORT);
        let arrivals = Arc::clone(arrivals);
        tokio::spawn(async move {
            while let Ok(tcp) = listener.accept().await {
                tokio::spawn(serve(tcp, host, Arc::clone(&arrivals)));
            }
        });
    }
    let consumers = [(world.hosts[AMS].id.unwrap(), "http://*".to_owned())].into();
    let policy = Policy { replicas: 2, ..Policy::STRICT };
    let spec = WorkloadSpec { port: Some(PORT), consumers, policy, ..spec(&world, &[WEB, DB], "one") };
    change(&world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    until("both replicas run", seconds(20), || world.replicas.places(&api()).len() == 2).await;
    sleep(seconds(10)).await;
    world
}

/// Sends a request, and returns the host that responds.
async fn ask(stream: &mut ReplicaStream, method: &str, body: u8) -> io::Result<usize> {
    let mut request = format!("{method} / HTTP/1.1\r\ncontent-length: 1\r\n\r\n").into_bytes();
    request.push(body);
    stream.write_all(&request).await?;
    let host = stream.read_u8().await?;
    Ok(usize::from(host))
}

/// Makes one attempt at the request under test.
async fn send(
    connection: Connection<ReplicaStream>,
    method: &str,
) -> Result<(u16, usize), Unanswered<HeldBody, Infallible>> {
    let (Connection::Stream(mut stream) | Connection::Http2(mut stream)) = connection;
    match ask(&mut stream, method, TESTED).await {
        Ok(host) => Ok((200, host)),
        Err(error) => Err(Unanswered::Sent(error.to_string())),
    }
}

/// Sends a request, and cuts off the host that receives it. Returns the responding host or the failure, and all hosts
/// that the request reached.
async fn lose_host_during(method: &str, is_reused: bool) -> (Result<usize, Failure<Infallible>>, Vec<usize>) {
    let arrivals = Arrivals::default();
    let world = two_replicas(&arrivals).await;
    let ingress = world.hosts[AMS].node.as_ref().unwrap();
    let routing = &ingress.components().workload.routing;
    let forwarder: Forwarder<ReplicaStream> = Forwarder::new(routing, true, false);
    let snapshot = ingress.context().snapshot().unwrap();
    let view = &snapshot.content.workloads;
    let route = HttpRoute::new(view, route::find(view, "example.org", "/").unwrap());
    if is_reused {
        for (host, other) in [(WEB, DB), (DB, WEB)] {
            let excluded = BTreeSet::from([world.hosts[other].id.unwrap()]);
            let mut stream = routing.connect_for_requests(route.own, Tried::Excluded(&excluded)).await.unwrap();
            assert_eq!(ask(&mut stream, "GET", WARM_UP).await.unwrap(), host);
            forwarder.http1.as_ref().unwrap().put(stream);
        }
    }

    let request =
        Request { route: &route, method, is_http2: false, session: None, is_long_poll: false, has_page: false };
    let mut body = HeldBody;
    let passing = forwarder.pass(&request, &mut body, |_, _| (), |connection, _| send(connection, method));
    let vanishing = async {
        until("a replica has the request", seconds(2), || !arrivals.lock().unwrap().is_empty()).await;
        let first = arrivals.lock().unwrap()[0];
        assert_eq!(first.is_reused, is_reused);
        let other = if first.host == WEB { DB } else { WEB };
        cut(&world, first.host, &[AMS, FRA, PAR, other], true);
    };
    let (ended, ()) = tokio::join!(within("the request ends", seconds(10), passing), vanishing);

    // A retry that the client did not wait for would have arrived by now.
    sleep(seconds(5)).await;
    let hosts = arrivals.lock().unwrap().iter().map(|arrival| arrival.host).collect();
    (ended.answer, hosts)
}

// Covers AV-45 for GET. The other methods are covered by `post_fails_without_retry_after_host_loss` and
// `request_is_retried_only_when_safe`. `requests_are_routed_to_responsive_replica` checks that a request that is not
// retried fails with status 502.
#[test]
fn get_is_retried_on_another_replica_after_host_loss() {
    for is_reused in [false, true] {
        run(move || async move {
            let (response, hosts) = lose_host_during("GET", is_reused).await;
            assert!(hosts == [WEB, DB] || hosts == [DB, WEB], "reused: {is_reused}: {hosts:?} {response:?}");
            assert_eq!(response.unwrap(), hosts[1]);
        });
    }
}

#[test]
fn post_fails_without_retry_after_host_loss() {
    for is_reused in [false, true] {
        run(move || async move {
            let (response, hosts) = lose_host_during("POST", is_reused).await;
            assert!(matches!(response, Err(Failure::Failed(_))), "reused: {is_reused}: {response:?}");
            assert_eq!(hosts.len(), 1, "reused: {is_reused}: {hosts:?}");
        });
    }
}
