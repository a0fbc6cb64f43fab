//! The demo's publisher and viewer. Neither retries its request once objects are flowing, so any recovery from a relay
//! failure is due to the balancer.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use postroad_cluster::media::table::RelaySpec;
use postroad_runtime::locks::lock;
use postroad_services::media::{
    dial::{Dial, Dialer},
    wire::{Setup, kind},
};
use tokio::time::{Instant, sleep};

use super::{
    peer::{DRAFT, Peer},
    track::{Location, Track},
};
use crate::demo::stall_meter::StallMeter;

/// Well below the idle timeout of an outgoing session.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a viewer keeps retrying if it starts before the publisher, and how long it pauses between attempts.
const PUBLISHER_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A balancer or relay on loopback, with the fingerprint of its certificate.
pub fn server(port: u16, fingerprint: &str) -> RelaySpec {
    RelaySpec {
        address: format!("127.0.0.1:{port}"),
        fingerprint: Some(fingerprint.to_owned()),
        ..RelaySpec::default()
    }
}

/// Publishes a track, and returns the reason why publishing stopped.
pub async fn publish(dialer: &Dialer, server: &RelaySpec, track: &Track) -> String {
    run(dialer, server, kind::PUBLISH_NAMESPACE, track, |_, _| {}).await
}

/// A viewer that only measures.
#[derive(Debug, Default)]
pub struct Viewer {
    /// Measures the gaps between objects. A duplicate or late object does not end a gap.
    pub silence: StallMeter,
    /// The bytes of all payloads.
    pub bytes: AtomicU64,
    newest: Mutex<Option<Location>>,
}

impl Viewer {
    /// Subscribes to the track, and returns the reason why the subscription ended.
    pub async fn watch(&self, dialer: &Dialer, server: &RelaySpec) -> String {
        let on_object = |location, payload: Bytes| {
            self.bytes.fetch_add(payload.len() as u64, Relaxed);
            let mut newest = lock(&self.newest);
            if Some(location) > *newest {
                *newest = Some(location);
                self.silence.progress();
            }
        };
        let until = Instant::now() + PUBLISHER_TIMEOUT;
        loop {
            let reason = run(dialer, server, kind::SUBSCRIBE, &Track::default(), on_object).await;
            if self.newest().is_some() || Instant::now() > until {
                return reason;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the newest object received.
    pub fn newest(&self) -> Option<Location> {
        *lock(&self.newest)
    }
}

async fn run(
    dialer: &Dialer,
    relay: &RelaySpec,
    kind: u64,
    own: &Track,
    on_object: impl Fn(Location, Bytes),
) -> String {
    let setup = &Setup::default();
    let known_address = relay.address.parse().ok();
    let dial = Dial { relay, known_address, draft: DRAFT, setup, ping_interval: PING_INTERVAL };
    let peer = match Box::pin(dialer.dial(dial)).await {
        Ok(session) => Peer::new(session),
        Err(reason) => return reason,
    };
    tokio::select! {
        biased;
        reason = peer.request(kind) => reason,
        () = peer.serve(|request, stream| peer.answer(request, stream, own), on_object) => {
            "its session closed".to_owned()
        }
    }
}
