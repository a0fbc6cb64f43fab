//! The media step of `postroad demo`: a new version of the table moves a viewer's picture to another media relay.

use std::{sync::Arc, time::Instant};

use postroad_api::compat::tolerant;
use postroad_cluster::id::Version;
use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{client::Viewer, cluster, start_clients, track::Track};
use crate::demo::{
    child::Child,
    configuration,
    deadline::Deadline,
    fleet::{Fleet, write_private},
    ports,
    report::milliseconds,
    setup::{CONSUMER, FIRST},
    story,
};

/// The media relay that the first version of the table chooses.
const OLD_RELAY: &str = "media-1";
/// The media relay that the second version chooses.
const NEW_RELAY: &str = "media-2";

/// The processes of the media relays. They are killed when this is dropped.
pub(in crate::demo) struct MediaRelays {
    _processes: [Child; 2],
}

/// Plays the test card with one version of the table, and then publishes another version. Returns the media relays,
/// which the balancer keeps using, and the results as JSON.
///
/// # Errors
/// Fails if a command fails, a client exits, or the stream does not move to the new relay.
pub(in crate::demo) async fn show(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
) -> Result<(MediaRelays, Value), Failure> {
    let ports = ports::free(3, fleet.link_port.into()).map_err(|error| {
        Failure::failed("DEMO_NO_PORTS", format!("could not find ports for the media relays: {error}"))
    })?;
    let balancer_port = ports[0];
    let old = (OLD_RELAY, ports[1]);
    let new = (NEW_RELAY, ports[2]);
    let (section, fingerprint) = cluster::prepare_balancer(&fleet.directory, balancer_port)?;
    let processes = [cluster::start_relay(fleet, old.0, old.1)?, cluster::start_relay(fleet, new.0, new.1)?];
    configuration::add_section(fleet, CONSUMER, &section).await?;

    let old_version = publish(fleet, &[old, new], &fingerprint).await?;
    wait_for_relays(fleet, old_version).await?;
    let track = Arc::new(Track::default());
    let viewer = Arc::new(Viewer::default());
    let clients = start_clients(balancer_port, &fingerprint, &track, &viewer);
    let mut broadcast = Broadcast { track, viewer, clients };
    broadcast.wait_for_picture(fleet, old_version, OLD_RELAY).await?;
    story::observed(
        progress,
        &format!(
            "a viewer receives a live test pattern (Media over QUIC) from {OLD_RELAY}, through the balancer on \
             {CONSUMER}"
        ),
    );

    broadcast.viewer.silence.begin_window();
    let began = Instant::now();
    let version = publish(fleet, &[new, old], &fingerprint).await?;
    story::change(
        progress,
        &format!("media table {version} is published, which moves the test pattern to relay {NEW_RELAY}"),
    );
    broadcast.wait_for_picture(fleet, version, NEW_RELAY).await?;
    let took = began.elapsed();
    let gap = milliseconds(broadcast.viewer.silence.window());
    story::observed(
        progress,
        &format!(
            "{version} is active on {CONSUMER}, and the same subscription continues from {NEW_RELAY}: longest gap \
             {gap} ms"
        ),
    );
    let result = json!({
        "balancer": CONSUMER,
        "old_version": old_version,
        "version": version,
        "from": OLD_RELAY,
        "to": NEW_RELAY,
        "longest_gap_ms": gap,
        "took_ms": milliseconds(took),
    });
    Ok((MediaRelays { _processes: processes }, result))
}

/// Publishes a table that pins the test card to the first of `relays`, and returns its version.
async fn publish(fleet: &Fleet, relays: &[(&str, u16)], fingerprint: &str) -> Result<Version, Failure> {
    let file = fleet.directory.join("media.toml");
    write_private(&file, &format!("balancers = [\"{CONSUMER}\"]\n{}", cluster::table(relays, fingerprint)))?;
    let file = file.display().to_string();
    let reason = format!("the test card goes to {}", relays[0].0);
    let response = fleet.step(FIRST, &["media", "publish", &file, "--reason", &reason], None)?.run().await?;
    tolerant::known(&response["version"]).map_err(|error| {
        Failure::failed("DEMO_STATUS_UNKNOWN", format!("the table's version has an unknown format: {error}"))
    })
}

/// Waits until the balancer has the table and can reach its media relays. Until then, it would reject a publisher.
async fn wait_for_relays(fleet: &mut Fleet, version: Version) -> Result<(), Failure> {
    let deadline = Deadline::new("the balancer can reach both media relays", CONSUMER);
    loop {
        let status = fleet.status(CONSUMER).await?;
        if status.has_media_table(version) && status.media_relays_up() == 2 {
            return Ok(());
        }
        deadline.pause(fleet).await?;
    }
}

/// The publisher and the viewer. They stop when this is dropped.
struct Broadcast {
    track: Arc<Track>,
    viewer: Arc<Viewer>,
    clients: JoinSet<String>,
}

impl Broadcast {
    /// Waits until the balancer has `version` and forwards media from `relay`, and the viewer has received a frame that
    /// was produced after that.
    async fn wait_for_picture(&mut self, fleet: &mut Fleet, version: Version, relay: &str) -> Result<(), Failure> {
        let what = format!("the viewer receives video from {relay}");
        let deadline = Deadline::new(&what, CONSUMER);
        loop {
            let status = fleet.status(CONSUMER).await?;
            if status.has_media_table(version) && status.passes_media_from(relay) {
                break;
            }
            self.check_clients(fleet)?;
            deadline.pause(fleet).await?;
        }
        let last_frame = self.track.newest();
        while self.viewer.newest() <= last_frame {
            self.check_clients(fleet)?;
            deadline.pause(fleet).await?;
        }
        Ok(())
    }

    fn check_clients(&mut self, fleet: &mut Fleet) -> Result<(), Failure> {
        let Some(ended) = self.clients.try_join_next() else { return Ok(()) };
        let why = ended.unwrap_or_else(|error| error.to_string());
        Err(fleet.with_log(Failure::failed("DEMO_MEDIA_ENDED", why), CONSUMER))
    }
}
