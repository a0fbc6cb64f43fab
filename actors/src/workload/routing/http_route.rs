//! An owned copy of a request's route, so that the request does not have to hold the node's snapshot.

use postroad_cluster::{
    id::{BackendId, LinkId, Name},
    workload::{
        failing::Digest,
        hsts::Hsts,
        ingress::{HttpAddress, RoutesView},
        request::ReplicaProtocol,
        route::{self, Route},
        view::WorkloadView,
    },
};

use super::checks::CheckedAddress;

/// The workload or link that gets a request.
#[derive(Clone, Debug)]
pub struct HttpRoute {
    pub workload: Name,
    /// The ID of the link. For a workload, this is this node's link to itself.
    pub own: LinkId,
    /// Distinguishes the address from the other addresses of its workload or link.
    pub address: Digest,
    pub backend: BackendId,
    pub protocol: ReplicaProtocol,
    /// The size up to which request bodies are buffered before they are sent to the workload.
    pub request_buffer_bytes: Option<u64>,
    pub hsts: Option<Hsts>,
    /// The link from which the address moves to this workload, and the check that decides when.
    pub predecessor: Option<Box<(Self, CheckedAddress)>>,
}

impl HttpRoute {
    #[must_use]
    pub fn new(view: &WorkloadView, found: Route<'_>) -> Self {
        let RoutesView { own, protocol, request_buffer_bytes, .. } = *found.view;
        let predecessor = route::predecessor(view, found).map(|link| Box::new((Self::new(view, link), found.into())));
        Self {
            workload: found.name.clone(),
            own,
            address: address_digest(found.address),
            backend: found.address.backend.id(),
            protocol,
            request_buffer_bytes,
            hsts: found.address.hsts,
            predecessor,
        }
    }
}

pub(super) fn address_digest(address: &HttpAddress) -> Digest {
    Digest::new(address.host.as_deref().unwrap_or_default(), &address.path)
}
