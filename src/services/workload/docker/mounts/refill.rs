//! Deploys updated files to a relative bind mount, such as `./conf`. The host has its own copy of those files, which
//! containers may also write to.
//!
//! An extended attribute on the copy stores the fingerprint of the last deployed files, and moves with the data to
//! other hosts. A copy is overwritten without confirmation only if its content still matches that fingerprint, so an
//! update never mixes files into live data.
//!
//! The host keeps the files of each update, and those from before the first update, so that a rollback can restore
//! them. A rollback works file by file, and leaves alone any file that was created or modified on the host.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, fchown},
    path::{Path, PathBuf},
};

use data_encoding::HEXLOWER;
use flate2::read::GzDecoder;
use postroad_api::types::storage::Filling;
use postroad_cluster::printable::some;
use postroad_core::collect::Collect as _;
use rustix::{
    fs::{
        AtFlags, CWD, Mode, OFlags, RenameFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, openat, renameat_with,
        setxattr, syncfs, unlinkat,
    },
    io::Errno,
};

use super::{
    archive::{self, COMPARED_BYTES_MAX, ROOT, below},
    storage::{PersistentDirectory, create_directory},
};

const PLACED: &str = "user.postroad.placed";
const UPDATED: &str = "user.postroad.updated";

/// The directory for saved versions, next to the workloads' directories. It is not a valid workload name.
const VERSIONS: &str = ".versions";

/// The name of the version from before the first update. Other versions are named after their fingerprints.
const FIRST: &str = "first";

/// How many versions of a copy are kept in addition to the first. This exceeds the number of revisions that a workload
/// keeps.
const VERSIONS_MAX: usize = 20;

/// The digests of files, by relative path.
type Digests = BTreeMap<String, String>;

/// The files to change in a copy, by relative path.
#[derive(Default)]
struct Changes<'a> {
    removed: Vec<&'a String>,
    written: Vec<&'a String>,
}

/// Stores the fingerprint on files that are about to become a new copy. Errors are ignored: if the file system has no
/// extended attributes, the next update merely asks for confirmation.
pub(super) fn mark_first(draft: &Path) {
    if let Some(fingerprint) = archive::fingerprint(draft) {
        let _ = setxattr(draft, PLACED, fingerprint.as_bytes(), XattrFlags::empty());
    }
}

/// Opens a path without following symlinks or blocking, because a container may have replaced a file with a symlink or
/// a pipe.
fn open(lasting: &PersistentDirectory, path: &Path, access: OFlags) -> io::Result<File> {
    let (above, name) = lasting.parent(path, false)?;
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(File::from(openat(&above, name, flags, Mode::empty())?))
}

fn read_mark(root: &File, attribute: &str) -> Option<String> {
    let mut value = [0_u8; 64];
    let length = fgetxattr(root, attribute, &mut value[..]).ok()?;
    Some(String::from_utf8_lossy(value.get(..length)?).into_owned())
}

/// Describes a copy, or returns `None` if the path is missing or is outside the workload's directory.
pub(super) fn inspect(lasting: &PersistentDirectory, path: &Path) -> Option<Filling> {
    let root = open(lasting, path, OFlags::RDONLY).ok()?;
    let mut copy = Filling {
        is_directory: root.metadata().ok()?.is_dir(),
        present: archive::fingerprint(path),
        placed: read_mark(&root, PLACED),
        updated: read_mark(&root, UPDATED),
        ..Filling::default()
    };
    if copy.is_untouched() {
        copy.files = archive::small_files(path).unwrap_or_default();
    }
    Some(copy)
}

/// Deploys the files of an archive. A forced update may overwrite a modified copy, and keeps the files that the archive
/// does not have.
pub(super) fn deploy(lasting: &PersistentDirectory, path: &Path, packed: &[u8], is_forced: bool) -> io::Result<()> {
    with_unpacked(lasting, path, packed, |new| {
        let copy = inspect(lasting, path).unwrap_or_default();
        if !copy.is_untouched() && !is_forced {
            return Err(io::Error::other("it was just modified on this host"));
        }
        let uploaded = archive::small_files(new).ok_or_else(too_large)?;
        let mut changes = Changes::default();
        for name in copy.files.keys().filter(|name| !uploaded.contains_key(*name)) {
            if is_forced {
                // A kept file becomes part of the new version, so that the copy still counts as unmodified.
                copy_file(lasting, &below(path, Path::new(name)), &below(new, Path::new(name)))?;
            } else {
                changes.removed.push(name);
            }
        }
        for (name, digest) in &uploaded {
            if archive::digest(path, name).as_ref() != Some(digest) {
                changes.written.push(name);
            }
        }
        let fingerprint = archive::fingerprint(new).ok_or_else(too_large)?;
        let current = copy.updated.as_deref().unwrap_or(FIRST);
        let existing = if copy.is_untouched() {
            Some(archive::for_node(path, Vec::new())?)
        } else {
            let mut deployed = saved_files(lasting, path, current)?.unwrap_or_default();
            deployed.extend(uploaded.clone());
            pack_selected(lasting, path, &deployed, &new.with_file_name("existing"))?
        };
        if let Some(existing) = existing {
            keep_version(lasting, path, current, &existing)?;
            // Saving the first version under its fingerprint too records that it has only deployed files.
            if current == FIRST
                && copy.is_untouched()
                && let Some(placed) = &copy.placed
            {
                keep_version(lasting, path, placed, &existing)?;
            }
        }
        keep_version(lasting, path, &fingerprint, &archive::for_node(new, Vec::new())?)?;
        apply(lasting, path, new, &changes, &fingerprint, Some(&fingerprint))
    })
}

