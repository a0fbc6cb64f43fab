//! Tests the copier on real directories, without a cluster.

mod bed;
mod earlier;
mod hostile;
mod maintenance;
mod random;
mod room;

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink},
        net::UnixListener,
    },
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use postroad_copier::{
    Ending, Error, Generation, Role, Sending, check_roots, estimate,
    files::{Files, New, Place, Root},
};
use postroad_host::system::files::{SystemFiles, SystemThreads};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use rustix::fs::{XattrFlags, removexattr, setxattr};

use self::bed::{CopierEnv, Host, TestClock, WORKLOAD, tick};

const BLOCK: u64 = 64 << 10;

fn noise(seed: u64, blocks: u64) -> Vec<u8> {
    let mut bytes = vec![0; (blocks * BLOCK) as usize];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

fn moving(env: &CopierEnv) -> Sending {
    Sending { ending: Ending::Move { id: 3, stopped: Box::pin(async { Ok(()) }) }, ..env.sending() }
}

/// Records the calls that a host makes from now on, such as `open data/file` or `write own/record`.
fn calls(host: &Host) -> Arc<Mutex<Vec<String>>> {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let noted = calls.clone();
    host.watched.hook(move |call, place| {
        let root = if place.root == Root::Own { "own" } else { "data" };
        noted.lock().unwrap().push(format!("{call} {root}/{}", place.path.escape_ascii()));
        Ok(())
    });
    calls
}

#[tokio::test]
async fn copy_preserves_all_metadata_and_arbitrary_file_names() {
    let mut env = CopierEnv::new(&[("data/closed/file", b"1"), ("data/first", b"22"), ("data/empty", b"")]).await;
    let data = env.owner.path("data");
    for name in [&b"-rf\n\x1b[0m *"[..], b"\xff\xfe", &[b'n'; 255]] {
        fs::write(data.join(OsStr::from_bytes(name)), name).unwrap();
    }
    fs::hard_link(data.join("first"), data.join("second")).unwrap();
    fs::hard_link(data.join("first"), data.join("third")).unwrap();
    symlink("/nowhere/at/all", data.join("link")).unwrap();
    env.owner.files.make(Place { root: Root::Data(0), path: b"fifo" }, New::Fifo).unwrap();
    let _socket = UnixListener::bind(data.join("socket")).unwrap();
    let sparse = fs::File::create(data.join("sparse")).unwrap();
    sparse.write_all_at(b"middle", 5 << 20).unwrap();
    sparse.set_len(9 << 20).unwrap();
    sparse.set_modified(std::time::UNIX_EPOCH - Duration::new(5, 123)).unwrap();
    if rustix::process::geteuid().is_root() {
        for name in ["", "first", "link", "fifo"] {
            lchown(data.join(name), Some(1234), Some(4321)).unwrap();
        }
    }
    let has_attributes = setxattr(data.join("first"), "user.one", b"\0\x01", XattrFlags::empty()).is_ok();
    let mode = |name, mode| fs::set_permissions(data.join(name), fs::Permissions::from_mode(mode)).unwrap();
    mode("first", 0o6555);
    mode("closed", 0o1555);
    let copy = env.copy().await;
    assert_eq!((copy.files, copy.bytes), (11, (9 << 20) + 3 + 10 + 2 + 255));
    assert!(fs::metadata(env.standby.path("data/sparse")).unwrap().blocks() * 512 <= BLOCK);
    assert!(!env.standby.path("data/socket").exists());

    mode("first", 0o755);
    if has_attributes {
        removexattr(data.join("first"), "user.one").unwrap();
        // A default ACL for owner, group and others, which only a directory can have.
        let list = [2, 0x7_0001, u32::MAX, 0x5_0004, u32::MAX, 0x5_0020, u32::MAX].map(u32::to_le_bytes);
        setxattr(&data, "system.posix_acl_default", list.as_flattened(), XattrFlags::empty()).unwrap();
        setxattr(&data, "user.two", b"2", XattrFlags::empty()).unwrap();
    }
    fs::remove_file(data.join("first")).unwrap();
    fs::remove_file(data.join("link")).unwrap();
    symlink("elsewhere", data.join("link")).unwrap();
    sparse.write_all_at(&[0; 6], 5 << 20).unwrap();
    mode("closed", 0o755);
    env.owner.write("data/closed/more", "3");
    env.copy().await;
    assert_eq!(fs::metadata(env.standby.path("data/sparse")).unwrap().blocks(), 0);
}

#[tokio::test]
async fn incremental_copy_sends_changed_blocks_once_and_no_data_for_renames() {
    let mut env = CopierEnv::new(&[("data/old/large", &noise(1, 80))]).await;
    (0..300).for_each(|number| env.owner.write(&format!("data/many/{number}"), "x"));
    env.copy().await;

    let large = env.owner.path("data/old/large");
    let pauses = env.pauses.clone();
    let mut seed = 1;
    overwrite(&large, 0, b"changed");
    env.owner.watched.hook(move |_, place| {
        if place.root != Root::Own && !pauses.is_frozen.load(Relaxed) {
            seed += 1;
            tick();
            overwrite(&large, 0, &noise(seed, 1));
        }
        Ok(())
    });
    let sent = env.try_copy(env.sending()).await.0.unwrap().copy.unwrap().sent;
    assert!((BLOCK..BLOCK + 1000).contains(&sent), "{sent}");
    env.owner.watched.unhook();
    env.copy().await;

    fs::rename(env.owner.path("data/old"), env.owner.path("data/new")).unwrap();
    let sent = env.copy().await.sent;
    assert!(sent < 3000, "{sent}");
}

#[tokio::test]
async fn unchanged_files_are_walked_once_and_neither_read_nor_frozen() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let first = env.copy().await;
    let freezes = env.pauses.count.load(Relaxed);
    let calls = [calls(&env.owner), calls(&env.standby)];
    let began = std::time::Instant::now();
    let second = env.copy().await;
    assert!(second.generation > first.generation && second.taken > first.taken && second.sent < 200);
    assert_eq!(env.pauses.count.load(Relaxed), freezes);
    for calls in calls {
        let mut calls = calls.lock().unwrap().clone();
        calls.retain(|call| {
            !["about", "open own", "write own/next", "write own/record"].iter().any(|prefix| call.starts_with(prefix))
        });
        // An owner that waited a long time for the standby walks the tree again.
        if began.elapsed() > Duration::from_secs(2) {
            calls.dedup();
        }
        assert_eq!(calls, ["list data/"]);
    }
}

