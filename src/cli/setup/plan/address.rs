//! Chooses the address at which other nodes reach a control node or relay.

use std::net::IpAddr;

use postroad_cluster::id::Role;
use postroad_host::output::{errors::Failure, shell::quoted};

use super::{CLUSTER_PORT, Host, Plan, given};
use crate::cli::setup::{
    configuration::Configuration,
    fitness::unsuitable_host,
    inputs::{DesiredCluster, InspectedHost, split, with_port},
};

/// Returns the host's address, or `None` if it keeps an address that only its stopped node knows. `enrolled_at` is the
/// address that a control node reported.
pub(super) fn choose(
    desired: &DesiredCluster,
    host: &Host,
    configuration: &Configuration,
    enrolled_at: Option<&str>,
    plan: &Plan,
) -> Result<Option<String>, Failure> {
    let inspected = &host.inspected;
    let target = &inspected.target;
    let flag = given(&desired.addresses, target, Some(&host.name)).cloned();
    let stated = flag.clone().or_else(|| configuration.get("relay.advertised"));
    // `restore` and `init` store the address only in the cluster state. Writing one to the configuration would override
    // it.
    if !host.is_new() && enrolled_at.is_none() && stated.is_none() {
        return Ok(None);
    }
    // A replacement host may not have the lost host's address. It keeps that address only if it has it.
    let may_move = is_replacement(host, configuration) || desired.replaces.contains(&host.name);
    let known = match enrolled_at {
        Some(address) if !may_move || (flag.is_none() && is_own(host, address)) => Some(address.to_owned()),
        _ => None,
    };
    let port = configuration.get("listen.relay").and_then(|listen| Some(split(&listen)?.1)).unwrap_or(CLUSTER_PORT);
    let address = flag.or_else(|| known.clone()).or(stated).or_else(|| dialled(host));
    let Some(address) = address.and_then(|address| crate::cli::host_port(&with_port(&address, port)).ok()) else {
        let hint = format!("Add --advertise {}=ADDRESS", target.host());
        return Err(unsuitable_host(inspected, "has no known address at which other nodes can reach it", &hint));
    };
    if let Some(known) = known.filter(|known| *known != address) {
        let why = format!("already has the address {known} in the cluster");
        return Err(unsuitable_host(
            inspected,
            &why,
            "Omit --advertise, because setup only sets the address of new nodes",
        ));
    }
    if let Some(other) = plan.hosts.iter().find(|other| other.address.as_ref() == Some(&address)) {
        let why = format!("would have the same address ({address}) as {}", other.target());
        let hint = format!("Add --advertise {}", quoted(format!("{target}=ADDRESS")));
        return Err(unsuitable_host(inspected, &why, &hint));
    }
    Ok(Some(address))
}

/// Whether the host was joined or restored manually, and has never had a systemd service.
pub(super) fn is_replacement(host: &Host, configuration: &Configuration) -> bool {
    let facts = &host.inspected.facts;
    !host.is_new() && !facts.has("enabled") && !facts.has("active") && configuration.get("relay.advertised").is_none()
}

/// Whether the nodes must use IPv6 as well as IPv4. `configurations` belong to the plan's hosts.
pub(super) fn uses_ipv6(
    desired: &DesiredCluster,
    inspected: &[InspectedHost],
    plan: &Plan,
    configurations: &[Configuration],
) -> bool {
    let has_ipv6_address =
        plan.enrolled().filter_map(|node| node.address.as_ref()).any(|address| address.starts_with('['))
            || plan.hosts.iter().zip(configurations).any(|(host, configuration)| needs_ipv6(host, configuration));
    // A name does not show its address family. Without a new host, the cluster already works as it is configured.
    let has_ipv6_host = desired.has_ipv6_name || inspected.iter().any(|host| host.facts.has_only_ipv6());
    has_ipv6_address || (has_ipv6_host && plan.hosts.iter().any(Host::is_new))
}

/// Whether other nodes need IPv6 to reach this host. If the address is unknown, the listen address decides, because a
/// node that listens only on IPv4 cannot advertise an IPv6 address.
fn needs_ipv6(host: &Host, configuration: &Configuration) -> bool {
    if host.role == Role::Node {
        return false;
    }
    let address = host.address.clone().or_else(|| configuration.get("listen.relay"));
    address.is_some_and(|address| address.starts_with('['))
}

/// Whether one of the host's interfaces has this address.
fn is_own(host: &Host, address: &str) -> bool {
    let Some((name, _)) = split(address) else { return false };
    let Ok(ip) = name.trim_matches(['[', ']']).parse::<IpAddr>() else { return false };
    host.inspected.facts.addresses().any(|own| own == ip)
}

/// Returns the address that SSH connects to, or one of the host's own addresses if SSH connects over loopback.
fn dialled(host: &Host) -> Option<String> {
    let inspected = &host.inspected;
    let is_loopback =
        inspected.dialled == "localhost" || inspected.dialled.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if is_loopback {
        let prefers_ipv6 = inspected.facts.has_only_ipv6();
        let own = inspected.facts.addresses().min_by_key(|address| address.is_ipv6() != prefers_ipv6);
        return own.map(|address| address.to_string());
    }
    Some(inspected.dialled.clone())
}
