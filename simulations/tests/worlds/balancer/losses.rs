//! Tests balancers and their epochs when the control nodes are lost, and when a host is forcibly removed.

use postroad_cluster::{
    balancer::{epochs::KnownEpoch, view::BalancerSpec},
    command::{Action, Command, evidence::Evidence},
    health::{HealthAction, server::ServerSpec},
    id::{Name, NodeId, Role, Version},
    state::ClusterState,
};
use postroad_simulations::{balancer::role::connect, world::HostPlan};
use tokio::time::sleep;

use super::{Places, WEB, orders};
use crate::{
    restore::{all_follow, state},
    support::{AMS, run, seconds, until},
};

const APP: usize = 2;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn id(places: &Places, index: usize) -> NodeId {
    places.world.hosts[index].id.unwrap()
}

/// `web` and `app` both run the balancer.
async fn on_two_nodes(seed: u64) -> Places {
    let mut places = Places::new(seed).await;
    places.world.add(HostPlan { name: "app", role: Role::Node });
    let config = places.databases.setup(places.world.hosts[APP].host);
    places.world.configure_balancer(APP, "orders", config);
    places.world.join(APP).await.unwrap();
    let spec = BalancerSpec { on: [WEB, APP].map(|index| id(&places, index)).into(), ..places.spec(3) };
    places.world.propose(Action::BalancerAdd { name: orders(), spec }).await.unwrap();
    places.settled(0, 2, seconds(10)).await;
    places
}

fn agreed(state: &ClusterState) -> Option<&KnownEpoch> {
    state.database_epochs.get(&orders())?.get("db-1")
}

/// The epoch of `db-1` in a node's snapshot.
fn held(places: &Places, index: usize) -> Option<u64> {
    let snapshot = places.world.hosts[index].node.as_ref()?.context().snapshot()?;
    Some(snapshot.content.database_epochs.get(&orders())?.get("db-1")?.epoch)
}

/// After the backup, `db-1` becomes the primary and is then lost with its follower. Only `web`'s snapshot records that.
#[test]
fn restore_never_lowers_epoch_and_old_primary_gets_no_writes() {
    run(|| async {
        let mut places = on_two_nodes(741).await;
        let backup = places.world.backup().await.unwrap();
        places.world.crash(APP);
        places.databases.elect(1);
        until("the epoch is committed", seconds(30), || held(&places, WEB) == Some(2)).await;
        sleep(seconds(1)).await;
        for lost in [1, 2] {
            places.databases.stop(lost);
        }
        for index in [AMS, WEB] {
            places.world.crash(index);
        }
        let again = places.world.add(HostPlan { name: "ams", role: Role::Control });
        places.world.restore(again, backup).await.unwrap();
        let restored = state(&places.world);
        assert!(agreed(&restored).is_none_or(|known| known.epoch < 2));

        places.world.start(WEB).await.unwrap();
        until("the restored cluster has the epoch", seconds(60), || {
            assert_eq!(held(&places, WEB), Some(2));
            agreed(&state(&places.world)).is_some_and(|known| known.epoch == 2)
        })
        .await;
        places.world.start(APP).await.unwrap();
        all_follow(&places.world, &[WEB, APP], again).await;
        for index in [WEB, APP] {
            let host = &places.world.hosts[index];
            let why = || host.node.as_ref().unwrap().components().balancer.get(&orders())?.published()?.no_primary;
            let outdated = "db-0 may be a former primary: its database epoch is older than epoch 2";
            let refuses = || why().is_some_and(|why| why.contains(outdated));
            until("the balancer rejects writes to the old primary", seconds(20), refuses).await;
            assert_eq!(held(&places, index), Some(2));
        }

        // The databases were recreated between two snapshots. The later snapshot wins, whichever is presented first.
        let listed = places.spec(3).databases["db-1"].clone();
        let shown = |(index, later, cluster, epoch): (usize, u64, &str, u64)| {
            let known = KnownEpoch { listed: listed.clone(), cluster: Some(cluster.to_owned()), epoch };
            let database_epochs = [(orders(), [("db-1".to_owned(), known)].into())].into();
            let version = Version(restored.restore.as_ref().unwrap().backup.0 + later);
            Evidence { node: id(&places, index), version, database_epochs, ..Evidence::default() }
        };
        let old = (APP, 1, "7", 9);
        let new = (WEB, 2, "8", 3);
        for order in [[old, new], [new, old]] {
            let mut state = ClusterState::clone(&restored);
            for evidence in order.map(shown) {
                let action = Action::RestoreEvidence(Box::new(evidence));
                let command = Command { at: state.time, proposer: id(&places, again), expected: None, action };
                state.apply(state.version.0 + 1, command);
            }
            assert_eq!(agreed(&state).map(|known| known.epoch), Some(3), "{order:?}");
        }
    });
}

#[test]
fn forced_removal_drops_node_from_balancers_and_routes_without_affecting_others() {
    run(|| async {
        let places = on_two_nodes(742).await;
        let world = &places.world;
        let stolen = id(&places, WEB);
        world.propose(Action::BalancerAdd { name: name("solo"), spec: places.spec(1) }).await.unwrap();
        for (server, index) in [("web", WEB), ("app", APP)] {
            let node = Some(id(&places, index));
            let address = Some(format!("{server}:443"));
            let spec = Box::new(ServerSpec { node, address, routes: [name("shop")].into(), ..ServerSpec::default() });
            world.propose(Action::Capability(HealthAction::Add { name: name(server), spec }.into())).await.unwrap();
        }
        places.databases.elect(1);
        until("the epoch is committed", seconds(30), || held(&places, APP) == Some(2)).await;
        sleep(seconds(3)).await;
        let mut writer = connect(&world.hosts[APP].applications, world.hosts[APP].host, false).await.unwrap();
        let refusal = world.propose(Action::NodeRemove { node: stolen }).await.unwrap_err();
        assert!(refusal.message.contains("orders"), "{refusal}");

        let changes = ["balancer solo is removed", "server web is removed", "balancer orders runs on one node less"];
        assert_eq!(state(world).forced_removal(stolen).changes, changes);
        world.propose(Action::NodeRemoveForced { node: stolen }).await.unwrap();
        let after = state(world);
        assert_eq!(after.balancers.keys().collect::<Vec<_>>(), [&orders()]);
        assert_eq!(after.balancers[&orders()].spec.on, [id(&places, APP)].into());
        let app = world.hosts[APP].node.as_ref().unwrap().context();
        let routed = || -> Vec<Name> {
            app.snapshot().unwrap().content.health.routes[&name("shop")]
                .iter()
                .map(|server| server.name.clone())
                .collect()
        };
        until("the server is removed from the route", seconds(5), || routed() == [name("app")]).await;
        sleep(seconds(5)).await;
        assert!(writer.is_open().await && writer.epoch == 2 && held(&places, APP) == Some(2));

        world.propose(Action::NodeRemoveForced { node: id(&places, APP) }).await.unwrap();
        let after = state(world);
        assert!(after.balancers.is_empty() && after.database_epochs.is_empty() && after.health.servers.is_empty());
    });
}