#[tokio::test]
async fn distrusts_timestamps_that_are_recent_or_predate_clock_jump() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let is_read = async |env: &mut CopierEnv, sending| {
        let calls = calls(&env.owner);
        env.copy_as(sending).await;
        calls.lock().unwrap().contains(&"open data/file".to_owned())
    };
    env.copy().await;
    let sending = moving(&env);
    assert!(is_read(&mut env, sending).await, "a move should reread files from the last hour");
    env.owner.watched.ahead.store(4000, Relaxed);
    env.copy().await;
    let sending = moving(&env);
    assert!(!is_read(&mut env, sending).await, "a move should not reread older files");
    env.owner.watched.ahead.store(3990, Relaxed);
    let sending = env.sending();
    assert!(is_read(&mut env, sending).await, "files should be reread after the clock is set back");
}

#[tokio::test]
async fn interrupted_or_overlong_freeze_produces_no_generation() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let first = env.copy().await;
    env.owner.write("data/file", "2");
    env.pauses.is_broken.store(true, Relaxed);
    assert_eq!(env.try_copy(env.sending()).await.0, Err(Error::Failed("a process ran".into())));
    env.pauses.is_broken.store(false, Relaxed);

    let pauses = env.pauses.clone();
    env.owner.watched.hook(move |_, _| {
        // The disk responds only after the thaw.
        while pauses.is_frozen.load(Relaxed) {
            tick();
        }
        Ok(())
    });
    let (sent, _) = env.try_copy(Sending { max_pause: Duration::from_millis(200), ..env.sending() }).await;
    assert!(matches!(sent, Err(Error::PauseTooShort(_))), "{sent:?}");
    assert_eq!(env.standby.stand_by(1).await.unwrap().copy, Some(first));
    assert_eq!(fs::read(env.standby.path("data/file")).unwrap(), b"1");
}

