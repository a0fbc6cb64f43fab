//! Distinguishes the roots that hold a workload's files from other directories or files at the same paths.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    files::{About, Kind, New},
    operation::Key,
    work::{Disk, top},
    writer::remove_all,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Identity {
    Directory {
        inode: u64,
        born: i64,
    },
    /// Any file at this path matches, because editors replace a file whenever they save it.
    File,
}

/// The identity of each recorded root, by the root's name.
pub(crate) type Identities = BTreeMap<String, Identity>;

impl Identity {
    fn from_metadata(about: &About) -> Option<Self> {
        match about.kind {
            Kind::Directory => Some(Self::Directory { inode: about.stamp.inode, born: about.born }),
            Kind::File => Some(Self::File),
            Kind::Symlink | Kind::Fifo | Kind::Socket | Kind::Device | Kind::Mount => None,
        }
    }

    fn matches(self, about: &About) -> bool {
        match self {
            Self::Directory { inode, born } => {
                let has_same_birth_time = born == about.born || born == 0 || about.born == 0;
                about.kind == Kind::Directory && inode == about.stamp.inode && has_same_birth_time
            }
            Self::File => about.kind == Kind::File,
        }
    }
}

pub(crate) fn missing(name: &str) -> Error {
    Error::Lost(format!("{name} is missing"))
}

/// Whether a root exists and matches its recorded identity.
pub(crate) fn is_recorded(disk: &Disk, known: &Identities, root: usize) -> Result<bool, Error> {
    let Some(identity) = known.get(&disk.files.roots()[root]) else { return Ok(false) };
    Ok(disk.about(top(root))?.is_some_and(|about| identity.matches(&about)))
}

/// Checks that the recorded roots are still there.
pub(crate) fn check(disk: &Disk, known: &Identities) -> Result<(), Error> {
    for (root, name) in disk.files.roots().iter().enumerate() {
        let Some(identity) = known.get(name) else { continue };
        if !identity.matches(&disk.about(top(root))?.ok_or_else(|| missing(name))?) {
            return Err(Error::Lost(format!("{name} was recreated, or its disk is not mounted")));
        }
    }
    Ok(())
}

/// Checks an owner's roots, and records the new ones. A new root may be missing, because the next start creates it.
pub(crate) fn check_owned(disk: &Disk, mut known: Identities) -> Result<Identities, Error> {
    check(disk, &known)?;
    for (root, name) in disk.files.roots().iter().enumerate() {
        if !known.contains_key(name)
            && let Some(about) = disk.about(top(root))?
        {
            let unsupported = || Error::Unsound(format!("{name} is neither a directory nor a regular file"));
            known.insert(name.clone(), Identity::from_metadata(&about).ok_or_else(unsupported)?);
            // Sync first, so that after a power failure the record cannot refer to a root that never reached the disk.
            disk.sync(root)?;
        }
    }
    Ok(known)
}

/// Like [`check_owned`], but fails if any root is missing.
pub(crate) fn check_all_owned(disk: &Disk, known: Identities) -> Result<Identities, Error> {
    let known = check_owned(disk, known)?;
    match disk.files.roots().iter().find(|name| !known.contains_key(*name)) {
        Some(name) => Err(missing(name)),
        None => Ok(known),
    }
}

/// Whether a path is missing or empty. The empty `lost+found` directory of a new file system is ignored.
fn is_vacant(disk: &Disk, key: &Key) -> Result<bool, Error> {
    let Some(about) = disk.about(key.place())? else { return Ok(true) };
    if about.kind != Kind::Directory {
        return Ok(about.kind == Kind::File && about.stamp.size == 0 && key.path.is_empty());
    }
    match &disk.at("list", key.place(), |files| files.list(key.place()))?[..] {
        [] => Ok(true),
        [(name, _)] if key.path.is_empty() && name == b"lost+found" => is_vacant(disk, &key.child(name)),
        _ => Ok(false),
    }
}

pub(crate) fn is_empty(disk: &Disk, root: usize) -> Result<bool, Error> {
    is_vacant(disk, &Key::top(root))
}

/// Returns a standby's roots that do not match a recorded identity. Fails if any of them contains files.
pub(crate) fn vacant(disk: &Disk, known: &Identities) -> Result<Vec<usize>, Error> {
    let mut vacant = Vec::new();
    for (root, name) in disk.files.roots().iter().enumerate() {
        if is_recorded(disk, known, root)? {
            continue;
        }
        if !is_vacant(disk, &Key::top(root))? {
            return Err(Error::Occupied(format!(
                "on the standby, {name} contains files that are not a copy of this workload's data. Move them \
                 elsewhere on that host"
            )));
        }
        vacant.push(root);
    }
    Ok(vacant)
}

/// Prepares a vacant root for a copy. The root stays vacant, so a crash before it is recorded is harmless.
pub(crate) fn claim(disk: &Disk, root: usize, is_file: bool) -> Result<Identity, Error> {
    let place = top(root);
    let kind = if is_file { Kind::File } else { Kind::Directory };
    let existing = disk.about(place)?.map(|about| about.kind);
    if existing != Some(kind) {
        if existing.is_some() {
            disk.at("remove", place, |files| files.remove(place))?;
        }
        disk.at("make", place, |files| {
            if is_file { files.open_to_write(place).map(drop) } else { files.make(place, New::Directory) }
        })?;
    }
    disk.sync(root)?;
    disk.about(place)?.as_ref().and_then(Identity::from_metadata).ok_or_else(|| missing(&disk.name(place)))
}

/// Empties the recorded roots. The roots themselves are kept, because they may be mount points.
pub(crate) fn empty(disk: &Disk, known: &Identities) -> Result<(), Error> {
    for (root, name) in disk.files.roots().iter().enumerate() {
        if !is_recorded(disk, known, root)? {
            continue;
        }
        let place = top(root);
        if known.get(name) == Some(&Identity::File) {
            // Unlink the file first, so that its other hard links keep their contents.
            if disk.about(place)?.is_some_and(|about| about.links > 1) {
                disk.at("remove", place, |files| files.remove(place))?;
            }
            disk.at("empty", place, |files| files.open_to_write(place)?.set_size(0))?;
        } else {
            for (name, _) in disk.at("list", place, |files| files.list(place))? {
                remove_all(disk, &Key::top(root).child(&name))?;
            }
        }
        disk.sync(root)?;
    }
    Ok(())
}
