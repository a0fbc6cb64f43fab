//! Tests that nodes of this release start from the data directories of earlier releases.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use postroad_actors::{identity::NodeIdentity, relays::StoredSetbacks, setup::SetupError, start::NodeHandle};
use postroad_cluster::{
    balancer::database::memory::Memory,
    control::wire::raft::LogRecord,
    health::view::HealthView,
    id::{Name, NodeId, Role},
    limits::POLICY_LEASE_RENEW_INTERVAL,
    relays::revocation::SignedRevocations,
    state::ClusterState,
    workload::{lease::voter::VoteRecord, spare::voter::SpareVotes},
};
use postroad_core::{codec, level::Level};
use postroad_raft::StoppedMember;
use postroad_runtime::inspect::ROWS_SECONDS;
use postroad_simulations::{
    clock::WORLD_BEGINS,
    network::PathCondition,
    world::{HostPlan, World, host},
};
use postroad_store::{Databases, Table, WriteMode};
use postroad_transport::network::Network as _;
use postroad_trust::{Authority, JoinSecret};
use tokio::time::sleep;

use super::{RELEASES, Release, state};
use crate::support::{listen, receive, run, seconds, send, until, within};

/// The hosts of `make.py`, in the order of their addresses.
const HOSTS: [(&str, Role); 5] = [
    ("ams-1", Role::Control),
    ("ams-2", Role::Control),
    ("fra-1", Role::Relay),
    ("web-1", Role::Node),
    ("db-1", Role::Node),
];
const AMS: usize = 0;
const FRA: usize = 2;
const WEB: usize = 3;
const DB: usize = 4;

/// The ports of the link `sql` on `web-1` and `db-1`.
const SQL: (u16, u16) = (5000, 6000);

/// The hosts of a release's fleet, none of which runs yet.
struct Fleet {
    world: World,
    release: Release,
    stopped_for: Duration,
}

impl Fleet {
    fn new(release: Release, stopped_for: Duration) -> Self {
        Self { world: World::new(1, PathCondition::default(), None), release, stopped_for }
    }

    /// The whole fleet, a minute after it was stopped.
    fn stored(release: Release) -> Self {
        Self::stored_for(release, seconds(60))
    }

    fn stored_for(release: Release, stopped_for: Duration) -> Self {
        let mut fleet = Self::new(release, stopped_for);
        for (name, role) in HOSTS {
            fleet.restore("nodes", name, role);
        }
        fleet
    }

    fn add(&mut self, name: &'static str, role: Role) -> usize {
        let index = self.world.add(HostPlan { name, role });
        let ahead_ms = self.release.facts().made_ms - WORLD_BEGINS.0.cast_signed();
        self.world.hosts[index].clock.set_wall_ahead(ahead_ms + i64::try_from(self.stopped_for.as_millis()).unwrap());
        index
    }

    fn restore(&mut self, archive: &str, name: &'static str, role: Role) {
        // The plan of a plain node configures no advertised address, so the stored one stays.
        let index = self.add(name, Role::Node);
        self.world.hosts[index].role = role;
        self.load(archive, index);
    }

    fn load(&mut self, archive: &str, index: usize) {
        let name = HOSTS[index].0;
        self.world.run_workloads(index);
        for file in ["node.redb", "log.redb", "state.redb"] {
            self.world.hosts[index].disk.overwrite(file, self.release.unpack(archive, &format!("{name}/{file}")));
        }
        self.world.enrolled(index, NodeId(index as u64 + 1));
    }

    fn open(&self, index: usize) -> Databases {
        Databases::open(&self.world.hosts[index].disk, WriteMode::Inline).unwrap()
    }

    async fn start(&mut self, hosts: impl IntoIterator<Item = usize>) {
        for index in hosts {
            self.world.start(index).await.unwrap_or_else(|error| panic!("{:?}, host {index}: {error}", self.release));
        }
    }

    fn node(&self, index: usize) -> &NodeHandle {
        self.world.hosts[index].node.as_ref().unwrap()
    }

    /// The state of a control node, once it has applied its whole log.
    async fn state(&self, index: usize) -> Arc<ClusterState> {
        until("there is a leader", seconds(30), || self.world.leader().is_some()).await;
        let leader = self.node(self.world.leader().unwrap()).control().consensus.as_ref().unwrap();
        leader.read_index().await.unwrap();
        sleep(seconds(1)).await;
        self.node(index).control().consensus.as_ref().unwrap().state()
    }

    /// Sends bytes from `web-1` to `db-1` and back.
    async fn prove_link(&self, (near_port, far_port): (u16, u16)) {
        let target = listen(&self.world, DB, far_port);
        let address = SocketAddr::new(host(WEB).ip(), near_port);
        within(&format!("{:?}: the link at {address} carries a flow", self.release), seconds(60), async {
            let mut near = loop {
                match self.world.hosts[WEB].applications.tcp_connect(address).await {
                    Ok(near) => break near,
                    Err(_) => sleep(seconds(1)).await,
                }
            };
            send(&mut *near.write, 1, 0, 100).await.unwrap();
            // Probes of the health server `shop` connect to the same port, but send nothing.
            let mut far = loop {
                let mut far = target.accept().await.unwrap();
                if receive(&mut *far.read, 1, 0, 100).await.is_ok() {
                    break far;
                }
            };
            send(&mut *far.write, 2, 0, 100).await.unwrap();
            receive(&mut *near.read, 2, 0, 100).await.unwrap();
        })
        .await;
    }

