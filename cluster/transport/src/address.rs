//! Address helpers: conversions between IPv4 and IPv4-mapped IPv6, and synthetic addresses that do not identify a host.
//!
//! A node's socket presents only IPv6 addresses to quinn, regardless of what it is bound to.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

/// The 64-bit prefix of a range of synthetic addresses that is never routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NumberRange(u64);

/// The addresses of circuits.
pub(crate) const CIRCUITS: NumberRange = NumberRange(0x0100 << 48);

/// The addresses of nodes whose packets arrive over TCP.
pub(crate) const TCP_PEERS: NumberRange = NumberRange(0x0100 << 48 | 1);

/// The port of a synthetic address. Any nonzero value would work.
const NUMBER_PORT: u16 = 9443;

/// Returns the synthetic address that encodes `number`.
pub(crate) fn numbered(range: NumberRange, number: u64) -> SocketAddr {
    let ip = Ipv6Addr::from(u128::from(range.0) << 64 | u128::from(number));
    SocketAddr::new(ip.into(), NUMBER_PORT)
}

/// Returns the number encoded in a synthetic address, or `None` if the address is outside `range`.
pub(crate) fn number_of(range: NumberRange, address: SocketAddr) -> Option<u64> {
    let SocketAddr::V6(v6) = address else { return None };
    let bits = u128::from(*v6.ip());
    (bits >> 64 == u128::from(range.0)).then_some(bits as u64)
}

/// Converts an IPv4 address to its IPv4-mapped IPv6 form.
pub(crate) const fn mapped(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(v4) => SocketAddr::V6(SocketAddrV6::new(v4.ip().to_ipv6_mapped(), v4.port(), 0, 0)),
        SocketAddr::V6(_) => address,
    }
}

/// Converts an IPv4-mapped address back to IPv4, for comparisons.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Converts the address to the form that a socket of the given family can send to.
pub(crate) fn for_family(address: SocketAddr, ipv6: bool) -> SocketAddr {
    if ipv6 {
        return mapped(address);
    }
    match address.ip().to_canonical() {
        IpAddr::V4(v4) => SocketAddr::new(v4.into(), address.port()),
        IpAddr::V6(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_conversions_round_trip() {
        let v4: SocketAddr = "192.0.2.7:9443".parse().unwrap();
        let v6: SocketAddr = "[2001:db8::7]:9443".parse().unwrap();
        assert!(mapped(v4).is_ipv6());
        assert_eq!(canonical(mapped(v4)), v4);
        assert_eq!(for_family(mapped(v4), false), v4);
        assert_eq!(for_family(v4, true), mapped(v4));
        assert_eq!(for_family(v6, false), v6);
        assert_eq!(number_of(CIRCUITS, numbered(CIRCUITS, 7)), Some(7));
        assert_eq!((number_of(CIRCUITS, numbered(TCP_PEERS, 7)), number_of(TCP_PEERS, v6)), (None, None));
        assert_eq!(mapped(v6), v6);
    }
}
