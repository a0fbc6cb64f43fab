//! Provides a replica's secrets as files.
//!
//! For a process, the files are on a ramfs in the replica's own mount namespace. A ramfs is never swapped, the host
//! sees only an empty directory, and the kernel removes the files when the replica's last process exits. For
//! containers, the engine must be able to find the files, so they are in the gate: the directory under `/run` that the
//! replica's containers mount.

use std::{
    env,
    fs::{self, OpenOptions, Permissions},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use postroad_actors::ports::replica::{ReplicaSecret, SecretPlace};
use rustix::mount::{MountFlags, mount, mount_remount};

use super::account::Identity;

/// The name of the mount point in `/run`. It is created by root, or by systemd for the keeper unit.
pub const RUNTIME_DIRECTORY: &str = "postroad-secrets";

/// The fallback mount point in the replica directory, for a node that cannot write to `/run`.
const OWN_DIRECTORY: &str = "secrets";

/// Creates the files, readable only by their owner, and returns their directory.
pub(super) fn provide(files: &[(&str, &[u8])], owner: Option<&Identity>) -> io::Result<PathBuf> {
    let directory = mount_point(owner.is_none())?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount("ramfs", &directory, "ramfs", flags, c"mode=0700")?;
    let hand_over = |path: &Path| owner.map_or(Ok(()), |owner| chown(path, Some(owner.user), Some(owner.group)));
    for (name, value) in files {
        hand_over(&write(&directory, name, value)?)?;
    }
    fs::set_permissions(&directory, Permissions::from_mode(0o500))?;
    hand_over(&directory)?;
    // A ramfs has no size limit, so the replica must not write to it.
    mount_remount(&directory, flags | MountFlags::BIND | MountFlags::RDONLY, "")?;
    Ok(directory)
}

/// Creates a replica's gate directory, with the secret files that all of its containers share. The files are readable
/// by any user in a container. Users on the host cannot reach them, because the parent directory is private.
pub(super) fn provide_in_gate(gate: &Path, secrets: &[ReplicaSecret]) -> io::Result<()> {
    let directory = gate.join("secrets");
    fs::create_dir_all(&directory)?;
    for secret in secrets {
        if let SecretPlace::File(name) = &secret.place
            && secret.service.is_none()
        {
            fs::set_permissions(write(&directory, name, &secret.value)?, Permissions::from_mode(0o444))?;
        }
    }
    fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    fs::set_permissions(gate, Permissions::from_mode(0o755))
}

/// Creates one file, readable only by its owner, and returns its path.
fn write(directory: &Path, name: &str, value: &[u8]) -> io::Result<PathBuf> {
    if Path::new(name).file_name().is_none_or(|plain| plain != name) {
        return Err(io::Error::other(format!("{name:?} is not a plain file name")));
    }
    let path = directory.join(name);
    OpenOptions::new().write(true).create_new(true).mode(0o400).open(&path)?.write_all(value)?;
    Ok(path)
}

/// Creates the mount point. The fallback works only for the node's own user, because no one else can enter the replica
/// directory.
fn mount_point(is_nodes_user: bool) -> io::Result<PathBuf> {
    let make = |path: PathBuf| fs::create_dir_all(&path).map(|()| path);
    match make(Path::new("/run").join(RUNTIME_DIRECTORY)) {
        Err(_) if is_nodes_user => make(env::current_dir()?.join(OWN_DIRECTORY)),
        result => result,
    }
}
