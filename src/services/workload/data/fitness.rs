//! Detects locations whose files cannot be copied safely. Each rejection message continues a sentence that starts with
//! the data's name.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use postroad_cluster::{id::Name, workload::container::mount::MountKind};

use crate::workload::docker::mounts::{storage, unmounted};

/// The supported file systems. The copier detects changes by a file's metadata (its *stamp*), which is reliable on
/// these: only the local kernel changes files, owners and stamps survive a reboot, and a write through `mmap` updates
/// the stamp of a synced file.
///
/// ZFS is excluded because it has its own cache: its `syncfs` may skip mapped pages, and some versions report holes
/// where there is data.
const LOCAL: [&str; 5] = ["btrfs", "ext2", "ext3", "ext4", "xfs"];

/// Paths that belong to the host's system and cannot be workload data. The same applies to every directory above them,
/// and for `SYSTEM_TREES` also to everything below them.
const SYSTEM: &str = "/etc/fstab /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id /etc/passwd \
    /etc/resolv.conf /etc/shadow /etc/timezone /home /root /tmp /usr/local /usr/share /usr/src /var/cache /var/log \
    /var/lib/containers/storage/volumes /var/lib/docker/volumes /var/tmp";
const SYSTEM_TREES: &str = "/bin /boot /dev /etc/postroad /etc/ssh /etc/ssl/certs /etc/systemd /lib /lib64 /proc /run \
    /sbin /sys /usr/bin /usr/lib /usr/lib64 /usr/sbin /usr/share/zoneinfo /var/lib/containerd \
    /var/lib/docker/containers /var/log/journal";

const PROVIDE_HINT: &str =
    "or provide it on each host and either declare it with --mount NAME=host or omit it from --data-in";

/// Resolves the symbolic links in a path whose last components may not exist.
pub(super) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let failed = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        // A dangling link is an error, because its target may be on a disk that is not mounted.
        (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
            Ok(resolve(parent)?.join(name))
        }
        (resolved, _) => resolved.map_err(failed),
    }
}

pub(super) fn is_system(path: &Path) -> bool {
    SYSTEM.split(' ').any(|own| Path::new(own).starts_with(path))
        || SYSTEM_TREES.split(' ').any(|top| path.starts_with(top) || Path::new(top).starts_with(path))
}

/// Returns the reason that data cannot be kept at `path`, if any. `node` is the node's data directory.
pub(super) fn check_location(path: &Path, node: &Path, workload: &Name) -> Option<String> {
    let is_bound = path.starts_with(node.join(storage::DIRECTORY).join(workload.as_str()));
    if is_system(path) {
        Some(format!("is a system path. Use a directory that holds only the workload's data, {PROVIDE_HINT}"))
    } else if node.starts_with(path) || path.starts_with(node) && !is_bound {
        Some(format!("overlaps {}, which holds the node's own keys and state. Move the data elsewhere", node.display()))
    } else {
        None
    }
}

pub(super) fn move_elsewhere_message(what: &str) -> String {
    format!(
        "is on {what}, which cannot be copied consistently. Move it to a local ext4, XFS or btrfs file system, \
         {PROVIDE_HINT}"
    )
}

pub(super) fn check_file_system(path: &Path) -> io::Result<Option<String>> {
    // If the disk is not mounted, a missing path would be created on the disk underneath the mount point.
    let kind = if path.exists() { MountKind::Data } else { MountKind::Host };
    if let Some(point) = unmounted::unmounted_point(path, kind) {
        return Ok(Some(format!(
            "needs {}, which is not mounted. Mount it, or remove it from /etc/fstab",
            point.display()
        )));
    }
    let mounts = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned();
    let kind = file_system(&mounts, path).unwrap_or("an unknown file system");
    Ok((!LOCAL.contains(&kind)).then(|| move_elsewhere_message(kind)))
}

/// Whether the node's systemd unit hides the host's directory behind a private or inaccessible one.
pub(super) fn is_hidden_by_unit(path: &Path) -> bool {
    fs::read("/proc/self/mountinfo").is_ok_and(|mounts| is_hidden(&String::from_utf8_lossy(&mounts), path))
}

fn is_hidden(mounts: &str, path: &Path) -> bool {
    let source = mount(mounts, path).and_then(|line| line.split(' ').nth(3)).unwrap_or_default();
    source.contains("/systemd/inaccessible/") || source.contains("-postroad.service-")
}

fn file_system<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    mount(mounts, path)?.split_once(" - ")?.1.split(' ').next()
}

pub(super) fn mount_point(path: &Path) -> Option<PathBuf> {
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    parse_mount_point(mount(&String::from_utf8_lossy(&mounts), path)?).map(PathBuf::from)
}

fn parse_mount_point(line: &str) -> Option<String> {
    Some(line.split(' ').nth(4)?.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\"))
}

/// Returns the mountinfo line of the mount that contains `path`. If several share a mount point, the last one is on
/// top.
fn mount<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let entry = |line: &'a str| {
        let point = parse_mount_point(line)?;
        path.starts_with(&point).then_some((point.len(), line))
    };
    mounts.lines().filter_map(entry).max_by_key(|(depth, _)| *depth).map(|(_, line)| line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_uses_file_system_of_nearest_and_latest_mount() {
        let mounts = "2 1 0:1 / /mnt/my\\040disk rw - autofs systemd-1 rw\n1 0 8:1 / / rw shared:1 - ext4 /dev/a rw\n\
                      3 2 0:2 / /mnt/my\\040disk rw - nfs4 nas:/ rw";
        for (path, kind) in [("/srv", "ext4"), ("/mnt/my disk/films", "nfs4"), ("/mnt/my disks", "ext4")] {
            assert_eq!(file_system(mounts, Path::new(path)), Some(kind), "{path}");
        }
    }

    #[test]
    fn detects_home_and_tmp_paths_hidden_by_systemd_sandbox() {
        let mounts = "1 0 8:1 / / ro - ext4 /dev/a rw\n2 1 0:2 /systemd/inaccessible/dir /home ro - tmpfs tmpfs rw\n\
                      3 1 8:1 /tmp/systemd-private-0a1b-postroad.service-Xy/tmp /tmp rw - ext4 /dev/a rw";
        for (path, expected) in [("/home/me/backups", true), ("/tmp/backups", true), ("/mnt/backups", false)] {
            assert_eq!(is_hidden(mounts, Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn rejects_data_paths_in_system_or_node_directories() {
        let refusal = |path| check_location(Path::new(path), Path::new("/opt/road/node"), &"shop".parse().unwrap());
        for path in ["/srv", "/home/me/db", "/etc/letsencrypt", "/var/lib/mysql", "/opt/road/node/mounts/shop/project"]
        {
            assert_eq!(refusal(path), None, "{path}");
        }
        for path in ["/", "/etc", "/etc/passwd", "/var/lib", "/var/lib/docker", "/home", "/proc/1", "/usr/lib/x"] {
            assert!(refusal(path).unwrap().contains("system"), "{path}");
        }
        for path in ["/opt/road", "/opt/road/node", "/opt/road/node/copies", "/opt/road/node/mounts/blog/project"] {
            assert!(refusal(path).unwrap().contains("keys and state"), "{path}");
        }
    }
}
