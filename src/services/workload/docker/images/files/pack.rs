//! The format of a file image.
//!
//! The first layer lists the names of the files. The other layers are tar archives: one with the directories and
//! symlinks, and several with the files. A file's path and size class determine its layer, so an edit changes only one
//! layer, and a deploy transfers only that layer. Timestamps are omitted, so the same files give the same digest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufWriter, Cursor, Read, Write},
    sync::Arc,
};

use postroad_cluster::workload::container::PinnedImage;
use postroad_trust::{Sha256, sha256};
use serde_json::json;
use tar::{Builder, Header};

use crate::workload::docker::{
    images::{
        archive::{Archive, CHUNK_BYTES},
        local::{self, Exported},
        manifest::{Blob, Digest, Manifest},
    },
    mounts::{
        archive::{self, Entry},
        selection::Selection,
    },
};

/// The start of the first layer. Each name follows, preceded by a zero byte.
const NAMES_HEADER: &str = "names";

/// Files of at least this size get separate layers, so that editing a page does not transfer a video again.
const LARGE_FILE_BYTES: u64 = 128 << 10;

/// The number of layers for small files, and for large files.
const LAYERS_PER_CLASS: u8 = 16;

/// Computes the digest of the files' image without storing the image.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn pin(files: &Selection) -> io::Result<PinnedImage> {
    let (manifest, _) = write_blobs(files, || Ok(io::sink()))?;
    Ok(pinned(&manifest))
}

/// Writes the files' image to temporary files, from which it can be pushed.
///
/// # Errors
/// Fails if a file cannot be read, or if the temporary files cannot be written.
pub fn export(files: &Selection) -> io::Result<Exported> {
    let (manifest, blobs) = write_blobs(files, local::spool)?;
    let image = pinned(&manifest);
    Ok(Exported { image, is_from_registry: false, archive: Arc::new(Archive::from_blob_files(manifest, blobs)) })
}

fn pinned(manifest: &Manifest) -> PinnedImage {
    PinnedImage::of_files(manifest.digest().to_string(), manifest.size())
}

fn layer_number((relative, metadata): &Entry) -> u8 {
    if !metadata.is_file() {
        return 0;
    }
    let first = if metadata.len() < LARGE_FILE_BYTES { 1 } else { 1 + LAYERS_PER_CLASS };
    first + sha256(&[relative.as_os_str().as_encoded_bytes()])[0] % LAYERS_PER_CLASS
}

/// Writes each blob of the image to a new output.
fn write_blobs<W: Write>(
    files: &Selection,
    create: impl Fn() -> io::Result<W>,
) -> io::Result<(Manifest, BTreeMap<Digest, W>)> {
    let mut outputs = BTreeMap::new();
    let mut add_blob = |write: &dyn Fn(&mut dyn Write) -> io::Result<()>| -> io::Result<Blob> {
        let mut output = BufWriter::new(Measuring { output: create()?, hash: Sha256::new(), size: 0 });
        write(&mut output)?;
        let Measuring { output, hash, size } = output.into_inner().map_err(io::IntoInnerError::into_error)?;
        let digest = Digest(hash.finish());
        outputs.insert(digest, output);
        Ok(Blob { digest, size, is_zstd: false })
    };
    let mut layers = vec![add_blob(&|output| {
        output.write_all(NAMES_HEADER.as_bytes())?;
        files.names().iter().try_for_each(|name| write!(output, "\0{name}"))
    })?];
    let mut groups: BTreeMap<u8, Vec<Entry>> = BTreeMap::new();
    for entry in &files.entries {
        groups.entry(layer_number(entry)).or_default().push(entry.clone());
    }
    for entries in groups.values() {
        layers.push(add_blob(&|output| archive::pack(&files.root, entries, false, output).map(drop))?);
    }
    let digests: Vec<Digest> = layers.iter().map(|layer| layer.digest).collect();
    let config = add_blob(&|output| write!(output, "{}", json!({ "rootfs": { "diff_ids": digests } })))?;
    Ok((Manifest { config, layers }, outputs))
}

/// A writer that computes the digest and size of what it forwards.
struct Measuring<W> {
    output: W,
    hash: Sha256,
    size: u64,
}

impl<W: Write> Write for Measuring<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write_all(bytes)?;
        self.hash.update(bytes);
        self.size += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Reads several blobs of an image, one after the other.
struct BlobReader {
    archive: Arc<Archive>,
    /// The blob and position of each unread chunk.
    chunks: std::vec::IntoIter<(Digest, u64)>,
    current: Cursor<Vec<u8>>,
}

impl BlobReader {
    fn new(archive: Arc<Archive>, blobs: &[Blob]) -> Self {
        let mut chunks = Vec::new();
        for blob in blobs {
            chunks.extend((0..blob.size).step_by(CHUNK_BYTES).map(|position| (blob.digest, position)));
        }
        Self { archive, chunks: chunks.into_iter(), current: Cursor::default() }
    }
}

impl Read for BlobReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64
            && let Some((blob, position)) = self.chunks.next()
        {
            self.current = Cursor::new(self.archive.chunk(blob, position)?);
        }
        self.current.read(buffer)
    }
}

/// Returns a reader for the concatenated tar archives of an image.
pub(super) fn contents(archive: Arc<Archive>) -> impl Read + Send {
    let layers: Vec<Blob> = archive.manifest.layers.iter().skip(1).copied().collect();
    BlobReader::new(archive, &layers)
}

/// Returns one chunk of the list of names. The chunk is empty at the end of the list.
pub(super) fn names_at(archive: &Archive, offset: u64) -> io::Result<Vec<u8>> {
    let names = archive.manifest.layers.first().ok_or(io::ErrorKind::InvalidData)?;
    archive.chunk(names.digest, offset.min(names.size))
}

/// Parses a complete list of names into the relative paths of the image's files and symlinks.
pub fn parse_names(list: &[u8]) -> BTreeSet<String> {
    String::from_utf8_lossy(list).split('\0').skip(1).map(str::to_owned).collect()
}

/// Writes an image in the format of `docker save`.
pub(super) fn save(archive: &Arc<Archive>, file: File) -> io::Result<()> {
    let Manifest { config, layers } = &archive.manifest;
    let mut builder = Builder::new(BufWriter::new(file));
    let mut append = |name: &str, size: u64, content: &mut dyn Read| {
        let mut header = Header::new_gnu();
        header.set_mode(0o600);
        header.set_size(size);
        builder.append_data(&mut header, name, content)
    };
    for blob in layers.iter().chain([config]) {
        append(&blob.digest.hex(), blob.size, &mut BlobReader::new(Arc::clone(archive), &[*blob]))?;
    }
    let names: Vec<String> = layers.iter().map(|layer| layer.digest.hex()).collect();
    let index = json!([{ "Config": config.digest.hex(), "Layers": names }]).to_string();
    append("manifest.json", index.len() as u64, &mut index.as_bytes())?;
    builder.into_inner()?.flush()
}