#[tokio::test]
async fn copy_never_fills_disk_and_owner_with_full_disk_can_still_move() {
    let mut env = CopierEnv::new(&[("data/file", &noise(1, 30))]).await;
    env.standby.watched.free.store(6_000_000, Relaxed);
    assert!(matches!(env.try_copy(env.sending()).await.0, Err(Error::NoRoom(_))));
    assert!(!env.standby.path("data/file").exists());
    env.standby.watched.free.store(8_000_000, Relaxed);
    let first = env.copy().await;
    let before = env.standby.file_tree();

    // The journal would fit, but not together with the data that it adds.
    env.owner.write("data/more", noise(2, 30));
    assert!(matches!(env.try_copy(env.sending()).await.0, Err(Error::NoRoom(_))));
    assert_eq!((env.standby.stand_by(1).await.unwrap().copy, env.standby.file_tree()), (Some(first), before));
    assert!(!env.standby.path("own/blocks").exists());
    env.standby.watched.free.store(100_000_000, Relaxed);

    env.owner.watched.free.store(0, Relaxed);
    let file = env.owner.path("data/more");
    let mut seed = 2;
    *env.pauses.on_freeze.lock().unwrap() = Some(Box::new(move || {
        seed += 1;
        fs::write(&file, noise(seed, 270)).unwrap();
    }));
    let (sent, _) = env.try_copy(env.sending()).await;
    assert!(matches!(&sent, Err(Error::NoRoom(why)) if why.contains("copier's directory")), "{sent:?}");
    *env.pauses.on_freeze.lock().unwrap() = None;
    env.copy_as(moving(&env)).await;
}

#[tokio::test]
async fn interrupted_first_copy_produces_no_generation_and_resumes() {
    let mut env = CopierEnv::new(&[("data/a", &noise(1, 40)), ("data/b", &noise(2, 2))]).await;
    env.standby.watched.hook(|call, place| {
        if (call, place.path) == ("write", b"b") { Err(io::Error::other("broken")) } else { Ok(()) }
    });
    let (sent, _) = env.try_copy(env.sending()).await;
    assert_eq!(sent, Err(Error::Failed("on the standby, cannot write \"b\" in data: broken".into())));
    env.standby.watched.unhook();
    assert_eq!(env.standby.stand_by(1).await.unwrap().copy, None);
    assert!(env.copy().await.sent < 3 * BLOCK);
}

#[tokio::test]
async fn move_completes_despite_lost_response_and_no_data_is_sent_back() {
    let mut env = CopierEnv::new(&[("data/file", &noise(1, 10))]).await;
    env.copy().await;
    for is_move in [false, true] {
        overwrite(&env.owner.path("data/file"), 0, &[u8::from(is_move)]);
        let sending = if is_move { moving(&env) } else { env.sending() };
        let is_done = |frame: &[u8]| frame[8..] == [1, 10];
        let (sent, received) = Box::pin(env.through(sending, |_, frame| !is_done(frame))).await;
        let copy = received.unwrap().copy.unwrap();
        assert!(sent.is_err() && copy.sent < 2 * BLOCK && copy.ends_move.is_some() == is_move);
        if is_move {
            env.swap(copy.generation).await;
        }
    }
    assert!(env.copy().await.sent < 200);
}

#[tokio::test]
async fn a_move_fails_if_something_still_writes() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let file = env.owner.path("data/file");
    env.owner.watched.hook(move |call, _| {
        tick();
        if call == "open" { fs::write(&file, "2") } else { Ok(()) }
    });
    let (sent, received) = env.try_copy(moving(&env)).await;
    assert!(sent.unwrap_err().to_string().contains("is writing to") && received.is_err());
}

#[tokio::test]
async fn modified_copy_is_never_taken_over_and_is_repaired() {
    let mut env = CopierEnv::new(&[("data/directory/file", b"1"), ("data/large", &noise(1, 5))]).await;
    let corruptions: [fn(&Host); 4] = [
        |host| host.write("data/directory/file", "2"),
        |host| host.write("data/stray/file", ""),
        |host| fs::remove_dir_all(host.path("data/directory")).unwrap(),
        |host| fs::remove_dir_all(host.path("data")).unwrap(),
    ];
    let mut copy = env.copy().await;
    for corrupt in corruptions {
        corrupt(&env.standby);
        let taken = env.standby.site.take_over(&env.standby.files, copy.generation, 2).await;
        assert!(matches!(taken, Err(Error::Lost(_))), "{taken:?}");
        assert_eq!(env.standby.stand_by(1).await.unwrap().copy, None);
        let has_large = env.standby.path("data/large").exists();
        copy = env.copy().await;
        assert_eq!(copy.sent < BLOCK, has_large);
    }
    env.standby.site.take_over(&env.standby.files, copy.generation, 2).await.unwrap();
}

