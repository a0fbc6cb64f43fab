//! Hosts and their addresses.

use std::net::{IpAddr, Ipv4Addr};

/// A host of the world: one node runs on it, one incarnation at a time. Its address is 10.0.x.y.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub u16);

impl Host {
    /// Its address.
    #[must_use]
    pub const fn ip(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, (self.0 >> 8) as u8, self.0 as u8))
    }

    /// Its second address, 10.1.x.y, like a floating one: packets leave from it only where their sender asks for that.
    #[must_use]
    pub const fn second_ip(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 1, (self.0 >> 8) as u8, self.0 as u8))
    }

    /// The host of an address, if it is one of the world.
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
