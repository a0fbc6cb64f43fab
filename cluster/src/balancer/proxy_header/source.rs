//! The `proxy_protocol_from` setting, which lists the addresses that are trusted to send a PROXY header.

use std::{fmt, net::IpAddr, str::FromStr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::limits::PROXY_SOURCES_MAX;

/// An address or network. `IpNet` is not stored directly, because it has a different encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Network {
    address: IpAddr,
    bits: u8,
}

impl Network {
    fn contains(&self, address: IpAddr) -> bool {
        IpNet::new(self.address, self.bits).is_ok_and(|network| network.contains(&address))
    }
}

/// An error in the list of trusted sources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceError {
    /// It is neither an address nor a network.
    Text(String),
    /// There are more than [`PROXY_SOURCES_MAX`].
    TooMany(usize),
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => {
                write!(f, "{text:?} is not an address or a network, such as 10.0.0.7 or 10.0.0.0/24 or fd00::/64")
            }
            Self::TooMany(count) => write!(f, "{count} addresses and networks exceed the limit of {PROXY_SOURCES_MAX}"),
        }
    }
}

impl FromStr for Network {
    type Err = SourceError;

    fn from_str(text: &str) -> Result<Self, SourceError> {
        let bad = || SourceError::Text(text.to_owned());
        // `IpNet` alone would accept leading zeros, which other programs read as octal.
        let address: IpAddr = text.split_once('/').map_or(text, |(address, _)| address).parse().map_err(|_| bad())?;
        let network: IpNet = if text.contains('/') { text.parse().map_err(|_| bad())? } else { address.into() };
        Ok(Self { address, bits: network.prefix_len() })
    }
}

/// The addresses that are trusted to report their clients. These addresses must send a header. Connections from other
/// addresses are not inspected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedSources(Vec<Network>);

impl TrustedSources {
    /// Parses addresses and networks (`ADDRESS/BITS`).
    ///
    /// # Errors
    /// Fails on the first invalid entry, or if there are too many entries.
    pub fn parse<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Self, SourceError> {
        let networks: Vec<Network> = texts.into_iter().map(str::parse).collect::<Result<_, _>>()?;
        if networks.len() > PROXY_SOURCES_MAX {
            return Err(SourceError::TooMany(networks.len()));
        }
        Ok(Self(networks))
    }

    /// Returns `true` if there are no trusted sources.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a header is read from this peer.
    #[must_use]
    pub fn contains(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.0.iter().any(|network| network.contains(peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_the_addresses_of_their_prefix() {
        let trusted = TrustedSources::parse(["10.0.0.7", "192.168.4.0/22", "fd00::/8", "::1"]).unwrap();
        for (address, wanted) in [
            ("10.0.0.7", true),
            ("10.0.0.6", false),
            ("::ffff:10.0.0.7", true),
            ("192.168.7.255", true),
            ("192.168.8.0", false),
            ("fdff::1", true),
            ("fe00::1", false),
            ("::1", true),
            ("::", false),
        ] {
            assert_eq!(trusted.contains(address.parse().unwrap()), wanted, "{address}");
        }
        let everybody = TrustedSources::parse(["0.0.0.0/0", "::/0"]).unwrap();
        assert!(
            everybody.contains("203.0.113.9".parse().unwrap()) && everybody.contains("2001:db8::1".parse().unwrap())
        );
        assert!(!TrustedSources::default().contains("127.0.0.1".parse().unwrap()));
    }

    #[test]
    fn invalid_networks_are_rejected_and_quoted_in_the_error() {
        for bad in ["", "localhost", "10.0.0.0/33", "10.0.0.0/-1", "10.0.0.0/", "::/129", "10.0.0.1/8/8", "010.0.0.0/8"]
        {
            assert_eq!(TrustedSources::parse([bad]).unwrap_err(), SourceError::Text(bad.to_owned()), "{bad:?}");
        }
        let many = vec!["10.0.0.1"; PROXY_SOURCES_MAX + 1];
        assert!(matches!(TrustedSources::parse(many), Err(SourceError::TooMany(_))));
    }
}
