//! Counts the datagrams of each host.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use postroad_runtime::locks::lock;

use crate::network::{Host, VirtualNetwork};

/// The headers of IPv4 and UDP, which a provider bills too.
const HEADERS_BYTES: u64 = 28;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub(super) packets: u64,
    pub(super) bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) sent: Count,
    pub(super) received: Count,
}

pub(super) struct Meter(Arc<Mutex<BTreeMap<Host, Traffic>>>);

impl Meter {
    /// Begins to count. What a host sends to itself is left out.
    pub(super) fn on(network: &VirtualNetwork) -> Self {
        let hosts = Arc::<Mutex<BTreeMap<Host, Traffic>>>::default();
        let counted = Arc::clone(&hosts);
        network.observe(Box::new(move |_, from: SocketAddr, to: SocketAddr, bytes: usize, _| {
            let Some((from, to)) = Host::of(from.ip()).zip(Host::of(to.ip())).filter(|(from, to)| from != to) else {
                return;
            };
            let add = |count: &mut Count| {
                count.packets += 1;
                count.bytes += bytes as u64 + HEADERS_BYTES;
            };
            let mut hosts = lock(&counted);
            add(&mut hosts.entry(from).or_default().sent);
            add(&mut hosts.entry(to).or_default().received);
        }));
        Self(hosts)
    }

    /// What was counted since the last call.
    pub(super) fn take(&self) -> BTreeMap<Host, Traffic> {
        std::mem::take(&mut *lock(&self.0))
    }
}
