//! Which socket of a host an address leads to. A host has two IPv4 addresses and no IPv6; its loopback address is its first one.

use std::{collections::BTreeMap, net::SocketAddr};

use super::address::Host;

/// A socket at its address. One that takes every address of its host is listed under the first.
pub(crate) struct Bound<T> {
    pub(crate) socket: T,
    pub(crate) is_wildcard: bool,
}

/// The socket that gets what is sent to an address.
pub(crate) fn bound<T>(sockets: &mut BTreeMap<SocketAddr, Bound<T>>, to: SocketAddr) -> Option<&mut T> {
    let first = SocketAddr::new(Host::of(to.ip())?.ip(), to.port());
    let is_shared = sockets.get(&first).is_some_and(|bound| bound.is_wildcard);
    sockets.get_mut(if is_shared { &first } else { &to }).map(|bound| &mut bound.socket)
}
