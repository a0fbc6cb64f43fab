//! Signed release archives: their IDs, their metadata, and version ordering.

use core::{cmp::Ordering, fmt, str::FromStr};

use postroad_core::level::Level;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{
    limits::{ARCHIVE_BYTES_MAX, PROGRAM_BYTES_MAX, RELEASE_CHARS_MAX, SIGNATURE_BYTES_MAX},
    printable::some,
    refusal::{Refusal, code},
};

/// A SHA-256 hash, formatted in hexadecimal like the output of `sha256sum`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Digest {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str = "a SHA-256 hash must have 64 hexadecimal digits";
        let digits: Vec<u32> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>().ok_or(WRONG)?;
        let digits: [u32; 64] = digits.try_into().map_err(|_| WRONG)?;
        Ok(Self(core::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8)))
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
        } else {
            Deserialize::deserialize(deserializer).map(Self)
        }
    }
}

/// The metadata of the binary in an archive. It is a JSON file inside the archive, so the signature covers it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The version that the binary reports: `0.4.0`, or `0.4.0+1a2b3c4` with its commit.
    pub version: String,
    /// The highest format level that the binary can read.
    pub level: Level,
    /// The CPU architecture, as Rust names it: `x86_64`, `aarch64`.
    pub architecture: String,
    pub program_bytes: u64,
    pub program_sha256: Digest,
}

impl Description {
    /// Returns a clause that describes what is invalid, if anything.
    #[must_use]
    pub fn defect(&self) -> Option<String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        if ReleaseVersion::parse(&self.version).is_none() {
            Some("its version is not of the form 1.2.3".to_owned())
        } else if self.level < Level::FIRST {
            Some("its format level is 0".to_owned())
        } else if !(1..=RELEASE_CHARS_MAX).contains(&self.architecture.len())
            || !self.architecture.bytes().all(is_allowed)
        {
            Some("its architecture is not a name such as x86_64".to_owned())
        } else {
            (self.program_bytes > PROGRAM_BYTES_MAX)
                .then(|| format!("its binary is larger than {} MiB", PROGRAM_BYTES_MAX >> 20))
        }
    }
}

/// Everything that a node needs to fetch and verify the archive for one architecture. A node trusts none of it until it
/// has verified the file against its own keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// The file's hash, which nodes use to request it.
    pub id: Digest,
    pub bytes: u64,
    /// The text of the `.minisig` file.
    pub signature: String,
    /// The ID of the signing key, in 16 hexadecimal digits as minisign shows it.
    pub key: String,
    pub description: Description,
}

impl Archive {
    /// Validates the fields before they enter the log.
    ///
    /// # Errors
    /// Returns `RELEASE_DAMAGED` if the size, the signature's length, the key ID or the description is invalid.
    pub fn check(&self) -> Result<(), Refusal> {
        let defect = if !(1..=ARCHIVE_BYTES_MAX).contains(&self.bytes) {
            Some(format!("it is empty or larger than {} MiB", ARCHIVE_BYTES_MAX >> 20))
        } else if self.signature.len() > SIGNATURE_BYTES_MAX {
            Some(format!("its signature is longer than {SIGNATURE_BYTES_MAX} bytes"))
        } else if self.key.len() != 16 || !self.key.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            Some("its key ID is not 16 hexadecimal digits".to_owned())
        } else {
            self.description.defect()
        };
        defect.map_or(Ok(()), |defect| Err(damaged(&defect)))
    }
}

/// The error for a file that is not an intact release archive. `defect` is a clause that describes the problem.
#[must_use]
pub fn damaged(defect: &str) -> Refusal {
    let hint = "Copy the archive again, or rebuild it with .ci/package";
    Refusal::new(code::RELEASE_DAMAGED, format!("the archive is unusable: {defect}"), hint)
}

/// The error for an archive signed by `key`, on a node that trusts only the key IDs in `trusted`.
#[must_use]
pub fn unknown_key(key: &str, trusted: impl IntoIterator<Item = String>) -> Refusal {
    let trusted = Some(some(trusted)).filter(|ids| !ids.is_empty());
    let has = trusted.map_or_else(|| "is not set".to_owned(), |ids| format!("contains only {ids}"));
    let message = format!("the archive is signed by key {key}, but the node's update.keys {has}");
    let hint =
        "If you trust that key, add it to update.keys in the node's configuration and reload: postroad node reload";
    Refusal::new(code::RELEASE_KEY_UNKNOWN, message, hint)
}

/// A control node's response to a request for part of an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchivePart {
    /// The control node has the whole archive, which has `total` bytes.
    Found { total: u64, bytes: Vec<u8> },
    /// The control node has only `received` bytes. It sends none of them, because it has not checked their hash.
    Missing { received: u64 },
}

/// A version, ordered according to Semantic Versioning. The commit after a `+` is ignored because commits have no
/// order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseVersion {
    pub major: u64,
    pub minor: u64,
    pub patch: u64,
    pre_release: Vec<Identifier>,
}

/// A pre-release identifier, such as either part of `rc.1`. Numbers sort before words.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Word(String),
}

impl ReleaseVersion {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-+".contains(&byte);
        if text.len() > RELEASE_CHARS_MAX || !text.bytes().all(is_allowed) {
            return None;
        }
        let text = text.split('+').next()?;
        let (numbers, pre_release) = text.split_once('-').map_or((text, None), |(numbers, rest)| (numbers, Some(rest)));
        let numbers: Vec<u64> = numbers.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [major, minor, patch] = numbers[..] else { return None };
        let identifier = |part: &str| part.parse().map_or_else(|_| Identifier::Word(part.into()), Identifier::Number);
        let pre_release = pre_release.into_iter().flat_map(|rest| rest.split('.')).map(identifier).collect();
        Some(Self { major, minor, patch, pre_release })
    }
}

impl Ord for ReleaseVersion {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |version: &Self| (version.major, version.minor, version.patch, version.pre_release.is_empty());
        rank(self).cmp(&rank(other)).then_with(|| self.pre_release.cmp(&other.pre_release))
    }
}

impl PartialOrd for ReleaseVersion {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_their_numbers_and_not_by_their_commits() {
        let parse = |text| ReleaseVersion::parse(text).unwrap();
        let rising = ["0.9.9", "0.10.0-rc", "0.10.0-rc.2", "0.10.0-rc.10", "0.10.0-rc.a", "0.10.0", "0.10.1", "1.0.0"];
        assert!(rising.map(parse).is_sorted_by(|lower, higher| lower < higher));
        assert_eq!(parse("0.4.0+fff-1"), parse("0.4.0+aaa"));
        for wrong in ["", "0.4", "0.4.0.1", "v0.4.0", "0.+4.0", "0.4.0+\u{1b}", "0.4.0 "] {
            assert_eq!(ReleaseVersion::parse(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn a_digest_is_hexadecimal_in_json() {
        let digest = Digest(core::array::from_fn(|at| (8 * at) as u8));
        let json = serde_json::to_string(&digest).unwrap();
        assert!(json.starts_with("\"00081018"), "{json}");
        assert_eq!(serde_json::from_str::<Digest>(&json).unwrap(), digest);
        for wrong in ["", "00", &"g".repeat(64), &"0".repeat(65), &"é".repeat(32)] {
            assert!(wrong.parse::<Digest>().is_err(), "{wrong}");
        }
    }
}
