//! Tests a database balancer that runs as a role of a node and gets its list of database nodes from the cluster.

mod losses;

use std::{collections::BTreeSet, future::poll_fn, io::IoSlice, sync::Arc, time::Duration};

use postroad_actors::{
    balancer::{BalancerHandle, status::BalancerStatus},
    ports::handover::{Detached, Stragglers},
    problem::ProblemAges,
};
use postroad_cluster::{
    balancer::{
        proxy_header::{Header, TrustedSources},
        view::BalancerSpec,
    },
    command::Action,
    id::{Name, Role},
};
use postroad_runtime::supervisor::SupervisorHandle;
use postroad_simulations::{
    balancer::role::{Client, DatabaseFixture, connect},
    network::PathCondition,
    world::{HostPlan, World},
};
use postroad_transport::network::TcpStream;
use tokio::time::sleep;

use crate::support::{AMS, End, Fleet, NEAR_PORT, ended, run, seconds, until, within};

const WEB: usize = 1;

fn orders() -> Name {
    "orders".parse().unwrap()
}

/// A control node, a node that runs the balancer, and a database cluster.
struct Places {
    world: World,
    databases: DatabaseFixture,
}

impl Places {
    async fn new(seed: u64) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        world.add(HostPlan { name: "web", role: Role::Node });
        let databases = DatabaseFixture::new(seed, &world.fabric);
        let config = databases.setup(world.hosts[WEB].host);
        world.configure_balancer(WEB, "orders", config);
        world.init_cluster(AMS).await.unwrap();
        world.join(WEB).await.unwrap();
        Self { world, databases }
    }

    fn spec(&self, databases: usize) -> BalancerSpec {
        let on = BTreeSet::from([self.world.hosts[WEB].id.unwrap()]);
        BalancerSpec { databases: DatabaseFixture::listed(databases), on }
    }

    /// Sets the number of database nodes that the balancer uses.
    async fn list(&self, databases: usize) {
        let consensus = self.world.hosts[AMS].node.as_ref().unwrap().control().consensus.clone().unwrap();
        // A leader that has just restarted may not have applied its log yet.
        consensus.read_index().await.unwrap();
        let known = consensus.state().balancers.get(&orders()).map(|record| record.changed);
        let name = orders();
        let spec = self.spec(databases);
        let action = match known {
            None => Action::BalancerAdd { name, spec },
            Some(changed) => Action::BalancerSet { name, spec, changed },
        };
        self.world.propose(action).await.unwrap();
    }

    fn balancer(&self) -> Option<Arc<BalancerHandle>> {
        self.world.hosts[WEB].node.as_ref().unwrap().components().balancer.get(&orders())
    }

    fn status(&self) -> Option<BalancerStatus> {
        self.balancer()?.published()
    }

    async fn settled(&self, primary: usize, readers: usize, limit: Duration) {
        let found = || {
            let status = self.status()?;
            let reads = status.nodes.iter().filter(|node| node.report.reads).count();
            Some((status.primary?, reads))
        };
        let what = format!("db-{primary} leads and {readers} nodes take reads");
        until(&what, limit, || found() == Some((DatabaseFixture::name(primary), readers))).await;
    }

    async fn connect(&self, reads: bool) -> Option<Client> {
        let web = &self.world.hosts[WEB];
        connect(&web.applications, web.host, reads).await
    }
}

