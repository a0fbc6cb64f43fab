//! A publisher and a viewer. Neither repeats its request once objects flow, so any recovery from the death of a relay
//! is the balancer's work.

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

/// Well within the silence after which a dialled session ends.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a viewer that has come before the publisher tries again, and at which interval.
const PUBLISHER_WITHIN: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A balancer or relay on loopback, with the fingerprint of its certificate.
pub fn server(port: u16, fingerprint: &str) -> RelaySpec {
    RelaySpec {
        address: format!("127.0.0.1:{port}"),
        fingerprint: Some(fingerprint.to_owned()),
        ..RelaySpec::default()
    }
}

/// Publishes a track. Returns why that has ended.
pub async fn publish(dialer: &Dialer, server: &RelaySpec, track: &Track) -> String {
    run(dialer, server, kind::PUBLISH_NAMESPACE, track, |_, _| {}).await
}

/// A viewer that only measures.
#[derive(Debug, Default)]
pub struct Viewer {
    /// The pauses between objects. One that is repeated or late ends no pause.
    pub silence: StallMeter,
    /// The bytes of all payloads.
    pub bytes: AtomicU64,
    newest: Mutex<Option<Location>>,
}

impl Viewer {
    /// Watches the track. Returns why that has ended.
    pub async fn watch(&self, dialer: &Dialer, server: &RelaySpec) -> String {
        let on_object = |location, payload: Bytes| {
            self.bytes.fetch_add(payload.len() as u64, Relaxed);
            let mut newest = lock(&self.newest);
            if Some(location) > *newest {
                *newest = Some(location);
                self.silence.progress();
            }
        };
        let until = Instant::now() + PUBLISHER_WITHIN;
        loop {
            let reason = run(dialer, server, kind::SUBSCRIBE, &Track::default(), on_object).await;
            if self.newest().is_some() || Instant::now() > until {
                return reason;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The newest object that it has got.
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
        () = peer.serve(|request, stream| peer.answer(request, stream, own), on_object) => "its session has ended".to_owned(),
    }
}
