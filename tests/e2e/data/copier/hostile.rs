//! Tests peers that send arbitrary data, and containers that replace files with links and FIFOs.

use std::{cell::Cell, fs, os::unix::fs::symlink, sync::atomic::Ordering::Relaxed, time::Duration};

use postroad_copier::{
    Error, Sending,
    files::{Files as _, Kind, New, Place, Root},
    refuse,
};
use postroad_host::system::files::SystemFiles;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::io::{AsyncWriteExt as _, duplex};

use super::bed::{CopierEnv, Host, file_tree};

#[test]
fn file_operations_stay_inside_root_and_open_only_regular_files() {
    let host = Host::new(&[]);
    host.write("outside/secret", "mine");
    host.write("data/file", "");
    symlink(host.path("outside"), host.path("data/directory")).unwrap();
    symlink("../outside/secret", host.path("data/link")).unwrap();
    symlink("outside/secret", host.path("single")).unwrap();
    let roots = ["data", "single"].map(|name| (name.to_owned(), host.path(name)));
    let files = SystemFiles::new(None, roots.to_vec()).unwrap();
    let at = |path: &'static str| Place { root: Root::Data(0), path: path.as_bytes() };
    files.make(at("fifo"), New::Fifo).unwrap();
    let outside = || file_tree(host.directory.path(), &["outside".into()]);
    let before = outside();
    let file = files.about(at("file")).unwrap().unwrap();
    let attributes = vec![(b"user.mark".to_vec(), vec![1])];

    for path in ["directory/secret", "directory/new", "../outside/secret", "../outside/new"] {
        assert!(!matches!(files.about(at(path)), Ok(Some(_))), "{path}");
        assert!(files.open(at(path)).is_err() && files.open_to_write(at(path)).is_err(), "{path}");
        assert!(files.make(at(path), New::Directory).is_err() && files.remove(at(path)).is_err(), "{path}");
        assert!(files.describe(at(path), &file, &attributes).is_err() && files.attributes(at(path)).is_err(), "{path}");
        assert!(files.make(at("stolen"), New::HardLink { existing: path.as_bytes() }).is_err(), "{path}");
        assert!(files.rename(Root::Data(0), b"file", path.as_bytes()).is_err(), "{path}");
    }
    for place in [at("link"), at("directory"), at("fifo"), Place { root: Root::Data(1), path: b"" }] {
        assert!(files.open(place).is_err() && files.open_to_write(place).is_err(), "{place:?}");
        assert!(files.list(place).is_err() && files.describe(place, &file, &attributes).is_err(), "{place:?}");
    }
    let mut link = files.about(at("link")).unwrap().unwrap();
    link.mode = 0o777;
    link.stamp.modified = 5;
    files.describe(at("link"), &link, &Vec::new()).unwrap();
    let link = files.about(at("link")).unwrap().unwrap();
    assert_eq!((link.kind, link.stamp.modified), (Kind::Symlink, 5));
    assert_eq!(outside(), before);
    files.sync(Root::Data(0)).unwrap();
    files.sync_directory(at("")).unwrap();
    assert!(files.space(Root::Data(0)).unwrap().total > 0);
}

#[tokio::test]
async fn rejects_path_outside_data_directory() {
    for (honest, hostile) in [("zz/victim", "../victim"), ("zz/victim", "ln/victim"), ("zz/victim", "zz/../../")] {
        let mut env = CopierEnv::new(&[("data/zz/victim", b"evil")]).await;
        symlink("..", env.owner.path("data/ln")).unwrap();
        env.standby.write("victim", "good");
        let rewrite = |_, frame: &mut Vec<u8>| {
            while let Some(at) = frame.windows(honest.len()).position(|part| part == honest.as_bytes()) {
                frame[at..at + honest.len()].copy_from_slice(hostile.as_bytes());
            }
            true
        };
        let (sent, received) = Box::pin(env.through(env.sending(), rewrite)).await;
        assert!(sent.is_err() && received.unwrap_err().to_string().starts_with("the other host sent"), "{hostile}");
        assert_eq!(fs::read(env.standby.path("victim")).unwrap(), b"good");
    }
}

#[tokio::test]
async fn corrupted_frame_leaves_generation_intact() {
    let mut env = CopierEnv::new(&[("data/directory/file", b"0")]).await;
    env.copy().await;
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..60_u8 {
        let before = env.standby.file_tree();
        env.owner.write("data/directory/file", vec![round; usize::from(round % 7)]);
        env.owner.write(&format!("data/{}", round % 3), [round]);
        let left = Cell::new(random.random_range(0..7));
        let at = random.random_range(0..300);
        let byte = random.random();
        let corrupt = |_, frame: &mut Vec<u8>| {
            // Leave the commit alone. Its numbers are taken on trust, and a corrupted counter could exceed all later
            // counters.
            if left.replace(left.get() - 1) == 0 && frame[9] != 9 {
                let at = 8 + at % (frame.len() - 8);
                frame[at] = byte;
            }
            true
        };
        let owners = env.owner.file_tree();
        let (_, received) = Box::pin(env.through(env.sending(), corrupt)).await;
        assert_eq!(&env.standby.file_tree(), if received.is_ok() { &owners } else { &before }, "{round}: {received:?}");
        assert_eq!(env.owner.file_tree(), owners);
    }
    env.copy().await;
}

#[tokio::test(start_paused = true)]
async fn unresponsive_peer_or_invalid_frame_aborts_copy_without_freeze() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    for (bytes, why) in
        [(&[][..], "did not respond for 30 s"), (&[255; 8], "too long"), (&[1, 0, 0, 0, 0, 0, 0, 0, 9], "format 9")]
    {
        let (mut near, mut far) = duplex(1 << 16);
        far.write_all(bytes).await.unwrap();
        let sending = env.sending();
        let error = env.owner.site.send(&env.owner.files, &mut near, sending).await.unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
    assert_eq!(env.pauses.count.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn busy_peer_does_not_time_out() {
    let mut env = CopierEnv::new(&[("data/file", b"1")]).await;
    let stopped = Box::pin(async {
        tokio::time::sleep(Duration::from_mins(5)).await;
        Ok(())
    });
    let sending = Sending { ending: postroad_copier::Ending::Move { id: 1, stopped }, ..env.sending() };
    env.copy_as(sending).await;
}

#[tokio::test]
async fn peer_error_is_sanitized_and_not_treated_as_local_data_loss() {
    let mut env = CopierEnv::new(&[]).await;
    let (mut near, mut far) = duplex(1 << 16);
    refuse(&mut far, &Error::Lost(format!("gone\n\x1b[2J{}", "!".repeat(1000)))).await;
    let sending = env.sending();
    let error = env.owner.site.send(&env.owner.files, &mut near, sending).await.unwrap_err();
    assert_eq!(error, Error::Failed(format!("gone  [2J{}", "!".repeat(491))));
}
