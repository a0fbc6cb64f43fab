//! Records the tags that this node has put on images. The node never removes any other tag.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::manifest::Digest;

/// How long to keep a pinned image before a workload references it. The command that pinned it may still be pinning
/// other images, or waiting for the operator's confirmation.
pub(super) const UNCLAIMED_TIME: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The image's ID in the engine.
    pub(super) id: String,
    /// Whether this node brought the image into the engine. If not, the image is kept when its tag is removed.
    pub(super) is_ours: bool,
    /// The image's digest and size. They are cached when the image is pinned or received here, so that pinning it again
    /// does not require another export.
    pub(super) content: Option<Content>,
    /// The layers that this node loaded into the containerd store with the image. They are recorded because the engine
    /// has no API that lists the store's blobs.
    #[serde(default)]
    pub(super) blobs: Vec<Digest>,
    /// When the image was pinned here. This is cleared once a cleanup sees that a workload references the image.
    pub(super) unclaimed_since: Option<SystemTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) is_from_docker_hub: bool,
}

#[derive(Debug)]
pub(super) struct Records {
    file: PathBuf,
    pub(super) by_tag: BTreeMap<String, Record>,
    /// The current content of the file.
    stored: BTreeMap<String, Record>,
}

impl Records {
    /// Loads the records. A corrupt file is not fatal, because without records the node merely cleans up less.
    pub(super) fn open(file: PathBuf) -> Self {
        let read = fs::read(&file).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::from));
        let by_tag: BTreeMap<String, Record> = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let file = file.display();
                tracing::warn!(%file, %error, "could not read the image list, so older images will not be removed");
            }
            BTreeMap::new()
        });
        Self { file, stored: by_tag.clone(), by_tag }
    }

    /// Marks the tags that workloads reference, and returns the tags that should be removed.
    pub(super) fn unused(&mut self, named: &BTreeSet<String>, now: SystemTime) -> Vec<(String, Record)> {
        let mut unused = Vec::new();
        for (tag, record) in &mut self.by_tag {
            // Use the absolute difference, because `since` is in the future if the clock was set back.
            let age = |since: SystemTime| now.duration_since(since).unwrap_or_else(|ahead| ahead.duration());
            if named.contains(tag) {
                record.unclaimed_since = None;
            } else if record.unclaimed_since.is_none_or(|since| age(since) >= UNCLAIMED_TIME) {
                unused.push((tag.clone(), record.clone()));
            }
        }
        unused
    }

    /// Writes the file if anything has changed. If the write fails, the next call retries.
    pub(super) async fn store(&mut self) {
        if self.by_tag == self.stored {
            return;
        }
        let file = self.file.clone();
        let records = self.by_tag.clone();
        let written = spawn_blocking(move || replace(&file, &records).map(|()| records)).await;
        match written.unwrap_or_else(|lost| Err(lost.into())) {
            Ok(records) => self.stored = records,
            Err(error) => tracing::warn!(file = %self.file.display(), %error, "could not write the image list"),
        }
    }
}

fn replace(path: &Path, records: &BTreeMap<String, Record>) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let unfinished = path.with_extension("new");
    let mut file = File::create(&unfinished)?;
    file.write_all(&serde_json::to_vec_pretty(records)?)?;
    file.sync_all()?;
    fs::rename(unfinished, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn image_expires_when_released_or_unclaimed_for_an_hour() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("images/tags.json");
        let start = SystemTime::now();
        let mut records = Records::open(file.clone());
        for tag in ["claimed", "unclaimed"] {
            let record = Record {
                id: tag.to_owned(),
                is_ours: true,
                content: None,
                blobs: Vec::new(),
                unclaimed_since: Some(start),
            };
            records.by_tag.insert(tag.to_owned(), record);
        }
        assert_eq!(records.unused(&["claimed".to_owned()].into(), start), []);
        records.store().await;

        let mut restarted = Records::open(file.clone());
        let mut unused =
            |now| restarted.unused(&BTreeSet::new(), now).into_iter().map(|(tag, _)| tag).collect::<Vec<_>>();
        assert_eq!(unused(start + UNCLAIMED_TIME / 2), ["claimed"]);
        assert_eq!(unused(start + UNCLAIMED_TIME), ["claimed", "unclaimed"]);

        fs::write(&file, "{\"claimed\": ").unwrap();
        assert!(Records::open(file).by_tag.is_empty());
    }
}
