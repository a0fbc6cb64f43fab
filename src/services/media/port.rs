//! Opens and manages a node's media port. An error here does not stop the node, because its links and replicas are more
//! important.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::{media::balancer::MediaHandle, start::NodeHandle};
use postroad_core::time::Clock;
use postroad_host::{
    config::media::Media,
    output::errors::Failure,
    system::certificate::{CertificateFiles, ServerCertificate},
};
use postroad_runtime::locks::lock;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{expiry, server::MediaServer};

/// The delay before retrying after the port was in use or the certificate was unusable.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// How long the port waits for the stored table to become active. That normally takes milliseconds, and the supervisor
/// closes a port that a new worker has not claimed within 5 s.
const TABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The file in the data directory that lists the open sessions.
const SESSIONS_FILE: &str = "media-sessions";

/// The files of a media balancer's certificate.
pub fn certificate_files(certificate: &Path, key: &Path) -> CertificateFiles {
    CertificateFiles {
        section: "media",
        unusable: "MEDIA_CERTIFICATE",
        exposed: "MEDIA_KEY_EXPOSED",
        certificate: certificate.to_owned(),
        key: key.to_owned(),
    }
}

fn configured(config: &Media) -> Result<Option<(SocketAddr, CertificateFiles)>, Failure> {
    match (config.listen, &config.certificate, &config.key) {
        (None, None, None) => Ok(None),
        (Some(listen), Some(certificate), Some(key)) => Ok(Some((listen, certificate_files(certificate, key)))),
        _ => {
            let message = "only some of media.listen, media.certificate and media.key are set";
            Err(Failure::refused("MEDIA_CERTIFICATE", message).hint("Set all three, or none"))
        }
    }
}

/// Validates the certificate in the same way as at startup.
pub fn check(config: &Media) -> Result<(), Failure> {
    configured(config)?.map_or(Ok(()), |(_, files)| ServerCertificate::read(files).map(|_| ()))
}

/// The media port, which may not be open yet.
pub struct MediaPort {
    opening: Option<JoinHandle<()>>,
    server: Arc<Mutex<Option<MediaServer>>>,
}

impl MediaPort {
    /// Opens the port in the background if one is configured, retrying until it succeeds.
    pub fn start(config: &Media, data: &Path, node: &NodeHandle) -> Self {
        let balancer = Arc::clone(&node.components().media.balancer);
        let desired = configured(config).inspect_err(|failure| report(&balancer, failure)).ok().flatten();
        let node = node.context();
        let sessions = data.join(SESSIONS_FILE);
        let server = Arc::new(Mutex::new(None));
        let opening = desired.map(|(listen, files)| {
            let clock = node.clock.clone();
            let server = Arc::clone(&server);
            let expects_table = node.snapshot().is_some_and(|stored| stored.content.media.balancer.is_some());
            node.io_runtime.spawn(async move {
                // Clients that were disconnected by a reload reconnect immediately, and would be rejected without a
                // table.
                if expects_table {
                    _ = timeout(TABLE_TIMEOUT, has_table(&balancer)).await;
                }
                let (opened, certificate) = open(Arc::clone(&balancer), listen, files, sessions, clock).await;
                *lock(&server) = Some(opened);
                expiry::watch(balancer, certificate).await;
            })
        });
        Self { opening, server }
    }

    /// Disconnects the clients so that they reconnect to the next worker.
    pub async fn pause(&self) {
        let pausing = lock(&self.server).as_ref().map(MediaServer::pause);
        if let Some(pausing) = pausing {
            pausing.await;
        }
    }

    /// Undoes [`MediaPort::pause`].
    pub fn resume(&self) {
        if let Some(server) = lock(&self.server).as_ref() {
            server.resume();
        }
    }

    /// Closes the port and its sessions.
    pub async fn stop(self) {
        let Some(opening) = self.opening else { return };
        opening.abort();
        let _ = opening.await;
        let server = lock(&self.server).take();
        if let Some(server) = server {
            server.stop().await;
        }
    }
}

async fn has_table(balancer: &MediaHandle) {
    loop {
        let changed = balancer.next_routing();
        if balancer.routing().table().is_some() {
            return;
        }
        changed.await;
    }
}

async fn open(
    balancer: Arc<MediaHandle>,
    listen: SocketAddr,
    files: CertificateFiles,
    sessions: PathBuf,
    clock: Arc<dyn Clock>,
) -> (MediaServer, Arc<ServerCertificate>) {
    let mut reported = None;
    loop {
        let start = |certificate| {
            let server =
                MediaServer::start(Arc::clone(&balancer), listen, Arc::clone(&certificate), &sessions, &clock)?;
            Ok((server, certificate))
        };
        match ServerCertificate::follow(files.clone()).and_then(start) {
            Ok((server, certificate)) => {
                tracing::info!(listen = %server.address().unwrap_or(listen), "media balancer listening");
                return (server, certificate);
            }
            Err(failure) if reported.as_ref() == Some(&failure) => {}
            Err(failure) => report(&balancer, reported.insert(failure)),
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn report(balancer: &MediaHandle, failure: &Failure) {
    tracing::warn!(code = %failure.code, "{failure}");
    balancer.set_listening(Err(failure.message.clone()));
}
