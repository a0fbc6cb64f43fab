//! Tests how a node downloads a release archive from the control nodes.

use std::sync::Arc;

use postroad_actors::{
    control::{ControlContext, archives::spread},
    ports::release::{ArchiveFetcher as _, ReleaseFuture, ReleaseStore as _},
};
use postroad_cluster::{
    archive::Digest,
    id::Role,
    limits::{ARCHIVE_PART_BYTES, ARCHIVE_STALL_MAX},
    refusal::code,
};
use postroad_simulations::{
    network::PathCondition,
    update::{ReleaseDefect, SimReleases},
    world::{HostPlan, World},
};
use tokio::time::{Instant, sleep};

use crate::support::{ms, run, seconds, until, within};

const CONTROLS: [usize; 3] = [0, 1, 2];
const WEB: usize = 3;
const BYTES: u64 = 2 * ARCHIVE_PART_BYTES + 1;

async fn world() -> World {
    let mut world = World::new(1, PathCondition::default(), None);
    for (name, role) in [("ams", Role::Control), ("ber", Role::Control), ("cph", Role::Control), ("web", Role::Node)] {
        let index = world.add(HostPlan { name, role });
        world.run_releases(index);
        if index == 0 {
            world.init_cluster(index).await.unwrap();
            continue;
        }
        world.join(index).await.unwrap();
        if role == Role::Control {
            world.promote(index).await.unwrap();
        }
    }
    until("web has two control nodes", seconds(30), || sources(&world).len() == 2).await;
    world
}

fn context(world: &World, index: usize) -> Arc<ControlContext> {
    Arc::clone(world.hosts[index].node.as_ref().unwrap().control())
}

fn releases(world: &World, index: usize) -> &SimReleases {
    world.hosts[index].releases.as_ref().unwrap()
}

/// The control nodes that the plain node is connected to.
fn sources(world: &World) -> Vec<usize> {
    context(world, WEB).connections().into_keys().map(|node| world.index_of(node).unwrap()).collect()
}

fn fetch(world: &World, id: Digest) -> ReleaseFuture<()> {
    context(world, WEB).fetch(id, BYTES)
}

async fn upload(world: &World, index: usize, id: Digest) {
    releases(world, index).append(id, BYTES, 0, vec![0; BYTES as usize]).await.unwrap();
}

#[test]
fn an_archive_reaches_every_node_from_any_one_control_node() {
    run(|| async {
        let world = world().await;
        let id = Digest([1; 32]);
        let far = CONTROLS.into_iter().find(|node| !sources(&world).contains(node)).unwrap();
        upload(&world, far, id).await;
        within("a control node fetches the archive for web", seconds(10), fetch(&world, id)).await.unwrap();

        let id = Digest([2; 32]);
        let began = Instant::now();
        upload(&world, far, id).await;
        loop {
            let others = spread(&context(&world, far), id).await;
            if others.values().filter(|held| held.as_ref().is_ok_and(|held| held.is_whole)).count() == 2 {
                break;
            }
            assert!(began.elapsed() < seconds(10), "{others:?}");
            sleep(ms(100)).await;
        }
        assert_eq!(releases(&world, WEB).received_bytes(), BYTES, "a plain node should fetch only what it requested");
    });
}

#[test]
fn download_resumes_at_same_offset_when_control_node_dies() {
    // One of the two victims is the control node that the node is downloading from.
    for victim in 0..2 {
        run(move || async move {
            let mut world = world().await;
            let id = world.upload_release_of("0.4.0", BYTES).id;
            let fetching = tokio::spawn(fetch(&world, id));
            while releases(&world, WEB).received_bytes() == 0 {
                sleep(ms(1)).await;
            }
            assert!(releases(&world, WEB).received_bytes() < BYTES);
            world.crash(sources(&world)[victim]);
            within("the fetch ends", seconds(30), fetching).await.unwrap().unwrap();
            assert_eq!(releases(&world, WEB).received_bytes(), BYTES);
        });
    }
}

#[test]
fn skips_control_node_that_sends_corrupt_data() {
    run(|| async {
        let mut world = world().await;
        for liar in sources(&world) {
            let id = world.upload_release_of("0.4.0", BYTES).id;
            releases(&world, liar).set_defect(Some(ReleaseDefect::WrongBytes));
            within("the fetch ends", seconds(30), fetch(&world, id)).await.unwrap();
            releases(&world, liar).set_defect(None);
        }
        assert_eq!(releases(&world, WEB).received_bytes(), 3 * BYTES, "the corrupt source should have been tried once");

        let id = world.upload_release_of("0.4.0", BYTES).id;
        for liar in CONTROLS {
            releases(&world, liar).set_defect(Some(ReleaseDefect::WrongBytes));
        }
        let refusal = within("the node aborts the fetch", seconds(60), fetch(&world, id)).await.unwrap_err();
        assert_eq!(refusal.code, code::RELEASE_DAMAGED);
    });
}

#[test]
fn every_node_stops_searching_for_an_unavailable_archive() {
    run(|| async {
        let world = world().await;
        let id = Digest([1; 32]);
        let refusal =
            within("web aborts the fetch", ARCHIVE_STALL_MAX + seconds(5), fetch(&world, id)).await.unwrap_err();
        assert_eq!(refusal.code, code::RELEASE_UNAVAILABLE, "{refusal}");
        // If a control node were still searching for the archive, it would find it now.
        sleep(seconds(1)).await;
        upload(&world, 0, id).await;
        sleep(seconds(15)).await;
        assert_eq!([1, 2, WEB].map(|index| releases(&world, index).received_bytes()), [0; 3]);
    });
}
