//! Binds a project's local ports, and checks in advance whether a host can publish a workload's ports. The engine only
//! detects a conflict at container start, after the workload was added or its data has moved.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use postroad_actors::ports::engine::{ContainerPlan, Definition, EngineError};
use postroad_api::types::ports::{PortRange, has_address};
use postroad_cluster::{id::Name, workload::container::port_access::PortAccess};
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::{
    contents::{Contents, Project, member, members},
    setup::publishes,
};
use crate::workload::docker::{
    client::Client,
    inspect::{items, text},
    names::WORKLOAD,
};

/// How long to wait for the engine to release the ports of a replica that has just moved away.
const RELEASE_WAIT: Duration = Duration::from_secs(2);

/// Why an address cannot be published on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum BindError {
    #[error("another program is using that port")]
    InUse,
    #[error("the host does not have that address")]
    NotAvailable,
}

impl BindError {
    const fn hint(self) -> &'static str {
        match self {
            Self::InUse => "Free it",
            Self::NotAvailable => "Add the address to the host",
        }
    }
}

/// Parses a published address, or returns `None` if the engine chooses the port.
pub(super) fn address(ip: &Value, port: &Value) -> Option<SocketAddr> {
    let port = text(port).parse().ok().or_else(|| port.as_u64()?.try_into().ok()).filter(|port| *port != 0)?;
    Some(SocketAddr::new(text(ip).parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), port))
}

/// Returns the published addresses. The flag is `true` for UDP. The engine ignores the `ports` of a container on the
/// host's network.
pub(super) fn published(contents: &Contents) -> Vec<(SocketAddr, bool)> {
    match contents {
        Contents::Project(project) => {
            let services = project.services.values().filter(|service| member(service, "network_mode") != "host");
            let ports = services.flat_map(|service| items(member(service, "ports")));
            ports
                .filter_map(|port| Some((address(&port["host_ip"], &port["published"])?, port["protocol"] == "udp")))
                .collect()
        }
        Contents::Container(cloned) if member(&cloned.host, "NetworkMode") == "host" => Vec::new(),
        Contents::Container(cloned) => {
            let ports = members(member(&cloned.host, "PortBindings"));
            let all = ports
                .flat_map(|(port, bindings)| items(bindings).iter().map(|binding| (binding, port.ends_with("/udp"))));
            all.filter_map(|(binding, is_udp)| Some((address(&binding["HostIp"], &binding["HostPort"])?, is_udp)))
                .collect()
        }
    }
}

/// Binds the ports without an address to 127.0.0.1 if they are local. Returns whether there was such a port.
fn bind_locally(project: &mut Project, is_local: impl Fn(&PortRange) -> bool) -> bool {
    let mut has_changed = false;
    for (name, service) in &mut project.services {
        let Some(Value::Array(ports)) = service.get_mut("ports") else { continue };
        for port in ports {
            if !has_address(port)
                && is_local(&PortRange::of(name, port))
                && let Some(port) = port.as_object_mut()
            {
                port.insert("host_ip".to_owned(), Ipv4Addr::LOCALHOST.to_string().into());
                has_changed = true;
            }
        }
    }
    has_changed
}

/// Binds the ports that the operator declared local. Returns `None` if the result is too large.
pub fn with_local_ports(definition: &Definition, answers: &BTreeMap<String, PortAccess>) -> Option<Definition> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return Some(definition.clone()) };
    if bind_locally(&mut project, |port| port.access(answers) == Some(PortAccess::Local)) {
        Contents::Project(project).encode()
    } else {
        Some(definition.clone())
    }
}

/// Prepares a project to run under plain Compose, which publishes every port. If the workload does not publish its
/// ports, only those that the operator declared public are opened.
pub(crate) fn keep_unpublished_local(project: &mut Project, plan: &ContainerPlan) {
    let Some(containers) = &plan.program.containers else { return };
    if !publishes(plan) {
        bind_locally(project, |port| port.access(&containers.port_access) != Some(PortAccess::Public));
    }
}

