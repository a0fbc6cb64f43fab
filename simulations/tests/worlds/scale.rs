//! Tests a fleet's overhead as it grows, and that the control plane loses no information by sending less.

use std::time::Duration;

use postroad_actors::{
    control::status::{LeaderFacts, leader_facts},
    problem::ProblemAges,
    status::status,
};
use postroad_cluster::{
    command::Action,
    id::{LinkId, NodeId, Version},
    limits::{REPORT_INTERVAL, SNAPSHOT_LAG_MAX},
    relays::{
        grant::{Grant, SignedGrant},
        revocation::{RevocationList, SignedRevocations},
    },
    state::snapshot::SnapshotSigner,
};
use postroad_simulations::{
    scale::{self, Size, fleet::Fleet, table},
    world::CONTROLS,
};
use postroad_trust::{SigningKey, sign_grant, sign_revocations};
use tokio::time::sleep;

use crate::support::{ms, run, seconds, until, within};

// Measures a fleet's overhead when it is idle, and when a relay dies or is removed.
#[test]
fn fleet_meets_overhead_goals_as_it_grows() {
    let sizes = [Size { nodes: 10, relays: 5, links: 10 }, Size { nodes: 24, relays: 7, links: 34 }];
    let columns = sizes.map(|size| scale::measure(size).unwrap());
    println!("{}", table::text(&columns));
    assert_eq!(table::missed_goals(&columns), [""; 0]);
}

/// Link 0 goes from host 4 to host 5. Link 1, from host 5 to host 6, has not been added yet.
const SMALL: Size = Size { nodes: 7, relays: 4, links: 2 };

/// Returns a fleet shortly after its first lease renewal, so that the next renewal is nearly a minute away.
async fn small_fleet() -> Fleet {
    let fleet = Fleet::start(SMALL).await.unwrap();
    sleep(seconds(5)).await;
    let version = fleet.state().unwrap().version;
    until("the leases are renewed", seconds(61), || fleet.state().unwrap().version > version).await;
    sleep(seconds(1)).await;
    fleet
}

fn held(fleet: &Fleet, node: usize) -> Version {
    fleet.node(node).context().snapshot().unwrap().header.version
}

fn facts(fleet: &Fleet, seen: &ProblemAges) -> LeaderFacts {
    leader_facts(fleet.node(fleet.world.leader().unwrap()).control(), seen).unwrap()
}

/// The requests that a node has sent to control nodes within this time.
async fn calls(fleet: &Fleet, node: usize, time: Duration) -> u64 {
    let count =
        || fleet.node(node).control().connections().values().map(|connection| connection.counts().calls).sum::<u64>();
    let before = count();
    sleep(time).await;
    count() - before
}

#[test]
fn unaffected_node_gets_no_snapshot_and_is_not_reported_behind() {
    run(|| async {
        let fleet = small_fleet().await;
        let seen = ProblemAges::default();
        let before = held(&fleet, 4);
        fleet.world.propose(fleet.link(1).unwrap()).await.unwrap();
        for _ in 0..3 * SNAPSHOT_LAG_MAX.as_secs() {
            let found = status(fleet.node(0).components(), Some(facts(&fleet, &seen)), &[], &seen);
            assert!(
                found.problems.iter().all(|problem| problem.code != "NODE_SNAPSHOT_BEHIND"),
                "{:#?}",
                found.problems
            );
            sleep(seconds(1)).await;
        }
        let version = fleet.state().unwrap().version;
        assert_eq!([4, 5, 6].map(|node| held(&fleet, node)), [before, version, version]);
        assert_eq!(facts(&fleet, &seen).reports[&fleet.id(4).unwrap()].snapshot, version);
        until("the node's lease is renewed", seconds(31), || held(&fleet, 4) > version).await;
    });
}

/// Signs like a control node.
struct Keys(NodeId, SigningKey, Vec<u8>);

impl SnapshotSigner for Keys {
    fn grant(&mut self, grant: &Grant) -> SignedGrant {
        sign_grant(&self.1, self.0, grant)
    }

    fn revocations(&mut self, list: &RevocationList) -> SignedRevocations {
        sign_revocations(&self.1, self.0, self.2.clone(), list)
    }
}

#[test]
fn every_node_snapshot_matches_state_after_each_change() {
    run(|| async {
        let fleet = small_fleet().await;
        let link = LinkId(1);
        let relay = fleet.id(3).unwrap();
        for action in [
            fleet.link(1).unwrap(),
            Action::LinkSpread { link, spread: 1 },
            Action::LinkRetarget { link, target_address: "127.0.0.1:80".to_owned() },
            Action::RelayDrain { relay, draining: true },
            Action::RelayDrain { relay, draining: false },
            Action::LinkRemove { link },
            fleet.link(0).unwrap(),
        ] {
            let kind = action.kind();
            fleet.world.propose(action).await.unwrap();
            sleep(ms(200)).await;
            for node in 0..SMALL.nodes {
                let held = fleet.node(node).context().snapshot().unwrap();
                let signer = held.signer.unwrap();
                let keys =
                    fleet.node(fleet.world.index_of(signer).unwrap()).context().stored_identity().issuing().unwrap();
                let mut keys = Keys(signer, keys.snapshot, keys.snapshot_key_signature.unwrap());
                let expected = fleet.state().unwrap().snapshot_for(fleet.id(node).unwrap(), &mut keys);
                assert_eq!(Some(&held.content), expected.as_ref(), "host {node} after {kind}");
            }
        }
    });
}

#[test]
fn spare_connection_takes_over_snapshots_and_reports_before_main_one_closes() {
    // Either of its two connections may be the main one.
    for which in 0..2 {
        run(move || async move {
            let fleet = small_fleet().await;
            let seen = ProblemAges::default();
            let node = 5;
            let control = *fleet.node(node).control().connections().keys().nth(which).unwrap();
            let control = fleet.world.index_of(control).filter(|control| *control < CONTROLS).unwrap();
            let hosts = [node, control].map(|index| fleet.world.hosts[index].host);
            for (from, to) in [(hosts[0], hosts[1]), (hosts[1], hosts[0])] {
                let mut condition = fleet.world.fabric.condition(from, to);
                condition.cut = true;
                fleet.world.fabric.set(from, to, condition);
            }
            fleet.world.propose(fleet.link(1).unwrap()).await.unwrap();
            let version = fleet.state().unwrap().version;
            until("the change arrives", ms(500), || held(&fleet, node) == version).await;
            within("the link works", seconds(5), fleet.connect(1)).await.unwrap();
            for _ in 0..100 {
                let silent = ms(facts(&fleet, &seen).silent_ms[&fleet.id(node).unwrap()]);
                assert!(silent < REPORT_INTERVAL + seconds(1), "connection {which}: {silent:?}");
                sleep(ms(100)).await;
            }
        });
    }
}

#[test]
fn node_reports_over_one_connection_even_while_relay_is_drained() {
    run(|| async {
        let fleet = small_fleet().await;
        // Expect eight reports and two polls on each connection. One more of each may fall on the window's boundary.
        let time = seconds(40);
        let most = 9 + 2 * 3;
        assert!((8..=most).contains(&calls(&fleet, 4, time).await));
        fleet.world.propose(Action::RelayDrain { relay: fleet.id(3).unwrap(), draining: true }).await.unwrap();
        sleep(seconds(20)).await;
        assert!((8..=most).contains(&calls(&fleet, 4, time).await));
    });
}
