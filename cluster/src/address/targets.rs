//! The `link.allowed_targets` setting: a node's local allowlist of the targets that links may reach through it.

use core::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    str::FromStr,
};

use ipnet::IpNet;

use crate::limits::ALLOWED_TARGETS_MAX;

/// The reason for a rejected target. Reports carry it only as text, so it never changes.
#[doc(hidden)]
pub const NOT_ALLOWED: &str = "link.allowed_targets in the target node's configuration does not allow";

/// Networks with their ports. The default allows every target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedTargets(Option<Vec<(IpNet, RangeInclusive<u16>)>>);

impl AllowedTargets {
    /// Whether a link may connect to this address. Names are resolved first, so that DNS cannot bypass the allowlist.
    #[must_use]
    pub fn allows(&self, target: SocketAddr) -> bool {
        let ip = target.ip().to_canonical();
        let port = target.port();
        self.0
            .as_ref()
            .is_none_or(|all| all.iter().any(|(network, ports)| network.contains(&ip) && ports.contains(&port)))
    }

    /// Filters a target's addresses down to the allowed ones.
    ///
    /// # Errors
    /// Returns a human-readable reason if no address is allowed.
    pub fn select(&self, mut addresses: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, String> {
        let first = addresses.first().copied();
        addresses.retain(|address| self.allows(*address));
        match first {
            Some(first) if addresses.is_empty() => Err(format!("{NOT_ALLOWED} {first}")),
            _ => Ok(addresses),
        }
    }
}

impl FromStr for AllowedTargets {
    type Err = String;

    /// Reads `none`, `any`, or entries separated by commas. The error is the entry that is invalid.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "any" => return Ok(Self(None)),
            "none" => return Ok(Self(Some(Vec::new()))),
            _ => {}
        }
        let entries = text.split(',').map(str::trim).map(|text| entry(text).ok_or_else(|| format!("{text:?}")));
        let entries: Vec<_> = entries.collect::<Result<_, _>>()?;
        if entries.len() > ALLOWED_TARGETS_MAX {
            return Err(format!("a list of {}", entries.len()));
        }
        Ok(Self(Some(entries)))
    }
}

fn entry(text: &str) -> Option<(IpNet, RangeInclusive<u16>)> {
    let (network, ports) = match text.strip_prefix('[') {
        Some(bracketed) => {
            let (network, rest) = bracketed.split_once(']')?;
            (network, if rest.is_empty() { None } else { Some(rest.strip_prefix(':')?) })
        }
        // An IPv6 address needs brackets even without a port, since `::1:5432` is an address too.
        None => text.split_once(':').map_or((text, None), |(network, ports)| (network, Some(ports))),
    };
    // `IpNet` alone would accept leading zeros, which other programs read as octal.
    let address: IpAddr = network.split('/').next()?.parse().ok()?;
    let network: IpNet = if network.contains('/') { network.parse().ok()? } else { address.to_canonical().into() };
    let Some(ports) = ports else { return Some((network, 1..=u16::MAX)) };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (0 < first && first <= last).then_some((network, first..=last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_networks_and_ports_are_allowed() {
        let allowed: AllowedTargets = "127.0.0.1:5432, 10.1.0.0/24, [fd00::/64]:8000-8080, [::1]".parse().unwrap();
        for (target, expected) in [
            ("127.0.0.1:5432", true),
            ("[::ffff:127.0.0.1]:5432", true),
            ("127.0.0.1:22", false),
            ("0.0.0.0:5432", false),
            ("10.1.0.255:22", true),
            ("10.1.1.0:22", false),
            ("[fd00::7]:8080", true),
            ("[fd00::7]:8081", false),
            ("[::1]:22", true),
        ] {
            let target = target.parse().unwrap();
            assert_eq!(allowed.allows(target), expected, "{target}");
            assert!(AllowedTargets::default().allows(target));
            assert!(!"None".parse::<AllowedTargets>().unwrap().allows(target));
        }
        let good = "127.0.0.1:5432".parse().unwrap();
        let bad = "192.0.2.1:5432".parse().unwrap();
        assert_eq!(allowed.select(vec![bad, good]), Ok(vec![good]));
        assert!(allowed.select(vec![bad]).unwrap_err().contains("192.0.2.1:5432"));
    }

    #[test]
    fn an_invalid_entry_never_allows_anything() {
        for bad in
            ["", "db:5432", "10.0.0.1:", "10.0.0.1:0", "10.0.0.1:9-8", "::1:5432", "010.0.0.0/8", "none, 10.0.0.1"]
        {
            assert!(bad.parse::<AllowedTargets>().is_err(), "{bad:?}");
        }
    }
}
