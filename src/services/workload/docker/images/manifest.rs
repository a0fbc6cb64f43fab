//! The manifest that Postroad generates for an image. Its digest is what identifies a pinned image. It lists the
//! image's configuration and its uncompressed layers, so unlike an image ID, the digest is the same on every engine and
//! in both of Docker's image stores.

use std::fmt;

use data_encoding::HEXLOWER;
use postroad_trust::sha256;
use serde::{Deserialize, Serialize};

/// The media types of a manifest, a configuration and an uncompressed layer.
struct MediaTypes {
    manifest: &'static str,
    config: &'static str,
    layer: &'static str,
}

/// Podman ignores an image's health check unless the manifest uses Docker's media types.
const DOCKER: MediaTypes = MediaTypes {
    manifest: "application/vnd.docker.distribution.manifest.v2+json",
    config: "application/vnd.docker.container.image.v1+json",
    layer: "application/vnd.docker.image.rootfs.diff.tar",
};

/// [`ZSTD_LAYER`] is only valid with the OCI media types.
const OCI: MediaTypes = MediaTypes {
    manifest: "application/vnd.oci.image.manifest.v1+json",
    config: "application/vnd.oci.image.config.v1+json",
    layer: "application/vnd.oci.image.layer.v1.tar",
};

const ZSTD_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+zstd";

/// The size limit for a manifest. Engines allow about 125 layers, and each takes 170 bytes.
pub(super) const MANIFEST_BYTES_MAX: u64 = 128 << 10;

/// A SHA-256 digest, formatted as `sha256:HEX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Digest(pub(super) [u8; 32]);

impl Digest {
    pub(super) fn from_content(bytes: &[u8]) -> Self {
        Self(sha256(&[bytes]))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        HEXLOWER.decode(text.strip_prefix("sha256:")?.as_bytes()).ok()?.try_into().ok().map(Self)
    }

    pub(super) fn hex(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.hex())
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Digest::parse(&text).ok_or("not a SHA-256 digest")
    }
}

/// A configuration or a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Blob {
    pub(super) digest: Digest,
    pub(super) size: u64,
    /// Whether the blob is compressed with zstd. Postroad cannot decompress zstd, so such a layer is transferred as the
    /// engine stored it.
    pub(super) is_zstd: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) config: Blob,
    pub(super) layers: Vec<Blob>,
}

/// The JSON form of a manifest. Do not reorder the fields, because that would change the digests of pinned images.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document<'a> {
    schema_version: u8,
    media_type: &'a str,
    config: Descriptor<'a>,
    layers: Vec<Descriptor<'a>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor<'a> {
    media_type: &'a str,
    digest: Digest,
    size: u64,
}

impl Manifest {
    /// Decodes a manifest, accepting only what [`Self::encode`] produces. Other fields, such as a layer's `urls`, would
    /// let the host that pinned the image make this host's engine contact any address.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let document: Document<'_> = serde_json::from_slice(bytes).ok()?;
        let blob = |part: &Descriptor<'_>| Blob {
            digest: part.digest,
            size: part.size,
            is_zstd: part.media_type == ZSTD_LAYER,
        };
        let manifest = Self { config: blob(&document.config), layers: document.layers.iter().map(blob).collect() };
        (manifest.encode() == bytes).then_some(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let types = self.media_types();
        let describe = |blob: &Blob, media_type| Descriptor { media_type, digest: blob.digest, size: blob.size };
        let layer = |blob: &Blob| describe(blob, if blob.is_zstd { ZSTD_LAYER } else { types.layer });
        let document = Document {
            schema_version: 2,
            media_type: types.manifest,
            config: describe(&self.config, types.config),
            layers: self.layers.iter().map(layer).collect(),
        };
        serde_json::to_vec(&document).expect("strings and numbers are always valid JSON")
    }

    pub(super) fn digest(&self) -> Digest {
        Digest::from_content(&self.encode())
    }

    pub(super) fn media_type(&self) -> &'static str {
        self.media_types().manifest
    }

    /// Returns the total size of the configuration and all layers.
    pub(super) fn size(&self) -> u64 {
        self.layers.iter().fold(self.config.size, |sum, layer| sum.saturating_add(layer.size))
    }

    pub(super) fn blob(&self, digest: Digest) -> Option<Blob> {
        self.layers.iter().chain([&self.config]).find(|blob| blob.digest == digest).copied()
    }

    pub(super) fn has_zstd(&self) -> bool {
        self.layers.iter().any(|layer| layer.is_zstd)
    }

    fn media_types(&self) -> MediaTypes {
        if self.has_zstd() { OCI } else { DOCKER }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn blob(content: &[u8]) -> Blob {
        Blob { digest: Digest::from_content(content), size: content.len() as u64, is_zstd: false }
    }

    /// Clusters store the digest of these bytes, so no release may change them.
    #[test]
    fn manifest_encoding_is_stable() {
        let config = blob(b"{}");
        let layer = blob(b"layer");
        let manifest = Manifest { config, layers: vec![layer] };
        let expected = format!(
            "{{\"schemaVersion\":2,\"mediaType\":\"application/vnd.docker.distribution.manifest.v2+json\",\
             \"config\":{{\"mediaType\":\"application/vnd.docker.container.image.v1+json\",\
             \"digest\":\"{}\",\"size\":2}},\
             \"layers\":[{{\"mediaType\":\"application/vnd.docker.image.rootfs.diff.tar\",\
             \"digest\":\"{}\",\"size\":5}}]}}",
            config.digest, layer.digest
        );
        assert_eq!(String::from_utf8(manifest.encode()).unwrap(), expected);
        assert_eq!(Manifest::decode(expected.as_bytes()), Some(manifest));
    }

    #[test]
    fn zstd_layer_produces_an_oci_manifest() {
        let manifest = Manifest { config: blob(b"{}"), layers: vec![blob(b"a"), Blob { is_zstd: true, ..blob(b"b") }] };
        assert!(!String::from_utf8(manifest.encode()).unwrap().contains("docker"));
        assert_eq!(Manifest::decode(&manifest.encode()), Some(manifest));
    }

    #[test]
    fn rejects_manifest_with_layer_urls() {
        let text = String::from_utf8(Manifest { config: blob(b"{}"), layers: vec![blob(b"layer")] }.encode()).unwrap();
        let foreign = text.replace("\"size\":5", "\"size\":5,\"urls\":[\"http://layers.invalid/\"]");
        assert_eq!(Manifest::decode(foreign.as_bytes()), None);
    }
}
