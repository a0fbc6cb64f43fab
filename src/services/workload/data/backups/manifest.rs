//! The manifest in a workload's snapshot, which records where each root and image is. It is needed because a volume's
//! path differs between hosts, and differs again in a staging copy.
//!
//! Backups outlive releases, so every later release must be able to read this format.

use postroad_cluster::workload::{
    backup::{BackupCause, BackupError},
    container::PinnedImage,
    data::DataRoot,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::account::ProcessAccount;
use crate::workload::restic::failure;

/// The top-level directory of a snapshot that holds the manifest and the images.
pub(super) const DIRECTORY: &str = ".postroad";
pub(super) const FILE: &str = ".postroad/manifest.json";

/// The maximum number of bytes read from a manifest. Each root and each image takes a few hundred bytes.
pub(super) const BYTES_MAX: usize = 1 << 20;

const FORMAT: u64 = 1;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u64,
    roots: Vec<Entry>,
    /// The images in the snapshot, each stored in its [`image_file`].
    pub(super) images: Vec<PinnedImage>,
    /// The disk space that the files and images use, excluding holes.
    pub(super) stored_bytes: u64,
    /// The account that the workload's process ran as. Release 0.4.0 does not record it, and ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) account: Option<ProcessAccount>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    kind: RootKind,
    /// The volume's name, or the path in the workload's specification.
    name: String,
    /// The root's path in the snapshot.
    at: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RootKind {
    Volume,
    Path,
}

fn kind_and_name(root: &DataRoot) -> (RootKind, &str) {
    match root {
        DataRoot::Volume(name) => (RootKind::Volume, name.as_str()),
        DataRoot::Path(path) => (RootKind::Path, path.as_str()),
    }
}

/// The path of an image's `docker save` archive in a snapshot, or `None` if its digest is malformed.
pub(super) fn image_file(image: &PinnedImage) -> Option<String> {
    let digits = image.digest.strip_prefix("sha256:")?;
    let is_digest = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_digest.then(|| format!("{DIRECTORY}/image-{digits}.tar"))
}

pub(super) fn damaged(reason: &str) -> BackupError {
    let advice = "Choose another backup, or extract its files with restic restore";
    failure(BackupCause::Other, &format!("that backup {reason}"), advice)
}

impl Manifest {
    pub(super) const fn new() -> Self {
        Self { format: FORMAT, roots: Vec::new(), images: Vec::new(), stored_bytes: 0, account: None }
    }

    pub(super) fn add_root(&mut self, root: &DataRoot, at: &str) {
        let (kind, name) = kind_and_name(root);
        self.roots.push(Entry { kind, name: name.to_owned(), at: format!("/{}", at.trim_start_matches('/')) });
    }

    /// The roots that the snapshot claims to have.
    pub(super) fn roots(&self) -> Vec<DataRoot> {
        let root = |entry: &Entry| match entry.kind {
            RootKind::Volume => DataRoot::Volume(entry.name.clone()),
            RootKind::Path => DataRoot::Path(entry.name.clone()),
        };
        self.roots.iter().map(root).collect()
    }

    /// Where the snapshot claims to have a root.
    pub(super) fn path_of(&self, root: &DataRoot) -> Option<&str> {
        let entry = self.roots.iter().find(|entry| (entry.kind, entry.name.as_str()) == kind_and_name(root))?;
        Some(&entry.at)
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, BackupError> {
        let json: Value = serde_json::from_slice(bytes).unwrap_or_default();
        if json["format"].as_u64().is_some_and(|format| format > FORMAT) {
            let what = "that backup was created by a newer release of Postroad";
            return Err(failure(BackupCause::Other, what, "Update this host, or choose another backup"));
        }
        serde_json::from_value(json).map_err(|_| damaged("has no readable manifest"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_manifest_format_1_and_rejects_newer_formats() {
        let stored = r#"{"format":1,"roots":[{"kind":"volume","name":"db","at":"/volumes/db"}],
            "images":[{"reference":"shop/web","digest":"sha256:../..","upstream":null,"platform":"linux/amd64","size":7}],
            "stored_bytes":9}"#;
        let manifest = Manifest::parse(stored.as_bytes()).unwrap();
        let volume = DataRoot::Volume("db".to_owned());
        assert_eq!(manifest.path_of(&volume), Some("/volumes/db"));
        assert_eq!(manifest.path_of(&DataRoot::Path("db".to_owned())), None);
        assert_eq!(image_file(&manifest.images[0]), None);

        let mut written = Manifest { images: manifest.images.clone(), stored_bytes: 9, ..Manifest::new() };
        written.add_root(&volume, "volumes/db");
        assert_eq!(written, manifest);
        assert!(Manifest::parse(br#"{"format":2}"#).unwrap_err().reason.contains("newer release"));
        assert!(Manifest::parse(b"{").unwrap_err().reason.contains("no readable manifest"));
    }
}
