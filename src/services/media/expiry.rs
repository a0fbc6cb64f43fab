//! Reports a media balancer as unavailable while its own certificate has expired. Clients then abort their handshakes,
//! so the balancer sees no request that it could count as rejected.

use std::sync::Arc;

use postroad_actors::media::balancer::MediaHandle;
use postroad_core::time::WallTime;
use postroad_host::{
    output::format,
    system::certificate::{CertificateFiles, LOOK_INTERVAL},
};
use postroad_trust::certificate_ends;
use tokio::{task::spawn_blocking, time::sleep};

/// Watches the certificate of an open port, until this future is dropped.
pub(super) async fn watch(balancer: Arc<MediaHandle>, files: CertificateFiles) {
    let message = format!("its certificate {} has expired", files.certificate.display());
    let mut expiry = None;
    let mut was_expired = false;
    loop {
        // While the files are unusable, the port keeps serving the previous certificate.
        expiry = read_expiry(files.clone()).await.or(expiry);
        let is_expired = expiry.is_some_and(|expiry| expiry < format::now());
        if is_expired && !was_expired {
            tracing::warn!("clients cannot connect to the media balancer: {message}");
        }
        was_expired = is_expired;
        balancer.set_listening(if is_expired { Err(message.clone()) } else { Ok(()) });
        sleep(LOOK_INTERVAL).await;
    }
}

async fn read_expiry(files: CertificateFiles) -> Option<WallTime> {
    let loaded = spawn_blocking(move || files.load().ok()).await.ok()??;
    certificate_ends(loaded.cert.first()?)
}
