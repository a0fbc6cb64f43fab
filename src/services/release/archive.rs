//! Reads and writes release archives. An archive is a gzipped tar file that contains a binary and its description.
//!
//! Names in the archive are never used as paths on this host. The binary is copied to a file that the caller opened,
//! and nothing else is extracted.

use std::{
    cell::Cell,
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek as _, Write},
    path::{Component, Path},
};

use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use postroad_cluster::{
    archive::{Description, Digest, damaged},
    limits::PROGRAM_BYTES_MAX,
    refusal::Refusal,
};
use postroad_core::level::Level;
use postroad_trust::Sha256;

/// The paths of the members, relative to the archive's top-level directory.
const PROGRAM: &str = "bin/postroad";
const DESCRIPTION: &str = "share/postroad/release.json";

/// A description is about 200 bytes, but later releases may extend it.
const DESCRIPTION_BYTES_MAX: u64 = 64 << 10;

/// The limit on the total decompressed size, including manual pages.
const CONTENT_BYTES_MAX: u64 = 2 * PROGRAM_BYTES_MAX;

/// The limit on the headers that precede a member, which are read into memory. A path is at most 4 KiB.
const HEADER_BYTES_MAX: u64 = 64 << 10;

const BUFFER_BYTES: usize = 128 << 10;

/// An error from unpacking a binary.
#[derive(Debug)]
pub(super) enum UnpackError {
    Damaged(Refusal),
    Write(io::Error),
}

impl From<io::Error> for UnpackError {
    fn from(error: io::Error) -> Self {
        Self::Damaged(damaged(&format!("it is truncated, or is not a .tar.gz file ({error})")))
    }
}

/// Reads `input` to the end, and returns its hash and size.
///
/// # Errors
/// Fails if reading fails.
pub fn digest(input: impl Read) -> io::Result<(Digest, u64)> {
    let mut hashing = Hashing::new(input);
    io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, &mut hashing), &mut io::sink())?;
    Ok(hashing.finish())
}

/// Describes the currently running binary.
///
/// # Errors
/// Fails if the binary cannot be read.
pub fn describe_own_program(version: &str) -> io::Result<Description> {
    let (program_sha256, program_bytes) = digest(File::open("/proc/self/exe")?)?;
    let version = version.to_owned();
    let architecture = std::env::consts::ARCH.to_owned();
    Ok(Description { version, level: Level::NEWEST, architecture, program_bytes, program_sha256 })
}

/// Builds an archive that contains only a binary and its description. The output is reproducible, so an interrupted
/// upload can resume.
///
/// # Errors
/// Fails if encoding fails.
#[doc(hidden)]
pub fn pack(description: &Description, program: &[u8]) -> io::Result<Vec<u8>> {
    let text = serde_json::to_vec(description)?;
    let mut members = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, mode, content) in [(PROGRAM, 0o755, program), (DESCRIPTION, 0o644, text.as_slice())] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mode(mode);
        members.append_data(&mut header, name, content)?;
    }
    members.into_inner()?.finish()
}

/// Reads an entire archive, checks that the binary matches the description, and returns the description.
///
/// # Errors
/// Fails with `RELEASE_DAMAGED` if the archive is invalid.
pub fn inspect(file: &File) -> Result<Description, Refusal> {
    unpack(file, PROGRAM_BYTES_MAX, &mut io::sink()).map_err(|error| match error {
        UnpackError::Damaged(refusal) => refusal,
        UnpackError::Write(error) => damaged(&error.to_string()),
    })
}

