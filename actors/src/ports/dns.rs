//! The port through which a node learns its public addresses, and runs the operator's command for DNS.

use std::{
    collections::BTreeSet,
    fmt,
    future::Future,
    net::{IpAddr, SocketAddr},
    pin::Pin,
};

/// An operation in progress. Dropping it cancels the operation.
pub type DnsFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A host's DNS integration, as set in its own configuration.
pub trait DnsHost: Send + Sync + fmt::Debug + 'static {
    fn has_ingress(&self) -> bool;

    fn has_command(&self) -> bool;

    fn has_responder(&self) -> bool;

    /// The port at which clients reach the ingress without TLS, if [`Self::find_addresses`] returns the TLS port.
    fn plain_port(&self) -> Option<u16>;

    /// The addresses at which clients reach the ingress. Empty if they cannot be determined right now.
    fn find_addresses(&self) -> DnsFuture<BTreeSet<SocketAddr>>;

    /// Starts, continues or stops watching for clients of the ingress. Returns whether a client has connected since the
    /// watch started.
    #[doc(hidden)]
    fn watch_for_client(&self, _is_watching: bool) -> bool {
        false
    }

    /// Runs the command with a name and its addresses. Nothing happens until the future is polled.
    fn run_command(&self, name: &str, addresses: &BTreeSet<IpAddr>) -> DnsFuture<Result<(), String>>;
}
