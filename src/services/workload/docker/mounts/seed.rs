//! Identifies the files that a relative `data` mount was seeded with, so that a deploy notices local edits that it
//! would not ship. The fingerprint of the seed is stored in an extended attribute, which moves with the data.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use data_encoding::HEXLOWER;
use postroad_api::types::storage::Filling;
use postroad_trust::{Sha256, sha256};
use rustix::fs::{OFlags, XattrFlags, fgetxattr, setxattr};

use super::archive::{FILES_BYTES_MAX, below, walk};

const SEED_ATTRIBUTE: &str = "user.postroad.placed";

/// The fingerprint of the files that release 0.4.0 or 0.5.0 last wrote into the mount during an update.
const UPDATE_ATTRIBUTE: &str = "user.postroad.updated";

/// The maximum number of files in one comparison. This many digests fit in a request.
pub const COMPARED_MAX: usize = 300;

/// The size up to which a host reports the fingerprint of a mount's current files.
const CURRENT_BYTES_MAX: u64 = 1 << 20;

/// SHA-256 digests by relative path.
pub type Digests = BTreeMap<String, String>;

/// Returns the digest of a file's content or of a symlink's target, or `None` if the path is neither or is unreadable.
pub fn digest(root: &Path, relative: &str) -> Option<String> {
    let path = below(root, Path::new(relative));
    let metadata = if relative.is_empty() { fs::metadata(&path) } else { fs::symlink_metadata(&path) }.ok()?;
    if metadata.is_symlink() {
        let target = fs::read_link(path).ok()?;
        return Some(HEXLOWER.encode(&sha256(&[b"symlink\0", target.as_os_str().as_encoded_bytes()])));
    }
    if !metadata.is_file() || metadata.len() > FILES_BYTES_MAX {
        return None;
    }
    // Do not block, because a container may have replaced the file with a pipe in the meantime.
    let file = OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path).ok()?;
    let mut hashing = Hashing(Sha256::new());
    io::copy(&mut file.take(metadata.len()), &mut hashing).ok()?;
    Some(HEXLOWER.encode(&hashing.0.finish()))
}

struct Hashing(Sha256);

impl io::Write for Hashing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Lists the files and symlinks at or below `root`, until they reach `bytes_max`. The flag is `true` if the list is
/// complete. Unreadable directories are skipped, because a local database often belongs to another user.
fn list(root: &Path, bytes_max: u64) -> (Vec<String>, bool) {
    let walked = walk(root, bytes_max, &mut |(relative, metadata)| {
        metadata.is_dir() && fs::read_dir(root.join(relative)).is_err()
    });
    let (entries, is_complete) = walked.unwrap_or_default();
    let files = entries.iter().filter(|(_, metadata)| !metadata.is_dir());
    (files.map(|(relative, _)| relative.to_string_lossy().into_owned()).collect(), is_complete)
}

fn digests_of(root: &Path, names: Vec<String>) -> Digests {
    names.into_iter().filter_map(|name| digest(root, &name).map(|digest| (name, digest))).collect()
}

/// Returns the digests of the readable files at or below `root`, up to the size limit of a seed.
pub fn digests(root: &Path) -> Digests {
    digests_of(root, list(root, FILES_BYTES_MAX).0)
}

/// Returns one digest of the files' names and contents, or `None` if there are no files. Hosts store the result, so the
/// format must not change.
pub fn fingerprint(files: &Digests) -> Option<String> {
    if files.is_empty() {
        return None;
    }
    let listing = serde_json::to_vec(files).ok()?;
    Some(HEXLOWER.encode(&sha256(&[&listing])[..16]))
}

/// Records the fingerprint on files that are about to become a mount. Errors are ignored: if the file system has no
/// extended attributes, a deploy compares the files instead.
pub(super) fn mark(root: &Path) {
    if let Some(fingerprint) = fingerprint(&digests(root)) {
        let _ = setxattr(root, SEED_ATTRIBUTE, fingerprint.as_bytes(), XattrFlags::empty());
    }
}

/// Describes the mount at `path`, which the caller has opened as `root`.
pub(super) fn inspect(root: &File, path: &Path) -> Option<Filling> {
    let (small, is_small) = list(path, CURRENT_BYTES_MAX);
    let (all, is_complete) = list(path, FILES_BYTES_MAX);
    Some(Filling {
        is_directory: root.metadata().ok()?.is_dir(),
        present: if is_small { fingerprint(&digests_of(path, small)) } else { None },
        placed: read_attribute(root, SEED_ATTRIBUTE),
        updated: read_attribute(root, UPDATE_ATTRIBUTE),
        file_count: if is_complete { all.len() as u32 } else { u32::MAX },
    })
}

fn read_attribute(root: &File, attribute: &str) -> Option<String> {
    let mut value = [0_u8; 64];
    let length = fgetxattr(root, attribute, &mut value[..]).ok().filter(|length| *length > 0)?;
    Some(String::from_utf8_lossy(value.get(..length)?).into_owned())
}

/// Returns the files that are missing under `root` or have another digest, or `None` if `root` does not exist.
pub(super) fn differing(root: &Path, digests: Digests) -> Option<Vec<String>> {
    let all = digests.into_iter().take(COMPARED_MAX);
    let others = all.filter(|(name, expected)| digest(root, name).as_ref() != Some(expected));
    root.exists().then(|| others.map(|(name, _)| name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_keeps_its_stored_format_and_covers_large_files_and_symlinks() {
        let root = tempfile::tempdir().unwrap();
        let current = || fingerprint(&digests(root.path()));
        assert_eq!(current(), None);
        fs::write(root.path().join("page"), "one").unwrap();
        let listing = format!(r#"{{"page":"{}"}}"#, HEXLOWER.encode(&sha256(&[b"one"])));
        assert_eq!(current(), Some(HEXLOWER.encode(&sha256(&[listing.as_bytes()])[..16])));

        let mut seen = vec![current()];
        for byte in [1, 2] {
            fs::write(root.path().join("photo"), vec![byte; 2 << 20]).unwrap();
            assert!(!seen.contains(&current()));
            seen.push(current());
        }
        std::os::unix::fs::symlink("page", root.path().join("link")).unwrap();
        assert!(!seen.contains(&current()));
    }
}
