//! Counts the datagrams of each host.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use postroad_runtime::locks::lock;

use crate::{
    network::{Host, VirtualNetwork},
    world::PORT,
};

/// The size of the IPv4 and UDP headers, which providers also bill for.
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

#[derive(Default)]
struct Counted {
    hosts: BTreeMap<Host, Traffic>,
    /// How many datagrams of each length went to relays and control nodes.
    lengths: BTreeMap<usize, u64>,
}

pub(super) struct Meter(Arc<Mutex<Counted>>);

impl Meter {
    /// Starts counting. Datagrams that a host sends to itself are ignored.
    pub(super) fn on(network: &VirtualNetwork) -> Self {
        let all = Arc::<Mutex<Counted>>::default();
        let counted = Arc::clone(&all);
        network.observe(Box::new(move |_, from: SocketAddr, to: SocketAddr, bytes: usize, _| {
            let is_to_relay = to.port() == PORT;
            let Some((from, to)) = Host::of(from.ip()).zip(Host::of(to.ip())).filter(|(from, to)| from != to) else {
                return;
            };
            let add = |count: &mut Count| {
                count.packets += 1;
                count.bytes += bytes as u64 + HEADERS_BYTES;
            };
            let Counted { hosts, lengths } = &mut *lock(&counted);
            if is_to_relay {
                *lengths.entry(bytes).or_default() += 1;
            }
            add(&mut hosts.entry(from).or_default().sent);
            add(&mut hosts.entry(to).or_default().received);
        }));
        Self(all)
    }

    /// Returns the counts since the last call.
    pub(super) fn take(&self) -> BTreeMap<Host, Traffic> {
        std::mem::take(&mut *lock(&self.0)).hosts
    }

    /// Returns the number of datagrams to relays and control nodes by length, since the last call. The lengths show
    /// what a fleet is doing.
    pub(super) fn take_lengths(&self) -> BTreeMap<usize, u64> {
        std::mem::take(&mut lock(&self.0).lengths)
    }
}
