//! Tests earlier copies, and restoring from them.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use postroad_copier::{
    Error, Hold, Restore, Source,
    files::{Files, New, PACK_PREFIX, Place, Root},
    undo_restore,
};
use postroad_core::time::{Clock as _, WallTime};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::fs::{XattrFlags, setxattr};
use tokio::{io::duplex, time::Instant};

use super::{
    BLOCK,
    bed::{CopierEnv, FileTree, Host, TestClock, WORKLOAD, file_tree, tick},
    moving, noise, overwrite,
    random::change,
};

const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Debug)]
struct ListedRestorePoint {
    taken: WallTime,
    is_on_standby: bool,
}

async fn fetch(
    restore: &mut Restore,
    files: &Arc<dyn Files>,
    standby: &mut Host,
    term: u64,
    restore_point: ListedRestorePoint,
) {
    let taken = restore_point.taken;
    let fetched = if restore_point.is_on_standby {
        let (mut near, mut far) = duplex(1 << 16);
        let source = Source::Standby { stream: &mut near, workload: WORKLOAD, term, taken };
        let fetching = Box::pin(restore.fetch(files, source));
        let serving = Box::pin(standby.site.receive(&standby.files, &mut far, "here"));
        let (fetched, _served) = tokio::join!(fetching, serving);
        fetched
    } else {
        Box::pin(restore.fetch(files, Source::Own { taken })).await
    };
    assert_eq!(fetched, Ok(Vec::new()), "{restore_point:?}");
}

/// Overwrites the owner's files with a restore point. Only the writing step may fail.
async fn restore(env: &mut CopierEnv, restore_point: ListedRestorePoint) -> Result<(), Error> {
    let files = env.owner.files.clone();
    let mut restore = Restore::begin(&mut env.owner.site, &files).await.unwrap();
    restore.save_present(&files).await.unwrap();
    fetch(&mut restore, &files, &mut env.standby, env.term, restore_point).await;
    restore.check_room(&files).await.unwrap();
    let written = restore.write(&files, 1).await;
    tick();
    written
}

/// Makes the owner write a restore point to a new directory, and returns the directory's contents.
async fn write_elsewhere(env: &mut CopierEnv, restore_point: ListedRestorePoint) -> FileTree {
    let directory = tempfile::tempdir().unwrap();
    let files: Arc<dyn Files> = env.owner.elsewhere(directory.path());
    let mut restore = Restore::begin(&mut env.owner.site, &files).await.unwrap();
    fetch(&mut restore, &files, &mut env.standby, env.term, restore_point).await;
    restore.write_elsewhere(&files).await.unwrap();
    file_tree(directory.path(), files.roots())
}

fn make_odd_entries(owner: &Host) {
    for name in ["same", "first", "file", "folder/inner", "marked", "shared", "sparse"] {
        owner.write(&format!("data/{name}"), name);
    }
    owner.write("data/large", noise(1, 5));
    owner.write("single", "earlier");
    fs::hard_link(owner.path("data/first"), owner.path("data/second")).unwrap();
    overwrite(&owner.path("data/sparse"), 16 * BLOCK, b"end");
    symlink("same", owner.path("data/link")).unwrap();
    owner.files.make(Place { root: Root::Data(0), path: b"fifo" }, New::Fifo).unwrap();
    // Not every file system supports extended attributes.
    let _ = setxattr(owner.path("data/marked"), "user.earlier", b"1", XattrFlags::empty());
}

