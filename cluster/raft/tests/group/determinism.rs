//! Tests that the same random seed always produces the same run.

use postroad_raft::Retention;

use crate::support::{node, world};

fn trace(seed: u64) -> String {
    world(seed, |mut world| async move {
        world.retention = Retention { snapshot_entries: 15, keep_entries: 3 };
        let mut world = world.group(3).await;
        world.lose(0.02);
        for round in 0..4 {
            world.propose_some(5).await;
            let leader = world.leader().await.me();
            world.isolate(leader);
            world.propose_some(5).await;
            world.heal();
            world.restart(node(round % 3 + 1)).await;
        }
        world.lose(0.0);
        world.propose_some(1).await;
        world.check().await;
        world.trace()
    })
}

#[test]
fn runs_are_deterministic_per_seed_to_the_nanosecond() {
    for seed in 70..73 {
        let first = trace(seed);
        let again = trace(seed);
        assert!(first.lines().count() > 100);
        if let Some((one, other)) = first.lines().zip(again.lines()).find(|(one, other)| one != other) {
            panic!("seed {seed}: runs differ: {one} vs {other}");
        }
        assert_eq!(first, again);
        assert_ne!(first, trace(seed + 100));
    }
}