    async fn join(&mut self, name: &'static str, token: &str) -> Result<NodeId, SetupError> {
        let index = self.add(name, Role::Node);
        let secret = JoinSecret::parse(&self.release.facts().tokens[token]).unwrap();
        self.world.enrolment(index, secret).unwrap().await
    }
}

fn for_each_release<F: Future<Output = ()> + 'static>(case: fn(Release) -> F) {
    for release in RELEASES.iter().copied() {
        run(move || case(release));
    }
}

#[test]
fn fleet_resumes_with_stored_state_links_and_workloads() {
    for_each_release(|release| async move {
        let mut fleet = Fleet::stored(release);
        let vote = fleet.open(FRA).node.get(Table::Promise, b"voted/strict").unwrap();
        fleet.start(0..HOSTS.len()).await;
        for control in [0, 1] {
            state::assert_intact(&*fleet.state(control).await, release);
        }
        fleet.prove_link(SQL).await;
        fleet.world.link("new", &[WEB], 5005, DB, 6005).await.unwrap();
        fleet.prove_link((5005, 6005)).await;
        if release.format >= 1 {
            let name = |text: &str| text.parse::<Name>().unwrap();
            let replicas = &fleet.world.replicas;
            let wanted = [("strict", 1), ("available", 1), ("several", 2), ("pinned", 1)];
            let run = || wanted.iter().all(|(workload, count)| replicas.places(&name(workload)).len() == *count);
            until("the workloads run", seconds(90), run).await;
            assert_eq!(
                (replicas.places(&name("pinned")), replicas.places(&name("stopped"))),
                (vec![host(FRA)], vec![])
            );
            if release.format >= 2 {
                until("the workload with a secret runs", seconds(90), || {
                    replicas.places(&name("secretive")) == [host(DB)]
                })
                .await;
            }
            let vote: VoteRecord = codec::decode(&vote.unwrap()).unwrap();
            assert!(replicas.running(&name("strict")).unwrap().1 > vote.highest, "a fencing token must never decrease");
        }
        for index in 0..HOSTS.len() {
            let rows = fleet.node(index).registry().rows(ROWS_SECONDS);
            let failed: Vec<_> = rows.iter().filter(|row| row.restarts > 0).map(|row| &row.path).collect();
            assert!(failed.is_empty(), "{release:?}, host {index}: {failed:?}");
        }
    });
}

#[test]
fn nodes_run_from_stored_snapshots_without_control_nodes() {
    for_each_release(|release| async move {
        let mut fleet = Fleet::stored(release);
        fleet.start([FRA, WEB, DB]).await;
        let snapshot = fleet.node(WEB).context().snapshot().expect("the stored snapshot is read");
        let balancers: Vec<_> = snapshot.content.balancers.values().map(|view| view.databases.len()).collect();
        assert_eq!((balancers, snapshot.content.flow_wait_seconds), (vec![3], 90), "{release:?}");
        fleet.prove_link(SQL).await;
    });
}

#[test]
fn fleet_resumes_after_certificates_and_leases_expire() {
    for_each_release(|release| async move {
        let mut fleet = Fleet::stored_for(release, Duration::from_hours(365 * 24));
        fleet.start([0, 1, WEB, DB]).await;
        // This is well before the leader's second regular lease renewal. The first may happen before it has a quorum.
        sleep(POLICY_LEASE_RENEW_INTERVAL / 2).await;
        fleet.prove_link(SQL).await;
    });
}

#[test]
fn a_control_node_starts_from_the_snapshot_of_its_state() {
    for_each_release(|release| async move {
        let mut fleet = Fleet::new(release, seconds(60));
        fleet.restore("compacted", "ams-1", Role::Control);
        assert!(fleet.open(AMS).state.snapshot().unwrap().is_some(), "{release:?}");
        fleet.start([AMS]).await;
        state::assert_intact(&*fleet.state(AMS).await, release);
    });
}

