//! Tests that the images of earlier revisions survive drains and the loss of a host (AV-5).

use super::*;
use crate::workload::drain;

/// A program whose images exist only on the first host.
fn built(world: &World, version: &str) -> ProgramSpec {
    let mut program = program(version, ContainerKind::Container);
    program.containers.as_mut().unwrap().pinned_on = world.hosts[A].id;
    world.engines.withdraw(&program);
    world.engines.build(host(A), &program);
    program
}

#[test]
fn rollback_finds_its_images_after_the_host_that_built_them_is_lost() {
    for policy in [Policy::STRICT, Policy::AVAILABLE] {
        for (is_listed, is_drained) in [(true, true), (false, true), (true, false)] {
            run(move || async move {
                let row = format!("{policy:?}, listed: {is_listed}, drained: {is_drained}");
                let mut world = world(55).await;
                let programs = ["v1", "v2", "v3"].map(|version| built(&world, version));
                let mut spec =
                    WorkloadSpec { program: programs[0].clone(), ..spec(&world, ContainerKind::Container, policy) };
                spec.on.retain(|_| is_listed);
                add(&world, spec, None).await;
                settles(&world, RolloutState::Done, 1).await;

                // The second host misses the second revision, unless it fetches images while it is drained.
                if is_drained {
                    drain(&world, B, true).await;
                    for _ in 0..60 {
                        sleep(seconds(1)).await;
                        assert!(world.engines.has_images(host(B), &programs[0]), "{row}");
                    }
                } else {
                    world.crash(B);
                    sleep(seconds(60)).await;
                }
                for revision in [2, 3] {
                    set(&world, programs[revision as usize - 1].clone()).await;
                    settles(&world, RolloutState::Done, revision).await;
                }
                if is_drained {
                    assert!(world.engines.has_images(host(B), &programs[2]), "{row}");
                    drain(&world, B, false).await;
                } else {
                    world.start(B).await.unwrap();
                }
                sleep(seconds(60)).await;

                world.crash(A);
                runs_only(&world, B, "v3", 60).await;
                for revision in [2, 1] {
                    change(&world, WorkloadAction::Rollback { name: api(), revision }).await;
                    runs_only(&world, B, &format!("v{revision}"), 120).await;
                    sleep(seconds(30)).await;
                }
                assert_invariants(&world);
            });
        }
    }
}
