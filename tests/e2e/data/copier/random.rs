//! Tests seeded random trees that change while they are copied to a standby that may fail at any call.

use std::{
    fs, io,
    os::unix::fs::{FileExt as _, PermissionsExt as _, symlink},
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use postroad_copier::{Ending, Sending, files::Root};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::bed::{CopierEnv, FileTree, file_tree, tick};

/// Makes one random change, using few names so that they collide. Most changes fail, which is fine.
pub(super) fn change(random: &mut StdRng, data: &Path) -> io::Result<()> {
    let mut name = || {
        let depth = [1, 1, 1, 2, 2, 3][random.random_range(0..6)];
        (0..depth).fold(data.to_owned(), |path, _| path.join(["a", "a.", "b", "c"][random.random_range(0..4)]))
    };
    let path = name();
    let other = name();
    let place = [0, 1, 4096, 65_535, 65_536, 70_000, 131_072, 200_000, 2_200_000][random.random_range(0..9)];
    let open = || fs::OpenOptions::new().write(true).create(true).truncate(false).open(&path);
    match random.random_range(0..16) {
        0..=4 => open()?.write_all_at(&vec![random.random_range(0..4); random.random_range(1..140_000)], place),
        5 | 6 => open()?.set_len(place),
        7 | 8 => fs::create_dir(path),
        9 | 10 => fs::rename(path, other),
        11 | 12 => fs::hard_link(path, other),
        13 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        14 => fs::remove_file(&path).and_then(|()| symlink(format!("/dev/null/{place}"), &path)),
        _ => fs::set_permissions(path, fs::Permissions::from_mode(0o700 | random.random_range(0..0o100))),
    }
}

async fn world(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut env = CopierEnv::new(&[]).await;
    let mut last = None;
    let mut last_tree = FileTree::new();
    for round in 0..8 {
        let directory = env.owner.directory.path().to_owned();
        let data = env.owner.path("data");
        for _ in 0..random.random_range(1..25) {
            drop(change(&mut random, &data));
        }
        let mut writer = StdRng::seed_from_u64(random.random());
        let pauses = env.pauses.clone();
        let mut left = 12;
        env.owner.watched.hook(move |call, place| {
            assert!(call != "write" || place.root == Root::Own, "the owner's data should not be modified");
            if left > 0 && !pauses.is_frozen.load(Relaxed) && writer.random_ratio(1, 4) {
                left -= 1;
                tick();
                drop(change(&mut writer, &data));
            }
            Ok(())
        });
        let moment = Arc::new(Mutex::new(env.owner.file_tree()));
        let at_freeze = moment.clone();
        let capture_tree = move || *at_freeze.lock().unwrap() = file_tree(&directory, &["data".into()]);
        *env.pauses.on_freeze.lock().unwrap() = Some(Box::new(capture_tree.clone()));
        let mut writes = if random.random_ratio(1, 3) { random.random_range(0..25) } else { u32::MAX };
        env.standby.watched.hook(move |call, _| {
            writes = writes.checked_sub((call == "write").into()).ok_or_else(|| io::Error::other("it has failed"))?;
            Ok(())
        });
        let is_move = random.random_ratio(1, 4);
        let pauses = env.pauses.clone();
        let stopped = Box::pin(async move {
            pauses.is_frozen.store(true, Relaxed);
            capture_tree();
            Ok(())
        });
        let ending = if is_move { Ending::Move { id: round, stopped } } else { Ending::Freeze };
        let (sent, received) = env.try_copy(Sending { ending, ..env.sending() }).await;
        env.pauses.is_frozen.store(false, Relaxed);
        env.owner.watched.unhook();
        env.standby.watched.unhook();

        let context = format!("seed {seed}, round {round}: {sent:?}, {received:?}");
        assert!(received.as_ref().err().is_none_or(|error| error.to_string().ends_with("it has failed")), "{context}");
        let copy = env.standby.stand_by(env.term).await.unwrap().copy.map(|copy| copy.generation);
        assert!(copy >= last && (sent.is_err() || copy > last), "{context}");
        if copy > last {
            last = copy;
            last_tree.clone_from(&moment.lock().unwrap());
        }
        if let Some(generation) = copy {
            assert_eq!(env.standby.file_tree(), last_tree, "{context}");
            if is_move && sent.is_ok() {
                env.swap(generation).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn each_generation_is_point_in_time_snapshot_of_owner() {
    for seed in 0..3 {
        world(seed).await;
    }
}
