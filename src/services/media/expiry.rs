//! Reports a media balancer as unavailable while its own certificate has expired. Clients then abort their handshakes,
//! so the balancer sees no request that it could count as rejected.

use std::sync::Arc;

use postroad_actors::media::balancer::MediaHandle;
use postroad_host::{
    output::format,
    system::certificate::{LOOK_INTERVAL, ServerCertificate},
};
use tokio::time::sleep;

/// Watches the certificate of an open port, until this future is dropped.
pub(super) async fn watch(balancer: Arc<MediaHandle>, certificate: Arc<ServerCertificate>) {
    let message = format!("its certificate {} has expired", certificate.path().display());
    let mut was_expired = false;
    loop {
        let is_expired = certificate.expiry().is_some_and(|expiry| expiry < format::now());
        if is_expired && !was_expired {
            tracing::warn!("clients cannot connect to the media balancer: {message}");
        }
        was_expired = is_expired;
        balancer.set_listening(if is_expired { Err(message.clone()) } else { Ok(()) });
        sleep(LOOK_INTERVAL).await;
    }
}