/// Switches a copy to the files of the update with the fingerprint `desired`, or to its state before any update if
/// `desired` is `None`. Only files that differ between the two versions are changed.
///
/// Fails after changing the other files if one of those files was modified on this host. Also fails if this host has no
/// saved version because another host deployed the files.
pub(crate) fn follow(lasting: &PersistentDirectory, path: &Path, desired: Option<&str>) -> io::Result<()> {
    let Some(copy) = inspect(lasting, path) else { return Ok(()) };
    if copy.updated.as_deref() == desired || copy.placed.is_none() {
        return Ok(());
    }
    let not_saved = || io::Error::other(format!("this host has not saved the earlier files of {}", path.display()));
    let packed = read_version(lasting, path, desired.unwrap_or(FIRST))?.ok_or_else(not_saved)?;
    let is_untouched = copy.is_untouched();
    let current = if is_untouched {
        copy.files
    } else {
        saved_files(lasting, path, copy.updated.as_deref().unwrap_or(FIRST))?.ok_or_else(not_saved)?
    };
    // A version that was saved from a modified copy may contain files that were never deployed.
    let may_remove = archive::fingerprint_files(&current) == copy.placed;
    with_unpacked(lasting, path, &packed, |new| {
        let target = archive::small_files(new).ok_or_else(too_large)?;
        // Release 0.4.0 saved all files of a modified copy. Adding one of them to live data could, for example, put an
        // old write-ahead log next to a newer database. Only deployed files are saved under their own fingerprint.
        let was_deployed = |fingerprint: &String| versions(lasting, path).join(fingerprint).exists();
        let fingerprint = archive::fingerprint_files(&target).filter(|found| is_untouched || was_deployed(found));
        let may_add = fingerprint.is_some();
        let mut changes = Changes::default();
        let mut modified = Vec::new();
        let names: BTreeSet<&String> = current.keys().chain(target.keys()).collect_set();
        for name in names {
            let present = archive::digest(path, name);
            if current.get(name) == target.get(name) || present.as_ref() == target.get(name) {
                continue;
            }
            let file = below(path, Path::new(name));
            let is_unmodified = match current.get(name) {
                Some(digest) => present.as_ref() == Some(digest),
                None => is_untouched || may_add && fs::symlink_metadata(&file).is_err(),
            };
            if !is_unmodified {
                modified.push(file.display().to_string());
            } else if target.contains_key(name) {
                changes.written.push(name);
            } else if may_remove {
                changes.removed.push(name);
            }
        }
        let placed = desired.map(str::to_owned).or(fingerprint).unwrap_or_default();
        apply(lasting, path, new, &changes, &placed, desired)?;
        if modified.is_empty() {
            return Ok(());
        }
        Err(io::Error::other(format!("skipped files that may have been modified on this host: {}", some(&modified))))
    })
}

/// Packs only the `selected` files that exist in a modified copy, so that a rollback never restores a program's old
/// data. `draft` is a path for temporary files. Returns `None` if the files are too large.
fn pack_selected(
    lasting: &PersistentDirectory,
    path: &Path,
    selected: &Digests,
    draft: &Path,
) -> io::Result<Option<Vec<u8>>> {
    if path.is_dir() {
        fs::create_dir(draft)?;
    }
    let mut bytes = 0;
    for name in selected.keys() {
        let file = below(path, Path::new(name));
        let Some(about) = fs::symlink_metadata(&file).ok().filter(fs::Metadata::is_file) else { continue };
        bytes += about.len();
        if bytes > COMPARED_BYTES_MAX {
            return Ok(None);
        }
        copy_file(lasting, &file, &below(draft, Path::new(name)))?;
    }
    archive::for_node(draft, Vec::new()).map(Some)
}

/// Copies a small file from a copy to a temporary directory, with its owner and mode.
fn copy_file(lasting: &PersistentDirectory, from: &Path, to: &Path) -> io::Result<()> {
    let source = open(lasting, from, OFlags::RDONLY)?;
    let about = source.metadata()?;
    if let Some(parent) = to.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut file = File::create_new(to)?;
    io::copy(&mut source.take(COMPARED_BYTES_MAX), &mut file)?;
    file.set_permissions(about.permissions())?;
    fchown(&file, Some(about.uid()), Some(about.gid()))
}

fn versions(lasting: &PersistentDirectory, path: &Path) -> PathBuf {
    let digest = postroad_trust::sha256(&[path.as_os_str().as_encoded_bytes()]);
    lasting.all.join(VERSIONS).join(HEXLOWER.encode(&digest[..16]))
}