// Connections survive reloads, even while no control node is running, and a failover still closes them.
#[test]
fn handed_over_connection_is_closed_on_primary_failover() {
    run(|| async {
        let mut places = Places::new(22).await;
        places.list(3).await;
        places.settled(0, 2, seconds(10)).await;
        let mut writer = places.connect(false).await.unwrap();
        let mut reader = places.connect(true).await.unwrap();
        places.world.crash(AMS);
        for _ in 0..2 {
            assert_eq!(places.world.reload(WEB).await.unwrap(), Detached { kept: 2, reset: 0 });
        }
        assert_eq!(places.connect(false).await.map(|client| client.epoch), Some(1), "no connection should be rejected");
        sleep(seconds(10)).await;
        assert!(writer.is_open().await && reader.is_open().await);
        let status = places.status().unwrap();
        assert_eq!((status.generation, status.nodes.iter().map(|node| node.open.ro).sum::<u64>()), (1, 1));

        // The old primary keeps running, so only the balancer can close the connection.
        places.databases.elect(1);
        sleep(seconds(3)).await;
        assert!(!writer.is_open().await && reader.is_open().await);

        // During a long handover a write is held back. It is forwarded once the primary is confirmed.
        let mut writer = places.connect(false).await.unwrap();
        assert!(places.world.hand_over(&[WEB], Stragglers::Defer).await[0].is_ok());
        writer.send(b"INSERT").await.unwrap();
        sleep(seconds(20)).await;
        places.world.take_over(WEB).await.unwrap();
        until("the write arrives", seconds(1), || places.databases.received(1) == 6).await;

        // A failover while the node has no worker.
        assert!(places.world.hand_over(&[WEB], Stragglers::Defer).await[0].is_ok());
        places.databases.elect(2);
        writer.send(b"COMMIT").await.unwrap();
        let web = &places.world.hosts[WEB];
        let applications = web.applications.clone();
        let host = web.host;
        let waiting = tokio::spawn(async move { connect(&applications, host, false).await });
        sleep(seconds(3)).await;
        assert!(writer.is_open().await);
        places.world.take_over(WEB).await.unwrap();
        assert_eq!(
            waiting.await.unwrap().map(|client| client.epoch),
            Some(3),
            "the connection should have waited in the backlog"
        );
        sleep(seconds(1)).await;
        assert!(!writer.is_open().await && reader.is_open().await);
        assert_eq!(places.databases.received(1), 6, "the old primary received a write after the failover");
    });
}

// CA-5: the list comes from the cluster and can change without dropping open connections. It stays in effect without a
// control node and across a restart, and it is removed together with the balancer.
#[test]
fn balancer_uses_clusters_database_list_even_without_control_plane() {
    run(|| async {
        let mut places = Places::new(43).await;
        assert!(
            places.balancer().is_none() && places.connect(false).await.is_none(),
            "the balancer is not assigned yet"
        );

        places.list(3).await;
        places.settled(0, 2, seconds(10)).await;
        let mut writer = places.connect(false).await.expect("the write port routes to db-0");
        let mut reader = places.connect(true).await.expect("the read port routes to a follower");

        // Open connections survive when the list grows and then shrinks.
        places.list(5).await;
        places.settled(0, 4, seconds(10)).await;
        places.list(2).await;
        places.settled(0, 1, seconds(10)).await;
        assert!(writer.is_open().await && reader.is_open().await, "a list change must not drop connections");
        places.list(4).await;
        places.settled(0, 3, seconds(10)).await;

        // Without a control node, the balancer keeps running and follows a failover.
        places.world.crash(AMS);
        sleep(seconds(40)).await;
        places.databases.fail_over(1);
        places.settled(1, 2, seconds(10)).await;
        assert!(!writer.is_open().await, "the connection to the old primary should close");
        let mut writer = places.connect(false).await.expect("the write port routes to db-1");
        assert_eq!(writer.epoch, 2);

        // After a restart without a control node, the balancer uses the last snapshot.
        places.world.crash(WEB);
        places.world.start(WEB).await.unwrap();
        places.settled(1, 2, seconds(10)).await;
        assert!(!writer.is_open().await);
        let mut writer = places.connect(false).await.expect("the stored snapshot should be used");

        places.world.start(AMS).await.unwrap();
        until("a leader is elected", seconds(10), || places.world.leader() == Some(AMS)).await;
        places.list(5).await;
        places.settled(1, 3, seconds(20)).await;
        assert!(writer.is_open().await, "a list change must not drop connections");

        // The balancer stops when it is removed, and starts when it is added again.
        places.world.propose(Action::BalancerRemove { name: orders() }).await.unwrap();
        until("the balancer stops", seconds(10), || places.balancer().is_none()).await;
        assert!(!writer.is_open().await && places.connect(false).await.is_none());
        places.list(5).await;
        places.settled(1, 3, seconds(10)).await;
        assert!(places.connect(false).await.is_some());
    });
}

// The host has the balancer's configuration file, so a hint to create that file would be wrong.
#[test]
fn balancer_that_fails_to_start_is_not_reported_as_unconfigured() {
    run(|| async {
        let places = Places::new(45).await;
        let node = places.world.hosts[WEB].node.as_ref().unwrap();
        let ages = ProblemAges::default();
        let balancer_problems = || -> Vec<String> {
            let problems = postroad_actors::status::status(node.components(), None, &[], &ages).problems;
            let balancer_problems = problems.into_iter().filter(|problem| problem.code.starts_with("BALANCER_"));
            balancer_problems.map(|problem| format!("{}: {}", problem.code, problem.message)).collect()
        };

        // No balancer can start without the supervisor of the balancers.
        let root = SupervisorHandle::find(node.registry(), "node").unwrap();
        root.remove("balancers").unwrap();
        until("the supervisor is gone", seconds(10), || !root.children().iter().any(|id| id == "balancers")).await;
        places.list(3).await;
        let is_assigned =
            || node.context().snapshot().is_some_and(|snapshot| snapshot.content.balancers.contains_key(&orders()));
        until("the balancer is assigned", seconds(10), is_assigned).await;
        assert_eq!(balancer_problems(), Vec::<String>::new(), "no problem should be reported during startup");

        sleep(seconds(11)).await;
        assert!(places.balancer().is_none());
        assert_eq!(balancer_problems(), ["BALANCER_ERROR: balancer orders on web: it has not started yet"]);
    });
}

