//! A publisher and its viewers, each with its own session.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    thread::sleep,
    time::{Duration, Instant},
};

use postroad::{
    demo::media::{
        client::{self, Viewer},
        track::{Location, Track},
    },
    media::dial::Dialer,
};
use postroad_cluster::media::table::RelaySpec;
use serde::Serialize;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinSet,
};

/// The number of viewers that join together and share a socket. One socket for all would overflow on every object.
const BATCH: usize = 25;
/// Longer than a viewer's own join timeout, so that its error is reported.
const WITHIN: Duration = Duration::from_secs(30);

/// The stream and the size of its audience. Each group lasts one second.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Load {
    pub(crate) viewers: usize,
    pub(crate) objects_per_second: u64,
    pub(crate) object_bytes: u64,
    pub(crate) seconds: u64,
}

impl Load {
    pub(crate) const fn interval(self) -> Duration {
        Duration::from_millis(1_000 / self.objects_per_second)
    }

    pub(crate) const fn bytes_per_viewer(self) -> u64 {
        self.seconds * self.objects_per_second * self.object_bytes
    }
}

/// The clients. Objects are published only on request, so that bytes and CPU time are measured over the same period.
pub(crate) struct Audience {
    load: Load,
    track: Arc<Track>,
    published: u64,
    viewers: Vec<Arc<Viewer>>,
    clients: JoinSet<String>,
    runtime: Runtime,
}

impl Audience {
    /// Returns when every viewer has the first object.
    pub(crate) fn join(server: &RelaySpec, load: Load) -> Result<Self, String> {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(|error| error.to_string())?;
        let mut all =
            Self { load, track: Arc::default(), published: 0, viewers: Vec::new(), clients: JoinSet::new(), runtime };
        all.publish(1);
        let track = Arc::clone(&all.track);
        let to = server.clone();
        all.spawn("the publisher", async move { client::publish(&Dialer::default(), &to, &track).await });
        while all.viewers.len() < load.viewers {
            let dialer = Arc::new(Dialer::default());
            // The first viewer joins alone, because it may have to wait for the publisher.
            for _ in 0..all.viewers.len().clamp(1, BATCH).min(load.viewers - all.viewers.len()) {
                let viewer = Arc::new(Viewer::default());
                let dialer = Arc::clone(&dialer);
                let server = server.clone();
                all.viewers.push(Arc::clone(&viewer));
                all.spawn("a viewer", async move { viewer.watch(&dialer, &server).await });
            }
            all.wait_for_bytes()?;
        }
        Ok(all)
    }

    /// Plays the load, and waits until every viewer has all of it.
    pub(crate) fn play(&mut self) -> Result<(), String> {
        self.publish(self.load.seconds * self.load.objects_per_second);
        self.wait_for_bytes()
    }

    /// Keeps playing while `accident` happens, and returns each viewer's longest stall in seconds.
    pub(crate) fn silences(&mut self, accident: impl FnOnce()) -> Result<Vec<f64>, String> {
        self.publish(self.load.objects_per_second);
        for viewer in &self.viewers {
            viewer.silence.begin_window();
        }
        accident();
        self.publish(2 * self.load.objects_per_second);
        let later = self.track.newest();
        self.wait_until("continue receiving", |viewer| viewer.newest() >= later, |all| all.publish(1))?;
        Ok(self.viewers.iter().map(|viewer| viewer.silence.window().as_secs_f64()).collect())
    }

    fn spawn(&mut self, who: &'static str, client: impl Future<Output = String> + Send + 'static) {
        self.clients.spawn_on(async move { format!("{who} has ended: {}", client.await) }, self.runtime.handle());
    }

    fn publish(&mut self, objects: u64) {
        let mut due = Instant::now();
        for _ in 0..objects {
            let location = Location::of_frame(self.published, self.load.objects_per_second);
            self.track.push(location, vec![0x55; self.load.object_bytes as usize].into());
            self.published += 1;
            due += self.load.interval();
            sleep(due.saturating_duration_since(Instant::now()));
        }
    }

    fn wait_for_bytes(&mut self) -> Result<(), String> {
        let bytes = self.published * self.load.object_bytes;
        let has_all = |viewer: &Viewer| viewer.bytes.load(Relaxed) == bytes;
        self.wait_until(&format!("have exactly {bytes} bytes"), has_all, |_| sleep(Duration::from_millis(5)))
    }

    fn wait_until(
        &mut self,
        what: &str,
        holds: impl Fn(&Viewer) -> bool,
        meanwhile: fn(&mut Self),
    ) -> Result<(), String> {
        let until = Instant::now() + WITHIN;
        loop {
            if let Some(ended) = self.clients.try_join_next() {
                return Err(ended.unwrap_or_else(|error| error.to_string()));
            }
            match self.viewers.iter().filter(|viewer| !holds(viewer)).count() {
                0 => return Ok(()),
                count if Instant::now() > until => {
                    return Err(format!("timed out waiting for {count} viewers to {what}"));
                }
                _ => meanwhile(self),
            }
        }
    }
}
