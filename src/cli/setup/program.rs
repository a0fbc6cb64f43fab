//! Reads the binary that is installed on the hosts, and determines its system requirements.

use std::{
    env::consts::ARCH,
    fs,
    io::{self, Write as _},
    iter,
    ops::Range,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use data_encoding::HEXLOWER;
use postroad_cluster::archive::ReleaseVersion;
use postroad_core::collect::StableSort as _;
use postroad_host::{input, output::errors::Failure};

use crate::version::{version, version_in};

/// A release build has a few dozen megabytes, and a debug build a few hundred.
pub(super) const BYTES_MAX: u64 = 2 << 30;

/// What a plan knows about a binary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Program {
    /// The name shown in the plan.
    pub(super) title: String,
    pub(super) is_debian_package: bool,
    /// The SHA-256 of the binary itself, even if it is inside a package.
    pub(super) digest: String,
    /// The architecture as `uname -m` prints it, or `None` for an uncommon architecture.
    pub(super) machine: Option<&'static str>,
    pub(super) loader: Option<String>,
    pub(super) glibc: Option<(u32, u32)>,
    /// The release that the binary reports.
    pub(super) version: Option<String>,
    /// The tarball that the binary came from.
    pub(super) tarball: Option<PathBuf>,
    /// The range that it occupies in the bytes of all binaries.
    pub(super) sent: Range<usize>,
    /// Other builds of the same release, in order of preference, for hosts that this binary does not suit.
    pub(super) others: Vec<Self>,
}

pub(super) fn unusable(what: impl std::fmt::Display, why: impl std::fmt::Display) -> Failure {
    Failure::failed("RELEASE_UNREADABLE", format!("could not use {what}: {why}")).hint(
        "--package accepts Postroad's Debian package, its tarball, a directory that contains those, or the binary \
         itself",
    )
}

impl Program {
    /// Reads each `--package`. Adds the running binary if the packages have its release and none has its architecture.
    pub(super) fn read_all(packages: &[PathBuf]) -> Result<(Self, Vec<u8>), Failure> {
        let mut all = Vec::new();
        for package in packages {
            for file in package_files(package)? {
                all.push(Self::read(Some(&file))?);
            }
        }
        // Prefer the tarball. Its binary runs on any Linux, so it suits all hosts of an architecture.
        all.stable_sort_by_key(|(program, _)| program.is_debian_package);
        if all.iter().all(|(program, _)| program.machine != Some(ARCH) && program.is_release(version())) {
            all.push(Self::read(None)?);
        }
        let (mut first, mut bytes) = all.remove(0);
        for (mut other, sent) in all {
            if other.version != first.version {
                let message = format!("{} and {} contain different releases", first.title, other.title);
                return Err(Failure::usage(message).hint("Use packages of the same release"));
            }
            other.sent = bytes.len()..bytes.len() + sent.len();
            bytes.extend(sent);
            first.others.push(other);
        }
        Ok((first, bytes))
    }

    /// Reads `--package`, or the running binary by default. Also returns the bytes to send to a host.
    pub(super) fn read(package: Option<&Path>) -> Result<(Self, Vec<u8>), Failure> {
        let path = package.unwrap_or(Path::new("/proc/self/exe"));
        let unusable = |why: String| unusable(path.display(), why);
        let file = if package.is_some() { input::read_bytes(path, BYTES_MAX) } else { fs::read(path) };
        let file = file.map_err(|error| unusable(error.to_string()))?;
        let is_debian_package = file.starts_with(b"!<arch>\n");
        let unpacked = match &file[..] {
            _ if is_debian_package => Some(unpack_package(&file)),
            [0x1f, 0x8b, ..] => Some(unpack(&file)),
            _ => None,
        };
        let unpacked = unpacked.transpose().map_err(|error| unusable(error.to_string()))?;
        let program = unpacked.as_ref().unwrap_or(&file);
        let needs = parse_requirements(program)
            .ok_or_else(|| unusable("it does not contain a 64-bit Linux binary".to_owned()))?;
        let title = package.map_or_else(|| format!("postroad {}", version()), |package| package.display().to_string());
        let announced = if package.is_some() { version_in(program) } else { Some(version()) };
        let version = announced.filter(|text| ReleaseVersion::parse(text).is_some()).map(str::to_owned);
        let digest = HEXLOWER.encode(&postroad_trust::sha256(&[program]));
        let (tarball, bytes) = match unpacked {
            Some(unpacked) if !is_debian_package => (Some(path.to_owned()), unpacked),
            _ => (None, file),
        };
        let sent = 0..bytes.len();
        Ok((Self { title, is_debian_package, digest, version, tarball, sent, ..needs }, bytes))
    }