// The newest primary is lost together with all its followers. A balancer that starts afterwards has never seen that
// primary, but learns from the other balancer that the old primary must not receive writes.
#[test]
fn balancer_learns_epochs_seen_by_another_balancer() {
    run(|| async {
        const LATER: usize = 2;
        let mut places = Places::new(44).await;
        places.world.add(HostPlan { name: "app", role: Role::Node });
        let config = places.databases.setup(places.world.hosts[LATER].host);
        places.world.configure_balancer(LATER, "orders", config);
        places.world.join(LATER).await.unwrap();
        places.list(3).await;
        places.settled(0, 2, seconds(10)).await;
        places.databases.elect(1);
        places.settled(1, 1, seconds(10)).await;
        let consensus = places.world.hosts[AMS].node.as_ref().unwrap().control().consensus.clone().unwrap();
        let agreed = || consensus.state().database_epochs.get(&orders())?.get("db-1").map(|known| known.epoch);
        until("the epoch is committed", seconds(30), || agreed() == Some(2)).await;

        places.databases.stop(1);
        places.databases.stop(2);
        let changed = consensus.state().balancers[&orders()].changed;
        let mut spec = places.spec(3);
        spec.on.insert(places.world.hosts[LATER].id.unwrap());
        places.world.propose(Action::BalancerSet { name: orders(), spec, changed }).await.unwrap();
        let status = || {
            let balancer = places.world.hosts[LATER].node.as_ref().unwrap().components().balancer.get(&orders())?;
            balancer.published()?.no_primary
        };
        let outdated = "db-0 may be a former primary: its database epoch is older than epoch 2";
        let refuses = || status().is_some_and(|why| why.contains(outdated));
        until("the balancer rejects writes to the old primary", seconds(20), refuses).await;
    });
}

// A link requires and strips the PROXY header on connections from trusted hosts. Data from all other hosts is forwarded
// unchanged.
#[test]
fn link_accepts_proxy_headers_only_from_trusted_hosts() {
    run(|| async {
        let mut fleet = Fleet::new(30, PathCondition::default(), 1).await;
        let web = fleet.web;
        let host = fleet.world.hosts[fleet.web].host;
        let header = Header::Proxied {
            source: "203.0.113.9:51000".parse().unwrap(),
            destination: "198.51.100.1:3306".parse().unwrap(),
        };
        let bytes = [&header.encode()[..], b"SELECT 1"].concat();
        let received = async |fleet: &Fleet, bytes: &[u8]| {
            let mut near = fleet.connect(NEAR_PORT).await;
            write_all(&mut near, bytes).await;
            let mut far = within("the target is reached", seconds(5), fleet.accept()).await;
            let mut received = Vec::new();
            while received.len() < 8 {
                received.extend(read_some(&mut far).await);
            }
            received
        };
        assert_eq!(received(&fleet, &bytes).await, bytes, "no proxy is trusted yet");

        fleet.world.trust_proxies(web, TrustedSources::parse([host.ip().to_string().as_str()]).unwrap());
        fleet.crash(web);
        fleet.start(web).await;
        fleet.settled().await;
        assert_eq!(received(&fleet, &bytes).await, b"SELECT 1");
        let mut without = fleet.connect(NEAR_PORT).await;
        write_all(&mut without, b"SELECT 1").await;
        assert_eq!(within("the connection is reset", seconds(5), ended(&mut *without.read)).await, End::Reset);
    });
}

async fn write_all(stream: &mut TcpStream, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        let written = poll_fn(|context| stream.write.poll_write(context, &[IoSlice::new(bytes)])).await.unwrap();
        bytes = &bytes[written..];
    }
}

async fn read_some(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = vec![0; 256];
    poll_fn(|context| stream.read.poll_readable(context)).await.unwrap();
    let count = stream.read.try_read(&mut bytes).unwrap_or_default();
    bytes.truncate(count);
    bytes
}
