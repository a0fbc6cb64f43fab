//! Limits concurrent requests, in total and per client, so that no client can starve the others.
//!
//! A connection looks up its client's counter once, so its requests need no lock.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use postroad_host::system::limiter::network;
use postroad_runtime::locks::lock;

/// Which limit was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overload {
    Client,
    Node,
}

#[derive(Debug)]
pub(crate) struct Admission {
    max: usize,
    client_max: usize,
    taken: AtomicUsize,
    /// Contains only clients that have an open connection or request.
    shares: Mutex<BTreeMap<IpAddr, Weak<Share>>>,
}

/// The request counter of one client.
#[derive(Debug)]
pub(crate) struct Share {
    admission: Arc<Admission>,
    network: IpAddr,
    taken: AtomicUsize,
}

/// Counts a request until it is dropped.
#[derive(Debug)]
pub(crate) struct RequestPermit(Arc<Share>);

impl Admission {
    pub(crate) fn new(max: usize, client_max: usize) -> Arc<Self> {
        Arc::new(Self { max, client_max, taken: AtomicUsize::new(0), shares: Mutex::default() })
    }

    pub(crate) fn share(self: &Arc<Self>, client: IpAddr) -> Arc<Share> {
        let network = network(client);
        let mut shares = lock(&self.shares);
        let known = shares.entry(network).or_default();
        known.upgrade().unwrap_or_else(|| {
            let share = Arc::new(Share { admission: Arc::clone(self), network, taken: AtomicUsize::new(0) });
            *known = Arc::downgrade(&share);
            share
        })
    }
}

impl Share {
    /// Admits a request. A proxy that does not identify its clients represents many of them, so only the total limit
    /// applies to it.
    pub(crate) fn admit(self: Arc<Self>, is_proxy: bool) -> Result<RequestPermit, Overload> {
        let is_client_full = self.taken.fetch_add(1, Relaxed) >= self.admission.client_max && !is_proxy;
        let is_node_full = self.admission.taken.fetch_add(1, Relaxed) >= self.admission.max;
        let permit = RequestPermit(self);
        match (is_client_full, is_node_full) {
            (true, _) => Err(Overload::Client),
            (false, true) => Err(Overload::Node),
            (false, false) => Ok(permit),
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut shares = lock(&self.admission.shares);
        // The client may have reconnected and already have a new share.
        if shares.get(&self.network).is_some_and(|share| share.strong_count() == 0) {
            shares.remove(&self.network);
        }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Relaxed);
        self.0.admission.taken.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_client_and_releases_all_state() {
        let admission = Admission::new(4, 2);
        let admit = |client: &str, is_proxy| admission.share(client.parse().unwrap()).admit(is_proxy);
        let mut held = vec![admit("2001:db8::1", false).unwrap(), admit("2001:db8::2", false).unwrap()];
        assert_eq!(admit("2001:db8::3", false).unwrap_err(), Overload::Client);
        held.extend([admit("2001:db8::3", true).unwrap(), admit("192.0.2.1", false).unwrap()]);
        assert_eq!(admit("192.0.2.2", false).unwrap_err(), Overload::Node);
        held.pop();
        assert!(admit("192.0.2.2", false).is_ok());
        held.clear();
        assert_eq!((admission.taken.load(Relaxed), lock(&admission.shares).len()), (0, 0));
    }
}
