//! Detects a bind mount source whose file system is not mounted. A program would mistake the empty mount point for its
//! data.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use postroad_cluster::workload::container::mount::MountKind;
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

/// The timeout for checking a path. On a network share, the check may hang forever.
const PATH_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits concurrent path checks, because each hung check ties up a thread.
static PATH_CHECKS: Semaphore = Semaphore::const_new(8);

/// Runs a blocking check of paths that may be on a network share. Returns `None` if it cannot complete in time.
pub(crate) async fn check_in_time<T: Send + 'static>(check: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let permit = PATH_CHECKS.try_acquire().ok()?;
    let checking = spawn_blocking(move || {
        let _permit = permit;
        check()
    });
    timeout(PATH_CHECK_TIMEOUT, checking).await.ok()?.ok()
}

/// Lists the node's current mount points, or returns `None` if they cannot be read.
pub(super) fn mount_points() -> Option<Vec<PathBuf>> {
    Some(points(&read_table("/proc/self/mounts")?).collect())
}

/// Returns whether a file system is mounted at exactly `point` in the mount namespace of a process.
pub(super) fn is_mounted_for(pid: u64, point: &Path) -> bool {
    read_table(&format!("/proc/{pid}/mounts")).is_some_and(|table| points(&table).any(|other| other == point))
}

fn read_table(path: &str) -> Option<String> {
    fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the `/etc/fstab` mount point that contains `source`, if nothing is mounted there.
pub(crate) fn unmounted_point(source: &Path, kind: MountKind) -> Option<PathBuf> {
    find(&read_table("/etc/fstab")?, &read_table("/proc/self/mounts")?, source, kind)
}

fn find(fstab: &str, mounted: &str, source: &Path, kind: MountKind) -> Option<PathBuf> {
    let is_mounted = |point: &Path| point.parent().is_none() || points(mounted).any(|other| other == point);
    // Check the tables first, because accessing a network share can hang.
    let absent = points(fstab).filter(|point| point.is_absolute() && !is_mounted(point));
    let mut absent = absent.filter_map(|point| point.canonicalize().ok()).filter(|point| !is_mounted(point));
    let point = absent.find(|point| {
        let source = source.canonicalize().unwrap_or_else(|_| source.to_owned());
        // The source does not depend on this entry if it is on another disk that is mounted below the entry.
        let is_on_deeper_mount = points(mounted).any(|other| other.starts_with(point) && source.starts_with(&other));
        source.starts_with(point) && !is_on_deeper_mount
    })?;
    // Unless this is a `host` mount, report only an empty source. If the source has files, they are the workload's
    // data, and the fstab entry is probably outdated.
    (kind == MountKind::Host || source.read_dir().is_ok_and(|mut entries| entries.next().is_none())).then_some(point)
}

/// Returns the mount points (the second column) of a table in fstab(5) format.
fn points(table: &str) -> impl Iterator<Item = PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(|line| Some(line.split_whitespace().nth(1)?.replace(r"\040", " ").into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_source_below_an_fstab_entry_that_is_not_mounted() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("my disk/films")).unwrap();
        std::os::unix::fs::symlink("my disk", root.join("link")).unwrap();
        let disk = r"nas:/ ROOT/my\040disk/ nfs nofail 0 0";
        for (fstab, mounted, source, kind, is_found) in [
            (disk, "", "my disk", MountKind::Host, true),
            (disk, "", "my disk/films", MountKind::Data, true),
            (disk, "", "my disk", MountKind::Data, false),
            (disk, "", "link/films", MountKind::Host, true),
            (disk, "/dev/a / ext4", "my disk/films", MountKind::Data, true),
            (disk, r"/dev/b ROOT/my\040disk/films ext4", "link/films", MountKind::Data, false),
            (disk, r"/dev/b ROOT/my\040disk/music ext4", "my disk/films", MountKind::Data, true),
            (disk, "", "my disks", MountKind::Host, false),
            (disk, r"systemd-1 ROOT/my\040disk autofs rw 0 0", "my disk", MountKind::Host, false),
            (r" #nas:/ ROOT/my\040disk nfs", "", "my disk", MountKind::Host, false),
            ("nas:/ ROOT/link nfs", disk, "link/films", MountKind::Host, false),
            ("nas:/ ROOT/hidden nfs\n/dev/a / ext4\n/dev/b none swap", "", "hidden", MountKind::Host, false),
        ] {
            let [fstab, mounted] = [fstab, mounted].map(|table| table.replace("ROOT", root.to_str().unwrap()));
            assert_eq!(find(&fstab, &mounted, &root.join(source), kind).is_some(), is_found, "{fstab} {source}");
        }
    }
}
