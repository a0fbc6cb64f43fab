//! Hashes that identify addresses and pages, so that an address's history has a fixed size.

use super::PAGES_MAX;

/// A hash of an address or of a page. It is computed for every request, and a collision is harmless, so it is FNV-1a.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest {
    hash: u32,
    /// The hash of the method and path without IDs. `/orders/17` and `/orders/18?page=2` have the same endpoint.
    pub(super) endpoint: u32,
}

impl Digest {
    /// The bit that marks a page whose path contains a dot.
    const FILE: u32 = 0x8000_0000;

    /// The six bits of a page that depend only on its method and path, and not on its query.
    const PATH: u32 = 0x3F00_0000;

    #[must_use]
    pub fn new(first: &str, second: &str) -> Self {
        let bytes = first.bytes().chain(second.bytes());
        Self { hash: bytes.fold(0x811C_9DC5, mix), endpoint: 0 }
    }

    /// Returns the digest of a request. `target` is its path and query.
    #[must_use]
    pub fn page(method: &str, target: &str) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let method_hash = Self::new(method, "").hash;
        let path_hash = path.bytes().fold(method_hash, mix);
        let hash = (query.bytes().fold(path_hash, mix) & !Self::PATH) | (path_hash & Self::PATH);
        let mut endpoint = method_hash;
        for segment in path.split('/') {
            let is_id = segment.bytes().any(|byte| byte.is_ascii_digit()) && !segment.contains('.');
            endpoint = if is_id { mix(endpoint, b'#') } else { segment.bytes().fold(mix(endpoint, b'/'), mix) };
        }
        Self { hash: if path.contains('.') { hash | Self::FILE } else { hash & !Self::FILE }, endpoint }
    }

    /// Whether the page looks like a file, such as `/.env` or `/wp-login.php`. Scanners request these repeatedly.
    pub(super) const fn is_file(self) -> bool {
        (self.hash & Self::FILE) != 0
    }

    /// A number below 64 that is the same for all queries on one path.
    pub(super) const fn path_slot(self) -> usize {
        ((self.hash & Self::PATH) >> Self::PATH.trailing_zeros()) as usize
    }

    pub(super) const fn slot(self) -> usize {
        self.hash as usize % PAGES_MAX
    }
}

fn mix(hash: u32, byte: u8) -> u32 {
    (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
}
