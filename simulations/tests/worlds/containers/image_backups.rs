//! Tests that a single host can back up and restore the images of a workload without data, and without disrupting it.

use postroad_cluster::workload::{
    WorkloadAction,
    backup::BackupAction,
    container::ContainerKind,
    policy::Policy,
    restore::{RestoreAction, RestoreOrder, RestoreSource},
    rollout::RolloutState,
};
use postroad_simulations::world::{World, host};

use super::{A, B, add, assert_invariants, containers, expect, runs_only, settles, spec, world};
use crate::{
    data::backups::{LATE, set_backups},
    support::run,
    workload::{api, change, record},
};

fn uploaders(world: &World) -> Vec<usize> {
    let index = |uploader| if uploader == host(A) { A } else { B };
    world.data.backups(Some(&api())).iter().map(|backup| index(backup.host)).collect()
}

#[test]
fn one_host_backs_up_images_and_another_takes_over_when_it_dies() {
    run(|| async {
        let mut world = world(7_301).await;
        let mut site = spec(&world, ContainerKind::Compose, Policy::STRICT);
        for image in site.program.containers.as_mut().unwrap().images.values_mut() {
            image.upstream = None;
        }
        add(&world, site, None).await;
        settles(&world, RolloutState::Done, 1).await;
        let before = containers(&world, A);

        set_backups(&world, LATE).await;
        expect(&world, "the first backup", 120, || record(&world).backups.log.last.is_some()).await;
        let backup = record(&world).backups.log.last.unwrap().made;
        let source = RestoreSource::Backup { snapshot: backup.snapshot };
        let action = RestoreAction::Begin(RestoreOrder { taken: backup.taken, source, directory: None });
        change(&world, WorkloadAction::Restore { name: api(), action }).await;
        expect(&world, "the restore ends", 120, || record(&world).restores.outcome.is_some()).await;
        assert!(record(&world).restores.outcome.unwrap().result.is_ok());
        assert_eq!(containers(&world, A), before);

        world.crash(A);
        runs_only(&world, B, "v1", 120).await;
        change(&world, WorkloadAction::Backup(BackupAction::Request { workload: Some(api()) })).await;
        expect(&world, "a second backup", 180, || uploaders(&world).len() == 2).await;
        assert_eq!(uploaders(&world), [A, B]);
        assert_invariants(&world);
    });
}
