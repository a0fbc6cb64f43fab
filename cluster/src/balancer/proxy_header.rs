//! Parses and encodes PROXY protocol version 2 headers, in which a proxy reports the real client of a connection.
//!
//! The parser never guesses (DB-32). A header is either completely valid or rejected, and headers are read only from
//! trusted addresses.

mod source;

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use serde::{Deserialize, Serialize};
pub use source::{SourceError, TrustedSources};

use crate::limits::{PROXY_HEADER_BYTES_MAX, PROXY_HEADER_UNIX_BYTES};

/// The start of every header.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The start of a header of version 1.
const VERSION_1: &[u8] = b"PROXY ";
/// Signature, version and command, family, length.
const FIXED_BYTES: usize = 16;
/// Two addresses and two ports.
const V4_BYTES: usize = 12;
const V6_BYTES: usize = 36;

const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const UNSPECIFIED: u8 = 0x00;
const TCP_OVER_V4: u8 = 0x11;
const TCP_OVER_V6: u8 = 0x21;
const UNIX_STREAM: u8 = 0x31;

/// The TLV type of the header's CRC32C checksum, which is computed with the checksum field set to zero.
const CHECKSUM: u8 = 0x03;

/// The content of a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Header {
    /// The sender opened the connection for itself, or the header has no address. The client is the socket's peer.
    Local,
    /// The connection was opened on behalf of a client.
    Proxied {
        /// The client's address.
        source: SocketAddr,
        /// The address that the client connected to.
        destination: SocketAddr,
    },
}

impl Header {
    /// The client of a connection whose socket's peer is `peer`.
    #[must_use]
    pub const fn client(&self, peer: SocketAddr) -> SocketAddr {
        match self {
            Self::Local => peer,
            Self::Proxied { source, .. } => *source,
        }
    }

    /// Encodes the header so that it can be sent in one write. If only one address is IPv4, it is encoded as an
    /// IPv4-mapped IPv6 address.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = SIGNATURE.to_vec();
        match *self {
            Self::Local => bytes.extend([LOCAL, UNSPECIFIED, 0, 0]),
            Self::Proxied { source, destination } => {
                let (family, addresses) = match (canonical_ip(source), canonical_ip(destination)) {
                    (IpAddr::V4(from), IpAddr::V4(to)) => (TCP_OVER_V4, [from.octets(), to.octets()].concat()),
                    (from, to) => (TCP_OVER_V6, [mapped(from).octets(), mapped(to).octets()].concat()),
                };
                bytes.extend([PROXY, family]);
                bytes.extend((addresses.len() as u16 + 4).to_be_bytes());
                bytes.extend(addresses);
                bytes.extend(source.port().to_be_bytes());
                bytes.extend(destination.port().to_be_bytes());
            }
        }
        bytes
    }
}

/// Returns the canonical IP address. A dual-stack socket reports IPv4 addresses as IPv4-mapped IPv6 addresses.
fn canonical_ip(address: SocketAddr) -> IpAddr {
    address.ip().to_canonical()
}

fn mapped(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}

/// Why a header was rejected. The connection is then closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyHeaderError {
    /// The connection does not start with a header.
    Missing,
    /// The complete header did not arrive in time.
    Late,
    /// The connection ended in the middle of the header.
    Ended,
    /// The header uses version 1.
    VersionOne,
    /// The version is unknown.
    Version(u8),
    /// The command is unknown.
    Command(u8),
    /// The address family is not valid for streams.
    Family(u8),
    /// The header is too short for the addresses of its family.
    Length(u16),
    /// The extensions after the addresses do not match the header's length.
    Extension,
    /// The checksum is wrong.
    Checksum,
}

impl fmt::Display for ProxyHeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("it did not start with a PROXY header, which is required from this address"),
            Self::Late => f.write_str("its PROXY header did not arrive in time"),
            Self::Ended => f.write_str("it closed in the middle of its PROXY header"),
            Self::VersionOne => f.write_str("its PROXY header uses version 1; configure the sender to use version 2"),
            Self::Version(version) => write!(f, "its PROXY header has the unknown version {version}"),
            Self::Command(command) => write!(f, "its PROXY header has the unknown command {command}"),
            Self::Family(family) => {
                write!(f, "its PROXY header has the family {family:#04x}, which is not a stream protocol")
            }
            Self::Length(length) => write!(f, "its PROXY header is too short for its addresses ({length} bytes)"),
            Self::Extension => f.write_str("the extensions in its PROXY header do not match the header's length"),
            Self::Checksum => f.write_str("its PROXY header has an invalid checksum"),
        }
    }
}

/// An incremental header parser. It requests only the bytes that it needs, so that no client data is consumed with the
/// header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parser {
    bytes: Vec<u8>,
}

impl Parser {
    /// Returns how many more bytes the parser needs to make progress. This is never 0 before the header ends, and the
    /// total is at most [`PROXY_HEADER_BYTES_MAX`].
    #[must_use]
    pub fn wanted(&self) -> usize {
        let total_bytes = if self.bytes.len() < FIXED_BYTES { FIXED_BYTES } else { FIXED_BYTES + self.length() };
        total_bytes.saturating_sub(self.bytes.len())
    }

