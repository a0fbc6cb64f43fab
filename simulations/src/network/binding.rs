//! Finds the socket that is bound to an address. A host has two IPv4 addresses and no IPv6 address. Its loopback
//! address is the same as its first address.

use std::{collections::BTreeMap, net::SocketAddr};

use super::address::Host;

/// A bound socket. A wildcard socket is stored under the host's first address.
pub(crate) struct Bound<T> {
    pub(crate) socket: T,
    pub(crate) is_wildcard: bool,
}

/// Returns the socket that receives packets sent to `to`.
pub(crate) fn bound<T>(sockets: &mut BTreeMap<SocketAddr, Bound<T>>, to: SocketAddr) -> Option<&mut T> {
    let first = SocketAddr::new(Host::of(to.ip())?.ip(), to.port());
    let is_shared = sockets.get(&first).is_some_and(|bound| bound.is_wildcard);
    sockets.get_mut(if is_shared { &first } else { &to }).map(|bound| &mut bound.socket)
}
