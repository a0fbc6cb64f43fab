//! Builds the archive from which the engine loads an image, omitting the layers that the engine's store does not need.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use postroad_core::time::Entropy as _;
use postroad_host::system::entropy::SystemEntropy;
use serde_json::json;
use tar::{EntryType, Header};

use super::{
    destination::StoreKind,
    manifest::{Blob, Digest, Manifest},
    reference::{OWN_REGISTRY, Reference},
};

/// The tar block size.
const BLOCK_BYTES: usize = 512;

pub(super) struct Load<'a> {
    kind: StoreKind,
    manifest: &'a Manifest,
    /// A random prefix for each blob's file name. containerd addresses finished blobs by content, but it resumes an
    /// unfinished import by file name. Without the prefix, it could resume from the bad data of a failed transfer.
    random: String,
    /// The blobs to include in the archive, without duplicates.
    pub(super) blobs: Vec<Blob>,
    /// The disk space needed for those blobs and for the layers that the engine has to unpack.
    pub(super) required_bytes: u64,
}

impl<'a> Load<'a> {
    /// Plans an archive for an engine that has already unpacked the image's first `unpacked` layers, and has the blobs
    /// in `stored`.
    pub(super) fn plan(kind: StoreKind, manifest: &'a Manifest, unpacked: usize, stored: &BTreeSet<Digest>) -> Self {
        let new_layers = manifest.layers.get(unpacked..).unwrap_or_default();
        let layers: Vec<Blob> = match kind {
            // Omit the unpacked layers. This store does not open a layer's file if it already has that layer on top of
            // the same parent layers.
            StoreKind::Classic => new_layers.to_vec(),
            // Omit only the blobs that this store already has. It can run any layer that it has unpacked, but can
            // export a layer only if it has this exact blob.
            StoreKind::Containerd => {
                manifest.layers.iter().filter(|layer| !stored.contains(&layer.digest)).copied().collect()
            }
            StoreKind::Podman => manifest.layers.clone(),
        };
        let mut blobs = vec![manifest.config];
        for layer in layers {
            if blobs.iter().all(|blob| blob.digest != layer.digest) {
                blobs.push(layer);
            }
        }
        let required_bytes = blobs.iter().chain(new_layers).map(|blob| blob.size).fold(0, u64::saturating_add);
        let mut random = [0; 8];
        SystemEntropy.fill(&mut random);
        Self { kind, manifest, random: HEXLOWER.encode(&random), blobs, required_bytes }
    }

    /// Returns the name that the image has until the node has verified it. The name contains two slashes, so it cannot
    /// collide with the name of a pinned image.
    pub(super) fn name(&self) -> Reference {
        let name = format!("{OWN_REGISTRY}/arriving/image:{}", self.random);
        Reference::parse(&name).expect("hexadecimal digits make a valid tag")
    }

    /// Returns the tar header that precedes a blob. The blob must be followed by [`padding`].
    pub(super) fn header(&self, blob: Blob) -> Vec<u8> {
        file_header(&self.path(blob.digest), blob.size)
    }

    /// Returns the end of the archive. The image's description comes last, so a truncated archive creates no image.
    pub(super) fn ending(&self) -> Vec<u8> {
        let name = self.name().to_string();
        let mut bytes = Vec::new();
        if self.kind == StoreKind::Containerd {
            // Use the OCI layout. With Docker's format, this store would generate its own manifest and choose the blobs
            // itself.
            let manifest = self.manifest.encode();
            let digest = self.manifest.digest();
            let descriptor = json!({
                "mediaType": self.manifest.media_type(),
                "digest": digest,
                "size": manifest.len(),
                "annotations": { "io.containerd.image.name": name },
            });
            let index = json!({ "schemaVersion": 2, "manifests": [descriptor] });
            append(&mut bytes, &self.path(digest), &manifest);
            append(&mut bytes, "index.json", index.to_string().as_bytes());
            append(&mut bytes, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#);
        } else {
            let config = self.path(self.manifest.config.digest);
            let layers: Vec<String> = self.manifest.layers.iter().map(|layer| self.path(layer.digest)).collect();
            let images = json!([{ "Config": config, "RepoTags": [name], "Layers": layers }]);
            append(&mut bytes, "manifest.json", images.to_string().as_bytes());
        }
        bytes.extend_from_slice(&[0; 2 * BLOCK_BYTES]);
        bytes
    }

    fn path(&self, digest: Digest) -> String {
        format!("{}-{}", self.random, digest.hex())
    }
}

/// Returns the zeros that pad a file to a full block.
pub(super) fn padding(size: u64) -> Vec<u8> {
    let used = (size % BLOCK_BYTES as u64) as usize;
    vec![0; (BLOCK_BYTES - used) % BLOCK_BYTES]
}

fn file_header(path: &str, size: u64) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.set_path(path).expect("the file names are short and relative");
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size);
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn append(archive: &mut Vec<u8>, path: &str, content: &[u8]) {
    archive.extend(file_header(path, content.len() as u64));
    archive.extend_from_slice(content);
    archive.extend(padding(content.len() as u64));
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            archive::{Archive, tests::config},
            manifest::tests::blob,
        },
        *,
    };

    #[test]
    fn each_image_store_gets_only_the_blobs_it_requires() {
        let [config, base, empty, top] = ["{}", "base", "empty", "top"].map(|content| blob(content.as_bytes()));
        let manifest = Manifest { config, layers: vec![base, empty, top, empty] };
        let stored = BTreeSet::from([empty.digest]);
        for (kind, expected) in [
            (StoreKind::Classic, vec![config, top, empty]),
            (StoreKind::Containerd, vec![config, base, top]),
            (StoreKind::Podman, vec![config, base, empty, top]),
        ] {
            assert_eq!(Load::plan(kind, &manifest, 2, &stored).blobs, expected, "{kind:?}");
        }
    }

    #[test]
    fn complete_archive_contains_the_image() {
        let layer = vec![7; BLOCK_BYTES];
        let config = config(&[&layer]);
        let manifest = Manifest { config: blob(&config), layers: vec![blob(&layer)] };
        let load = Load::plan(StoreKind::Classic, &manifest, 0, &BTreeSet::new());
        let mut tar = Vec::new();
        for content in [&config, &layer] {
            tar.extend(load.header(blob(content)));
            tar.extend_from_slice(content);
            tar.extend(padding(content.len() as u64));
        }
        tar.extend(load.ending());
        assert_eq!(Archive::read(&tar[..], None).unwrap().unwrap().manifest, manifest);
    }
}