#[test]
fn fleet_resumes_from_a_log_that_spans_a_level_change() {
    run(|| async {
        let release = Release { commit: "af87fb28", format: 5 };
        let mut stopped = Fleet::new(release, Duration::ZERO);
        stopped.restore("upgraded", "ams-1", Role::Control);
        let Databases { log, state: store, .. } = stopped.open(AMS);
        let entries = log.entries(0, u64::MAX, usize::MAX).unwrap();
        let levels: BTreeSet<u8> = entries.iter().map(|(_, bytes)| codec::level_of(bytes).0).collect();
        assert!(levels.is_superset(&[1, 5].into()), "{levels:?}");

        // This archive was made after the release's other fixtures.
        let last_change = StoppedMember::read(NodeId(1), log, store).unwrap().state().time;
        let later = Duration::from_millis(last_change.0 - release.facts().made_ms.cast_unsigned());
        let mut fleet = Fleet::new(release, later + seconds(60));
        for (name, role) in HOSTS {
            fleet.restore("upgraded", name, role);
        }
        fleet.start(0..HOSTS.len()).await;
        for control in [0, 1] {
            let state = fleet.state(control).await;
            state::assert_intact(&state, Release { commit: "ce361c7", format: 1 });
            let secrets: Vec<_> = state.workloads.secrets.0.keys().map(Name::as_str).collect();
            assert_eq!((state.level, secrets), (Level(5), vec!["level-5"]));
        }
        let available = "available".parse::<Name>().unwrap();
        let is_running = || fleet.world.replicas.places(&available).len() == 1;
        until("the workload with the new secret runs", seconds(90), is_running).await;
        fleet.prove_link(SQL).await;

        sleep(seconds(10)).await;
        assert_eq!(fleet.node(AMS).service().unwrap().raise_level().await, Ok((Level(5), Level::NEWEST)));
        fleet.world.link("new", &[WEB], 5005, DB, 6005).await.unwrap();
        fleet.prove_link((5005, 6005)).await;
    });
}

#[test]
fn stored_authority_and_tokens_admit_new_nodes() {
    for_each_release(|release| async move {
        let mut fleet = Fleet::new(release, seconds(60));
        let facts = release.facts();
        // New nodes use the addresses in the control nodes' plans as their seed addresses.
        for (name, role) in &HOSTS[..2] {
            let index = fleet.add(name, *role);
            fleet.load("nodes", index);
        }
        let authority = Authority::unseal(&release.read("authority"), &facts.passphrase).unwrap();
        assert_eq!(authority.fingerprint().to_string(), facts.fingerprint);
        fleet.world.authority = Some(authority);
        fleet.start([0, 1]).await;
        sleep(seconds(30)).await;
        assert_eq!(fleet.join("lon-1", "revoked").await.unwrap_err().code(), "TOKEN_REVOKED");
        fleet.join("lon-2", "open").await.unwrap();
        if release.format >= 1 {
            assert_eq!(fleet.join("lon-3", "named").await.unwrap_err().code(), "TOKEN_OTHER_NAME");
            fleet.join("nyc-1", "named").await.unwrap();
        }
        let control = fleet.add("ams-4", Role::Control);
        fleet.world.join(control).await.unwrap();
        sleep(seconds(5)).await;
        fleet.world.promote(control).await.unwrap();
    });
}

/// If a node cannot read some of these rows, it only logs that and continues without them.
#[test]
fn every_stored_database_row_is_readable() {
    for_each_release(|release| async move {
        let fleet = Fleet::stored(release);
        let mut entries = 0;
        let mut revocations = 0;
        let mut votes = 0;
        let mut memories = Vec::new();
        for (index, (name, _)) in HOSTS.into_iter().enumerate() {
            let Databases { log, node, .. } = fleet.open(index);
            assert_eq!(NodeIdentity::load(&node).unwrap().name.as_str(), name);
            let end = log.last().unwrap().map_or(0, |(last, _)| last + 1);
            for (position, bytes) in log.entries(0, end, usize::MAX).unwrap() {
                assert_eq!(codec::decode::<LogRecord>(&bytes).unwrap().place.index, position);
                entries += 1;
            }
            let tables = [Table::Snapshot, Table::Promise, Table::Setting];
            for (key, bytes) in tables.into_iter().flat_map(|table| node.list(table).unwrap()) {
                match String::from_utf8(key).unwrap().split('/').next().unwrap() {
                    "revocations" => revocations += codec::decode::<SignedRevocations>(&bytes).map(|_| 1).unwrap(),
                    "voted" => votes += codec::decode::<VoteRecord>(&bytes).map(|_| 1).unwrap(),
                    "balancer" => memories.push(codec::decode::<Memory>(&bytes).unwrap()),
                    "setbacks" => assert!(!serde_json::from_slice::<Vec<StoredSetbacks>>(&bytes).unwrap().is_empty()),
                    "spares" => drop(codec::decode::<SpareVotes>(&bytes).unwrap()),
                    "health" => assert_eq!(codec::decode::<HealthView>(&bytes).unwrap().targets.len(), 1),
                    // The tests above cover these rows, because no link or workload runs without them.
                    "accepted" | "asked" | "signed" => {}
                    other => panic!("{release:?}: no test reads the row {other} of {name}"),
                }
            }
        }
        assert!(entries > 40, "{release:?}: {entries} entries");
        if release.format >= 1 {
            assert!(votes >= 3 && revocations > 0, "{votes} votes, {revocations} lists of revocations");
            assert_eq!(memories.iter().map(|memory| memory.nodes["pg-2"].epoch_max).collect::<Vec<_>>(), [2]);
        }
    });
}
