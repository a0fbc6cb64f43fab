//! Limits connected clients and their requests, in total and for each address, so that no client can lock out the
//! others.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
};

use postroad_runtime::locks::lock;

/// Hands out at most `max` permits in total, and at most `max_per_address` to one address.
#[derive(Debug)]
pub struct Limiter {
    max: usize,
    max_per_address: usize,
    taken: Mutex<PermitCounts>,
}

#[derive(Debug, Default)]
struct PermitCounts {
    all: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// Counts a client or a request until it is dropped.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<Limiter>,
    address: IpAddr,
}

impl Limiter {
    pub fn new(max: usize, max_per_address: usize) -> Arc<Self> {
        Arc::new(Self { max, max_per_address, taken: Mutex::default() })
    }

    /// Returns a permit if the limits allow it. Set `is_shared` for a proxy, which is exempt from the per-address
    /// limit.
    pub fn acquire(self: &Arc<Self>, address: IpAddr, is_shared: bool) -> Option<Permit> {
        let address = network(address);
        let mut taken = lock(&self.taken);
        let own = taken.by_address.get(&address).copied().unwrap_or_default();
        if taken.all >= self.max || own >= self.max_per_address && !is_shared {
            return None;
        }
        taken.all += 1;
        taken.by_address.insert(address, own + 1);
        Some(Permit { limiter: Arc::clone(self), address })
    }

    /// Whether the total limit has been reached.
    pub fn is_full(&self) -> bool {
        lock(&self.taken).all >= self.max
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = lock(&self.limiter.taken);
        taken.all -= 1;
        match taken.by_address.get_mut(&self.address) {
            Some(own) if *own > 1 => *own -= 1,
            _ => _ = taken.by_address.remove(&self.address),
        }
    }
}

/// Returns the address under which a client is counted. IPv6 clients are grouped by /64, because one customer controls
/// the whole prefix.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_all_permits() {
        let limiter = Limiter::new(3, 2);
        let take = |address: &str, is_shared| limiter.acquire(address.parse().unwrap(), is_shared);
        let first = take("2001:db8::1", false);
        let _second = take("2001:db8::2", false);
        assert!(take("2001:db8::3", false).is_none() && first.is_some());
        let _third = take("::ffff:192.0.2.1", false).unwrap();
        assert!(take("192.0.2.2", true).is_none() && limiter.is_full(), "all permits should be taken");
        drop(first);
        assert!(!limiter.is_full());
        assert!(take("2001:db8::3", true).is_some());
    }
}
