//! A minimal media relay, which receives the demo's track from whoever announces it and sends it to all subscribers.

use std::{net::Ipv4Addr, path::Path, sync::Arc};

use postroad_host::{
    output::errors::Failure,
    system::{certificate::ServerCertificate, parent_watch::parent_exited},
};
use postroad_services::media::{
    dial, server,
    session::{RequestStream, Session},
    wire::{Request, kind},
};

use super::{
    certificate,
    peer::{DRAFT, Peer},
    track::Track,
};

/// Far more than the number of pages that a user would open.
const SESSIONS_MAX: usize = 256;

/// Serves a port on loopback with the certificate in `directory`, until the demo ends.
pub(super) async fn serve(port: u16, directory: &Path) -> Result<(), Failure> {
    let config = server::config(&Arc::new(ServerCertificate::read(certificate::files(directory))?), &[DRAFT])?;
    let endpoint = dial::endpoint((Ipv4Addr::LOCALHOST, port).into(), Some(config))
        .map_err(|error| Failure::failed("DEMO_NO_PORTS", format!("could not listen on 127.0.0.1:{port}: {error}")))?;
    let track = Arc::new(Track::default());
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            if endpoint.open_connections() >= SESSIONS_MAX {
                incoming.refuse();
                continue;
            }
            let track = Arc::clone(&track);
            tokio::spawn(async move {
                let peer = Peer::new(Session::accept(incoming.await.ok()?, &[DRAFT]).await.ok()?);
                let on_object = |location, payload| track.push(location, payload);
                peer.serve(|request, stream| handle_request(&peer, request, stream, &track), on_object).await;
                Some(())
            });
        }
    });
    parent_exited().await;
    Ok(())
}

async fn handle_request(peer: &Peer, request: Request, stream: RequestStream, track: &Track) {
    let is_publisher = request.kind == kind::PUBLISH_NAMESPACE;
    tokio::select! {
        biased;
        () = peer.answer(request, stream, track) => {}
        _ = peer.request(kind::SUBSCRIBE), if is_publisher => {}
    }
    if is_publisher {
        track.clear();
    }
}