#[tokio::test]
async fn thorough_copy_finds_changes_with_unchanged_timestamps_on_either_host() {
    let mut env = CopierEnv::new(&[("data/file", &noise(1, 3))]).await;
    env.copy().await;
    let thorough = |env: &CopierEnv| Sending { is_thorough: true, ..env.sending() };
    assert_eq!(env.copy_as(thorough(&env)).await.differences, 0);
    env.standby.watched.corrupts_reads.store(true, Relaxed);
    let copy = env.copy_as(thorough(&env)).await;
    assert_eq!((copy.differences, copy.sent / BLOCK), (1, 1));
    env.standby.watched.corrupts_reads.store(false, Relaxed);
    assert_eq!(env.copy().await.differences, 1, "the count should not change until the next thorough copy");
    env.owner.watched.corrupts_reads.store(true, Relaxed);
    let copy = env.try_copy(thorough(&env)).await.1.unwrap().copy.unwrap();
    assert_eq!((copy.differences, copy.sent / BLOCK), (1, 1));
}

#[tokio::test]
async fn verifying_the_standby_repairs_it_without_reading_the_owners_other_files() {
    let mut env = CopierEnv::new(&[("data/file", &noise(1, 3))]).await;
    env.copy().await;
    env.owner.watched.corrupts_reads.store(true, Relaxed);
    env.owner.site.verify_standby_in_next_copy();
    let copy = env.copy().await;
    assert_eq!((copy.differences, copy.sent / BLOCK), (0, 0));
    env.owner.watched.corrupts_reads.store(false, Relaxed);

    env.standby.watched.corrupts_reads.store(true, Relaxed);
    assert_eq!(env.copy().await.differences, 0, "the standby should be verified only once");
    env.owner.site.verify_standby_in_next_copy();
    let copy = env.copy_as(moving(&env)).await;
    assert_eq!((copy.differences, copy.sent / BLOCK), (1, 1));
}

#[tokio::test]
async fn standby_is_verified_again_if_its_repair_fails() {
    let mut env = CopierEnv::new(&[("data/file", &noise(1, 3))]).await;
    env.copy().await;
    env.standby.watched.corrupts_reads.store(true, Relaxed);
    env.standby.watched.free.store(0, Relaxed);
    env.owner.site.verify_standby_in_next_copy();
    assert!(matches!(env.try_copy(env.sending()).await.0, Err(Error::NoRoom(_))));

    env.standby.watched.free.store(100_000_000, Relaxed);
    let copy = env.copy_as(moving(&env)).await;
    assert_eq!((copy.differences, copy.sent / BLOCK), (1, 1));
}

#[tokio::test]
async fn error_shows_the_path_of_a_damaged_catalog() {
    let mut env = CopierEnv::new(&[("data/file", b"text")]).await;
    let own = env.owner.path("own");
    fs::write(own.join("earlier"), "garbage").unwrap();
    let files: Arc<dyn Files> = Arc::new(SystemFiles::new(Some(own.clone()), Vec::new()).unwrap());
    let error = env.owner.site.kept(&files).await.unwrap_err().to_string();
    assert!(error.contains(&format!("\"earlier\" in {}", own.display())), "{error}");
}

#[tokio::test]
async fn corrupt_block_on_standby_is_not_reused_for_another_file() {
    let mut env = CopierEnv::new(&[("data/file", &noise(1, 3))]).await;
    env.copy().await;
    env.standby.watched.corrupts_reads.store(true, Relaxed);
    fs::rename(env.owner.path("data/file"), env.owner.path("data/renamed")).unwrap();
    // A file that is only renamed is not read.
    overwrite(&env.owner.path("data/renamed"), 3 * BLOCK, b"more");
    assert!(env.try_copy(env.sending()).await.0.unwrap_err().to_string().contains("damaged"));
    assert_eq!(env.copy().await.sent / BLOCK, 1);
}

