//! Removes corrupt files from restic's cache on this host.
//!
//! restic 0.14 keeps using such a file. It then omits intact backups from its list, and fails every new backup with an
//! error that blames the storage. The rest of the cache stays, because other restic processes may be using it.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use data_encoding::HEXLOWER;
use postroad_trust::Sha256;

/// The name of the cache in the directory for restic's files.
pub(super) const DIRECTORY: &str = "cache";

/// Deletes each cached file whose name is not the hash of its contents, and returns how many it deleted. This call
/// blocks.
pub(super) fn remove_corrupt_files(cache: &Path) -> usize {
    let mut removed = 0;
    let mut directories = vec![cache.to_owned()];
    while let Some(directory) = directories.pop() {
        // Another restic process may have just removed the directory.
        let Ok(entries) = fs::read_dir(directory) else { continue };
        for entry in entries.flatten() {
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(path);
                continue;
            }
            let name = HEXLOWER.decode(entry.file_name().as_encoded_bytes()).unwrap_or_default();
            let Ok(expected) = <[u8; 32]>::try_from(name) else { continue };
            if hash(&path).is_ok_and(|actual| actual == expected) {
                continue;
            }
            if fs::remove_file(path).is_ok() {
                removed += 1;
            }
        }
    }
    removed
}

fn hash(path: &Path) -> io::Result<[u8; 32]> {
    let mut file = File::open(path)?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = file.read(&mut buffer)?;
        if length == 0 {
            return Ok(hasher.finish());
        }
        hasher.update(&buffer[..length]);
    }
}

#[cfg(test)]
mod tests {
    use postroad_trust::sha256;

    use super::*;

    #[test]
    fn removes_only_files_that_differ_from_their_hash() {
        let cache = tempfile::tempdir().unwrap();
        let directory = cache.path().join("repository/snapshots/ab");
        fs::create_dir_all(&directory).unwrap();
        let name_of = |text: &str| HEXLOWER.encode(&sha256(&[text.as_bytes()]));
        let files = [
            (name_of("intact"), "intact", true),
            (name_of("original"), "bit rot", false),
            ("tmp-123".to_owned(), "unfinished", true),
        ];
        for (name, text, _) in &files {
            fs::write(directory.join(name), text).unwrap();
        }
        assert_eq!(remove_corrupt_files(cache.path()), 1);
        for (name, text, is_kept) in &files {
            assert_eq!(directory.join(name).exists(), *is_kept, "{text}");
        }
    }
}
