//! A self-signed certificate that lets an ACME challenge through before a name has its first certificate.
//!
//! A CDN may redirect the CA's request to HTTPS, and then forward it to this node's TLS port. The certificate is served
//! only while the challenge is open, and the node does not report it.

use std::sync::{Arc, Mutex};

use postroad_cluster::{certificate::record::Order, id::Version};
use postroad_host::{
    output::format::now,
    system::certificate::{self, CertifiedKey},
};
use postroad_runtime::locks::lock;
use postroad_trust::self_signed_certificate;

/// The certificate for the latest order that needed one. The cluster runs one order at a time.
#[derive(Debug, Default)]
pub(super) struct TemporaryCertificate(Mutex<Option<(Version, Arc<CertifiedKey>)>>);

impl TemporaryCertificate {
    /// Returns the certificate if the client requests the order's name, or no name, as nginx does by default.
    pub(super) fn for_client(&self, requested: Option<&str>, order: &Order) -> Option<Arc<CertifiedKey>> {
        if requested.is_some_and(|name| !name.trim_end_matches('.').eq_ignore_ascii_case(&order.host)) {
            return None;
        }
        let mut latest = lock(&self.0);
        if latest.as_ref().is_none_or(|(id, _)| *id != order.id) {
            let (leaf, key) = self_signed_certificate(&order.host, now()).ok()?;
            *latest = Some((order.id, certificate::from_der(leaf, key).ok()?));
        }
        latest.as_ref().map(|(_, key)| Arc::clone(key))
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::NodeId;
    use postroad_trust::server_names;

    use super::*;

    #[test]
    fn certificate_is_served_only_for_the_name_of_the_order() {
        let order = |id, host: &str| Order {
            id: Version(id),
            host: host.to_owned(),
            by: NodeId(1),
            began: now(),
            is_accepted: true,
            challenge: None,
        };
        let temporary = TemporaryCertificate::default();
        let first = temporary.for_client(Some("Shop.test."), &order(1, "shop.test")).unwrap();
        assert!(Arc::ptr_eq(&first, &temporary.for_client(None, &order(1, "shop.test")).unwrap()));
        assert!(temporary.for_client(Some("blog.test"), &order(1, "shop.test")).is_none());
        let second = temporary.for_client(Some("blog.test"), &order(2, "blog.test")).unwrap();
        assert_eq!(server_names(&second.cert[0]).unwrap().0, ["blog.test"]);
    }
}