/// A version's name must be validated, because it comes from an attribute that a container can write.
fn is_version_name(name: &str) -> bool {
    name == FIRST || (!name.is_empty() && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn read_version(lasting: &PersistentDirectory, path: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    if !is_version_name(name) {
        return Ok(None);
    }
    match fs::read(versions(lasting, path).join(name)) {
        Ok(packed) => Ok(Some(packed)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn saved_files(lasting: &PersistentDirectory, path: &Path, name: &str) -> io::Result<Option<Digests>> {
    read_version(lasting, path, name)?.as_deref().map(archive::packed_files).transpose()
}

fn keep_version(lasting: &PersistentDirectory, path: &Path, name: &str, packed: &[u8]) -> io::Result<()> {
    if !is_version_name(name) {
        return Ok(());
    }
    let directory = versions(lasting, path);
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    fs::write(directory.join(name), packed)?;
    let mut kept = Vec::new();
    for entry in fs::read_dir(&directory)? {
        let entry = entry?;
        if entry.file_name() != FIRST {
            kept.push((entry.metadata()?.modified()?, entry.path()));
        }
    }
    kept.sort_unstable();
    for (_, oldest) in &kept[..kept.len().saturating_sub(VERSIONS_MAX)] {
        fs::remove_file(oldest)?;
    }
    Ok(())
}

/// Unpacks an archive into a temporary directory, and runs `work` on the files to update the copy at `path`.
fn with_unpacked(
    lasting: &PersistentDirectory,
    path: &Path,
    packed: &[u8],
    work: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let draft = lasting.incoming("refill")?;
    let done = archive::unpack(GzDecoder::new(packed), &draft, true).and_then(|()| work(&draft.join(ROOT)));
    let _ = fs::remove_dir_all(draft);
    done.map_err(|error| io::Error::new(error.kind(), format!("could not update {}: {error}", path.display())))
}

fn too_large() -> io::Error {
    io::Error::other("the new files exceed the size or file count limit")
}

/// Changes a copy, taking the written files from `new`, and stores the copy's fingerprints.
fn apply(
    lasting: &PersistentDirectory,
    path: &Path,
    new: &Path,
    changes: &Changes<'_>,
    placed: &str,
    updated: Option<&str>,
) -> io::Result<()> {
    let root = open(lasting, path, OFlags::RDONLY)?;
    let remove = |name: &Path, flags| -> io::Result<()> {
        let outdated = below(path, name);
        let (above, name) = lasting.parent(&outdated, false)?;
        Ok(unlinkat(&above, name, flags)?)
    };
    for name in &changes.removed {
        remove(Path::new(name), AtFlags::empty())?;
        // A file may replace a directory. Removing the directory fails until its last file is gone.
        for directory in Path::new(name).ancestors().skip(1) {
            if changes.written.iter().any(|written| directory.starts_with(written)) {
                let _ = remove(directory, AtFlags::REMOVEDIR);
            }
        }
    }
    for name in &changes.written {
        create_parents(lasting, path, new, Path::new(name))?;
        write_file(lasting, &below(new, Path::new(name)), &below(path, Path::new(name)))?;
    }
    // Ignore errors. If the file system has no extended attributes, the next update asks for confirmation.
    let _ = fsetxattr(&root, PLACED, placed.as_bytes(), XattrFlags::empty());
    let _ = match updated {
        Some(updated) => fsetxattr(&root, UPDATED, updated.as_bytes(), XattrFlags::empty()),
        None => fremovexattr(&root, UPDATED),
    };
    Ok(syncfs(&root)?)
}

/// Creates the missing directories above `file` in the copy at `path`. They get the owners and modes that they have in
/// `new`, so that a container has the same access as if they had been part of the first copy.
fn create_parents(lasting: &PersistentDirectory, path: &Path, new: &Path, file: &Path) -> io::Result<()> {
    let Some(parents) = file.parent() else { return Ok(()) };
    let mut relative = PathBuf::new();
    for part in parents {
        relative.push(part);
        let target = path.join(&relative);
        let (above, name) = lasting.parent(&target, false)?;
        let directory = match create_directory(&above, name) {
            Ok(directory) => File::from(directory),
            Err(Errno::EXIST) => continue,
            Err(error) => return Err(error.into()),
        };
        let source = fs::symlink_metadata(new.join(&relative))?;
        directory.set_permissions(source.permissions())?;
        fchown(&directory, Some(source.uid()), Some(source.gid()))?;
    }
    Ok(())
}

/// Writes a file in place instead of replacing it. An existing file therefore keeps its owner, its attributes and its
/// inode, which a container may have bind-mounted.
fn write_file(lasting: &PersistentDirectory, from: &Path, to: &Path) -> io::Result<()> {
    let mut file = match open(lasting, to, OFlags::WRONLY) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let (above, name) = lasting.parent(to, false)?;
            return Ok(renameat_with(CWD, from, &above, name, RenameFlags::NOREPLACE)?);
        }
        Err(error) => return Err(error),
    };
    if !file.metadata()?.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", to.display())));
    }
    let content = fs::read(from)?;
    file.write_all(&content)?;
    file.set_len(content.len() as u64)
}

#[cfg(test)]
mod tests;