fn change_odd_entries(owner: &Host) {
    for name in ["second", "file", "link", "fifo"] {
        fs::remove_file(owner.path(&format!("data/{name}"))).unwrap();
    }
    fs::remove_dir_all(owner.path("data/folder")).unwrap();
    for name in ["data/second", "data/file/inner", "data/fifo", "data/shared", "single"] {
        owner.write(name, "later");
    }
    symlink("elsewhere", owner.path("data/link")).unwrap();
    symlink("file", owner.path("data/folder")).unwrap();
    overwrite(&owner.path("data/large"), 4 * BLOCK + 10, &noise(2, 2));
    fs::hard_link(owner.path("data/large"), owner.path("data/a-link")).unwrap();
    overwrite(&owner.path("data/sparse"), 100, &noise(3, 8));
    let _ = setxattr(owner.path("data/marked"), "user.later", b"2", XattrFlags::empty());
    fs::set_permissions(owner.path("data/marked"), fs::Permissions::from_mode(0o400)).unwrap();
    fs::create_dir(owner.path("outside")).unwrap();
    fs::hard_link(owner.path("data/shared"), owner.path("outside/shared")).unwrap();
    fs::hard_link(owner.path("single"), owner.path("outside/single")).unwrap();
}

/// Returns an environment whose standby keeps an earlier copy of unusual entries, and that copy's restore point and
/// contents.
async fn env_with_earlier_copy() -> (CopierEnv, ListedRestorePoint, FileTree) {
    let mut env = CopierEnv::new(&[]).await;
    env.keep(&[DAY]);
    env.owner.set_roots(&["data", "single"]);
    env.standby.set_roots(&["data", "single"]);
    make_odd_entries(&env.owner);
    let taken = env.copy().await.taken;
    let earlier = env.owner.file_tree();
    change_odd_entries(&env.owner);
    env.copy().await;
    env.owner.write("data/uncopied", "only the owner has this");
    (env, ListedRestorePoint { taken, is_on_standby: true }, earlier)
}

#[tokio::test]
async fn full_disk_of_another_directory_is_not_reported_as_the_live_data() {
    let (mut env, restore_point, _) = env_with_earlier_copy().await;
    let directory = tempfile::tempdir().unwrap();
    let target = env.owner.elsewhere(directory.path());
    let files: Arc<dyn Files> = target.clone();
    let mut restore = Restore::begin(&mut env.owner.site, &files).await.unwrap();
    fetch(&mut restore, &files, &mut env.standby, env.term, restore_point).await;
    target.free.store(0, Relaxed);
    let error = restore.write_elsewhere(&files).await.unwrap_err().to_string();
    let root = directory.path().canonicalize().unwrap().join("data");
    assert!(error.contains(&format!("on the disk of {},", root.display())), "{error}");
}

#[tokio::test]
async fn restores_earlier_copy_over_unusual_entries_and_undoes_restore() {
    let (mut env, restore_point, earlier) = env_with_earlier_copy().await;
    let kept = env.standby.kept().await;
    assert!(
        matches!(&kept.earlier[..], [copy] if copy.taken == restore_point.taken && copy.hold.is_none()),
        "{kept:?}"
    );
    assert!((BLOCK..2 * BLOCK).contains(&kept.bytes), "only overwritten data should use disk space: {kept:?}");

    let replaced = env.owner.file_tree();
    assert_eq!(write_elsewhere(&mut env, restore_point).await, earlier);
    assert_eq!(env.owner.file_tree(), replaced);

    let outside = |owner: &Host| file_tree(owner.directory.path(), &["outside".into()]);
    let metadata = |owner: &Host, name: &str| fs::metadata(owner.path(name)).unwrap();
    let outside_before = outside(&env.owner);
    let same_before = metadata(&env.owner, "data/same");
    restore(&mut env, restore_point).await.unwrap();
    assert_eq!(env.owner.file_tree(), earlier);
    assert_eq!(outside(&env.owner), outside_before);
    assert!(metadata(&env.owner, "data/sparse").blocks() * 512 < 2 * BLOCK, "the file should be sparse again");
    assert_eq!(
        metadata(&env.owner, "data/same").ctime_nsec(),
        same_before.ctime_nsec(),
        "an unchanged file should not be rewritten"
    );
    env.copy().await;

    let held = env.owner.kept().await.earlier[0];
    assert_eq!(held.hold, Some(Hold::Restore));
    restore(&mut env, ListedRestorePoint { taken: held.taken, is_on_standby: false }).await.unwrap();
    assert_eq!(env.owner.file_tree(), replaced);
    env.copy().await;

    let released = env.owner.kept().await.earlier.iter().map(|copy| copy.taken).collect();
    env.owner.site.tidy(&env.owner.files, released).await.unwrap();
    let kept = env.owner.kept().await;
    assert_eq!((kept.earlier.len(), kept.bytes), (0, 0), "{kept:?}");
    for entry in fs::read_dir(env.owner.path("own")).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(!name.to_string_lossy().starts_with("earlier-"), "{} was left behind", name.display());
    }
}