#[tokio::test]
async fn copy_with_missing_root_is_taken_over_only_if_root_is_empty() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let generation = env.copy().await.generation;
    let standby = &mut env.standby;
    standby.set_roots(&["added", "data"]);
    assert_eq!(standby.site.kept(&standby.files).await.unwrap().roots, ["data"]);

    fs::create_dir(standby.path("added")).unwrap();
    fs::write(standby.path("added/foreign"), "2").unwrap();
    assert!(matches!(standby.site.take_over_incomplete(&standby.files, generation, 2).await, Err(Error::Lost(_))));
    fs::remove_file(standby.path("added/foreign")).unwrap();
    let record = standby.site.take_over_incomplete(&standby.files, generation, 2).await.unwrap();
    assert_eq!(record.role, Role::Owner { since: 2 });
    assert_eq!(fs::read(standby.path("data/file")).unwrap(), b"1");
}

#[tokio::test]
async fn roots_are_added_and_dropped_and_may_be_single_files() {
    let mut env = CopierEnv::new(&[("data/file", b"1"), ("settings", b"2")]).await;
    let without = env.copy().await;
    env.owner.set_roots(&["settings", "data"]);
    assert!(matches!(env.try_copy(env.sending()).await.0, Err(Error::Failed(_))));
    env.standby.set_roots(&["settings", "data"]);
    assert_eq!(env.standby.stand_by(1).await.unwrap().copy, Some(without));
    assert!(matches!(env.standby.site.take_over(&env.standby.files, without.generation, 2).await, Err(Error::Lost(_))));
    env.copy().await;

    env.owner.write("saved", "by an editor");
    fs::rename(env.owner.path("saved"), env.owner.path("settings")).unwrap();
    env.copy().await;

    env.owner.set_roots(&["settings"]);
    env.standby.set_roots(&["settings"]);
    env.copy().await;
    env.standby.set_roots(&["settings", "data"]);
    assert!(matches!(env.standby.stand_by(1).await, Err(Error::Occupied(_))));
    env.standby.site.discard(&env.standby.files).await.unwrap();
    assert_eq!(fs::read(env.standby.path("settings")).unwrap(), b"");
    assert_eq!(fs::read(env.standby.path("data/file")).unwrap(), b"1");
}

#[tokio::test]
async fn an_owner_with_an_empty_disk_sends_nothing() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    env.copy().await;
    check_roots(&env.owner.files, &SystemThreads).await.unwrap();
    fs::rename(env.owner.path("data"), env.owner.path("away")).unwrap();
    for _ in 0..2 {
        assert!(matches!(check_roots(&env.owner.files, &SystemThreads).await, Err(Error::Lost(_))));
        assert!(matches!(env.owner.site.confirm(&env.owner.files, 1).await, Err(Error::Lost(_))));
        assert!(matches!(env.owner.site.found(&env.owner.files, WORKLOAD, 1).await, Err(Error::Lost(_))));
        assert!(matches!(env.try_copy(env.sending()).await, (Err(Error::Lost(_)), Err(Error::Failed(_)))));
        fs::create_dir_all(env.owner.path("data")).unwrap();
    }
    assert!(env.standby.path("data/file").exists());
}

#[tokio::test]
async fn a_replaced_owner_keeps_its_files_until_they_are_discarded() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let generation = env.copy().await.generation;
    env.owner.write("data/late", "2");
    let elsewhere = Sending { platform: "there".into(), ..env.sending() };
    assert!(matches!(env.try_copy(elsewhere).await.0, Err(Error::Unsound(_))));
    assert!(matches!(env.try_copy(Sending { term: 2, ..env.sending() }).await.0, Err(Error::Failed(_))));
    env.term = 2;
    env.standby.stand_by(3).await.unwrap();
    assert_eq!(env.try_copy(env.sending()).await.0, Err(Error::Superseded(3)));
    let old = &mut env.owner;
    let new = &mut env.standby;
    let other = Generation { counter: 9, ..generation };
    assert!(matches!(new.site.take_over(&new.files, other, 3).await, Err(Error::Lost(_))));
    new.site.take_over(&new.files, generation, 3).await.unwrap();

    assert!(matches!(old.site.discard(&old.files).await, Err(Error::Occupied(_))));
    assert!(matches!(old.site.stand_by(&old.files, WORKLOAD, 3, Some(generation)).await, Err(Error::Occupied(_))));
    assert!(matches!(old.site.stand_by(&old.files, WORKLOAD + 1, 1, None).await, Err(Error::Occupied(_))));
    assert_eq!(old.site.step_down(&old.files, 3).await.unwrap().role, Role::Replaced);
    assert_eq!(old.site.confirm(&old.files, 3).await, Err(Error::Superseded(3)));
    assert!(matches!(old.stand_by(3).await, Err(Error::Occupied(_))) && old.path("data/late").exists());
    assert_eq!(old.site.discard(&old.files).await.unwrap().unwrap().role, Role::Standby);
    assert_eq!(fs::read_dir(old.path("data")).unwrap().count(), 0);
    std::mem::swap(old, new);
    env.term = 3;
    env.copy().await;
}

