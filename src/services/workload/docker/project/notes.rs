//! Stores two kinds of project state: notes that stay on this host, and the list of finished one-off services, which
//! moves with the data.
//!
//! That list is stored in an extended attribute on each data directory, for three reasons: copies, moves and backups
//! preserve attributes, a new volume starts without one, and programs do not see an unexpected file. If the attribute
//! cannot be written, as on NFS, the node falls back to a file in its own directory.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use data_encoding::HEXLOWER;
use postroad_actors::ports::services::{Finished, ProjectNotes};
use postroad_cluster::{id::Name, workload::data::DataRoot};
use postroad_runtime::locks::lock;
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use serde::{Serialize, de::DeserializeOwned};

/// Linux's size limit for an extended attribute.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// The note files in one of the node's directories. All methods perform blocking I/O.
#[derive(Clone)]
pub(crate) struct NoteFiles {
    directory: PathBuf,
    /// Serializes writes, because a write can outlive its caller and overlap with the next.
    writing: Arc<Mutex<()>>,
}

fn attribute(workload: &Name) -> String {
    format!("user.postroad.finished.{workload}")
}

/// Reads a JSON file. A missing or corrupt file yields the default value.
fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

impl NoteFiles {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, writing: Arc::default() }
    }

    fn notes_file(&self, workload: &Name) -> PathBuf {
        self.directory.join(workload.as_str())
    }

    pub(crate) fn read_notes(&self, workload: &Name) -> ProjectNotes {
        read(&self.notes_file(workload))
    }

    pub(crate) fn write_notes(&self, workload: &Name, notes: &ProjectNotes) -> io::Result<()> {
        self.write(&self.notes_file(workload), notes)
    }

    pub(crate) fn remove_notes(&self, workload: &Name) {
        // If this fails, the next cleanup finds the file.
        let _ = fs::remove_file(self.notes_file(workload));
    }

    /// Lists the workloads that have notes. All other file names contain a dot, so they do not parse as names.
    pub(crate) fn workloads(&self) -> Vec<Name> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// Returns the path of the file that is used if the attribute cannot be written. The path depends on the data
    /// directory's inode, so a recreated directory starts without a record, as it would with the attribute.
    fn fallback_path(&self, workload: &Name, root: &DataRoot, directory: Option<&Path>) -> PathBuf {
        let about = directory.and_then(|directory| fs::metadata(directory).ok());
        let identity = format!("{root} {:?}", about.map(|about| about.ino()));
        let digest = postroad_trust::sha256(&[identity.as_bytes()]);
        self.directory.join(format!("{workload}.{}.finished", HEXLOWER.encode(&digest[..8])))
    }

    /// Reads the record of finished services. `directory` is the root's path on this host, if the node can access it.
    pub(crate) fn read_finished(&self, workload: &Name, root: &DataRoot, directory: Option<&Path>) -> Finished {
        let fallback_path = self.fallback_path(workload, root, directory);
        if fallback_path.exists() {
            return read(&fallback_path);
        }
        let mut value = vec![0_u8; ATTRIBUTE_BYTES_MAX];
        match directory.map(|directory| getxattr(directory, attribute(workload), &mut value[..])) {
            Some(Ok(length)) => serde_json::from_slice(&value[..length]).unwrap_or_default(),
            Some(Err(_)) | None => Finished::new(),
        }
    }

    pub(crate) fn write_finished(
        &self,
        workload: &Name,
        root: &DataRoot,
        directory: Option<&Path>,
        finished: &Finished,
    ) -> io::Result<()> {
        let fallback_path = self.fallback_path(workload, root, directory);
        let value = serde_json::to_vec(finished)?;
        let Some(directory) = directory else { return self.write(&fallback_path, finished) };
        if setxattr(directory, attribute(workload), &value, XattrFlags::empty()).is_err() {
            // Remove any stale value, so that it does not move with the data.
            let _ = removexattr(directory, attribute(workload));
            return self.write(&fallback_path, finished);
        }
        // The fallback file exists only after an earlier failure.
        let _ = fs::remove_file(fallback_path);
        File::open(directory)?.sync_all()
    }

    fn write(&self, path: &Path, value: &impl Serialize) -> io::Result<()> {
        let _guard = lock(&self.writing);
        fs::create_dir_all(&self.directory)?;
        let unfinished = self.directory.join(".new");
        let mut file = File::create(&unfinished)?;
        file.write_all(&serde_json::to_vec_pretty(value)?)?;
        file.sync_all()?;
        fs::rename(unfinished, path)?;
        File::open(&self.directory)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_record_is_per_directory_and_survives_removal_of_notes() {
        let temporary = tempfile::tempdir().unwrap();
        let files = NoteFiles::new(temporary.path().join("projects"));
        let shop: Name = "shop".parse().unwrap();
        let root = DataRoot::Volume("shop_db".to_owned());
        let finished = Finished::from([("seed".to_owned(), vec!["1".to_owned()])]);
        let first = temporary.path().join("first");
        let second = temporary.path().join("second");
        fs::create_dir(&first).unwrap();
        fs::create_dir(&second).unwrap();
        files.write_notes(&shop, &ProjectNotes::default()).unwrap();
        for directory in [Some(first.as_path()), None] {
            assert_eq!(files.read_finished(&shop, &root, directory), Finished::new());
            files.write_finished(&shop, &root, directory, &finished).unwrap();
        }
        assert_eq!(files.workloads(), std::slice::from_ref(&shop));

        files.remove_notes(&shop);
        assert_eq!(files.read_finished(&shop, &root, Some(&first)), finished);
        assert_eq!(files.read_finished(&shop, &root, None), finished);
        assert_eq!(files.read_finished(&shop, &root, Some(&second)), Finished::new());
        assert_eq!(fs::read_dir(&first).unwrap().count(), 0, "a database initializes only an empty directory");
    }
}
