//! Checks that a directory is suitable as the backup location. restic itself would create a missing directory on
//! whatever disk happens to be underneath.

use std::{fs, io, path::Path};

use postroad_actors::ports::backup::Repository;
use postroad_cluster::workload::backup::{BackupCause, BackupError, location};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use crate::workload::{
    data::{LocatedRoot, fitness},
    restic::failure,
};

const CHOOSE_ANOTHER_HINT: &str = "Run postroad backups set with another directory, such as a network share under /mnt";
const MOUNT: &str = "Mount the same directory at that path on every control node and every host, or use a bucket";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Read,
    Write,
}

pub(super) fn is_directory(repository: &Repository) -> bool {
    repository.location.starts_with('/')
}

pub(super) fn path(repository: &Repository) -> String {
    location::repository(&repository.location, repository.workload.as_ref())
}

fn unusable(directory: &str, error: &io::Error) -> BackupError {
    let what = format!("the node cannot use {directory}: {error}");
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            failure(BackupCause::Absent, &format!("the directory {directory} does not exist on this host"), MOUNT)
        }
        // On a node without workloads, the systemd unit makes everything except the data directory read-only.
        io::ErrorKind::ReadOnlyFilesystem => {
            let advice = "Mount it read-write. If the node's unit is sandboxed, add the directory to \
                          ReadWritePaths= with systemctl edit postroad, and restart the node";
            failure(BackupCause::Denied, &what, advice)
        }
        io::ErrorKind::PermissionDenied => failure(
            BackupCause::Denied,
            &what,
            "Give the node's user read and write access. If the nodes run as different users, use a bucket",
        ),
        _ => failure(BackupCause::Unreachable, &what, "Check its disk or file server, and the mount on this host"),
    }
}

/// Checks that this host can use the repository's directory for `purpose`. `node` is the node's data directory.
pub(super) fn check(repository: &Repository, node: &Path, purpose: Purpose) -> Result<(), BackupError> {
    let directory = repository.location.as_str();
    let refuse = |reason: &str| Err(failure(BackupCause::Other, &format!("{directory} {reason}"), CHOOSE_ANOTHER_HINT));
    let failed = |error: io::Error| unusable(directory, &error);
    if fitness::is_hidden_by_unit(Path::new(directory)) {
        return refuse("is hidden from the node by ProtectHome= or PrivateTmp= in its systemd unit");
    }
    let top = fs::canonicalize(directory).map_err(failed)?;
    if !top.is_dir() {
        return Err(failed(io::ErrorKind::NotADirectory.into()));
    }
    // The repository itself may be a symbolic link.
    let own = fitness::resolve(Path::new(&path(repository))).map_err(failed)?;
    if fitness::is_system(&top) || fitness::is_system(&own) {
        return refuse("is a system directory");
    }
    if top.starts_with(node) || own.starts_with(node) || node.starts_with(&own) {
        return refuse(&format!("overlaps the node's data directory {}", node.display()));
    }
    // A workload's repository is always created after the cluster's. If the cluster's is missing, the directory is
    // either an unmounted mount point or is not shared between the hosts.
    let cluster = format!("{}/config", location::repository(directory, None));
    if repository.workload.is_some() && !Path::new(&cluster).try_exists().map_err(failed)? {
        let what = format!("{directory} on this host does not contain the cluster's repository");
        return Err(failure(BackupCause::Absent, &what, MOUNT));
    }
    if purpose == Purpose::Write {
        let written = if own.exists() { &own } else { &top };
        accessat(CWD, written, Access::WRITE_OK, AtFlags::EACCESS).map_err(|error| failed(error.into()))?;
    }
    Ok(())
}

/// Rejects a repository that overlaps the data. It would be lost with the data, and included in each of its own
/// backups.
pub(super) fn check_no_overlap(repository: &Repository, data: &[LocatedRoot]) -> Result<(), BackupError> {
    let directory = repository.location.as_str();
    let own = fitness::resolve(Path::new(&path(repository))).map_err(|error| unusable(directory, &error))?;
    let Some(found) = data.iter().find(|found| own.starts_with(&found.path) || found.path.starts_with(&own)) else {
        return Ok(());
    };
    let what = format!("{directory} overlaps {}, which holds the workload's data", found.root);
    Err(failure(BackupCause::Other, &what, CHOOSE_ANOTHER_HINT))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::data::DataRoot;
    use postroad_trust::SecretValue;

    use super::*;

    fn repository(location: &Path, workload: Option<&str>) -> Repository {
        Repository {
            location: location.to_str().unwrap().to_owned(),
            workload: workload.map(|name| name.parse().unwrap()),
            variables: SecretValue::new(b"{}".to_vec()),
            password: SecretValue::new(b"the password".to_vec()),
            cluster: None,
        }
    }

    #[test]
    fn workload_backup_requires_directory_with_the_cluster_repository() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        let node = top.join("node");
        let share = top.join("share");
        let cause = |location: &Path, workload: Option<&str>| {
            check(&repository(location, workload), &node, Purpose::Write).err().map(|error| error.cause)
        };
        assert_eq!(cause(&share, None), Some(BackupCause::Absent));
        fs::create_dir(&share).unwrap();
        assert_eq!(cause(&share, None), None);
        assert_eq!(cause(&share, Some("shop")), Some(BackupCause::Absent));
        fs::create_dir(share.join("cluster")).unwrap();
        fs::write(share.join("cluster/config"), "").unwrap();
        assert_eq!(cause(&share, Some("shop")), None);

        fs::create_dir_all(node.join("backups")).unwrap();
        assert_eq!(cause(&node.join("backups"), None), Some(BackupCause::Other));
        assert_eq!(cause(Path::new("/etc"), None), Some(BackupCause::Other));
        std::os::unix::fs::symlink("/etc", share.join("workload-blog")).unwrap();
        assert_eq!(cause(&share, Some("blog")), Some(BackupCause::Other));

        let shop = repository(&share, Some("shop"));
        let data = |path: &Path| LocatedRoot::at(vec![DataRoot::Volume("db".to_owned())], vec![path.to_owned()]);
        assert!(check_no_overlap(&shop, &data(&top)).is_err());
        assert_eq!(check_no_overlap(&shop, &data(&top.join("shop"))), Ok(()));
    }
}
