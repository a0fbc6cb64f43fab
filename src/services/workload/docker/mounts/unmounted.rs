//! Detects a bind mount source whose file system is not mounted. A program would mistake the empty mount point for its
//! data.

use std::{
    fs,
    path::{Path, PathBuf},
};

use postroad_cluster::workload::container::mount::MountKind;

/// Returns the `/etc/fstab` mount point that contains `source`, if nothing is mounted there.
pub(crate) fn unmounted_point(source: &Path, kind: MountKind) -> Option<PathBuf> {
    let read = |path| fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    find(&read("/etc/fstab")?, &read("/proc/self/mounts")?, source, kind)
}

fn find(fstab: &str, mounted: &str, source: &Path, kind: MountKind) -> Option<PathBuf> {
    let is_mounted = |point: &Path| point.parent().is_none() || points(mounted).any(|other| other == point);
    // Check the tables first, because accessing a network share can hang.
    let absent = points(fstab).filter(|point| point.is_absolute() && !is_mounted(point));
    let mut absent = absent.filter_map(|point| point.canonicalize().ok()).filter(|point| !is_mounted(point));
    let point = absent.find(|point| source.canonicalize().unwrap_or_else(|_| source.to_owned()).starts_with(point))?;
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
