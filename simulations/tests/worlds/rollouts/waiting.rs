//! Tests how long a connection waits while the only replica is being replaced (AV-43).

use postroad_cluster::workload::change::ReplicaOrder;

use super::*;
use crate::workload::{drain, order};

// The stop takes longer than the 60 s that a connection usually waits.
#[test]
fn av43_connection_outlasts_the_slow_stop_of_every_planned_replacement() {
    for replacement in ["update", "restart", "move", "drain"] {
        run(move || async move {
            let world = running(43, Policy::STRICT, Level::NEWEST).await;
            let known = record(&world);
            let spec = Box::new(WorkloadSpec { stop_timeout_seconds: Some(80), ..known.spec });
            change(&world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
            world.replicas.set_ends_after(seconds(75));
            sleep(seconds(5)).await;

            match replacement {
                "update" => set(&world, &second()).await,
                "restart" => order(&world, ReplicaOrder::Restart).await,
                "move" => order(&world, ReplicaOrder::MoveTo(world.hosts[HOSTS[1]].id.unwrap())).await,
                _ => drain(&world, HOSTS[0], true).await,
            }
            sleep(seconds(5)).await;
            let asked = Instant::now();
            let response = ask(world.hosts[EDGE].applications.clone()).await.unwrap_or_default();
            assert!(response.starts_with("HTTP/1.1 200"), "{replacement}: {response:?} after {:?}", asked.elapsed());
            assert!(asked.elapsed() > seconds(60), "{replacement}: {:?}", asked.elapsed());
        });
    }
}
