//! The load information that the host's ingress provides to the node, for `status` and the metrics.

use super::Routing;

/// The load of the ingress. It is queried only when a report is built, so it adds no cost to requests.
pub trait IngressLoad: Send + Sync + 'static {
    /// Why a port has been rejecting new clients for several seconds, if one has.
    fn overload(&self) -> Option<String>;

    /// The bytes of request and response bodies that are waiting in the ingress.
    fn buffered_bytes(&self) -> u64;
}

impl Routing {
    /// Whether the HTTP ports accept new clients, or why not. `None` while the ports may still open.
    pub(super) fn http_accepting(&self) -> Option<Result<(), String>> {
        let overload = self.ingress_load.get().and_then(|load| load.overload());
        overload.map(Err).or_else(|| self.http_opened())
    }

    pub(crate) fn ingress_buffered_bytes(&self) -> u64 {
        self.ingress_load.get().map_or(0, |load| load.buffered_bytes())
    }
}