    /// Iterates over this binary and its alternatives.
    pub(super) fn all(&self) -> impl Iterator<Item = &Self> {
        iter::once(self).chain(&self.others)
    }

    /// Returns the first binary for this architecture, falling back to `self`.
    pub(super) fn for_machine(&self, machine: &str) -> &Self {
        self.all().find(|program| program.machine == Some(machine)).unwrap_or(self)
    }

    pub(super) fn is_release(&self, release: &str) -> bool {
        self.version.as_deref() == Some(release)
    }

    pub(super) const fn path(&self) -> &'static str {
        if self.is_debian_package { "/usr/bin/postroad" } else { "/usr/local/bin/postroad" }
    }
}

/// Returns the file itself, or the packages and tarballs in a directory.
fn package_files(package: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !package.is_dir() {
        return Ok(vec![package.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(package).map_err(|error| unusable(package.display(), error))? {
        let entry = entry.map_err(|error| unusable(package.display(), error))?;
        let path = entry.path();
        let is_packed = path.extension().is_some_and(|ending| ending == "deb" || ending == "gz");
        if is_packed && entry.file_name().to_string_lossy().starts_with("postroad") {
            files.push(path);
        }
    }
    if files.is_empty() {
        return Err(unusable(package.display(), "it contains no postroad*.deb or postroad*.tar.gz"));
    }
    files.sort_unstable();
    Ok(files)
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UnpackError {
    #[error("could not run tar: {0}")]
    Spawn(io::Error),
    #[error(transparent)]
    Wait(io::Error),
    #[error("{}", .stderr.lines().next().unwrap_or("tar failed"))]
    Tar { stderr: String },
}

/// Extracts the binary from a Debian package.
pub(super) fn unpack_package(package: &[u8]) -> Result<Vec<u8>, UnpackError> {
    unpack(data_of_package(package).unwrap_or_default())
}

/// Returns the member of a Debian package that contains its files. See deb(5).
fn data_of_package(package: &[u8]) -> Option<&[u8]> {
    let mut rest = package.get(8..)?;
    loop {
        let (header, after) = rest.split_at_checked(60)?;
        let size: usize = str::from_utf8(&header[48..58]).ok()?.trim().parse().ok()?;
        if header.starts_with(b"data.tar") {
            return after.get(..size);
        }
        rest = after.get(size.next_multiple_of(2)..)?;
    }
}

/// Extracts the binary from an archive, using the system's `tar`, which supports all compression formats of packages.
fn unpack(archive: &[u8]) -> Result<Vec<u8>, UnpackError> {
    let compression = match archive {
        [0x1f, 0x8b, ..] => Some("--gzip"),
        [0xfd, b'7', ..] => Some("--xz"),
        [0x28, 0xb5, ..] => Some("--zstd"),
        _ => None,
    };
    let mut tar = Command::new("tar");
    tar.args(compression).args(["--extract", "--to-stdout", "--file", "-", "--wildcards", "*bin/postroad"]);
    let tar = tar.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut tar = tar.map_err(UnpackError::Spawn)?;
    let input = tar.stdin.take();
    let output = thread::scope(|scope| {
        scope.spawn(|| input.map(|mut input| input.write_all(archive)));
        tar.wait_with_output().map_err(UnpackError::Wait)
    })?;
    if !output.status.success() {
        return Err(UnpackError::Tar { stderr: String::from_utf8_lossy(&output.stderr).into_owned() });
    }
    Ok(output.stdout)
}

/// Parses the headers of a 64-bit little-endian executable. See elf(5).
fn parse_requirements(elf: &[u8]) -> Option<Program> {
    const PT_INTERP: usize = 3;
    const SHT_GNU_VERNEED: usize = 0x6fff_fffe;
    let number = |bytes: &[u8], at: usize, size: usize| {
        Some(bytes.get(at..at + size)?.iter().rev().fold(0, |sum: usize, byte| (sum << 8) | usize::from(*byte)))
    };
    let part = |start: usize, size: usize| elf.get(start..start.checked_add(size)?);
    if !elf.starts_with(b"\x7fELF\x02\x01") {
        return None;
    }
    let machine = match number(elf, 18, 2)? {
        21 => Some("ppc64le"),
        62 => Some("x86_64"),
        183 => Some("aarch64"),
        243 => Some("riscv64"),
        _ => None,
    };
    let mut needs = Program { machine, ..Program::default() };
    let mut segments = part(number(elf, 32, 8)?, number(elf, 56, 2)? * 56)?.chunks(56);
    if let Some(segment) = segments.find(|segment| number(segment, 0, 4) == Some(PT_INTERP)) {
        let name = part(number(segment, 8, 8)?, number(segment, 32, 8)?)?;
        needs.loader = Some(str::from_utf8(name).ok()?.trim_end_matches('\0').to_owned());
    }
    let sections: Vec<&[u8]> = part(number(elf, 40, 8)?, number(elf, 60, 2)? * 64)?.chunks(64).collect();
    if let Some(versions) = sections.iter().find(|section| number(section, 4, 4) == Some(SHT_GNU_VERNEED)) {
        let names = sections.get(number(versions, 40, 4)?)?;
        let glibc = |name: &[u8]| {
            let mut numbers = str::from_utf8(name).ok()?.strip_prefix("GLIBC_")?.split('.').map(str::parse);
            Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
        };
        needs.glibc =
            part(number(names, 24, 8)?, number(names, 32, 8)?)?.split(|byte| *byte == 0).filter_map(glibc).max();
    }
    Some(needs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_same_binary_from_file_tarball_or_package_and_rejects_truncated_input() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let shell = fs::read("/bin/sh").unwrap();
        fs::create_dir_all(path("usr/bin")).unwrap();
        fs::write(path("usr/bin/postroad"), &shell).unwrap();
        assert!(
            Command::new("tar").args(["-czf", "tarball", "./usr"]).current_dir(path("")).status().unwrap().success()
        );
        let tarball = fs::read(path("tarball")).unwrap();
        let header = |name: &str, size: usize| format!("{name:48}{size:<10}`\n");
        let beginning = format!("!<arch>\n{}odd\n{}", header("control.tar", 3), header("data.tar.gz", tarball.len()));
        let package = [beginning.as_bytes(), &tarball].concat();
        fs::write(path("package"), &package).unwrap();
        for (name, sent) in [("usr/bin/postroad", &shell), ("tarball", &shell), ("package", &package)] {
            let (program, bytes) = Program::read(Some(&path(name))).unwrap();
            assert!(bytes == *sent && program.machine == Some(std::env::consts::ARCH), "{name}");
            assert_eq!(program.digest, HEXLOWER.encode(&postroad_trust::sha256(&[&shell])));
            assert!(Path::new(&program.loader.unwrap()).exists() && program.glibc > Some((2, 2)));
            let complete = fs::read(path(name)).unwrap();
            for length in [0, 7, 70, complete.len() / 2] {
                fs::write(path("part"), &complete[..length]).unwrap();
                assert_eq!(Program::read(Some(&path("part"))).unwrap_err().code, "RELEASE_UNREADABLE");
            }
        }

        assert_eq!(Program::read_all(&[path("")]).unwrap_err().code, "RELEASE_UNREADABLE");
        fs::write(path("postroad-1.deb"), &package).unwrap();
        fs::write(path("postroad-2.tar.gz"), &tarball).unwrap();
        fs::write(path("postroad-2.tar.gz.minisig"), "").unwrap();
        let (programs, bytes) = Program::read_all(&[path("")]).unwrap();
        let sent: Vec<&[u8]> = programs.all().map(|program| &bytes[program.sent.clone()]).collect();
        let is_in_order = sent == [shell.as_slice(), package.as_slice()];
        assert!(is_in_order, "{programs:?}");
    }
}
