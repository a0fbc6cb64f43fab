//! Packs a local file or directory into an archive, to send it to a node or store it in a definition. Numeric owners,
//! modes and symlinks are preserved. Sockets, pipes and devices are skipped.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Metadata, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use data_encoding::{BASE64, HEXLOWER};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use postroad_core::collect::StableSort as _;
use rustix::fs::OFlags;
use tar::{Archive, Builder, EntryType, Header};

use crate::workload::docker::definition::contents::PLAIN_BYTES_MAX;

/// The name of the top-level file or directory in an archive.
pub(super) const ROOT: &str = "root";

/// The size limit for a directory's initial content. The upload goes through a control node, and takes minutes at this
/// size.
pub(super) const FILL_BYTES_MAX: u64 = 1 << 30;

/// The number of bytes that each entry is charged in addition to its content, so that a size limit also bounds the
/// number of empty files.
const ENTRY_BYTES: u64 = 1_024;

/// Limits on the number and size of the files that are compared in a mount. Configuration files are few and small, and
/// this many digests fit in one request.
pub(super) const COMPARED_MAX: usize = 300;
pub(super) const COMPARED_BYTES_MAX: u64 = 1 << 20;

/// Lists `root` and the entries below it, parents first, until they reach `bytes_max`. The flag is `true` if the list
/// is complete. Like a bind mount, this follows a symlink only at `root` itself.
fn walk(root: &Path, bytes_max: u64, counts_content: bool) -> io::Result<(Vec<(PathBuf, Metadata)>, bool)> {
    let mut found = Vec::new();
    let mut next = vec![PathBuf::new()];
    let mut bytes = 0;
    while let Some(relative) = next.pop() {
        let path = below(root, &relative);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let about = if found.is_empty() { fs::metadata(&path) } else { fs::symlink_metadata(&path) }.map_err(named)?;
        bytes += ENTRY_BYTES + if about.is_file() && counts_content { about.len() } else { 0 };
        if bytes > bytes_max {
            return Ok((found, false));
        }
        if about.is_dir() {
            let names = fs::read_dir(&path).map_err(named)?.map(|entry| Ok(relative.join(entry?.file_name())));
            let mut names = names.take((bytes_max / ENTRY_BYTES) as usize).collect::<io::Result<Vec<_>>>()?;
            names.stable_sort();
            next.extend(names.into_iter().rev());
        } else if !about.is_file() && !about.is_symlink() {
            if found.is_empty() {
                return Err(named(io::Error::other("it is neither a file nor a directory")));
            }
            continue;
        }
        found.push((relative, about));
    }
    Ok((found, true))
}

/// Joins two paths. Unlike `Path::join`, an empty `relative` adds no trailing slash, which would be invalid for a file.
pub(super) fn below(root: &Path, relative: &Path) -> PathBuf {
    if relative.as_os_str().is_empty() { root.to_owned() } else { root.join(relative) }
}

fn pack<W: Write>(root: &Path, bytes_max: u64, keeps_times: bool, output: W) -> io::Result<W> {
    let (entries, is_whole) = walk(root, bytes_max, true)?;
    if !is_whole {
        let message = format!("{} is larger than {} KiB", root.display(), bytes_max >> 10);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    let mut builder = Builder::new(output);
    for (relative, about) in entries {
        let path = below(root, &relative);
        let name = below(Path::new(ROOT), &relative);
        let mut header = Header::new_gnu();
        header.set_mode(about.mode() & 0o1777);
        header.set_uid(about.uid().into());
        header.set_gid(about.gid().into());
        header.set_mtime(if keeps_times { about.mtime().try_into().unwrap_or_default() } else { 0 });
        header.set_size(if about.is_file() { about.len() } else { 0 });
        if about.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            builder.append_link(&mut header, name, fs::read_link(&path)?)?;
        } else if about.is_dir() {
            header.set_entry_type(EntryType::Directory);
            builder.append_data(&mut header, name, io::empty())?;
        } else {
            let opened = fs::File::open(&path);
            let file = opened.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
            let mut content = file.take(about.len());
            header.set_entry_type(EntryType::Regular);
            builder.append_data(&mut header, name, &mut content)?;
            if content.limit() > 0 {
                return Err(io::Error::other(format!("{} changed while it was being read", path.display())));
            }
        }
    }
    builder.into_inner()
}

/// Returns the Base64-encoded archive of a `config` mount. It omits timestamps, so unchanged files produce identical
/// output.
///
/// # Errors
/// Fails if the files cannot be read or are too large for a definition.
pub fn for_definition(path: &Path) -> io::Result<String> {
    Ok(BASE64.encode(&pack(path, PLAIN_BYTES_MAX as u64 / 2, false, Vec::new())?))
}

