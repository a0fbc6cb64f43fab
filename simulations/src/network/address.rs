//! Maps simulated hosts to their IP addresses.

use std::net::{IpAddr, Ipv4Addr};

/// A simulated host, with the address 10.0.x.y. It runs one node, one incarnation at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub u16);

impl Host {
    /// Returns the host's primary address.
    #[must_use]
    pub const fn ip(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, (self.0 >> 8) as u8, self.0 as u8))
    }

    /// Returns the host's second address, 10.1.x.y. Like a floating IP, it is used as a source only on request.
    #[must_use]
    pub const fn second_ip(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 1, (self.0 >> 8) as u8, self.0 as u8))
    }

    /// Returns the simulated host that has this address, if any.
    #[must_use]
    pub fn of(ip: IpAddr) -> Option<Self> {
        match ip {
            IpAddr::V4(v4) => match v4.octets() {
                [10, 0 | 1, high, low] => Some(Self(u16::from(high) << 8 | u16::from(low))),
                _ => None,
            },
            IpAddr::V6(v6) => v6.to_ipv4_mapped().and_then(|v4| Self::of(IpAddr::V4(v4))),
        }
    }
}
