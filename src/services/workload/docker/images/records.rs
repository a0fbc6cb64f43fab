//! The tags that this node has given to images. It removes no others.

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

/// How long a pinned image is kept although no workload names it. The command that has pinned it may still be pinning
/// others, or waiting for its operator's answer.
const UNCLAIMED_TIME: Duration = Duration::from_hours(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The engine's id of the image.
    pub(super) id: String,
    /// Whether the engine lacked the image until this node fetched it. Any other image outlives its tag.
    pub(super) is_ours: bool,
    /// Known once the image was pinned or received here, so that a further pin need not read it.
    pub(super) content: Option<Content>,
    /// The layers that this node has loaded into the containerd store with the image. No call reports a store's blobs.
    #[serde(default)]
    pub(super) blobs: Vec<Digest>,
    /// When it was pinned here, until a clean-up has found that a workload names it.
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
    /// What the file holds.
    stored: BTreeMap<String, Record>,
}

impl Records {
    /// Without its records a node only cleans up less, so a damaged file stops nothing.
    pub(super) fn open(file: PathBuf) -> Self {
        let read = fs::read(&file).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::from));
        let by_tag: BTreeMap<String, Record> = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let file = file.display();
                tracing::warn!(%file, %error, "the list of images cannot be read, so earlier ones will stay");
            }
            BTreeMap::new()
        });
        Self { file, stored: by_tag.clone(), by_tag }
    }

    /// Notes which tags workloads name, and returns those that are to go.
    pub(super) fn unused(&mut self, named: &BTreeSet<String>, now: SystemTime) -> Vec<(String, Record)> {
        let mut unused = Vec::new();
        for (tag, record) in &mut self.by_tag {
            // The clock may have been set back.
            let age = |since: SystemTime| now.duration_since(since).unwrap_or_else(|ahead| ahead.duration());
            if named.contains(tag) {
                record.unclaimed_since = None;
            } else if record.unclaimed_since.is_none_or(|since| age(since) >= UNCLAIMED_TIME) {
                unused.push((tag.clone(), record.clone()));
            }
        }
        unused
    }

    /// Writes the file if anything has changed. After a failure, the next call tries again.
    pub(super) async fn store(&mut self) {
        if self.by_tag == self.stored {
            return;
        }
        let file = self.file.clone();
        let records = self.by_tag.clone();
        let written = spawn_blocking(move || replace(&file, &records).map(|()| records)).await;
        match written.unwrap_or_else(|lost| Err(lost.into())) {
            Ok(records) => self.stored = records,
            Err(error) => tracing::warn!(file = %self.file.display(), %error, "the list of images cannot be written"),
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
    async fn an_image_goes_when_no_workload_names_it_any_more_or_none_has_for_an_hour() {
        let directory = tempfile::tempdir().unwrap();
        let (file, start) = (directory.path().join("images/tags.json"), SystemTime::now());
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