/// Tries to bind an address, and returns the error on failure. The socket never listens, so it cannot take connections
/// away from another program.
fn try_bind(address: SocketAddr, is_udp: bool) -> Option<BindError> {
    let socket =
        Socket::new(Domain::for_address(address), if is_udp { Type::DGRAM } else { Type::STREAM }, None).ok()?;
    socket.set_reuse_address(!is_udp).ok()?;
    match socket.bind(&address.into()).err()?.kind() {
        ErrorKind::AddrInUse => Some(BindError::InUse),
        ErrorKind::AddrNotAvailable => Some(BindError::NotAvailable),
        _ => None,
    }
}

fn obstacle(&(address, is_udp): &(SocketAddr, bool)) -> Option<String> {
    let error = try_bind(address, is_udp)?;
    let hint = error.hint();
    Some(format!("this host could not publish {address}, because {error}. {hint}, or change the workload's ports"))
}

/// Returns the addresses that a workload cannot publish, with a reason for each. Ports that the workload's own
/// containers use are ignored.
pub(crate) async fn find_busy(
    client: &Client,
    workload: &Name,
    ports: &[(SocketAddr, bool)],
) -> Result<Vec<(SocketAddr, String)>, EngineError> {
    if list_busy(&client.get("/containers/json").await?, workload, ports).is_empty() {
        return Ok(Vec::new());
    }
    tokio::time::sleep(RELEASE_WAIT).await;
    Ok(list_busy(&client.get("/containers/json").await?, workload, ports))
}

fn list_busy(containers: &Value, workload: &Name, ports: &[(SocketAddr, bool)]) -> Vec<(SocketAddr, String)> {
    let is_own = |container: &Value| container["Labels"][WORKLOAD] == workload.as_str();
    // The engine lists no ports for a container on the host's network, so such a container may hold any port.
    let uses_host_network =
        items(containers).iter().any(|container| is_own(container) && container["HostConfig"]["NetworkMode"] == "host");
    let mut busy = Vec::new();
    for &(address, is_udp) in ports {
        let Some(error) = try_bind(address, is_udp) else { continue };
        let is_same = |port: &Value| port["PublicPort"] == address.port() && (port["Type"] == "udp") == is_udp;
        let holders: Vec<&Value> =
            items(containers).iter().filter(|container| items(&container["Ports"]).iter().any(is_same)).collect();
        if holders.iter().copied().any(is_own) || (holders.is_empty() && error == BindError::InUse && uses_host_network)
        {
            continue;
        }
        let reason = match holders.first() {
            Some(holder) => {
                format!("the container {} is using that port", text(&holder["Names"][0]).trim_start_matches('/'))
            }
            None => error.to_string(),
        };
        busy.push((address, reason));
    }
    busy
}

pub(crate) async fn check(plan: &ContainerPlan) -> Result<(), EngineError> {
    let definition = if plan.data.is_standby && publishes(plan) { plan.definition.as_ref() } else { None };
    let ports = definition
        .and_then(|definition| Contents::decode(definition).ok())
        .map_or_default(|contents| published(&contents));
    if ports.iter().find_map(obstacle).is_none() {
        return Ok(());
    }
    tokio::time::sleep(RELEASE_WAIT).await;
    ports.iter().find_map(obstacle).map_or(Ok(()), |reason| Err(EngineError::refused(reason)))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;

    #[test]
    fn port_is_busy_unless_the_workload_itself_holds_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let held_by = |workload: &str| {
            let ports = json!([{ "PublicPort": address.port(), "Type": "tcp" }]);
            json!([{ "Names": ["/mail"], "Labels": { WORKLOAD: workload }, "Ports": ports }])
        };
        let on_host_network =
            |workload: &str| json!([{ "Labels": { WORKLOAD: workload }, "HostConfig": { "NetworkMode": "host" } }]);
        for (containers, expected) in [
            (on_host_network("shop"), None),
            (on_host_network("other"), Some("another program is using that port")),
            (json!([]), Some("another program is using that port")),
            (held_by("other"), Some("the container mail is using that port")),
            (held_by("shop"), None),
        ] {
            let busy = list_busy(&containers, &"shop".parse().unwrap(), &[(address, false)]);
            assert_eq!(busy.first().map(|(_, reason)| reason.as_str()), expected);
        }
    }
}