    /// Consumes at most [`Parser::wanted`] bytes, and returns `None` while more are needed. Extra bytes do not belong
    /// to the header and are rejected as a malformed extension.
    ///
    /// # Errors
    /// Fails as soon as the bytes can no longer form a valid header.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<Header>, ProxyHeaderError> {
        if bytes.len() > self.wanted() {
            return Err(ProxyHeaderError::Extension);
        }
        self.bytes.extend_from_slice(bytes);
        self.check_prefix()?;
        if self.bytes.len() < FIXED_BYTES || self.wanted() > 0 {
            return Ok(None);
        }
        self.read().map(Some)
    }

    fn length(&self) -> usize {
        usize::from(u16::from_be_bytes([self.bytes[14], self.bytes[15]]))
    }

    /// Checks that the bytes read so far are the prefix of a valid header.
    fn check_prefix(&self) -> Result<(), ProxyHeaderError> {
        let bytes = &self.bytes;
        let signature = bytes.len().min(SIGNATURE.len());
        if bytes[..signature] != SIGNATURE[..signature] {
            let known = bytes.len().min(VERSION_1.len());
            return match bytes[..known] == VERSION_1[..known] {
                true if known == VERSION_1.len() => Err(ProxyHeaderError::VersionOne),
                // More bytes are needed to tell whether this is a version 1 header.
                true => Ok(()),
                false => Err(ProxyHeaderError::Missing),
            };
        }
        if let Some(second) = bytes.get(12) {
            match (second >> 4, second & 0x0f) {
                (2, 0 | 1) => {}
                (2, command) => return Err(ProxyHeaderError::Command(command)),
                (version, _) => return Err(ProxyHeaderError::Version(version)),
            }
        }
        let proxied = bytes.get(12) == Some(&PROXY);
        let Some(family) = bytes.get(13) else { return Ok(()) };
        if !proxied {
            return Ok(());
        }
        let min = match *family {
            UNSPECIFIED => 0,
            TCP_OVER_V4 => V4_BYTES,
            TCP_OVER_V6 => V6_BYTES,
            UNIX_STREAM => PROXY_HEADER_UNIX_BYTES,
            other => return Err(ProxyHeaderError::Family(other)),
        };
        if bytes.len() >= FIXED_BYTES && self.length() < min {
            return Err(ProxyHeaderError::Length(self.length() as u16));
        }
        Ok(())
    }

    /// Parses a complete header whose prefix has been checked.
    fn read(&self) -> Result<Header, ProxyHeaderError> {
        if self.bytes[12] == LOCAL {
            return Ok(Header::Local);
        }
        let block = &self.bytes[FIXED_BYTES..];
        let (header, addresses) = match self.bytes[13] {
            TCP_OVER_V4 => (v4(block), V4_BYTES),
            TCP_OVER_V6 => (v6(block), V6_BYTES),
            UNIX_STREAM => (Header::Local, PROXY_HEADER_UNIX_BYTES),
            // With an unspecified family, the end of the addresses is unknown too.
            _ => return Ok(Header::Local),
        };
        self.check_extensions(FIXED_BYTES + addresses)?;
        Ok(header)
    }

    /// Checks that every TLV fits in the header and that a checksum is correct. Other TLVs are ignored.
    fn check_extensions(&self, mut at: usize) -> Result<(), ProxyHeaderError> {
        let bytes = &self.bytes;
        while at < bytes.len() {
            let fixed = bytes.get(at..at + 3).ok_or(ProxyHeaderError::Extension)?;
            let length = usize::from(u16::from_be_bytes([fixed[1], fixed[2]]));
            let value = bytes.get(at + 3..at + 3 + length).ok_or(ProxyHeaderError::Extension)?;
            if fixed[0] == CHECKSUM {
                let expected: [u8; 4] = value.try_into().map_err(|_| ProxyHeaderError::Extension)?;
                let zeros = at + 3..at + 7;
                if u32::from_be_bytes(expected) != crc32c(bytes, &zeros) {
                    return Err(ProxyHeaderError::Checksum);
                }
            }
            at += 3 + length;
        }
        Ok(())
    }
}

fn port(block: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([block[at], block[at + 1]])
}

fn v4(block: &[u8]) -> Header {
    let address = |at: usize| Ipv4Addr::new(block[at], block[at + 1], block[at + 2], block[at + 3]);
    Header::Proxied {
        source: SocketAddr::new(address(0).into(), port(block, 8)),
        destination: SocketAddr::new(address(4).into(), port(block, 10)),
    }
}

fn v6(block: &[u8]) -> Header {
    let address = |at: usize| {
        let mut octets = [0; 16];
        octets.copy_from_slice(&block[at..at + 16]);
        Ipv6Addr::from(octets).to_canonical()
    };
    Header::Proxied {
        source: SocketAddr::new(address(0), port(block, 32)),
        destination: SocketAddr::new(address(16), port(block, 34)),
    }
}

/// Computes the RFC 3309 checksum of `bytes`, treating the range `zeros` as zero. Headers are rare and short, so a
/// lookup table is not needed.
fn crc32c(bytes: &[u8], zeros: &std::ops::Range<usize>) -> u32 {
    let mut crc = u32::MAX;
    for (index, byte) in bytes.iter().enumerate() {
        crc ^= if zeros.contains(&index) { 0 } else { u32::from(*byte) };
        for _ in 0..8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0x82F6_3B78 } else { crc >> 1 };
        }
    }
    !crc
}

const _: () = assert!(PROXY_HEADER_BYTES_MAX == FIXED_BYTES + u16::MAX as usize);

#[cfg(test)]
mod tests;