#[tokio::test]
async fn the_stored_record_keeps_its_format() {
    let mut host = Host::new(&[]);
    host.stand_by(5).await.unwrap();
    let mut bytes = fs::read(host.path("own/record")).unwrap();
    assert_eq!(bytes[20..], [1, 7, 5, 1, 0, 0, 0, 0, 0, 0, 0]);
    bytes[22] = 4;
    host.write("own/record", bytes);
    assert!(matches!(host.site.record(&host.files).await, Err(Error::Lost(why)) if why.contains("damaged")));
}

#[tokio::test(start_paused = true)]
async fn an_estimate_counts_the_files_and_finds_the_busy_ones() {
    let host = Host::new(&["data", "missing"]);
    host.write("data/directory/quiet", "12345");
    host.write("data/busy", "1");
    let busy = host.path("data/busy");
    host.watched.hook(move |call, _| {
        assert_ne!(call, "write");
        tick();
        fs::write(&busy, "123")
    });
    let found = estimate(&host.files, &SystemThreads, &TestClock(tokio::time::Instant::now())).await.unwrap();
    assert_eq!((found.roots, found.busy_bytes), (vec![(2, 8), (0, 0)], 3));
}

#[tokio::test]
async fn rejects_unsupported_metadata_before_modifying_standby_copy() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let first = env.copy().await;
    let before = env.standby.file_tree();
    env.owner.write("data/file", "2");
    // No file system has this namespace.
    env.owner.watched.attributes.lock().unwrap().push((b"unknown.name".to_vec(), vec![1]));
    let (sent, _) = env.try_copy(env.sending()).await;
    assert!(matches!(sent, Err(Error::Unsound(_))), "{sent:?}");
    assert_eq!((env.standby.stand_by(1).await.unwrap().copy, env.standby.file_tree()), (Some(first), before));
    env.standby.site.take_over(&env.standby.files, first.generation, 2).await.unwrap();
}

#[tokio::test]
async fn file_hard_linked_outside_data_is_replaced_not_written_in_place() {
    for is_first in [false, true] {
        let mut env = CopierEnv::new(&[("data/a", &noise(1, 3)), ("data/mode", b"1"), ("single", b"1")]).await;
        fs::hard_link(env.owner.path("data/a"), env.owner.path("data/b")).unwrap();
        env.owner.set_roots(&["data", "single"]);
        env.standby.set_roots(&["data", "single"]);
        // Without its commit, a first copy leaves files but no generation.
        let is_commit = |frame: &[u8]| frame[9] == 9;
        let (sent, _) = Box::pin(env.through(env.sending(), |_, frame| !(is_first && is_commit(frame)))).await;
        assert_eq!(sent.is_err(), is_first);
        fs::create_dir(env.standby.path("backup")).unwrap();
        for (number, name) in ["data/a", "data/mode", "single"].into_iter().enumerate() {
            fs::hard_link(env.standby.path(name), env.standby.path(&format!("backup/{number}"))).unwrap();
        }
        let directory = env.standby.directory.path().to_owned();
        let backup = || bed::file_tree(&directory, &["backup".into()]);
        let before = backup();
        overwrite(&env.owner.path("data/a"), BLOCK, b"changed");
        fs::set_permissions(env.owner.path("data/mode"), fs::Permissions::from_mode(0o700)).unwrap();
        env.owner.write("single", "2");
        assert!(env.copy().await.sent < 2 * BLOCK || is_first);
        assert_eq!(backup(), before);

        fs::hard_link(env.standby.path("single"), env.standby.path("kept")).unwrap();
        env.standby.site.discard(&env.standby.files).await.unwrap();
        assert_eq!(fs::read(env.standby.path("kept")).unwrap(), b"2");
    }
}
