//! Whether a standby could publish a workload's ports. An engine finds out only at a start, when the data has moved.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use postroad_actors::ports::engine::{ContainerPlan, EngineError};
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::{
    contents::{Contents, member, members},
    setup::publishes,
};
use crate::workload::docker::inspect::{items, text};

/// How long an engine gets to free the ports of a replica that has just moved away.
const RELEASE_WAIT: Duration = Duration::from_secs(2);

/// Nothing where the engine chooses the port.
fn address(ip: &Value, port: &Value) -> Option<SocketAddr> {
    let port = text(port).parse().ok().or_else(|| port.as_u64()?.try_into().ok()).filter(|port| *port != 0)?;
    Some(SocketAddr::new(text(ip).parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), port))
}

/// Each with whether it is for UDP.
fn published(contents: &Contents) -> Vec<(SocketAddr, bool)> {
    match contents {
        Contents::Project(project) => {
            let ports = project.services.values().flat_map(|service| items(member(service, "ports")));
            ports
                .filter_map(|port| Some((address(&port["host_ip"], &port["published"])?, port["protocol"] == "udp")))
                .collect()
        }
        Contents::Container(cloned) => {
            let ports = members(member(&cloned.host, "PortBindings"));
            let all = ports
                .flat_map(|(port, bindings)| items(bindings).iter().map(|binding| (binding, port.ends_with("/udp"))));
            all.filter_map(|(binding, is_udp)| Some((address(&binding["HostIp"], &binding["HostPort"])?, is_udp)))
                .collect()
        }
    }
}

/// The socket never listens, so it takes no connection from anybody.
fn obstacle(&(address, is_udp): &(SocketAddr, bool)) -> Option<String> {
    let socket =
        Socket::new(Domain::for_address(address), if is_udp { Type::DGRAM } else { Type::STREAM }, None).ok()?;
    socket.set_reuse_address(!is_udp).ok()?;
    let (why, step) = match socket.bind(&address.into()).err()?.kind() {
        ErrorKind::AddrInUse => ("another program has that port", "Free it"),
        ErrorKind::AddrNotAvailable => ("it lacks that address", "Give it the address"),
        _ => return None,
    };
    Some(format!("this host could not publish {address}, since {why}. {step}, or change the workload's ports"))
}

pub(crate) async fn check(plan: &ContainerPlan) -> Result<(), EngineError> {
    let definition = if plan.data.is_standby && publishes(plan) { plan.definition.as_ref() } else { None };
    let ports = definition
        .and_then(|definition| Contents::decode(definition).ok())
        .map(|contents| published(&contents))
        .unwrap_or_default();
    if ports.iter().find_map(obstacle).is_none() {
        return Ok(());
    }
    tokio::time::sleep(RELEASE_WAIT).await;
    ports.iter().find_map(obstacle).map_or(Ok(()), |why| Err(EngineError::refused(why)))
}
