//! Parses the output of `docker save` in a single pass. Engines name and compress the files differently, so each file
//! is identified by the digest of its uncompressed content.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, Read, Write as _},
    os::unix::fs::FileExt as _,
};

use flate2::read::MultiGzDecoder;
use postroad_trust::Sha256;
use serde_json::Value;

use super::manifest::{Blob, Digest, Manifest};

/// The chunk size for reading, hashing, writing and sending.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// The disk space that an image must leave free, because the file system may also hold the node's state.
pub(super) const FREE_BYTES_MIN: u64 = 256 << 20;

/// The limit on the JSON files of one archive that are kept in memory. An image configuration is a few tens of KiB.
const JSON_BYTES_MAX: usize = 16 << 20;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";

/// The annotation that the containerd image store puts on images pulled from Docker Hub.
const FROM_DOCKER_HUB: &str = "containerd.io/distribution.source.docker.io";

#[derive(Debug)]
pub(super) struct Archive {
    pub(super) manifest: Manifest,
    pub(super) is_from_docker_hub: bool,
    /// The offset of each file in the spool, which is the temporary file that stores their contents.
    files: BTreeMap<Digest, (Blob, u64)>,
    spool: Option<File>,
    /// The blobs that have a file of their own instead of a place in the spool.
    blob_files: BTreeMap<Digest, File>,
}

impl Archive {
    /// Wraps an image whose blobs are stored in separate files.
    pub(super) const fn from_blob_files(manifest: Manifest, blob_files: BTreeMap<Digest, File>) -> Self {
        Self { manifest, is_from_docker_hub: false, files: BTreeMap::new(), spool: None, blob_files }
    }

    /// Reads an archive, or returns `None` if part of the image is missing. The files' contents are written to `spool`.
    /// Without it, only their digests and sizes are kept.
    pub(super) fn read(tar: impl Read, spool: Option<File>) -> io::Result<Option<Self>> {
        Self::read_into(tar, Contents { spool, ..Contents::default() })
    }

    /// Reads only the manifest, and trusts the layer digests that the engine reports. Hashing the layers during the
    /// engine's export would starve the workloads on a small host of CPU. The receiver of a layer still verifies it.
    pub(super) fn survey(tar: impl Read) -> io::Result<Option<Self>> {
        Self::read_into(tar, Contents { trusts_engine: true, ..Contents::default() })
    }

    fn read_into(tar: impl Read, mut contents: Contents) -> io::Result<Option<Self>> {
        for entry in tar::Archive::new(tar).entries()? {
            let entry = entry?;
            if entry.header().entry_type().is_file() {
                let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
                contents.add(path, entry)?;
            }
        }
        Ok(contents.finish())
    }