/// Writes the compressed archive that populates a persistent directory.
///
/// # Errors
/// Fails if the files cannot be read or are too large, or if writing fails.
pub fn for_node<W: Write>(path: &Path, output: W) -> io::Result<W> {
    pack(path, FILL_BYTES_MAX, true, GzEncoder::new(output, Compression::fast()))?.finish()
}

/// Recreates `directory` and unpacks an archive into it, which puts the content at [`ROOT`]. No entry can escape the
/// directory.
pub(super) fn unpack(input: impl Read, directory: &Path, keeps_times: bool) -> io::Result<()> {
    // Leftovers from an interrupted attempt were never mounted, so they are safe to remove.
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    DirBuilder::new().mode(0o700).create(directory)?;
    let mut archive = Archive::new(input);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(true);
    archive.set_preserve_mtime(keeps_times);
    archive.set_mask(0o6000);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let is_plain =
            matches!(entry.header().entry_type(), EntryType::Regular | EntryType::Directory | EntryType::Symlink);
        if !is_plain || !entry.path()?.starts_with(ROOT) || !entry.unpack_in(directory)? {
            return Err(io::Error::other("the archive contains an invalid entry"));
        }
    }
    // Read to the end, because the checksum of a compressed archive comes last.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    // Reject a root that is a symlink, because the engine would follow it and mount whatever it points to on the host.
    if fs::symlink_metadata(directory.join(ROOT))?.is_symlink() {
        return Err(io::Error::other("the archive's root is a symbolic link"));
    }
    Ok(())
}

/// Returns the SHA-256 digest of a small regular file under `root`, or `None` for anything else.
pub fn digest(root: &Path, relative: &str) -> Option<String> {
    let path = below(root, Path::new(relative));
    let about = if relative.is_empty() { fs::metadata(&path) } else { fs::symlink_metadata(&path) }.ok()?;
    if !about.is_file() || about.len() > COMPARED_BYTES_MAX {
        return None;
    }
    // Do not block, because a container may have replaced the file with a pipe in the meantime.
    let file = OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path).ok()?;
    let mut content = Vec::new();
    file.take(COMPARED_BYTES_MAX).read_to_end(&mut content).ok()?;
    Some(HEXLOWER.encode(&postroad_trust::sha256(&[&content])))
}

/// Returns the digests of the first small files at or below `root`, by relative path. The map is empty if `root` is
/// unreadable.
pub fn digests(root: &Path) -> BTreeMap<String, String> {
    let (entries, _) = walk(root, COMPARED_MAX as u64 * ENTRY_BYTES, false).unwrap_or_default();
    let mut found = BTreeMap::new();
    for name in entries.iter().filter_map(|(relative, _)| relative.to_str()) {
        found.extend(digest(root, name).map(|digest| (name.to_owned(), digest)));
    }
    found
}

/// Returns the digest of every file at or below `root`, or `None` if their total size is too large or any is a symlink.
#[doc(hidden)]
pub fn small_files(root: &Path) -> Option<BTreeMap<String, String>> {
    let (entries, is_whole) = walk(root, COMPARED_BYTES_MAX, true).ok()?;
    if !is_whole {
        return None;
    }
    let mut files = BTreeMap::new();
    for (relative, _) in entries.iter().filter(|(_, about)| !about.is_dir()) {
        let name = relative.to_str()?;
        files.insert(name.to_owned(), digest(root, name)?);
    }
    Some(files)
}

/// Returns the digest of every regular file in an archive from [`for_node`], by relative path.
pub(super) fn packed_files(packed: &[u8]) -> io::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    let mut archive = Archive::new(GzDecoder::new(packed));
    for entry in archive.entries()? {
        let entry = entry?;
        if entry.header().entry_type() != EntryType::Regular {
            continue;
        }
        let name = entry.path()?.strip_prefix(ROOT).map_err(io::Error::other)?.to_string_lossy().into_owned();
        let mut content = Vec::new();
        entry.take(COMPARED_BYTES_MAX).read_to_end(&mut content)?;
        files.insert(name, HEXLOWER.encode(&postroad_trust::sha256(&[&content])));
    }
    Ok(files)
}

/// Returns a single digest of the names and contents of the files at `root`, if they are small. An empty directory has
/// no fingerprint, because it is presumably meant for a program's data and not for deployed files.
#[doc(hidden)]
pub fn fingerprint(root: &Path) -> Option<String> {
    fingerprint_files(&small_files(root)?)
}

/// Returns the [`fingerprint`] of a directory that has exactly these files.
#[doc(hidden)]
pub fn fingerprint_files(files: &BTreeMap<String, String>) -> Option<String> {
    if files.is_empty() {
        return None;
    }
    let listing = serde_json::to_vec(files).ok()?;
    Some(HEXLOWER.encode(&postroad_trust::sha256(&[&listing])[..16]))
}
