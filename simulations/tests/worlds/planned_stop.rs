//! Tests replicas that are slow to stop, and frozen keepers, on complete nodes.

use postroad_cluster::workload::{WorkloadAction, change::ReplicaOrder, record::WorkloadSpec};
use postroad_simulations::world::{World, host};
use tokio::time::sleep;

use crate::{
    support::{run, seconds, until},
    workload::{AMS, DB, FRA, PAR, WEB, api, change, cut, drain, moved, order, place, record, running, spec},
};

async fn set(world: &World, spec: WorkloadSpec) {
    let changed = Some(record(world).changed);
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed }).await;
}

/// Waits for the next replica, which must start on host `to` after the previous one has had its 25 s to stop.
async fn replaced(world: &World, what: &str, to: usize) {
    let before = world.replicas.started();
    let took = until(what, seconds(32), || world.replicas.started() > before).await;
    assert!(took >= seconds(24), "{what}: {took:?}");
    assert_eq!((place(world), world.replicas.killed()), (Some(host(to)), 0), "{what}");
    sleep(seconds(5)).await;
}

// For every kind of planned stop, the replica gets the time that it needs, and no other replica runs in the meantime.
#[test]
fn planned_stop_may_take_longer_than_lease() {
    run(|| async {
        let world = running(80).await;
        world.replicas.set_ends_after(seconds(25));
        order(&world, ReplicaOrder::Restart).await;
        replaced(&world, "a restart", WEB).await;
        set(&world, spec(&world, &[WEB, DB], "two")).await;
        replaced(&world, "another program", WEB).await;
        order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
        replaced(&world, "a move", DB).await;
        // From here on, the workload is absent from the node's snapshots, while other changes give it new ones.
        drain(&world, DB, true).await;
        sleep(seconds(2)).await;
        drain(&world, FRA, true).await;
        let before = world.replicas.started();
        assert!(until("a drain", seconds(32), || world.replicas.started() > before).await >= seconds(22));
        assert_eq!((place(&world), world.replicas.killed()), (Some(host(WEB)), 0));
        drain(&world, DB, false).await;
        sleep(seconds(5)).await;
        set(&world, spec(&world, &[DB], "two")).await;
        replaced(&world, "other nodes", DB).await;

        order(&world, ReplicaOrder::Stop).await;
        let took = until("the stop is confirmed", seconds(40), || record(&world).stopped.is_some()).await;
        assert!(took >= seconds(24) && place(&world).is_none(), "{took:?}");
        assert_eq!((world.replicas.killed(), world.replicas.doubles()), (0, vec![]));
    });
}

#[test]
fn planned_stop_kills_replica_on_timeout_or_lease_loss() {
    run(|| async {
        let world = running(81).await;
        world.replicas.set_ends_after(seconds(1_000));
        set(&world, WorkloadSpec { stop_timeout_seconds: Some(90), ..spec(&world, &[WEB, DB], "one") }).await;
        sleep(seconds(5)).await;
        order(&world, ReplicaOrder::Restart).await;
        assert!(until("the kill", seconds(92), || world.replicas.killed() == 1).await >= seconds(89));

        sleep(seconds(5)).await;
        order(&world, ReplicaOrder::Restart).await;
        sleep(seconds(10)).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        until("the kill", seconds(7), || world.replicas.killed() == 2).await;
        moved(&world, DB, seconds(5)).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

#[test]
fn replica_stops_in_time_when_keeper_hangs() {
    run(|| async {
        let world = running(82).await;
        world.replicas.stop_keepers(&api());
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        moved(&world, DB, seconds(11)).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}
