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
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, RenameFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, openat, renameat_with,
    setxattr, syncfs, unlinkat,
};

use super::{
    archive::{self, COMPARED_BYTES_MAX, ROOT, below},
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
    let current = if copy.is_untouched() {
        copy.files
    } else {
        saved_files(lasting, path, copy.updated.as_deref().unwrap_or(FIRST))?.ok_or_else(not_saved)?
    };
    // A version that was saved from a modified copy may contain files that were never deployed.
    let may_remove = archive::fingerprint_files(&current) == copy.placed;
    with_unpacked(lasting, path, &packed, |new| {
        let target = archive::small_files(new).ok_or_else(too_large)?;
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
                None => fs::symlink_metadata(&file).is_err(),
            };
            if !is_unmodified {
                modified.push(file.display().to_string());
            } else if target.contains_key(name) {
                changes.written.push(name);
            } else if may_remove {
                changes.removed.push(name);
            }
        }
        let placed = desired.map(str::to_owned).or_else(|| archive::fingerprint_files(&target)).unwrap_or_default();
        apply(lasting, path, new, &changes, &placed, desired)?;
        if modified.is_empty() {
            return Ok(());
        }
        Err(io::Error::other(format!("kept the files that were modified on this host: {}", some(&modified))))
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
    for name in &changes.removed {
        let outdated = below(path, Path::new(name));
        let (above, name) = lasting.parent(&outdated, false)?;
        unlinkat(&above, name, AtFlags::empty())?;
    }
    for name in &changes.written {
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
            assert!(follow(&lasting, &copy, Some("0123")).is_err(), "this host has not saved that version");
            for (desired, expected) in
                [(None, ["a long first version", "", "old"]), (second.as_deref(), ["second", "new", ""])]
            {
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

    /// A local directory and the host's copy of it.
    struct Fixture {
        lasting: PersistentDirectory,
        local: PathBuf,
        copy: PathBuf,
        _directory: TempDir,
    }

    impl Fixture {
        /// Returns `None` if the file system has no extended attributes.
        fn new(files: &[(&str, &str)]) -> Option<Self> {
            let directory = TempDir::new().unwrap();
            setxattr(directory.path(), PLACED, b"", XattrFlags::empty()).ok()?;
            let all = directory.path().join("mounts");
            let lasting = PersistentDirectory { all, workload: "shop".parse().unwrap() };
            let copy = lasting.directory().join("project/site");
            let fixture = Self { lasting, local: directory.path().join("site"), copy, _directory: directory };
            fixture.lasting.upload(0, &fixture.pack(files)).unwrap();
            fixture.lasting.place(&fixture.copy, true).unwrap();
            Some(fixture)
        }

        fn pack(&self, files: &[(&str, &str)]) -> Vec<u8> {
            let _ = fs::remove_dir_all(&self.local);
            fs::create_dir(&self.local).unwrap();
            for (name, content) in files {
                fs::write(self.local.join(name), content).unwrap();
            }
            archive::for_node(&self.local, Vec::new()).unwrap()
        }

        /// Returns the new version's fingerprint.
        fn deploy(&self, files: &[(&str, &str)], is_forced: bool) -> String {
            deploy(&self.lasting, &self.copy, &self.pack(files), is_forced).unwrap();
            inspect(&self.lasting, &self.copy).unwrap().updated.unwrap()
        }

        fn follow(&self, desired: Option<&str>) -> io::Result<()> {
            follow(&self.lasting, &self.copy, desired)
        }

        fn write(&self, name: &str, content: &str) {
            fs::write(self.copy.join(name), content).unwrap();
        }

        fn read(&self, name: &str) -> String {
            fs::read_to_string(self.copy.join(name)).unwrap_or_default()
        }
    }

    #[test]
    fn rollback_restores_deployed_files_and_keeps_what_a_program_wrote() {
        let Some(site) = Fixture::new(&[("index", "one"), ("old", "old"), ("state", "seed")]) else { return };
        let second = site.deploy(&[("index", "two"), ("added", "added"), ("state", "seed")], false);
        site.write("cache", "cache");
        site.write("state", "live");
        let contents = || ["index", "old", "added", "cache", "state"].map(|name| site.read(name));
        site.follow(None).unwrap();
        assert_eq!(contents(), ["one", "old", "", "cache", "live"]);
        site.follow(Some(&second)).unwrap();
        assert_eq!(contents(), ["two", "", "added", "cache", "live"]);

        site.write("added", "edited");
        site.write("old", "own");
        let error = site.follow(None).unwrap_err().to_string();
        assert!(error.contains("site/added") && error.contains("site/old"), "{error}");
        assert_eq!(contents(), ["one", "own", "edited", "cache", "live"]);
    }

    #[test]
    fn rollback_of_a_forced_update_restores_only_the_overwritten_files() {
        let Some(site) = Fixture::new(&[("index", "one")]) else { return };
        site.write("index", "edited");
        site.write("journal", "journal");
        site.write("upload", &"a".repeat(2 << 20));
        let second = site.deploy(&[("index", "two"), ("added", "added")], true);
        fs::remove_file(site.copy.join("journal")).unwrap();
        let contents = || ["index", "added", "journal"].map(|name| site.read(name));
        site.follow(None).unwrap();
        assert_eq!(contents(), ["edited", "", ""]);
        site.follow(Some(&second)).unwrap();
        assert_eq!(contents(), ["two", "added", ""]);
        assert_eq!(site.read("upload").len(), 2 << 20);
    }

    #[test]
    fn forced_update_keeps_files_that_the_archive_does_not_have() {
        let Some(site) = Fixture::new(&[("index", "one"), ("key", "key")]) else { return };
        let second = site.deploy(&[("index", "two")], true);
        let contents = || ["index", "key"].map(|name| site.read(name));
        assert_eq!(contents(), ["two", "key"]);
        assert_eq!(archive::fingerprint(&site.copy).as_ref(), Some(&second));
        assert!(inspect(&site.lasting, &site.copy).unwrap().is_untouched());
        site.follow(None).unwrap();
        assert_eq!(contents(), ["one", "key"]);
        site.follow(Some(&second)).unwrap();
        assert_eq!(contents(), ["two", "key"]);
    }
}
