//! Parses and validates the addresses that users write: `host:port` to connect to, and `ip:port` to listen on.

pub mod targets;

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::{
    id::Name,
    limits::ADDRESS_BYTES_MAX,
    refusal::{Refusal, code},
};

/// Splits `host:port`. The host is lowercased and IPv6 brackets are removed, so that equal hosts compare equal.
///
/// # Errors
/// Returns `ADDRESS_INVALID` if `text` is not a valid address. `what` names the address in the error message. A restore
/// can store that message in its findings, so it must be the same in every release.
pub fn host_and_port(what: &str, text: &str) -> Result<(String, u16), Refusal> {
    let refuse = |why: &str| {
        let shown: String = text.chars().take(80).collect();
        Refusal::new(
            code::ADDRESS_INVALID,
            format!("{what} is {shown:?}, {why}"),
            "Use the form host:port, for example relay.example.org:9443, 192.0.2.7:9443 or [2001:db8::7]:9443",
        )
    };
    if text.len() > ADDRESS_BYTES_MAX {
        return Err(refuse("which is longer than any address"));
    }
    let (host, port) = text.rsplit_once(':').ok_or_else(|| refuse("which has no port"))?;
    let port = match port.parse::<u16>() {
        Ok(port) if port > 0 && text.ends_with(&format!(":{port}")) => port,
        _ => return Err(refuse("whose port is not a number from 1 to 65535")),
    };
    let ip = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => Some(IpAddr::V6(inner.parse().map_err(|_| refuse("whose brackets hold no IPv6 address"))?)),
        None => host.parse::<Ipv4Addr>().ok().map(IpAddr::V4),
    };
    match ip {
        Some(ip) if ip.is_unspecified() || ip.is_multicast() => Err(refuse("which no node can connect to")),
        Some(ip) => Ok((ip.to_string(), port)),
        None if is_dns_name(host) => Ok((host.to_ascii_lowercase(), port)),
        None => Err(refuse("whose host is neither a name nor an address")),
    }
}

/// Whether `host` consists of labels of 1 to 63 letters, digits, `-` and `_`. A name with only digits and dots is
/// rejected as a malformed IP address.
pub(crate) fn is_dns_name(host: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    host.len() <= 253 && host.split('.').all(label) && !host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// The port of `localhost:port`. The name is never resolved: it stands for 127.0.0.1 and `::1`.
#[must_use]
pub fn localhost_port(text: &str) -> Option<u16> {
    let (host, port) = text.split_once(':')?;
    let is_plain = host.eq_ignore_ascii_case("localhost") && port.bytes().all(|byte| byte.is_ascii_digit());
    port.parse().ok().filter(|port| is_plain && *port > 0)
}

/// Returns all addresses that a consumer listens on: the result of [`listen_address`], followed by `::1` for
/// `localhost`. A host may not have `::1`.
///
/// # Errors
/// See [`listen_address`].
pub fn listen_addresses(text: &str) -> Result<impl Iterator<Item = SocketAddr> + use<>, Refusal> {
    let second = localhost_port(text).map(|port| SocketAddr::from((Ipv6Addr::LOCALHOST, port)));
    Ok([listen_address(text)?].into_iter().chain(second))
}

/// Returns a consumer's primary listen address, which it binds on every host.
///
/// # Errors
/// Returns `ADDRESS_INVALID` if `text` is neither `ip:port` nor `localhost:port`.
pub fn listen_address(text: &str) -> Result<SocketAddr, Refusal> {
    match localhost_port(text).map_or_else(|| text.parse(), |port| Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))) {
        Ok(address) if address.port() > 0 && !address.ip().is_multicast() => Ok(address),
        _ => {
            let shown: String = text.chars().take(80).collect();
            Err(Refusal::new(
                code::ADDRESS_INVALID,
                format!(
                    "the listen address {shown:?} is invalid: expected ip:port or localhost:port, with a port from 1 \
                     to 65535"
                ),
                "Use an address such as localhost:5432, 127.0.0.1:5432 or [::1]:5432",
            ))
        }
    }
}

/// Whether two sockets on the same host would conflict if they listened on these addresses.
#[must_use]
pub fn listeners_conflict(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port() && (one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified())
}

/// Rejects an address that `node` already listens on. `taken` lists the current listeners as (kind, name, address).
pub(crate) fn check_address_unused<'a>(
    node: &str,
    address: SocketAddr,
    taken: impl Iterator<Item = (&'static str, &'a Name, &'a String)>,
) -> Result<(), Refusal> {
    for (kind, name, listen) in taken {
        // Most listeners use a different port, and parsing the port is much cheaper than parsing the whole address.
        let port = listen.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_some_and(|port| port != address.port()) {
            continue;
        }
        if listen_addresses(listen).is_ok_and(|mut others| others.any(|other| listeners_conflict(other, address))) {
            return Err(Refusal::new(
                code::LISTEN_TAKEN,
                format!("{node} already listens on {listen} for {kind} {name}"),
                "Choose another address or port",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reachable_addresses_are_accepted() {
        for (text, host, port) in [
            ("Relay.Example.org:9443", "relay.example.org", 9443),
            ("192.0.2.7:1", "192.0.2.7", 1),
            ("[2001:db8:0::7]:65535", "2001:db8::7", 65535),
            ("db_1:5432", "db_1", 5432),
        ] {
            assert_eq!(host_and_port("it", text).unwrap(), (host.to_owned(), port));
        }
    }

    #[test]
    fn rejects_invalid_addresses() {
        for text in [
            "",
            ":9443",
            "host",
            "host:",
            "host:0",
            "host:65536",
            "host:+1",
            "host:01",
            "ho st:1",
            "2001:db8::7:1",
            "[::]:1",
            "0.0.0.0:1",
            "[host]:1",
            "1.2.3:4",
            "-a:1",
            "a..b:1",
            "224.0.0.1:1",
            "ä:1",
        ] {
            let refusal = host_and_port("it", text).unwrap_err();
            assert_eq!(refusal.code, code::ADDRESS_INVALID, "{text}");
        }
        assert!(host_and_port("it", &format!("{}:1", "a".repeat(300))).is_err());
        for text in ["db:1", "localhost", "localhost:0", "localhost:+1", "127.0.0.1", "127.0.0.1:0", ""] {
            assert_eq!(listen_address(text).unwrap_err().code, code::ADDRESS_INVALID, "{text}");
        }
    }

    #[test]
    fn localhost_expands_to_ipv4_and_ipv6_loopback() {
        let all = |text| listen_addresses(text).unwrap().map(|address| address.to_string()).collect::<Vec<_>>();
        assert_eq!(all("LocalHost:5432"), ["127.0.0.1:5432", "[::1]:5432"]);
        assert_eq!(all("127.0.0.1:5432"), ["127.0.0.1:5432"]);
    }

    #[test]
    fn a_wildcard_conflicts_with_every_address_of_its_port() {
        let at = |text: &str| listen_address(text).unwrap();
        assert!(listeners_conflict(at("0.0.0.0:80"), at("127.0.0.1:80")));
        assert!(listeners_conflict(at("127.0.0.1:80"), at("127.0.0.1:80")));
        assert!(!listeners_conflict(at("127.0.0.1:80"), at("127.0.0.2:80")));
        assert!(!listeners_conflict(at("0.0.0.0:80"), at("0.0.0.0:81")));
    }
}
