//! Tests that an idle consumer tracks a workload's replica without a timer, and that this does not slow it down.

use std::time::Duration;

use postroad_cluster::workload::{WorkloadAction, change::ReplicaOrder, record::WorkloadSpec};
use postroad_simulations::world::World;
use tokio::time::{Instant, sleep};

use crate::{
    support::{run, seconds, within},
    workload::{DB, INGRESS, PAR, PORT, WEB, answer, api, change, connect, moved, order, spec, world_with},
};

const MEASURED: Duration = seconds(20);

async fn wake_ups(world: &World) -> u64 {
    sleep(seconds(2)).await;
    let before = world.hosts[PAR].clock.wake_ups();
    sleep(MEASURED).await;
    world.hosts[PAR].clock.wake_ups() - before
}

/// Measures the latency of a connection, and asserts that `host` serves it.
async fn served_by(world: &World, host: usize) -> Duration {
    let began = Instant::now();
    let (mut tcp, answered) =
        within("a response", seconds(2), connect(world, PAR)).await.expect("the connection should be served");
    assert_eq!(answered, host);
    tcp.write.reset();
    began.elapsed()
}

#[test]
fn an_idle_consumer_sets_no_timer_and_still_finds_a_replica_that_has_moved() {
    run(|| async {
        let mut world = world_with(46, &[WEB, DB]).await;
        let consumers = [(world.hosts[PAR].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into();
        let spec = Box::new(WorkloadSpec { port: Some(PORT), consumers, ..spec(&world, &[WEB, DB], "one") });
        change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        moved(&world, WEB, seconds(10)).await;
        answer(&world, WEB);
        answer(&world, DB);
        sleep(seconds(10)).await;

        let (mut open, _) = connect(&world, PAR).await.expect("the connection should be served");
        let busy = wake_ups(&world).await;
        open.write.reset();
        drop(open);
        let idle = wake_ups(&world).await;
        let usual = served_by(&world, WEB).await;
        println!("{busy} wake-ups with a connection, {idle} without; a connection takes {usual:?}");
        assert!(idle + 3 * MEASURED.as_secs() <= busy, "{busy} wake-ups with a connection, {idle} without");

        order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
        moved(&world, DB, seconds(15)).await;
        sleep(seconds(15)).await;
        let after_move = served_by(&world, DB).await;
        assert!(after_move < 2 * usual + Duration::from_millis(125), "{after_move:?} after a move, {usual:?} before");

        sleep(seconds(2)).await;
        world.crash(DB);
        moved(&world, WEB, seconds(15)).await;
        sleep(seconds(2)).await;
        let after_loss = served_by(&world, WEB).await;
        println!("{after_move:?} after a move, {after_loss:?} after a loss");
        assert!(after_loss < 2 * usual + Duration::from_millis(25), "{after_loss:?} after a loss, {usual:?} before");
    });
}