#[tokio::test]
async fn restore_fetches_a_block_again_if_its_saved_duplicate_is_corrupt() {
    let (mut env, restore_point, earlier) = env_with_earlier_copy().await;
    restore(&mut env, restore_point).await.unwrap();
    let held = env.owner.kept().await.earlier[0].taken;
    restore(&mut env, ListedRestorePoint { taken: held, is_on_standby: false }).await.unwrap();
    for entry in fs::read_dir(env.owner.path("own")).unwrap().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PACK_PREFIX) {
            overwrite(&entry.path(), 0, &vec![0xff; entry.metadata().unwrap().len() as usize]);
        }
    }
    restore(&mut env, restore_point).await.unwrap();
    assert_eq!(env.owner.file_tree(), earlier);
}

#[tokio::test]
async fn restore_explains_how_to_get_past_an_unreadable_file() {
    let mut env = CopierEnv::new(&[("data/file", b"text")]).await;
    env.owner.watched.hook(|call, place| {
        if call == "open" && place.root != Root::Own { Err(io::Error::other("it is corrupt")) } else { Ok(()) }
    });
    let mut restore = Restore::begin(&mut env.owner.site, &env.owner.files).await.unwrap();
    let error = restore.save_present(&env.owner.files).await.unwrap_err().to_string();
    assert!(error.contains("it is corrupt") && error.contains("move them aside"), "{error}");
}

#[tokio::test]
async fn partially_written_restore_is_never_copied_and_can_be_undone() {
    let (mut env, restore_point, earlier) = env_with_earlier_copy().await;
    let replaced = env.owner.file_tree();
    for allowed in 0..200_u32 {
        let mut left = allowed;
        env.owner.watched.hook(move |call, place| {
            if call == "write" && place.root != Root::Own {
                left = left.checked_sub(1).ok_or_else(|| io::Error::other("it has failed"))?;
            }
            Ok(())
        });
        let restored = restore(&mut env, restore_point).await;
        env.owner.watched.unhook();
        if restored.is_ok() {
            assert!(allowed > 10, "the restore made only {allowed} writes");
            break;
        }
        assert!(env.owner.kept().await.is_half_restored, "after {allowed} writes");
        assert!(env.try_copy(env.sending()).await.0.is_err(), "after {allowed} writes");
        undo_restore(&mut env.owner.site, &env.owner.files).await.unwrap();
        assert_eq!(env.owner.file_tree(), replaced, "after {allowed} writes");
        let kept = env.owner.kept().await;
        assert!(!kept.is_half_restored && kept.earlier.is_empty(), "after {allowed} writes: {kept:?}");
    }
    assert_eq!(env.owner.file_tree(), earlier);
}

#[tokio::test]
async fn copy_that_deletes_data_waits_for_space_to_hold_previous_copy() {
    let mut env = CopierEnv::new(&[("data/large", &noise(1, 20))]).await;
    env.keep(&[DAY]);
    let first = env.copy().await;
    let whole = env.owner.file_tree();
    fs::remove_file(env.owner.path("data/large")).unwrap();

    // After the 5 MB reserve, not even one block fits.
    env.standby.watched.free.store(5_030_000, Relaxed);
    assert!(matches!(env.try_copy(env.sending()).await.0, Err(Error::NoRoom(_))));
    assert_eq!(env.standby.stand_by(1).await.unwrap().copy, Some(first));

    env.standby.watched.free.store(100_000_000, Relaxed);
    env.copy().await;
    assert_eq!(env.standby.kept().await.earlier[0].hold, Some(Hold::Deletion));
    assert_eq!(write_elsewhere(&mut env, ListedRestorePoint { taken: first.taken, is_on_standby: true }).await, whole);
}

