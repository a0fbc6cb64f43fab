//! Tests standbys that are low on disk space, or that fail while preparing for a copy.

use std::{
    env, fs, io, os::unix::fs::MetadataExt as _, path::Path, process::Command, sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use postroad_copier::{Error, files::Root};
use postroad_test_support::{again, namespace::run, skip::skip};

use super::{
    BLOCK,
    bed::{CopierEnv, Host},
    noise, overwrite,
};

/// Set in the process that has its own mount namespace.
const INSIDE: &str = "POSTROAD_TEST_MOUNTS";

/// Whether this process has its own mount namespace. If not, the test was rerun in such a process, or was skipped.
fn has_own_mounts() -> bool {
    if env::var_os(INSIDE).is_some() {
        return true;
    }
    if rustix::process::geteuid().is_root() {
        again::run(Command::new("unshare").arg("--mount").arg(env::current_exe().unwrap()).env(INSIDE, "1"));
    } else {
        skip("mounts need root");
    }
    false
}

fn free_blocks_and_inodes(path: &Path) -> (u64, u64) {
    let system = rustix::fs::statvfs(path).unwrap();
    (system.f_bfree, system.f_ffree)
}

/// The environment reports plenty of free space, so only the kernel fails the copy that follows `change`.
async fn overfill_standby(change: fn(&Host)) {
    if !has_own_mounts() {
        return;
    }
    let mut env = CopierEnv::new(&[("data/sparse", b"")]).await;
    for number in 0..100 {
        overwrite(&env.owner.path("data/sparse"), number * BLOCK, b"1");
    }
    let data = env.standby.path("data");
    fs::create_dir(&data).unwrap();
    run(&format!("mount -t tmpfs -o size=2m,nr_inodes=50 small {}", data.display()));
    let first = env.copy().await;
    let file_tree = env.standby.file_tree();
    let free = free_blocks_and_inodes(&data);

    change(&env.owner);
    let (sent, _) = env.try_copy(env.sending()).await;
    assert!(matches!(sent, Err(Error::NoRoom(_))), "{sent:?}");
    assert_eq!(env.standby.file_tree(), file_tree);
    assert_eq!(free_blocks_and_inodes(&data), free);
    env.standby.site.take_over(&env.standby.files, first.generation, 2).await.unwrap();
    run(&format!("umount {}", data.display()));
}

#[tokio::test]
async fn standby_without_space_to_fill_sparse_file_keeps_its_generation() {
    overfill_standby(|owner| overwrite(&owner.path("data/sparse"), 0, &noise(1, 100))).await;
}

#[tokio::test]
async fn a_standby_that_runs_out_of_inodes_keeps_its_generation() {
    overfill_standby(|owner| {
        for number in 0..100 {
            owner.write(&format!("data/many/{number}"), "x");
        }
    })
    .await;
}

#[tokio::test]
async fn overwritten_blocks_need_space_only_on_copy_on_write_disks() {
    let mut env = CopierEnv::new(&[("data/large", &noise(1, 30))]).await;
    env.copy().await;
    overwrite(&env.owner.path("data/large"), 0, &noise(2, 29));
    // The reserve is 5 MB, and the journal takes 2 MB.
    env.standby.watched.free.store(8_000_000, Relaxed);

    env.standby.watched.copies_on_write.store(true, Relaxed);
    assert!(matches!(env.try_copy(env.sending()).await.0, Err(Error::NoRoom(_))));
    env.standby.watched.copies_on_write.store(false, Relaxed);
    env.copy().await;
}

#[tokio::test]
async fn renamed_directory_keeps_inodes_and_needs_no_disk_space() {
    let mut env = CopierEnv::new(&[("data/old/large", &noise(1, 60)), ("data/old/inner/small", b"1")]).await;
    env.keep(&[Duration::from_hours(24)]);
    env.copy().await;
    let inodes = |folder: &Path| ["large", "inner/small"].map(|name| fs::metadata(folder.join(name)).unwrap().ino());
    let before = inodes(&env.standby.path("data/old"));

    // The reserve is 5 MB, so a quarter of the folder would fit.
    env.standby.watched.free.store(6_000_000, Relaxed);
    fs::rename(env.owner.path("data/old"), env.owner.path("data/new")).unwrap();
    env.copy().await;
    assert_eq!(inodes(&env.standby.path("data/new")), before);
    let kept = env.standby.kept().await;
    assert_eq!((kept.earlier.len(), kept.bytes), (1, 0), "{kept:?}");
}

#[tokio::test]
async fn standby_keeps_generation_if_releasing_reservation_also_fails() {
    let mut env = CopierEnv::new(&[("data/folder/old", b"1")]).await;
    let first = env.copy().await;
    let file_tree = env.standby.file_tree();
    env.owner.write("data/folder/new", "2");
    for allowed in 0..3_u32 {
        let mut left = None::<u32>;
        env.standby.watched.hook(move |call, place| {
            if call != "write" {
                return Ok(());
            }
            if place.root == Root::Own && place.path == b"record" {
                left = Some(allowed);
                return Err(io::Error::other("the commit has failed"));
            }
            if place.root != Root::Own
                && let Some(left) = &mut left
            {
                *left = left.checked_sub(1).ok_or_else(|| io::Error::other("it has failed again"))?;
            }
            Ok(())
        });
        assert!(env.try_copy(env.sending()).await.0.is_err());
        env.standby.watched.unhook();
        assert_eq!(env.standby.stand_by(1).await.unwrap().copy, Some(first), "after {allowed} writes");
        assert_eq!(env.standby.file_tree(), file_tree, "after {allowed} writes");
    }
}
