//! Detects project ports that the node cannot publish. The engine would only report them when a container starts.

pub(in crate::cli::workload) mod access;

use std::{collections::BTreeSet, net::SocketAddr};

use postroad_api::{
    Failure,
    types::{Definition, Obstacle, Task, Workload, storage::StorageTask},
};
use postroad_client::{
    Client,
    plan::{data, hosts, images::refusal, jobs, mounts::Settled, ports},
};
use postroad_cluster::{
    id::Name,
    printable::some,
    workload::container::{ContainerSpec, mount::HostUse},
};
use postroad_services::workload::docker::definition::without_ports;

/// Returns the addresses that a node's ingress listens on.
fn ingress_listeners(client: &Client, node: &str) -> Result<Vec<SocketAddr>, Failure> {
    let host = hosts::with_ingresses(client)?.hosts.into_iter().find(|host| host.node == node);
    Ok(host.and_then(|host| host.ingress).unwrap_or_default().listeners)
}

/// Removes the ports that the node's ingress uses from a definition, and returns a warning. An existing workload that
/// has published no ports continues to publish none, because its other ports may not be meant to be exposed.
pub(super) fn leave_out_ingress(
    client: &Client,
    node: &str,
    definition: &mut Definition,
    spec: &mut ContainerSpec,
    before: Option<&ContainerSpec>,
) -> Result<Option<String>, Failure> {
    let Some((without, left_out)) = without_ports(definition, &ingress_listeners(client, node)?) else {
        return Ok(None);
    };
    let numbers = list_numbers(&left_out);
    if before.is_some_and(|before| !before.host_uses.contains(&HostUse::Ports)) {
        spec.host_uses.remove(&HostUse::Ports);
        return Ok(Some(format!(
            "none of the project's ports are published, because the ingress on {node} uses {numbers}. Requests reach \
             the workload through --url. To publish the other ports, remove {numbers} from the Compose file"
        )));
    }
    *definition = without;
    Ok(Some(format!(
        "the project does not publish {numbers}, which the ingress on {node} uses. Requests reach the workload through \
         --url"
    )))
}

/// Changes the ports of a definition from the files in the same ways as those of the workload's stored definition.
pub(in crate::cli::workload) fn as_stored(
    client: &Client,
    definition: &Definition,
    before: &Workload,
) -> Result<Definition, Failure> {
    let bound = access::bind(definition, &ports::answers(&before.spec))?;
    let Some(node) = data::owner(before) else { return Ok(bound) };
    Ok(without_ports(&bound, &ingress_listeners(client, node)?).map_or(bound, |(without, _)| without))
}

fn list_numbers(ports: &BTreeSet<u16>) -> String {
    let noun = if ports.len() == 1 { "port" } else { "ports" };
    format!("{noun} {}", some(ports.iter().map(u16::to_string)))
}

/// Returns an obstacle for each port that the node cannot publish.
pub(in crate::cli::workload) fn find_busy(client: &Client, workload: &Name, settled: &Settled) -> Vec<Obstacle> {
    let Some(node) = &settled.node else { return Vec::new() };
    if settled.ports.is_empty() {
        return Vec::new();
    }
    let task = StorageTask::BusyPorts { workload: workload.clone(), ports: settled.ports.clone() };
    // Ignore errors: an older node cannot check this, and a deploy key is not allowed to. The start then fails instead.
    let busy: Vec<(SocketAddr, String)> = jobs::run(client, node, Task::Storage(task)).unwrap_or_default();
    let mut obstacles = Vec::new();
    for (address, why) in busy {
        obstacles.push(Obstacle {
            code: "HOST_PORT_BUSY".to_owned(),
            message: format!("{node} cannot publish {address}, because {why}"),
            hint:
                "Free the port, or change it in the Compose file. The node itself uses the ports in its postroad.toml"
                    .to_owned(),
        });
    }
    obstacles
}

pub(in crate::cli::workload) fn require_free(
    client: &Client,
    workload: &Name,
    settled: &Settled,
) -> Result<(), Failure> {
    let busy = find_busy(client, workload, settled);
    if busy.is_empty() { Ok(()) } else { Err(refusal(&busy)) }
}
