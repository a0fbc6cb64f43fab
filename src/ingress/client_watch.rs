//! Notices that a client has connected while other nodes cannot reach the ingress. That shows that the firewall admits
//! some clients, such as a CDN, and that the sites are not down.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU8, Ordering::Relaxed},
};

use postroad_cluster::health::ingress::is_private;

const OFF: u8 = 0;
const WAITING: u8 = 1;
const SEEN: u8 = 2;

/// The watch for all ports of this process.
pub(crate) static WATCH: ClientWatch = ClientWatch(AtomicU8::new(OFF));

pub(crate) struct ClientWatch(AtomicU8);

/// Starts, continues or stops watching for clients. Returns whether a client has connected since the watch started.
#[doc(hidden)]
#[must_use]
pub fn watch_for_client(is_watching: bool) -> bool {
    WATCH.set(is_watching)
}

impl ClientWatch {
    fn set(&self, is_watching: bool) -> bool {
        if !is_watching {
            self.0.store(OFF, Relaxed);
            return false;
        }
        self.0.compare_exchange(OFF, WAITING, Relaxed, Relaxed) == Err(SEEN)
    }

    /// Records a new connection. `local` returns the address that it was made to, and is called only during a watch.
    ///
    /// A connection from this host or one of its containers bypasses the firewall, so an operator's test with `curl`
    /// proves nothing. It counts only if it comes from a trusted proxy, such as a CDN's tunnel.
    pub(crate) fn record(&self, peer: IpAddr, is_proxy: bool, local: impl FnOnce() -> Option<IpAddr>) {
        if self.0.load(Relaxed) != WAITING {
            return;
        }
        let peer = peer.to_canonical();
        // A container that calls its own site connects from a private address to the host's public address.
        let is_own = |local: IpAddr| local == peer || (is_private(peer) && !is_private(local));
        let is_local = peer.is_loopback() || local().is_some_and(|local| is_own(local.to_canonical()));
        if is_proxy || !is_local {
            let _ = self.0.compare_exchange(WAITING, SEEN, Relaxed, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outside_clients_during_the_watch_count() {
        const PUBLIC: &str = "::ffff:192.0.2.1";
        for (peer, local, is_proxy, counts) in [
            ("198.51.100.7", PUBLIC, false, true),
            ("10.0.0.7", "10.0.0.1", false, true),
            ("172.17.0.2", PUBLIC, false, false),
            ("::ffff:127.0.0.1", PUBLIC, false, false),
            ("192.0.2.1", PUBLIC, false, false),
            ("127.0.0.1", PUBLIC, true, true),
        ] {
            let watch = ClientWatch(AtomicU8::new(OFF));
            let connect = || watch.record(peer.parse().unwrap(), is_proxy, || local.parse().ok());
            connect();
            assert!(!watch.set(true), "{peer} connected before the watch");
            connect();
            assert_eq!([true, true, false, true].map(|on| watch.set(on)), [counts, counts, false, false], "{peer}");
        }
    }
}
