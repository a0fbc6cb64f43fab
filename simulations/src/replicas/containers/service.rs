//! Special services in a simulated project: services that start slowly, overlap during a rollout, or act as proxies.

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

/// A simulated project has no definition, so these settings are passed in a variable with this prefix and the service
/// name.
const VARIABLE: &str = "SERVICE_";

#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimService {
    /// A [`SimProgram`] command that overrides the project's command.
    pub command: Option<Vec<String>>,
    pub starts_first: bool,
    /// How long after its start the service begins to listen.
    pub start_takes: Duration,
    /// The number of containers in addition to the first.
    pub further: usize,
    /// The service to which connections are forwarded. The name is resolved at startup and on each reload.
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

/// Returns a project's variables, except those that configure other services.
pub(super) fn variables(program: &ProgramSpec, name: &str) -> BTreeMap<String, String> {
    let mut variables = program.environment.clone();
    variables.retain(|key, _| key.strip_prefix(VARIABLE).is_none_or(|service| service == name));
    variables
}

/// Each run of a container gets a new address.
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
    /// Makes a container resolve its upstream's name, if it has an upstream. Without a pin, it gets the newest
    /// container.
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

    /// Returns the container that serves a connection to this container. A proxy refuses the connection if its upstream
    /// does.
    pub(super) fn responding(&self, id: &str, port: u16) -> Option<&SimContainer> {
        let reached = self.containers.get(id).filter(|container| container.listening_port() == Some(port))?;
        if reached.service.upstream.is_none() {
            return Some(reached);
        }
        self.containers.values().find(|other| other.seen.pid() == reached.resolved && other.listening_port().is_some())
    }
}
