//! Services of a simulated project that differ from the others: they start slowly, overlap, or are proxies.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use postroad_actors::ports::services::Endpoint;
use postroad_cluster::workload::record::ProgramSpec;
use serde::{Deserialize, Serialize};

use super::{Machine, SimContainer};
use crate::replicas::SimProgram;

/// A simulated project has no definition, so these settings travel in a variable of this name and the service's.
const VARIABLE: &str = "SERVICE_";

#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimService {
    /// That of a [`SimProgram`], in place of the project's.
    pub command: Option<Vec<String>>,
    pub starts_first: bool,
    /// How long after its start it listens.
    pub start_takes: Duration,
    /// How many containers it has beyond the first.
    pub further: usize,
    /// The service to which it passes each connection. It resolves that name at its start, and when it reloads.
    pub upstream: Option<String>,
}

impl SimService {
    /// Gives a service of a project these settings.
    pub fn add_to(&self, program: &mut ProgramSpec, name: &str) {
        program.environment.insert(format!("{VARIABLE}{name}"), serde_json::json!(self).to_string());
    }

    pub(super) fn read(program: &ProgramSpec, name: &str) -> Self {
        let text = program.environment.get(&format!("{VARIABLE}{name}"));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }
}

/// The variables of a project without those that describe other services than this one.
pub(super) fn variables(program: &ProgramSpec, name: &str) -> BTreeMap<String, String> {
    let mut variables = program.environment.clone();
    variables.retain(|key, _| key.strip_prefix(VARIABLE).is_none_or(|service| service == name));
    variables
}

/// Each run of a container has another address.
pub(super) fn endpoints(pid: u32) -> Vec<Endpoint> {
    vec![Endpoint { addresses: vec![Ipv4Addr::from_bits(pid).into()], ..Endpoint::default() }]
}

impl SimContainer {
    pub(super) fn listening_port(&self) -> Option<u16> {
        let has_started = self.runs() && self.started.elapsed() >= self.service.start_takes;
        if has_started { SimProgram::of(&self.command).port } else { None }
    }
}

impl Machine {
    /// Has a container resolve the name of its upstream, if it has one. Without a pin it gets the newest container.
    pub(super) fn resolve(&mut self, id: &str, pinned: &BTreeSet<String>) {
        let Some(proxy) = self.containers.get(id) else { return };
        let Some(upstream) = &proxy.service.upstream else { return };
        let is_named =
            |other: &&SimContainer| other.workload == proxy.workload && other.seen.service == *upstream && other.runs();
        let found = self.containers.values().filter(is_named).max_by_key(|other| pinned.contains(&other.seen.id));
        let resolved = found.and_then(|other| other.seen.pid());
        if let Some(proxy) = self.containers.get_mut(id) {
            proxy.resolved = resolved;
        }
    }

    /// The container whose program answers a connection to this one. A proxy refuses it if its upstream does.
    pub(super) fn answering(&self, id: &str, port: u16) -> Option<&SimContainer> {
        let reached = self.containers.get(id).filter(|container| container.listening_port() == Some(port))?;
        if reached.service.upstream.is_none() {
            return Some(reached);
        }
        self.containers.values().find(|other| other.seen.pid() == reached.resolved && other.listening_port().is_some())
    }
}
