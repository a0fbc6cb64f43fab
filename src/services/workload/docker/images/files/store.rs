//! Stores file images in the node's data directory. Each blob is a file that is named after its digest, so revisions
//! share the layers that did not change.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
    time::SystemTime,
};

use postroad_runtime::locks::lock;

use crate::workload::docker::images::{
    archive::{Archive, FREE_BYTES_MIN},
    manifest::{Blob, Digest, Manifest},
    records::UNCLAIMED_TIME,
};

/// The manifests. A file's modification time is when its image arrived, and is reset once a workload refers to it.
const MANIFESTS: &str = "manifests";

/// The complete blobs, and the blob that is arriving for each image.
const BLOBS: &str = "blobs";

#[derive(Debug)]
pub(in super::super) struct FileStore {
    directory: PathBuf,
    /// Held while manifests are added or removed, so that a cleanup never removes a blob that a new image reuses.
    changing: Mutex<()>,
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn blobs(manifest: &Manifest) -> impl Iterator<Item = Blob> {
    manifest.layers.iter().copied().chain([manifest.config])
}

pub(super) fn require_space(directory: &Path, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let needed = bytes.saturating_add(FREE_BYTES_MIN);
    // Some file systems report a size of zero.
    if bytes == 0 || disk.f_blocks == 0 || free >= needed {
        return Ok(());
    }
    let needed = needed.div_ceil(1 << 20);
    let message = format!("{} needs {needed} MiB, but only {} MiB are free", directory.display(), free >> 20);
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

impl FileStore {
    /// `directory` is created on first use.
    pub(in super::super) fn new(directory: PathBuf) -> Self {
        Self { directory, changing: Mutex::default() }
    }

    fn manifest_path(&self, image: Digest) -> PathBuf {
        self.directory.join(MANIFESTS).join(image.hex())
    }

    fn blob_path(&self, blob: Digest) -> PathBuf {
        self.directory.join(BLOBS).join(blob.hex())
    }

    fn draft_path(&self, image: Digest) -> PathBuf {
        self.blob_path(image).with_extension("new")
    }

    /// Opens an image, or returns `None` if any part of it is missing.
    pub(super) fn open(&self, image: Digest) -> io::Result<Option<Archive>> {
        let bytes = if_exists(fs::read(self.manifest_path(image)))?.unwrap_or_default();
        let Some(manifest) = Manifest::decode(&bytes) else { return Ok(None) };
        let mut files = BTreeMap::new();
        for blob in blobs(&manifest) {
            let Some(file) = if_exists(File::open(self.blob_path(blob.digest)))? else { return Ok(None) };
            files.insert(blob.digest, file);
        }
        Ok(Some(Archive::from_blob_files(manifest, files)))
    }

    /// Records an image that is about to arrive, and returns the blobs that are missing.
    pub(super) fn register(&self, manifest: &Manifest) -> io::Result<Vec<Blob>> {
        // A transfer verifies a blob's digest with its last chunk, and an empty blob has no chunks.
        if blobs(manifest).any(|blob| blob.size == 0) {
            return Err(io::Error::other("the image has an empty layer"));
        }
        let _changing = lock(&self.changing);
        for name in [MANIFESTS, BLOBS] {
            DirBuilder::new().recursive(true).mode(0o700).create(self.directory.join(name))?;
        }
        let missing: Vec<Blob> = blobs(manifest).filter(|blob| !self.blob_path(blob.digest).exists()).collect();
        require_space(&self.directory, missing.iter().fold(0, |sum, blob| sum.saturating_add(blob.size)))?;
        let image = manifest.digest();
        let mut draft = self.create_draft(image)?;
        draft.write_all(&manifest.encode())?;
        self.publish(image, &draft, &self.manifest_path(image))?;
        Ok(missing)
    }

    /// Creates the file that receives an image's next blob. Only one transfer per image may be in progress.
    pub(super) fn create_draft(&self, image: Digest) -> io::Result<File> {
        File::create(self.draft_path(image))
    }

    /// Stores the draft as a blob. The caller has verified its digest.
    pub(super) fn commit_draft(&self, image: Digest, draft: &File, blob: Digest) -> io::Result<()> {
        self.publish(image, draft, &self.blob_path(blob))
    }

    fn publish(&self, image: Digest, draft: &File, path: &Path) -> io::Result<()> {
        draft.sync_all()?;
        fs::rename(self.draft_path(image), path)?;
        File::open(path.parent().unwrap_or(path))?.sync_all()
    }

    /// Removes the images that are not `needed`, except those that arrived recently and await their revision.
    pub(super) fn clean_up(&self, needed: &BTreeSet<Digest>, now: SystemTime) -> io::Result<()> {
        let _changing = lock(&self.changing);
        let Some(manifests) = if_exists(fs::read_dir(self.directory.join(MANIFESTS)))? else { return Ok(()) };
        let mut kept = BTreeSet::new();
        for entry in manifests {
            let path = entry?.path();
            let arrived = fs::metadata(&path)?.modified()?;
            // Use the absolute difference, because the time is in the future if the clock was set back.
            let is_recent = now.duration_since(arrived).unwrap_or_else(|ahead| ahead.duration()) < UNCLAIMED_TIME;
            let manifest = Manifest::decode(&fs::read(&path)?);
            let Some(manifest) = manifest.filter(|manifest| is_recent || needed.contains(&manifest.digest())) else {
                fs::remove_file(path)?;
                continue;
            };
            if is_recent && needed.contains(&manifest.digest()) {
                File::open(path)?.set_modified(SystemTime::UNIX_EPOCH)?;
            }
            kept.extend(blobs(&manifest).map(|blob| self.blob_path(blob.digest)));
            kept.insert(self.draft_path(manifest.digest()));
        }
        for entry in fs::read_dir(self.directory.join(BLOBS))? {
            let path = entry?.path();
            if !kept.contains(&path) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}
