//! Disks that lose unsynced writes. Each host has two ext4 images: one for its node, and one for its workloads.

use std::{fs, path::PathBuf, process::Command};

use postroad_test_support::engines::{EngineEnv, engine::Setup};

/// The kernel releases an image only some time after its host has exited, and would remount the dead file system.
const MOUNT: &str = r#"for disk in node work; do
    [ -e $disk.image ] || { truncate --size 8G $disk.image; mkfs.ext4 -q -E lazy_journal_init=1 $disk.image; }
    while [ -n "$(losetup --associated $disk.image)" ]; do sleep 0.05; done
    mkdir -p $disk; mount -o loop,noinit_itable $disk.image $disk
done
node=../data-${PWD##*-}
mkdir -p -m 700 node/node $node; mkdir -p work/volumes work/srv data/volumes; sync -f node work
mount --bind node/node $node; mount --bind work/volumes data/volumes; mount --bind work/srv /srv"#;

/// Calls `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`, which stops all writes to the data and the journal.
const SHUT_DOWN: &str = "import fcntl, os, struct, sys
for path in sys.argv[1:]:
    fcntl.ioctl(os.open(path, os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// A host with Docker whose volumes, `/srv` and node directory are on these disks.
pub(super) fn setup() -> Setup {
    Setup { at_boot: Some(MOUNT), ..Setup::default() }
}

/// Returns the path through which the test accesses a file on a powered-on host.
pub(super) fn reach(env: &EngineEnv, host: usize, path: impl Into<PathBuf>) -> PathBuf {
    env.engine(host).inside(path.into().to_str().unwrap())
}

/// Freezes the host first, so that none of its processes sees the disks fail. The host then loses all unsynced writes.
pub(super) fn cut_power(env: &mut EngineEnv, host: usize) {
    let engine = env.engine(host);
    fs::write(engine.inside("/sys/fs/cgroup/cgroup.freeze"), "1").unwrap();
    env.plug(host, false);
    let disks = ["node", "work"].map(|disk| reach(env, host, engine.path(disk)));
    for disk in &disks {
        fs::write(disk.join("unsynced"), "lost").unwrap();
    }
    assert!(Command::new("/usr/bin/python3").args(["-c", SHUT_DOWN]).args(disks).status().unwrap().success());
    env.power_off(host);
}

/// Whether the last power cut lost the writes made just before it. A sync in progress may have saved them.
pub(super) fn has_lost_writes(env: &EngineEnv, host: usize) -> bool {
    let file = |disk| reach(env, host, env.engine(host).path(disk)).join("unsynced");
    ["node", "work"].into_iter().all(|disk| fs::read(file(disk)).unwrap_or_default().is_empty())
}

/// Gives a powered-off host an empty disk for its workloads. Its engine keeps its images and containers.
pub(super) fn replace(env: &EngineEnv, host: usize) {
    fs::remove_file(env.engine(host).path("work.image")).unwrap();
}
