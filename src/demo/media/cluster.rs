//! The processes of the media demo: a one-node cluster with a media balancer, and two media relays.

use std::{collections::BTreeMap, fmt::Write as _, path::Path, process::Command};

use postroad_api::{compat::tolerant, status::media::AgentStatus};
use postroad_cluster::media::{
    namespace::Namespace,
    placement::{Findings, RelayHealth, RelayState},
};
use postroad_host::output::errors::Failure;
use serde::Serialize;

use super::{certificate, peer::DRAFT, track::NAMESPACE};
use crate::demo::{
    child::Child,
    fleet::{Fleet, write_private},
    ports,
    setup::{self, FIRST},
};

/// The names of the relays.
pub(super) const RELAYS: [&str; 2] = ["ams", "fra"];

/// Builds a media table from the names and loopback ports of relays. The test card is pinned to the first relay.
pub fn table(relays: &[(&str, u16)], fingerprint: &str) -> String {
    let mut text = format!("drafts = [{DRAFT}]\n");
    for (name, port) in relays {
        let _ = write!(text, "\n[relays.{name}]\naddress = \"127.0.0.1:{port}\"\nfingerprint = \"{fingerprint}\"\n");
    }
    if let Some((first, _)) = relays.first() {
        let _ = write!(text, "\n[pins]\n\"{}\" = \"{first}\"\n", NAMESPACE.join("/"));
    }
    text
}

/// Creates the certificate in `directory`. Returns the section that makes a node a balancer on `port`, and the
/// certificate's fingerprint.
pub(super) fn prepare_balancer(directory: &Path, port: u16) -> Result<(String, String), Failure> {
    let files = certificate::files(directory);
    let fingerprint = certificate::create(&files)?;
    let quoted = |path: &Path| toml_edit::Value::from(path.display().to_string());
    let certificate = quoted(&files.certificate);
    let key = quoted(&files.key);
    let section = format!("\n[media]\nlisten = \"127.0.0.1:{port}\"\ncertificate = {certificate}\nkey = {key}\n");
    Ok((section, fingerprint))
}

/// Starts a media relay with the certificate of [`prepare_balancer`].
pub(super) fn start_relay(fleet: &Fleet, name: &str, port: u16) -> Result<Child, Failure> {
    let mut command = Command::new(fleet.executable());
    command.args(["demo", "media", "--relay", &port.to_string(), "--directory"]).arg(&fleet.directory);
    let log = fleet.directory.join(format!("{name}.log"));
    Child::start(&mut command, &log, &log).map_err(|error| {
        Failure::failed("DEMO_NOT_STARTED", format!("could not start the media relay {name}: {error}"))
    })
}

/// Where the cluster places the test card.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Status {
    /// The relays that the balancer has reported on.
    pub(super) relays: BTreeMap<String, RelayState>,
    pub(super) relay: Option<String>,
    pub(super) reason: String,
    /// Whether the balancer is serving, and both relays are running and up. Only then can a relay be killed.
    pub(super) is_ready: bool,
}

/// The running processes. The relays are killed when this is dropped.
pub(super) struct Cluster<'a> {
    pub(super) fleet: &'a mut Fleet,
    /// The balancer's port.
    pub(super) port: u16,
    pub(super) fingerprint: String,
    relays: Vec<(&'static str, u16)>,
    running: BTreeMap<&'static str, Child>,
}

impl<'a> Cluster<'a> {
    /// Starts everything, and publishes the table.
    pub(super) async fn start(fleet: &'a mut Fleet) -> Result<Self, Failure> {
        // This cluster has no link, so the link's port is free.
        let port = fleet.link_port;
        let (section, fingerprint) = prepare_balancer(&fleet.directory, port)?;
        fleet.append(&section)?;
        setup::found(fleet).await?;

        let ports = ports::free(RELAYS.len(), port.into()).map_err(|error| {
            Failure::failed("DEMO_NO_PORTS", format!("could not find ports for the media relays: {error}"))
        })?;
        let relays: Vec<_> = RELAYS.into_iter().zip(ports).collect();
        let file = fleet.directory.join("media.toml");
        write_private(&file, &format!("balancers = [\"{FIRST}\"]\n{}", table(&relays, &fingerprint)))?;
        let mut cluster = Self { fleet, port, fingerprint, relays, running: BTreeMap::new() };
        cluster.start_relays()?;
        let publish = ["media", "publish", &file.display().to_string(), "--reason", "the demonstration begins"];
        cluster.fleet.step(FIRST, &publish, None)?.run().await?;
        Ok(cluster)
    }

    /// Starts the relays that are not running.
    pub(super) fn start_relays(&mut self) -> Result<(), Failure> {
        for (name, port) in &self.relays {
            if self.running.get_mut(name).is_some_and(|process| process.ended().is_none()) {
                continue;
            }
            self.running.insert(name, start_relay(self.fleet, name, *port)?);
        }
        Ok(())
    }

    /// Kills a relay with SIGKILL, and returns its process ID.
    pub(super) fn kill(&mut self, relay: &str) -> Option<u32> {
        self.running.remove(relay).map(|process| process.pid())
    }

    /// Queries the agent. The placement is computed from the table and relay health, because the balancer's own report
    /// would lag by seconds.
    pub(super) async fn status(&mut self) -> Result<Status, Failure> {
        self.fleet.check_alive()?;
        let response = self.fleet.step(FIRST, &["media", "status"], None)?.run().await?;
        let agent: AgentStatus = tolerant::known(&response).map_err(|error| {
            Failure::failed("DEMO_STATUS_UNKNOWN", format!("the agent's status has an unknown format: {error}"))
        })?;
        let states = agent.relays.iter().filter_map(|relay| Some((relay.name.clone(), relay.state?)));
        let health = states.clone().map(|(name, state)| (name, RelayHealth { state, ..RelayHealth::default() }));
        let findings = Findings { health: health.collect(), ..Findings::default() };
        let placed = agent.table.and_then(|table| findings.place(&table, &Namespace::from_fields(&NAMESPACE).ok()?));
        let serves = agent.balancers.iter().flat_map(|balancer| &balancer.report).any(|report| {
            report.unavailable.is_none() && report.relays.values().all(|health| health.state == RelayState::Up)
        });
        let relays: BTreeMap<_, _> = states.map(|(name, state)| (name.to_string(), state)).collect();
        let is_up = |name| self.running.contains_key(name) && relays.get(name) == Some(&RelayState::Up);
        Ok(Status {
            is_ready: serves && RELAYS.into_iter().all(is_up),
            relays,
            relay: placed.as_ref().map(|placed| placed.relay.to_string()),
            reason: placed.map_or_else(|| "no media relay is up".to_owned(), |placed| placed.to_string()),
        })
    }
}
