//! The port through which a node learns its public addresses, and runs the operator's command for DNS.

use std::{
    collections::BTreeSet,
    fmt,
    future::Future,
    net::{IpAddr, SocketAddr},
    pin::Pin,
};

/// Work of the port. It is cancelled by dropping it.
pub type DnsFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A host's part in DNS, as its own configuration says.
pub trait DnsHost: Send + Sync + fmt::Debug + 'static {
    fn has_ingress(&self) -> bool;

    fn has_command(&self) -> bool;

    fn has_responder(&self) -> bool;

    /// Where clients reach the ingress. There are none if that cannot be found out now.
    fn find_addresses(&self) -> DnsFuture<BTreeSet<SocketAddr>>;

    /// Gives the command the addresses of a name. Nothing happens before the future is polled.
    fn run_command(&self, name: &str, addresses: &BTreeSet<IpAddr>) -> DnsFuture<Result<(), String>>;
}