#[tokio::test]
async fn empty_first_copy_is_not_kept_as_earlier_copy() {
    let mut env = CopierEnv::new(&[]).await;
    env.keep(&[DAY]);
    for name in ["data/first", "data/second"] {
        env.copy().await;
        env.owner.write(name, "1");
    }
    env.copy().await;
    let earlier = env.standby.kept().await.earlier;
    assert!(matches!(&earlier[..], [copy] if copy.files == 1), "{earlier:?}");
}

/// The owner's files as of each of these times. It requires a paused clock.
struct History {
    clock: TestClock,
    file_trees: BTreeMap<WallTime, FileTree>,
}

impl History {
    async fn record_next_restore_point(&mut self, owner: &Host) {
        tokio::time::advance(Duration::from_mins(50)).await;
        self.file_trees.insert(self.clock.wall(), owner.file_tree());
    }

    fn at(&self, restore_point: ListedRestorePoint) -> &FileTree {
        self.file_trees.range(..=restore_point.taken).next_back().unwrap().1
    }
}

/// Returns all restore points that the two hosts list.
async fn moments(env: &mut CopierEnv) -> Vec<ListedRestorePoint> {
    let mut restore_points = Vec::new();
    for (host, is_on_standby) in [(&mut env.owner, false), (&mut env.standby, true)] {
        let kept = host.kept().await;
        let copies = kept.earlier.iter().chain(&kept.newest);
        restore_points.extend(copies.map(|copy| ListedRestorePoint { taken: copy.taken, is_on_standby }));
    }
    restore_points
}

/// Runs a copy or a move to a standby that may fail at any write.
async fn copy_or_move(env: &mut CopierEnv, random: &mut StdRng) {
    let mut writes = if random.random_ratio(1, 4) { random.random_range(0..40) } else { u32::MAX };
    env.standby.watched.hook(move |call, _| {
        writes = writes.checked_sub((call == "write").into()).ok_or_else(|| io::Error::other("it has failed"))?;
        Ok(())
    });
    let is_move = random.random_ratio(1, 5);
    let sending = if is_move { moving(env) } else { env.sending() };
    let (sent, received) = env.try_copy(sending).await;
    env.standby.watched.unhook();
    env.standby.stand_by(env.term).await.unwrap();
    if let Err(error) = received {
        assert!(error.to_string().ends_with("it has failed"), "{error}; the owner reported {sent:?}");
    } else if is_move {
        env.swap(sent.unwrap().copy.unwrap().generation).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_restore_point_restores_its_original_tree() {
    let mut most_listed = 0;
    for seed in 0..3 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut env = CopierEnv::new(&[]).await;
        env.keep(&[Duration::from_hours(1), Duration::from_hours(3)]);
        let mut history = History { clock: TestClock(Instant::now()), file_trees: BTreeMap::new() };
        for round in 0..8 {
            println!("seed {seed}, round {round}");
            for _ in 0..random.random_range(1..25) {
                drop(change(&mut random, &env.owner.path("data")));
            }
            history.record_next_restore_point(&env.owner).await;
            copy_or_move(&mut env, &mut random).await;

            let listed = moments(&mut env).await;
            most_listed = listed.len().max(most_listed);
            for restore_point in &listed {
                assert_eq!(
                    &write_elsewhere(&mut env, *restore_point).await,
                    history.at(*restore_point),
                    "{restore_point:?}"
                );
            }
            if !listed.is_empty() && random.random_ratio(1, 3) {
                let restore_point = listed[random.random_range(0..listed.len())];
                history.record_next_restore_point(&env.owner).await;
                restore(&mut env, restore_point).await.unwrap();
                assert_eq!(&env.owner.file_tree(), history.at(restore_point), "{restore_point:?}");
            }
        }
    }
    assert!(most_listed >= 4, "at most {most_listed} copies were listed at once");
}
