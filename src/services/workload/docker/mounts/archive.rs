//! Packs a local file or directory into an archive, to send it to a node or store it in a definition. Numeric owners,
//! modes and symlinks are preserved. Sockets, pipes and devices are skipped.

use std::{
    fs::{self, DirBuilder, Metadata},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use data_encoding::BASE64;
use flate2::{Compression, write::GzEncoder};
use postroad_core::collect::StableSort as _;
use tar::{Archive, Builder, EntryType, Header};

use crate::workload::docker::definition::contents::PLAIN_BYTES_MAX;

/// The name of the top-level file or directory in an archive.
pub(crate) const ROOT: &str = "root";

/// The size limit for the files of one mount. An upload goes through a control node, and takes minutes at this size.
pub(super) const FILES_BYTES_MAX: u64 = 1 << 30;

/// The size limit for the files of a mount that is stored in a definition.
pub(super) const DEFINITION_BYTES_MAX: u64 = PLAIN_BYTES_MAX as u64 / 2;

/// The number of bytes that each entry is charged in addition to its content, so that a size limit also bounds the
/// number of empty files.
const ENTRY_BYTES: u64 = 1_024;

/// A file, directory or symlink, with its path relative to the mount.
pub(crate) type Entry = (PathBuf, Metadata);

/// Decides whether to leave out an entry, along with everything below it.
type Skip<'a> = &'a mut dyn FnMut(&Entry) -> bool;

/// Returns how much of a size limit an entry uses.
pub(super) fn charged_bytes((_, about): &Entry) -> u64 {
    ENTRY_BYTES + if about.is_file() { about.len() } else { 0 }
}

/// Lists `root` and the entries below it, parents first, until they reach `bytes_max`. The flag is `true` if the list
/// is complete. Like a bind mount, this follows a symlink only at `root` itself.
pub(super) fn walk(root: &Path, bytes_max: u64, skip: Skip<'_>) -> io::Result<(Vec<Entry>, bool)> {
    let mut found = Vec::new();
    let mut next = vec![PathBuf::new()];
    let mut bytes = 0;
    while let Some(relative) = next.pop() {
        let path = below(root, &relative);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let about = if found.is_empty() { fs::metadata(&path) } else { fs::symlink_metadata(&path) }.map_err(named)?;
        let entry = (relative, about);
        if !found.is_empty() && skip(&entry) {
            continue;
        }
        bytes += charged_bytes(&entry);
        if bytes > bytes_max {
            return Ok((found, false));
        }
        let (relative, about) = &entry;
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
        found.push(entry);
    }
    Ok((found, true))
}

/// Like [`walk`], but fails if the entries exceed `bytes_max`.
pub(super) fn walk_all(root: &Path, bytes_max: u64, skip: Skip<'_>) -> io::Result<Vec<Entry>> {
    let (entries, is_complete) = walk(root, bytes_max, skip)?;
    if !is_complete {
        let limit =
            if bytes_max < 1 << 30 { format!("{} KiB", bytes_max >> 10) } else { format!("{} GiB", bytes_max >> 30) };
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("{} is larger than {limit}", root.display())));
    }
    Ok(entries)
}

/// Joins two paths. Unlike `Path::join`, an empty `relative` adds no trailing slash, which would be invalid for a file.
pub(super) fn below(root: &Path, relative: &Path) -> PathBuf {
    if relative.as_os_str().is_empty() { root.to_owned() } else { root.join(relative) }
}

/// Writes a tar archive of the `entries` of `root`.
pub(crate) fn pack<W: Write>(root: &Path, entries: &[Entry], keeps_times: bool, output: W) -> io::Result<W> {
    let mut builder = Builder::new(output);
    for (relative, about) in entries {
        let path = below(root, relative);
        let name = below(Path::new(ROOT), relative);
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
pub(super) fn encode(root: &Path, entries: &[Entry]) -> io::Result<String> {
    Ok(BASE64.encode(&pack(root, entries, false, Vec::new())?))
}

/// Returns the Base64-encoded archive of all files at a path, for a `config` mount of an adopted container.
///
/// # Errors
/// Fails if the files cannot be read or are too large for a definition.
pub(super) fn for_definition(path: &Path) -> io::Result<String> {
    encode(path, &walk_all(path, DEFINITION_BYTES_MAX, &mut |_| false)?)
}

/// Writes the compressed archive that populates a persistent directory.
///
/// # Errors
/// Fails if the files cannot be read or are too large, or if writing fails.
pub fn for_node<W: Write>(path: &Path, output: W) -> io::Result<W> {
    let entries = walk_all(path, FILES_BYTES_MAX, &mut |_| false)?;
    pack(path, &entries, true, GzEncoder::new(output, Compression::fast()))?.finish()
}

/// Recreates `directory` and unpacks one or more concatenated archives into it, which puts the content at [`ROOT`]. No
/// entry can escape the directory.
pub(crate) fn unpack(input: impl Read, directory: &Path, keeps_times: bool) -> io::Result<()> {
    // Leftovers from an interrupted attempt were never mounted, so they are safe to remove.
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    DirBuilder::new().mode(0o700).create(directory)?;
    let mut archive = Archive::new(input);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(true);
    archive.set_preserve_mtime(keeps_times);
    archive.set_ignore_zeros(true);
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
