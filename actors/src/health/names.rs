//! Reports the status of the ingress host names and the problems with their DNS records.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use postroad_api::status::health::IngressName;
use postroad_cluster::{
    capability::{ClusterInfo as _, IngressNames},
    health::ingress::{AddressState, listed, publisher::Publisher, unreached},
    id::NodeId,
    limits::REASON_BYTES_MAX,
    printable::shortened,
    state::ClusterState,
};

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, persistent, some},
};

/// The time within which a new address, or the address of a rebooted host, is expected to be recorded and reached.
const FIRST_VERDICT_TIMEOUT: Duration = Duration::from_secs(30);

/// Describes every name. `publisher` is set if this node is the leader and has a DNS command.
pub(super) fn describe(state: &ClusterState, publisher: Option<&Publisher>) -> Vec<IngressName> {
    let mut names = Vec::new();
    for (name, serving) in state.ingress_names() {
        let addresses = listed(&state.health.ingress, &serving);
        let mut left_out = BTreeMap::new();
        let mut drained = Vec::new();
        for (id, ingress) in &serving {
            let Some(node) = state.node_name(*id) else { continue };
            let mut own = ips(state, *id);
            own.retain(|ip| !addresses.contains(ip));
            if !own.is_empty() {
                left_out.insert(node.to_string(), own);
            } else if ingress.is_drained {
                drained.push(node.to_string());
            }
        }
        let is_published = publisher.map(|publisher| publisher.has_published(&name, &addresses));
        names.push(IngressName { name, addresses: addresses.into_iter().collect(), left_out, drained, is_published });
    }
    names
}

fn ips(state: &ClusterState, node: NodeId) -> Vec<IpAddr> {
    let known = state.health.ingress.get(&node);
    let addresses = known.into_iter().flat_map(|known| known.addresses.keys());
    let mut ips: Vec<IpAddr> = addresses.map(std::net::SocketAddr::ip).collect();
    // The addresses are sorted, and an IP address may have two ports.
    ips.dedup();
    ips
}

pub(super) fn find_problems(input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let Some(state) = input.agreed.as_deref() else { return };
    let names = state.ingress_names();
    let has_command = state.health.ingress.values().any(|node| node.has_command);
    let is_automatic = has_command && check_commands(state, input, collector);
    for id in state.nodes.keys().filter(|id| names.values().any(|serving| serving.contains_key(*id))) {
        let node = input.name(*id);
        let advice = if is_automatic { None } else { removal_advice(state, &names, *id, &node) };
        // A control node that has only lost its path to the leader still serves its clients.
        if let Some(advice) = &advice
            && input.is_silent(*id)
        {
            collector.prepend_hint("NODE_SILENT", &format!("node {node}"), advice);
            collector.prepend_hint("CONTROL_SILENT", &format!("control {node}"), advice);
        }
        if !input.reports.contains_key(id) {
            continue;
        }
        if has_command && ips(state, *id).is_empty() {
            let message = format!(
                "health.dns_command gets no address for {node}, because the public address of its ingress is unknown"
            );
            let hint = format!(
                "Set http.listen and health.dns_addresses in postroad.toml on {node}, then reload that node: postroad \
                 node reload"
            );
            let kind = immediate(Severity::AtRisk, "DNS_INCOMPLETE").after(FIRST_VERDICT_TIMEOUT);
            collector.add(kind, format!("ingress {node}"), message, hint);
        }
        let unreached = unreached(&state.health.ingress, &names, *id);
        if !unreached.is_empty() {
            let addresses = some(unreached.iter().map(ToString::to_string));
            let message = format!("other nodes cannot reach the ingress of {node} at {addresses}");
            let hint = input.firewall_hint(*id).unwrap_or_else(|| {
                format!("Check its firewall and health.dns_addresses. {}", advice.unwrap_or_default())
            });
            let kind = immediate(Severity::Degraded, "SERVER_UNREACHABLE").after(FIRST_VERDICT_TIMEOUT);
            collector.add(kind, format!("ingress {node}"), message, hint.trim_end_matches(['.', ' ']));
        }
    }
}

/// Reports problems with the control nodes' DNS commands, and returns whether the commands can be trusted to update the
/// records.
fn check_commands(state: &ClusterState, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) -> bool {
    // A newly elected leader has no reports yet, and must not assume that the commands work.
    let mut all_work = state.issuers.keys().any(|id| input.reports.contains_key(id));
    for (id, report) in input.reports.iter().filter(|(id, _)| state.issuers.contains_key(*id)) {
        let node = input.name(*id);
        let report = &report.health.ingress;
        if !report.has_command {
            all_work = false;
            let message = format!(
                "DNS records are not updated while {node} is the leader, because health.dns_command is set on other \
                 nodes but not on {node}"
            );
            let hint = format!(
                "Copy health.dns_command to postroad.toml on {node}, then reload that node: postroad node reload"
            );
            collector.add(immediate(Severity::AtRisk, "DNS_INCOMPLETE"), format!("dns {node}"), message, hint);
        } else if let Some(failure) = &report.failure {
            all_work = false;
            let message =
                format!("health.dns_command is failing on {node} for {}", shortened(failure, REASON_BYTES_MAX));
            let hint = "It is retried until it succeeds. To see the records that it should set: postroad health";
            collector.add(persistent(Severity::Degraded, "DNS_COMMAND_FAILED"), "dns", message, hint);
        }
    }
    all_work
}

/// Returns advice on which DNS records to remove for a node. Names that have no other node are omitted, because
/// removing their records would not help. So are names that only this node can still serve.
fn removal_advice(state: &ClusterState, names: &IngressNames, id: NodeId, node: &str) -> Option<String> {
    let known = state.health.ingress.get(&id);
    let is_isolated = known.is_some_and(|known| known.addresses.values().any(|found| *found == AddressState::Isolated));
    let shared = names.iter().filter(|(_, serving)| {
        serving.len() > 1 && serving.get(&id).is_some_and(|ingress| ingress.needs_peers || !is_isolated)
    });
    let shared = some(shared.map(|(name, _)| name));
    if shared.is_empty() {
        return None;
    }
    let own: Vec<String> = ips(state, id).iter().map(ToString::to_string).collect();
    let target = if own.is_empty() { node.to_owned() } else { own.join(" or ") };
    Some(format!("If you manage DNS manually, remove the records for {shared} that point to {target}."))
}
