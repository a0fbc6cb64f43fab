//! Tests connection reuse by the ingress. No request on a reused connection may reach a replica that must not serve it.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    io::IoSlice,
    sync::{Arc, Mutex},
};

use postroad_actors::{
    problem::ProblemAges,
    status::status,
    workload::routing::{
        pool::ReplicaPool,
        stream::{ReplicaStream, Tried},
    },
};
use postroad_cluster::{
    command::{Action, LinkSpec, Outcome},
    id::LinkId,
    workload::{WorkloadAction, policy::Policy, record::WorkloadSpec},
};
use postroad_simulations::world::{World, host};
use postroad_transport::network::TcpStream;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::sleep,
};

use crate::{
    support::{listen, ms, run, seconds, send, until, within},
    workload::{AMS, DB, FRA, PAR, PORT, WEB, api, change, cut, drain, next_byte, spec, world_with},
};

/// A request without its last byte. The replica responds to `!` with its host, and to `+` with [`LARGE`] bytes.
const HEAD: &[u8] = b"POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\n";
const LARGE: usize = 8 << 20;

/// What the replicas have seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ReplicaCounts {
    /// The number of open connections that have carried a request.
    open: usize,
    bytes: usize,
}

struct Site {
    world: World,
    seen: Arc<Mutex<ReplicaCounts>>,
}

async fn serve(mut tcp: TcpStream, index: usize, seen: Arc<Mutex<ReplicaCounts>>) {
    let mut is_used = false;
    while let Some(byte) = next_byte(&mut tcp).await {
        seen.lock().unwrap().bytes += 1;
        seen.lock().unwrap().open += usize::from(!is_used);
        is_used = true;
        if byte == b'!' {
            poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(&[index as u8])])).await.unwrap();
        } else if byte == b'+' {
            send(&mut *tcp.write, 1, 0, LARGE).await.unwrap();
        }
    }
    seen.lock().unwrap().open -= usize::from(is_used);
}

/// The host that responds to a request, or `None` if the connection closes.
async fn ask(stream: &mut ReplicaStream) -> Option<usize> {
    stream.write_all(&[HEAD, b"!"].concat()).await.ok()?;
    stream.read_u8().await.ok().map(Into::into)
}

