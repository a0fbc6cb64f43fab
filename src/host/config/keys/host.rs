//! Validates host names and addresses entered by users. The cluster's own validation cannot become stricter, because
//! old log entries must always apply the same way. The stricter checks therefore run here, on input.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use postroad_cluster::{address::host_and_port, refusal::code};

use crate::output::errors::Failure;

/// Whether `text` is a `host:port` that other hosts can connect to.
pub(super) fn is_host_port(text: &str) -> bool {
    host_and_port("", text).is_ok() && invalid_reason(text).is_none()
}

/// If the host in a `host:port` looks like an IP address but cannot identify a host, returns the reason.
pub(super) fn invalid_reason(text: &str) -> Option<&'static str> {
    let (host, _) = text.rsplit_once(':')?;
    match host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_unspecified() => Some("this is a wildcard address for listening, not the address of a host"),
        Ok(ip) if ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST) => {
            Some("this is a multicast or broadcast address, not the address of a host")
        }
        Err(_) if ends_in_number(host) && host.contains("://") => Some("this is a URL, not the address of a host"),
        Err(_) if ends_in_number(host) => Some("an IPv4 address has four numbers from 0 to 255, without leading zeros"),
        _ => None,
    }
}

/// Rejects a well-formed address that cannot be connected to. Uses the same error code and exit status as the cluster's
/// own validation.
///
/// # Errors
/// Returns `ADDRESS_INVALID` if `text` is not a connectable address.
pub fn refuse_impossible(text: &str) -> Result<(), Failure> {
    let Some(why) = invalid_reason(text.trim()) else { return Ok(()) };
    Err(Failure::new(
        code::ADDRESS_INVALID.kind(),
        code::ADDRESS_INVALID,
        format!("{text:?} is not a connectable address: {why}"),
    )
    .hint("Use HOST:PORT, such as relay.example.org:9443, 192.0.2.7:9443 or [2001:db8::7]:9443"))
}

/// Replaces a wildcard address by the loopback address, which is where Linux sends a connection to it.
pub(super) fn wildcard_as_loopback(text: &str) -> String {
    match text.parse() {
        Ok(SocketAddr::V4(address)) if address.ip().is_unspecified() => format!("127.0.0.1:{}", address.port()),
        Ok(SocketAddr::V6(address)) if address.ip().is_unspecified() => format!("[::1]:{}", address.port()),
        _ => text.to_owned(),
    }
}

/// Whether the last label is numeric. That is never valid in a host name, and resolvers interpret some such strings as
/// a different address: `10.1` as 10.0.0.1, and `010.0.0.1` as 8.0.0.1.
fn ends_in_number(host: &str) -> bool {
    host.rsplit('.').next().is_some_and(|last| !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether `text` is a host name or an IPv4 address.
pub(super) fn is_host(text: &str) -> bool {
    text.parse::<Ipv4Addr>().is_ok() || (!text.starts_with('[') && is_host_port(&format!("{text}:1")))
}

/// Whether `text` is the host part of a URL, with an optional port.
pub(super) fn is_url_host(text: &str) -> bool {
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, "1"));
    let is_named = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => is_host(host.strip_suffix('.').unwrap_or(host)),
    };
    is_named && port.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_url_from_malformed_address() {
        for (text, expected) in [("http://127.0.0.1:8080/up", "a URL"), ("127.1:8080", "four numbers")] {
            assert!(invalid_reason(text).unwrap().contains(expected), "{text}");
        }
    }
}