    /// Reads one chunk of a file, starting at `position`.
    pub(super) fn chunk(&self, digest: Digest, position: u64) -> io::Result<Vec<u8>> {
        let found = match self.blob_files.get(&digest) {
            Some(file) => self.manifest.blob(digest).map(|blob| ((blob, 0), file)),
            None => self.files.get(&digest).copied().zip(self.spool.as_ref()),
        };
        let ((blob, start), file) = found.ok_or(io::ErrorKind::NotFound)?;
        let mut chunk = vec![0; blob.size.saturating_sub(position).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(&mut chunk, start + position)?;
        Ok(chunk)
    }
}

/// The files that have been read so far. Every file is recorded, because the index that says what each one is may come
/// last in the archive.
#[derive(Default)]
struct Contents {
    files: BTreeMap<Digest, (Blob, u64)>,
    paths: BTreeMap<String, Blob>,
    json: BTreeMap<String, Vec<u8>>,
    json_bytes: usize,
    spool: Option<File>,
    spooled: u64,
    trusts_engine: bool,
    /// The sizes of the files that were not hashed, by path.
    unhashed: BTreeMap<String, u64>,
}

impl Contents {
    fn add(&mut self, path: String, mut entry: impl Read) -> io::Result<()> {
        let mut magic = Vec::new();
        entry.by_ref().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let stored = magic.as_slice().chain(entry);
        let mut content: Box<dyn Read + '_> =
            if magic.starts_with(GZIP_MAGIC) { Box::new(MultiGzDecoder::new(stored)) } else { Box::new(stored) };
        let mut json = matches!(magic.trim_ascii_start().first(), None | Some(b'{' | b'[')).then(Vec::new);
        if self.trusts_engine && json.is_none() && magic != ZSTD_MAGIC {
            let size = io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, content), &mut io::sink())?;
            self.unhashed.insert(path, size);
            return Ok(());
        }
        let start = self.spooled;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = content.read(&mut buffer)?;
            let chunk = &buffer[..length];
            if chunk.is_empty() {
                break;
            }
            hash.update(chunk);
            self.write(chunk)?;
            json = json.filter(|json| self.json_bytes + json.len() + length <= JSON_BYTES_MAX);
            if let Some(json) = &mut json {
                json.extend_from_slice(chunk);
            }
        }
        let blob = Blob { digest: Digest(hash.finish()), size: self.spooled - start, is_zstd: magic == ZSTD_MAGIC };
        self.files.insert(blob.digest, (blob, start));
        if let Some(json) = json {
            self.json_bytes += json.len();
            self.json.insert(path.clone(), json);
        }
        self.paths.insert(path, blob);
        Ok(())
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.spooled += chunk.len() as u64;
        let Some(spool) = &mut self.spool else { return Ok(()) };
        let disk = rustix::fs::fstatvfs(&*spool)?;
        // Some file systems report a size of zero.
        if disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
            let spare = FREE_BYTES_MIN >> 20;
            let reason = format!("the node's data directory needs enough free space for the image plus {spare} MiB");
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        spool.write_all(chunk)
    }

    fn parsed(&self, path: &str) -> Option<Value> {
        serde_json::from_slice(self.json.get(path)?).ok()
    }

    fn finish(self) -> Option<Archive> {
        let images = self.parsed("manifest.json")?;
        let config_path = images[0]["Config"].as_str()?;
        let config = self.parsed(config_path)?;
        let digests = config["rootfs"]["diff_ids"].as_array().map_or(&[][..], Vec::as_slice);
        let path = |index: usize| images[0]["Layers"][index].as_str();
        let layer = |(index, named): (usize, &Value)| {
            let digest = Digest::parse(named.as_str()?)?;
            let packed = || self.paths.get(path(index)?).filter(|blob| blob.is_zstd);
            if let Some(blob) = self.files.get(&digest).map(|(blob, _)| blob).or_else(packed) {
                return Some(*blob);
            }
            // A layer that the image uses twice is stored only once, so look for its size under each of its paths.
            let mut indexes = (0..digests.len()).filter(|digest_index| digests[*digest_index] == *named);
            let size = *indexes.find_map(|digest_index| self.unhashed.get(path(digest_index)?))?;
            Some(Blob { digest, size, is_zstd: false })
        };
        let layers = digests.iter().enumerate().map(layer).collect::<Option<_>>()?;
        let index = self.parsed("index.json").unwrap_or_default();
        Some(Archive {
            manifest: Manifest { config: *self.paths.get(config_path)?, layers },
            is_from_docker_hub: index["manifests"][0]["annotations"][FROM_DOCKER_HUB].is_string(),
            files: self.files,
            spool: self.spool,
            blob_files: BTreeMap::new(),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use flate2::{Compression, write::GzEncoder};
    use serde_json::json;

    use super::{super::manifest::tests::blob, *};

    pub(in super::super) fn config(layers: &[&[u8]]) -> Vec<u8> {
        let digests: Vec<Digest> = layers.iter().map(|layer| Digest::from_content(layer)).collect();
        json!({ "rootfs": { "diff_ids": digests } }).to_string().into_bytes()
    }

    /// Builds an archive with this configuration, and with the layers stored exactly as given.
    pub(in super::super) fn saved(config: &[u8], stored: &[&[u8]]) -> Vec<u8> {
        let names: Vec<String> = (0..stored.len()).map(|index| format!("blobs/{index}")).collect();
        let list = json!([{ "Config": "config", "Layers": names }]).to_string();
        let layers = names.iter().map(String::as_str).zip(stored.iter().copied());
        let mut builder = tar::Builder::new(Vec::new());
        for (path, content) in layers.chain([("config", config), ("manifest.json", list.as_bytes())]) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, content).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn a_compressed_layer_has_the_digest_and_bytes_of_the_uncompressed_one() {
        let layer = vec![7; CHUNK_BYTES + 5];
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(&layer).unwrap();
        let config = config(&[&layer, &layer]);
        for stored in [layer.clone(), packed.finish().unwrap()] {
            let spool = Some(tempfile::tempfile().unwrap());
            let archive = Archive::read(&saved(&config, &[&stored])[..], spool).unwrap().unwrap();
            assert_eq!(archive.manifest, Manifest { config: blob(&config), layers: vec![blob(&layer); 2] });
            assert_eq!(archive.chunk(Digest::from_content(&layer), CHUNK_BYTES as u64).unwrap(), [7; 5]);
            assert_eq!(archive.chunk(Digest::from_content(&config), 0).unwrap(), config);
            assert_eq!(Archive::survey(&saved(&config, &[&stored])[..]).unwrap().unwrap().manifest, archive.manifest);
        }
    }

    #[test]
    fn zstd_layer_is_left_unchanged() {
        let packed = [ZSTD_MAGIC, b"frame"].concat();
        let archive = Archive::read(&saved(&config(&[b"layer"]), &[&packed])[..], None).unwrap().unwrap();
        assert_eq!(archive.manifest.layers, [Blob { is_zstd: true, ..blob(&packed) }]);
        let surveyed = Archive::survey(&saved(&config(&[b"layer"]), &[&packed])[..]).unwrap().unwrap();
        assert_eq!(surveyed.manifest, archive.manifest);
    }

    #[test]
    fn truncated_archive_or_missing_layer_yields_no_image() {
        assert!(Archive::read(&saved(&config(&[b"first", b"second"]), &[b"first"])[..], None).unwrap().is_none());
        assert!(Archive::survey(&saved(&config(&[b"first", b"second"]), &[b"first"])[..]).unwrap().is_none());
        let full = saved(&config(&[b"layer"]), &[b"layer"]);
        for length in [0, 100, 515, 1024, 2048] {
            assert!(!matches!(Archive::read(&full[..length], None), Ok(Some(_))), "{length}");
            assert!(!matches!(Archive::survey(&full[..length]), Ok(Some(_))), "{length}");
        }
    }
}