impl Site {
    /// `ams` and `web` forward requests, and `web` has a replica.
    async fn new(seed: u64, policy: Policy) -> Self {
        let world = world_with(seed, &[WEB, DB, PAR]).await;
        let seen = Arc::<Mutex<ReplicaCounts>>::default();
        for index in [WEB, DB, PAR] {
            let listener = listen(&world, index, PORT);
            let seen = Arc::clone(&seen);
            tokio::spawn(async move {
                while let Ok(tcp) = listener.accept().await {
                    tokio::spawn(serve(tcp, index, Arc::clone(&seen)));
                }
            });
        }
        let consumers = [AMS, WEB].map(|index| (world.hosts[index].id.unwrap(), "http://*".to_owned())).into();
        let spec = WorkloadSpec { port: Some(PORT), consumers, policy, ..spec(&world, &[WEB, DB, PAR], "one") };
        change(&world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
        until("all replicas run", seconds(20), || world.replicas.places(&api()).len() == policy.replicas as usize)
            .await;
        sleep(seconds(10)).await;
        Self { world, seen }
    }

    fn seen(&self) -> ReplicaCounts {
        *self.seen.lock().unwrap()
    }

    fn own(&self, index: usize) -> LinkId {
        let node = self.world.hosts[index].node.as_ref().unwrap();
        node.context().snapshot().unwrap().content.workloads.routes[&api()].own
    }

    fn pool(&self, index: usize) -> Arc<ReplicaPool<ReplicaStream>> {
        ReplicaPool::new(Arc::clone(&self.world.hosts[index].node.as_ref().unwrap().components().workload.routing))
    }

    /// A connection from this host to the replica on `web`.
    async fn connect(&self, index: usize) -> ReplicaStream {
        let routing = &self.world.hosts[index].node.as_ref().unwrap().components().workload.routing;
        let others: BTreeSet<_> = [DB, PAR].map(|other| self.world.hosts[other].id.unwrap()).into();
        let connecting = routing.connect_for_requests(self.own(index), Tried::Excluded(&others));
        within("a replica accepts", seconds(2), connecting).await.unwrap()
    }

    /// Uses a connection from another node and a pool on the replica's own node, while the replica is taken out of
    /// service.
    async fn assert_both_end(&self, mut remote: ReplicaStream, local: ReplicaStream) {
        let pool = self.pool(WEB);
        let before = self.seen().bytes;
        pool.put(local);
        let mut answered = 0;
        let asking = async {
            while ask(&mut remote).await == Some(WEB) {
                answered += 1;
                if let Some(mut local) = pool.take(self.own(WEB), &api()) {
                    assert_eq!(ask(&mut local).await, Some(WEB));
                    answered += 1;
                    pool.put(local);
                }
                sleep(ms(50)).await;
            }
        };
        within("the replica is taken out of service", seconds(30), asking).await;
        assert!(remote.was_refused(), "the request should be safe to retry elsewhere");
        assert!(self.world.replicas.places(&api()).contains(&host(WEB)), "the replica itself should still respond");
        assert!(answered > 2 && pool.take(self.own(WEB), &api()).is_none(), "{answered}");
        assert_eq!(
            self.seen().bytes - before,
            answered * (HEAD.len() + 1),
            "the last request must not reach the replica"
        );
    }
}

#[test]
fn connection_is_reused_for_requests_and_closed_when_idle() {
    run(|| async {
        let site = Site::new(3_600, Policy { replicas: 1, ..Policy::default() }).await;
        for index in [AMS, WEB] {
            let pool = site.pool(index);
            let mut stream = site.connect(index).await;
            for _ in 0..5 {
                assert_eq!(ask(&mut stream).await, Some(WEB));
                pool.put(stream);
                sleep(ms(900)).await;
                stream = pool.take(site.own(index), &api()).expect("the connection should be pooled");
            }
            assert_eq!(site.seen().open, 1);
            pool.put(stream);
            until("the connection is closed", ms(1_400), || site.seen().open == 0).await;
        }

        let pool = site.pool(AMS);
        let mut stream = site.connect(AMS).await;
        stream.write_all(&[HEAD, b"+"].concat()).await.unwrap();
        // The ingress learns the size from the response headers.
        stream.expect(LARGE as u64);
        let mut body = vec![0; LARGE];
        for piece in body.chunks_mut(16 << 10) {
            within("the response continues", seconds(5), stream.read_exact(piece)).await.unwrap();
            sleep(ms(1)).await;
        }
        let [sender, receiver] = [WEB, AMS].map(|index| {
            let node = site.world.hosts[index].node.as_ref().unwrap();
            status(node.components(), None, &[], &ProblemAges::default()).flows.lanes
        });
        assert!(
            receiver.received_bytes > LARGE as u64 / 4,
            "a large response should use a lane: {sender:?} {receiver:?}"
        );
        pool.put(stream);
        assert!(pool.take(site.own(AMS), &api()).is_none(), "a stream with a lane must not be reused");
    });
}

// AV-52: the ingress can still reach the node, and has not been told that the lease is lost.
#[test]
fn no_request_on_a_reused_connection_reaches_a_replica_without_its_lease() {
    run(|| async {
        let site = Site::new(3_601, Policy { replicas: 1, ..Policy::default() }).await;
        site.world.replicas.set_ends_after(seconds(20));
        let remote = site.connect(AMS).await;
        let local = site.connect(WEB).await;
        cut(&site.world, WEB, &[FRA, PAR], true);
        site.assert_both_end(remote, local).await;
    });
}

#[test]
fn draining_replica_finishes_request_and_gets_no_new_ones() {
    run(|| async {
        let site = Site::new(3_602, Policy { replicas: 2, drain_seconds: 10, ..Policy::STRICT }).await;
        let remote = site.connect(AMS).await;
        let local = site.connect(WEB).await;
        let mut slow = site.connect(AMS).await;
        assert_eq!(ask(&mut slow).await, Some(WEB));
        slow.write_all(HEAD).await.unwrap();
        sleep(ms(100)).await;
        tokio::join!(drain(&site.world, WEB, true), site.assert_both_end(remote, local));
        slow.write_all(b"!").await.unwrap();
        assert_eq!(slow.read_u8().await.ok(), Some(WEB as u8));
        assert!(ask(&mut slow).await.is_none() && slow.was_refused());
    });
}

impl Site {
    /// A link with the workload's name and address, from `ams` and `db` to a port of `db`.
    async fn link(&self, port: u16) -> LinkId {
        let id = |index: usize| self.world.hosts[index].id.unwrap();
        let consumers = [AMS, DB].map(|index| (id(index), "http://*".to_owned())).into();
        let link =
            LinkSpec { consumers, target: id(DB), target_address: format!("{}:{port}", host(DB).ip()), spread: 2 };
        let added = self.world.propose(Action::LinkAdd { name: api(), link }).await;
        let Ok(Outcome::LinkAdded { link, .. }) = added else { panic!("{added:?}") };
        sleep(seconds(3)).await;
        link
    }
}

#[test]
fn link_requests_wait_for_target_and_reuse_only_connections_to_current_target() {
    run(|| async {
        let site = Site::new(3_603, Policy { replicas: 1, ..Policy::default() }).await;
        let link = site.link(1).await;
        let nobody = BTreeSet::new();
        let retarget = async |port: u16, after| {
            sleep(after).await;
            let target_address = format!("{}:{port}", host(DB).ip());
            site.world.propose(Action::LinkRetarget { link, target_address }).await.unwrap();
        };
        for index in [AMS, DB] {
            let routing = &site.world.hosts[index].node.as_ref().unwrap().components().workload.routing;
            let connecting = routing.connect_for_requests(link, Tried::Last(&nobody));
            let pool = site.pool(index);
            let mut stream = tokio::join!(connecting, retarget(PORT, seconds(3))).0.unwrap();
            for _ in 0..2 {
                assert_eq!(ask(&mut stream).await, Some(DB));
                pool.put(stream);
                stream = pool.take(link, &api()).expect("the connection should be pooled");
            }
            retarget(1, ms(0)).await;
            pool.put(stream);
            sleep(ms(800)).await;
            assert!(pool.take(link, &api()).is_none());
        }
    });
}

#[test]
fn address_is_checked_on_demand_and_can_fail_despite_running_replica() {
    run(|| async {
        let site = Site::new(3_604, Policy { replicas: 1, ..Policy::default() }).await;
        site.link(PORT).await;
        let routing = &site.world.hosts[AMS].node.as_ref().unwrap().components().workload.routing;
        routing.requests.set_accepts(Ok(()));
        sleep(seconds(10)).await;
        assert_eq!(site.seen().bytes, 0);
        cut(&site.world, DB, &[AMS, FRA, PAR], true);
        until("both addresses are checked", seconds(13), || {
            routing.check_addresses().iter().all(|address| address.is_checked)
        })
        .await;
        let found: Vec<_> = routing
            .check_addresses()
            .into_iter()
            .map(|address| (address.failure.unwrap(), address.is_moving))
            .collect();
        assert_eq!(found[0], ("the link's target was not reached within 2 s".to_owned(), false));
        assert_eq!(found[1], ("it did not respond within 10 s".to_owned(), true));
    });
}