/// Like [`inspect`], but also writes the binary to `output`.
pub(super) fn unpack(mut file: &File, bytes_max: u64, output: &mut dyn Write) -> Result<Description, UnpackError> {
    let refuse = |defect: &str| UnpackError::Damaged(damaged(defect));
    file.rewind()?;
    let content = Gunzip(Some(GzDecoder::new(BufReader::with_capacity(BUFFER_BYTES, file)))).take(CONTENT_BYTES_MAX);
    let allowed = Cell::new(HEADER_BYTES_MAX);
    let mut members = tar::Archive::new(BudgetedReader { input: content, allowed: &allowed });
    let mut program = None;
    let mut text = None;
    for member in members.entries()? {
        let member = member?;
        // A member can declare its size in two places. Use the smaller value for the read budget, because a crafted
        // archive could otherwise use the difference for an oversized header.
        allowed.set(member.size().min(member.header().entry_size()?).saturating_add(HEADER_BYTES_MAX));
        let path = member.path()?.into_owned();
        let Some(name) = [PROGRAM, DESCRIPTION].into_iter().find(|name| is_member(&path, name)) else { continue };
        let is_second = if name == PROGRAM { program.is_some() } else { text.is_some() };
        if is_second || !member.header().entry_type().is_file() {
            return Err(refuse(&format!("{name} is not a regular file, or appears twice")));
        }
        if name == DESCRIPTION {
            member.take(DESCRIPTION_BYTES_MAX).read_to_end(text.insert(Vec::new()))?;
        } else if member.size() > bytes_max {
            return Err(refuse(&format!("the binary is larger than {bytes_max} bytes")));
        } else {
            program = Some(copy(member, output)?);
        }
    }
    // Read to the end, because the gzip checksum comes after the tar data.
    io::copy(&mut members.into_inner().input, &mut io::sink())?;
    let program = program.ok_or_else(|| refuse(&format!("{PROGRAM} is missing")))?;
    let text = text.ok_or_else(|| refuse(&format!("{DESCRIPTION} is missing")))?;
    let description: Description =
        serde_json::from_slice(&text).map_err(|_| refuse(&format!("{DESCRIPTION} is malformed")))?;
    if let Some(defect) = description.defect() {
        return Err(refuse(&defect));
    }
    if program != (description.program_sha256, description.program_bytes) {
        return Err(refuse(&format!("{PROGRAM} does not match {DESCRIPTION}")));
    }
    Ok(description)
}

/// Returns whether `path` is `name`, either at the archive's root or inside one top-level directory.
fn is_member(path: &Path, name: &str) -> bool {
    let depth = path.components().filter(|part| *part != Component::CurDir).count();
    path.ends_with(name) && depth <= Path::new(name).components().count() + 1
}

/// Copies and hashes `input`. Unlike `io::copy`, it distinguishes a corrupt archive from a full disk.
fn copy(input: impl Read, output: &mut dyn Write) -> Result<(Digest, u64), UnpackError> {
    let mut hashing = Hashing::new(input);
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match hashing.read(&mut buffer)? {
            0 => return Ok(hashing.finish()),
            count => output.write_all(&buffer[..count]).map_err(UnpackError::Write)?,
        }
    }
}

/// Decompresses concatenated gzip streams. It stops at the end of the input, or at the zeros that tar may add as
/// padding.
struct Gunzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Read for Gunzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(stream) = &mut self.0 {
            let count = stream.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let has_more = stream.get_mut().fill_buf()?.first().is_some_and(|byte| *byte != 0);
            self.0 = self.0.take().filter(|_| has_more).map(|ended| GzDecoder::new(ended.into_inner()));
        }
        Ok(0)
    }
}

/// A reader that fails once it has used up the byte budget in `allowed`.
struct BudgetedReader<'a, R> {
    input: R,
    allowed: &'a Cell<u64>,
}

impl<R: Read> Read for BudgetedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowed.get() == 0 {
            return Err(io::Error::other("a header is too long"));
        }
        let count = self.input.by_ref().take(self.allowed.get()).read(buffer)?;
        self.allowed.set(self.allowed.get() - count as u64);
        Ok(count)
    }
}

struct Hashing<R> {
    input: R,
    hash: Sha256,
    bytes: u64,
}

impl<R> Hashing<R> {
    fn new(input: R) -> Self {
        Self { input, hash: Sha256::new(), bytes: 0 }
    }

    fn finish(self) -> (Digest, u64) {
        (Digest(self.hash.finish()), self.bytes)
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}
