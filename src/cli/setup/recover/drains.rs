//! Ends the drains of replaced hosts.
//!
//! A new host takes over the lost node's record, including a drain that was meant for the old host. While it is
//! drained, it neither starts workloads nor votes on leases.

use std::collections::BTreeSet;

use postroad_api::endpoint;
use postroad_client::Client;
use postroad_cluster::{id::Name, state::ClusterState};
use postroad_host::output::errors::Failure;

use super::plan::list;
use crate::cli::setup::{shell::print_progress, steps::retry};

/// The names of the cluster's drained nodes and relays.
#[derive(Default)]
pub(super) struct Drains {
    nodes: BTreeSet<String>,
    relays: BTreeSet<String>,
}

impl Drains {
    pub(super) fn query(client: &Client) -> Result<Self, Failure> {
        let (all, _) = client.call(endpoint::NODE_LIST.request())?;
        let (status, _) = client.call(endpoint::STATUS_SHOW.request())?;
        let nodes = all.nodes.iter().filter(|node| node.drained);
        let relays = status.relays.list.iter().filter(|relay| relay.drain.is_some());
        Ok(Self {
            nodes: nodes.map(|node| node.name.clone()).collect(),
            relays: relays.map(|relay| relay.name.clone()).collect(),
        })
    }

    pub(super) fn from_backup(state: &ClusterState) -> Self {
        let mut drains = Self::default();
        for (node, record) in &state.nodes {
            if state.workloads.drained.contains(node) {
                drains.nodes.insert(record.name.to_string());
            }
            if record.drain.is_some() {
                drains.relays.insert(record.name.to_string());
            }
        }
        drains
    }

    /// Returns the plan's sentence about the replaced nodes that are drained, if there are any.
    pub(super) fn describe(&self, replaced: &[Name]) -> Option<String> {
        let is_drained = |name: &&Name| self.nodes.contains(name.as_str()) || self.relays.contains(name.as_str());
        let drained: Vec<Name> = replaced.iter().filter(is_drained).cloned().collect();
        if drained.is_empty() {
            return None;
        }
        Some(format!("These drained nodes return to service on their new hosts: {}.", list(&drained)))
    }
}

/// Returns the replaced nodes and their relays to service. The new hosts must be running.
pub(super) fn end(client: &Client, replaced: &[Name]) -> Result<(), Failure> {
    let drains = retry(|| Drains::query(client))?;
    for name in replaced {
        if drains.nodes.contains(name.as_str()) {
            print_progress(&format!("{name}: resuming the drained node"));
            retry(|| client.send(endpoint::NODE_RESUME.request(name)))?;
        }
        if drains.relays.contains(name.as_str()) {
            print_progress(&format!("{name}: resuming the drained relay"));
            retry(|| client.send(endpoint::RELAY_RESUME.request(name)))?;
        }
    }
    Ok(())
}
