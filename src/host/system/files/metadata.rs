//! Reads and sets an inode's metadata through a file descriptor.

use std::{
    ffi::CStr,
    io,
    os::fd::{AsFd, AsRawFd as _, OwnedFd},
};

use postroad_copier::files::{About, Attributes, Kind, Stamp};
use rustix::{
    fs::{
        self as unix, AtFlags, CWD, FileType, Gid, Mode, Statx, StatxAttributes, StatxFlags, StatxTimestamp, Timespec,
        Timestamps, UTIME_OMIT, Uid, XattrFlags,
    },
    io::Errno,
};

const SECOND: i64 = 1_000_000_000;
/// The Linux limit on the size of an extended attribute's value, and on the list of attribute names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Whether an extended attribute is specific to its host. The host's policy and its container engine set the security
/// label, and only btrfs knows its own properties.
fn is_local(name: &[u8]) -> bool {
    name == b"security.selinux" || name.starts_with(b"btrfs.")
}

/// Returns a path that refers to the descriptor's own inode, even if that inode is a symbolic link.
pub(super) fn in_proc(found: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", found.as_raw_fd())
}

/// The empty name stands for the descriptor itself.
pub(super) fn stat(at: impl AsFd, name: &CStr) -> rustix::io::Result<Statx> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    unix::statx(at, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME)
}

pub(super) const fn nanoseconds(seconds: i64, nanoseconds: i64) -> i64 {
    seconds.saturating_mul(SECOND).saturating_add(nanoseconds)
}

pub(super) fn about(stat: &Statx) -> About {
    let time = |time: StatxTimestamp| nanoseconds(time.tv_sec, time.tv_nsec.into());
    let kind = match FileType::from_raw_mode(stat.stx_mode.into()) {
        FileType::Directory => Kind::Directory,
        FileType::RegularFile => Kind::File,
        FileType::Symlink => Kind::Symlink,
        FileType::Fifo => Kind::Fifo,
        FileType::Socket => Kind::Socket,
        FileType::CharacterDevice | FileType::BlockDevice | FileType::Unknown => Kind::Device,
    };
    let modified = time(stat.stx_mtime);
    let changed = time(stat.stx_ctime);
    About {
        kind,
        stamp: Stamp { inode: stat.stx_ino, size: stat.stx_size, modified, changed },
        born: if stat.stx_mask & StatxFlags::BTIME.bits() == 0 { 0 } else { time(stat.stx_btime) },
        mode: u32::from(stat.stx_mode) & 0o7777,
        user: stat.stx_uid,
        group: stat.stx_gid,
        links: stat.stx_nlink,
    }
}

/// Returns the metadata of a directory entry. A btrfs subvolume counts as a mount, because it has its own inode
/// numbers.
pub(super) fn about_child(parent: &Statx, child: &Statx) -> About {
    let about = about(child);
    let is_other_device = (child.stx_dev_major, child.stx_dev_minor) != (parent.stx_dev_major, parent.stx_dev_minor);
    let is_mount = child.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        || (about.kind == Kind::Directory && is_other_device);
    if is_mount { About { kind: Kind::Mount, ..about } } else { about }
}

fn attribute_names(path: &str) -> io::Result<Vec<Vec<u8>>> {
    // Most files have no extended attributes, so probe with a tiny buffer first.
    match unix::listxattr(path, &mut [0_u8; 1][..]) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
        Ok(_) | Err(Errno::RANGE) => {}
        Err(error) => return Err(error.into()),
    }
    let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = unix::listxattr(path, &mut list[..])?;
    let names = list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty() && !is_local(name));
    Ok(names.map(<[u8]>::to_vec).collect())
}

pub(super) fn attributes(found: &OwnedFd) -> io::Result<Attributes> {
    let path = in_proc(found);
    let mut attributes = Attributes::new();
    for name in attribute_names(&path)? {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        match unix::getxattr(&path, &name[..], &mut value[..]) {
            Ok(length) => attributes.push((name, value[..length].to_vec())),
            Err(Errno::NODATA) => {}
            Err(error) => return Err(error.into()),
        }
    }
    attributes.sort_unstable();
    Ok(attributes)
}

/// Tests whether the wanted metadata can be set, using the unnamed file `scratch` in place of a file of any kind.
pub(super) fn try_describe(scratch: &OwnedFd, wanted: &About, attributes: &Attributes) -> io::Result<()> {
    let mut attributes = attributes.clone();
    for (name, value) in &mut attributes {
        if name == b"system.posix_acl_default" && wanted.kind == Kind::Directory {
            // Only a directory accepts a default ACL. Validate the value as an access ACL instead, and then store it
            // under another name so that it still takes up space.
            unix::fsetxattr(scratch, c"system.posix_acl_access", value, XattrFlags::empty())?;
            *name = b"user.acl".to_vec();
        } else if name.starts_with(b"user.") && !matches!(wanted.kind, Kind::File | Kind::Directory) {
            return Err(Errno::PERM.into());
        }
    }
    unix::ftruncate(scratch, wanted.stamp.size)?;
    describe(scratch, &About { kind: Kind::File, ..*wanted }, &attributes)
}

/// Applies the wanted metadata. The order matters: changing the owner clears setuid bits and capabilities, and setting
/// an ACL changes the mode.
pub(super) fn describe(found: &OwnedFd, wanted: &About, attributes: &Attributes) -> io::Result<()> {
    let path = in_proc(found);
    let current = about(&stat(found, c"")?);
    if current.kind != wanted.kind {
        return Err(io::Error::new(io::ErrorKind::NotFound, "unexpected file type"));
    }
    if (current.user, current.group) != (wanted.user, wanted.group) {
        let user = Uid::from_raw(wanted.user);
        let group = Gid::from_raw(wanted.group);
        unix::chownat(found, c"", Some(user), Some(group), AtFlags::EMPTY_PATH)?;
    }
    let has_mode = current.kind != Kind::Symlink;
    let names = attribute_names(&path)?;
    if has_mode && current.mode & 0o200 == 0 && !(names.is_empty() && attributes.is_empty()) {
        // A non-root node needs write permission to change extended attributes.
        unix::chmod(&path, Mode::from_raw_mode(current.mode | 0o200))?;
    }
    // Remove old values first, so that they do not use up the space for new values.
    let old = if names.is_empty() { Attributes::new() } else { self::attributes(found)? };
    for (name, _) in old.iter().filter(|old| !attributes.contains(old)) {
        unix::removexattr(&path, &name[..])?;
    }
    for (name, value) in attributes.iter().filter(|(name, _)| !is_local(name)) {
        unix::setxattr(&path, &name[..], value, XattrFlags::empty())?;
    }
    if has_mode {
        unix::chmod(&path, Mode::from_raw_mode(wanted.mode))?;
    }
    set_modified(found, wanted.stamp.modified)
}

pub(super) fn set_modified(found: &OwnedFd, modified: i64) -> io::Result<()> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: modified.div_euclid(SECOND), tv_nsec: modified.rem_euclid(SECOND) },
    };
    Ok(unix::utimensat(CWD, in_proc(found), &times, AtFlags::empty())?)
}
