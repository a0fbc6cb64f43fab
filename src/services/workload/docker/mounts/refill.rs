//! Deploys updated files to a relative bind mount, such as `./conf`. The host has its own copy of those files, which
//! containers may also write to.
//!
//! An extended attribute on the copy stores the fingerprint of the last deployed files, and moves with the data to
//! other hosts. A copy is overwritten without confirmation only if its content still matches that fingerprint, so an
//! update never mixes files into live data.
//!
//! The host keeps the files of each update, and those from before the first update, so that a rollback can restore
//! them.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use data_encoding::HEXLOWER;
use flate2::read::GzDecoder;
use postroad_api::types::storage::Filling;
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, RenameFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, openat, renameat_with,
    setxattr, syncfs, unlinkat,
};

use super::{
    archive::{self, ROOT, below},
    storage::PersistentDirectory,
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
        copy.files = archive::file_names(path);
    }
    Some(copy)
}

pub(super) fn deploy(lasting: &PersistentDirectory, path: &Path, packed: &[u8], is_forced: bool) -> io::Result<()> {
    with_unpacked(lasting, path, packed, |new| {
        let copy = inspect(lasting, path).unwrap_or_default();
        if !copy.is_untouched() && !is_forced {
            return Err(io::Error::other("it was just modified on this host"));
        }
        let fingerprint = archive::fingerprint(new).ok_or_else(too_large)?;
        if copy.present.is_some() {
            let existing = archive::for_node(path, Vec::new())?;
            keep_version(lasting, path, copy.updated.as_deref().unwrap_or(FIRST), &existing)?;
        }
        keep_version(lasting, path, &fingerprint, packed)?;
        replace_files(lasting, path, new, copy.is_untouched(), Some(&fingerprint))
    })
}

/// Switches a copy back to the files of the update with the fingerprint `desired`, or to its state before any update if
/// `desired` is `None`. The copy is left unchanged if it has been modified, or if this host has no saved version of
/// those files because another host deployed them.
pub(crate) fn follow(lasting: &PersistentDirectory, path: &Path, desired: Option<&str>) -> io::Result<()> {
    let Some(copy) = inspect(lasting, path) else { return Ok(()) };
    let is_fingerprint = desired.is_none_or(|desired| desired.bytes().all(|byte| byte.is_ascii_hexdigit()));
    if copy.updated.as_deref() == desired || !copy.is_untouched() || !is_fingerprint {
        return Ok(());
    }
    match fs::read(versions(lasting, path).join(desired.unwrap_or(FIRST))) {
        Ok(packed) => with_unpacked(lasting, path, &packed, |files| replace_files(lasting, path, files, true, desired)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn versions(lasting: &PersistentDirectory, path: &Path) -> PathBuf {
    let digest = postroad_trust::sha256(&[path.as_os_str().as_encoded_bytes()]);
    lasting.all.join(VERSIONS).join(HEXLOWER.encode(&digest[..16]))
}

fn keep_version(lasting: &PersistentDirectory, path: &Path, name: &str, packed: &[u8]) -> io::Result<()> {
    // Validate the name, because it comes from an attribute that a container can write.
    if name != FIRST && !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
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

fn replace_files(
    lasting: &PersistentDirectory,
    path: &Path,
    new: &Path,
    is_untouched: bool,
    updated: Option<&str>,
) -> io::Result<()> {
    let (files, fingerprint) = archive::small_files(new).zip(archive::fingerprint(new)).ok_or_else(too_large)?;
    let root = open(lasting, path, OFlags::RDONLY)?;
    // Delete the files that this update no longer has, but only from an unmodified copy. A modified copy may contain
    // files that someone added on the host.
    let earlier = if is_untouched { archive::small_files(path).unwrap_or_default() } else { BTreeMap::new() };
    for name in earlier.keys().filter(|name| !files.contains_key(*name)) {
        let outdated = below(path, Path::new(name));
        let (above, name) = lasting.parent(&outdated, false)?;
        unlinkat(&above, name, AtFlags::empty())?;
    }
    for (name, digest) in &files {
        if archive::digest(path, name).as_ref() != Some(digest) {
            write_file(lasting, &below(new, Path::new(name)), &below(path, Path::new(name)))?;
        }
    }
    // Ignore errors. If the file system has no extended attributes, the next update asks for confirmation.
    let _ = fsetxattr(&root, PLACED, fingerprint.as_bytes(), XattrFlags::empty());
    let _ = match updated {
        Some(updated) => fsetxattr(&root, UPDATED, updated.as_bytes(), XattrFlags::empty()),
        None => fremovexattr(&root, UPDATED),
    };
    Ok(syncfs(&root)?)
}

/// Writes a file in place instead of replacing it. An existing file therefore keeps its owner, its attributes and its
/// inode, which a container may have bind-mounted.
fn write_file(lasting: &PersistentDirectory, from: &Path, to: &Path) -> io::Result<()> {
    let mut file = match open(lasting, to, OFlags::WRONLY) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let (above, name) = lasting.parent(to, true)?;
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
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn overwrites_only_unmodified_copy_without_force_and_never_follows_symlinks() {
        let directory = TempDir::new().unwrap();
        let lasting = PersistentDirectory { all: directory.path().join("mounts"), workload: "shop".parse().unwrap() };
        let local = directory.path().join("conf");
        let copy = lasting.directory().join("project/conf");
        let pack = || archive::for_node(&local, Vec::new()).unwrap();
        let read = |name: &str| fs::read_to_string(copy.join(name)).unwrap_or_default();
        fs::create_dir_all(local.join("sites")).unwrap();
        fs::write(local.join("main"), "a long first version").unwrap();
        fs::write(local.join("old"), "old").unwrap();
        lasting.upload(0, &pack()).unwrap();
        lasting.place(&copy, true).unwrap();
        assert_eq!(inspect(&lasting, &local), None, "the path is outside the workload's directory");
        let has_attributes = setxattr(&local, PLACED, b"", XattrFlags::empty()).is_ok();
        assert_eq!(inspect(&lasting, &copy).unwrap().is_untouched(), has_attributes);

        fs::write(local.join("main"), "second").unwrap();
        fs::write(local.join("sites/new"), "new").unwrap();
        fs::remove_file(local.join("old")).unwrap();
        if has_attributes {
            deploy(&lasting, &copy, &pack(), false).unwrap();
            assert_eq!(["main", "sites/new", "old"].map(read), ["second", "new", ""]);
            let second = archive::fingerprint(&local);
            assert_eq!(inspect(&lasting, &copy).unwrap().updated, second);
            for (desired, expected) in [
                (Some("0123"), ["second", "new", ""]),
                (None, ["a long first version", "", "old"]),
                (second.as_deref(), ["second", "new", ""]),
            ] {
                follow(&lasting, &copy, desired).unwrap();
                assert_eq!(["main", "sites/new", "old"].map(read), expected, "{desired:?}");
            }
        }

        fs::write(copy.join("own"), "own").unwrap();
        follow(&lasting, &copy, None).unwrap();
        assert_eq!(read("own"), "own", "a rollback keeps what a program has written");
        fs::write(local.join("main"), "third").unwrap();
        assert!(deploy(&lasting, &copy, &pack(), false).is_err());
        deploy(&lasting, &copy, &pack(), true).unwrap();
        assert_eq!(["main", "own"].map(read), ["third", "own"]);

        fs::remove_file(copy.join("main")).unwrap();
        symlink(copy.join("own"), copy.join("main")).unwrap();
        assert!(deploy(&lasting, &copy, &pack(), true).is_err());
        assert_eq!(read("own"), "own");
    }
}
