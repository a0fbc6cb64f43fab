//! Validates and applies the actions that add, change, remove and judge health-checked servers.

use std::collections::BTreeMap;

use postroad_core::level::Level;

use super::{
    limits::{
        ADDRESSES_PER_SERVER_MAX, EVENTS_MAX, EVIDENCE_BYTES_MAX, HIDDEN_MAX, HIDDEN_WINDOW, PROBE_TEXT_BYTES_MAX,
        ROUTE_ENTRIES_MAX, ROUTES_PER_SERVER_AT_LEVEL_1_MAX, ROUTES_PER_SERVER_MAX, SERVERS_MAX,
    },
    server::{HealthRecords, Judged, Mark, ProbeSpec, Protocol, ServerRecord, ServerSpec, VerdictEvent, VerdictRecord},
};
use crate::{
    address::host_and_port,
    capability::{Applied, ClusterInfo, Entry, holds},
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
    printable::some,
    refusal::{Refusal, code},
    vote::Verdict,
};

pub(super) fn add(
    records: &mut HealthRecords,
    entry: Entry,
    name: Name,
    spec: ServerSpec,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    if let Some(known) = records.servers.get(&name) {
        // Adding is idempotent, so a retry after a lost reply succeeds.
        if known.spec == spec {
            return Ok(Applied::Unchanged);
        }
        return Err(Refusal::new(
            code::NAME_TAKEN,
            format!("server {name} already exists"),
            format!("Choose another name, or change the existing server: postroad health server set {name}"),
        ));
    }
    if records.servers.len() >= SERVERS_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!("the cluster has reached its limit of {SERVERS_MAX} servers"),
            "Remove unused servers: postroad health server list, postroad health server remove",
        ));
    }
    check_spec(&name, &spec, cluster)?;
    check_route_entries(route_entries(records) + spec.routes.len())?;
    let audit = format!("server {name} added, {}", describe(&spec, cluster));
    let mark = spec.address.as_ref().map(|_| Mark::new_server(entry.at));
    let record = ServerRecord { spec, made: entry.at, changed: entry.version, verdict: None, mark, hidden: Vec::new() };
    records.servers.insert(name, record);
    Ok(Applied::audited(audit))
}

pub(super) fn set(
    records: &mut HealthRecords,
    entry: Entry,
    name: &Name,
    spec: ServerSpec,
    changed: Version,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let entries = route_entries(records);
    let known = records.servers.get_mut(name).ok_or_else(|| unknown(name))?;
    if known.spec == spec {
        return Ok(Applied::Unchanged);
    }
    if known.changed != changed {
        return Err(Refusal::new(
            code::SERVER_CHANGED,
            format!(
                "server {name} was modified concurrently: it is now at version {}, but this command expected {changed}",
                known.changed
            ),
            format!("Check its current state, then run the command again: postroad health server show {name}"),
        ));
    }
    check_spec(name, &spec, cluster)?;
    check_route_entries(entries - known.spec.routes.len() + spec.routes.len())?;
    let audit = format!("server {name} changed, {}", describe(&spec, cluster));
    // Results for another address or protocol do not apply to the new one.
    let same_service =
        (&known.spec.address, &known.spec.probe, known.spec.node) == (&spec.address, &spec.probe, spec.node);
    if !same_service {
        known.verdict = None;
        known.mark = spec.address.as_ref().map(|_| Mark::new_server(entry.at));
    }
    known.spec = spec;
    known.changed = entry.version;
    Ok(Applied::audited(audit))
}

fn route_entries(records: &HealthRecords) -> usize {
    records.servers.values().map(|record| record.spec.routes.len()).sum()
}

fn check_route_entries(entries: usize) -> Result<(), Refusal> {
    if entries <= ROUTE_ENTRIES_MAX {
        return Ok(());
    }
    Err(Refusal::new(
        code::TOO_MANY,
        format!("all routes combined would list {entries} servers, but the limit is {ROUTE_ENTRIES_MAX}"),
        "Use one route for sites that have the same servers. To list the routes: postroad health route list",
    ))
}

pub(super) fn remove(records: &mut HealthRecords, name: &Name) -> Result<Applied, Refusal> {
    records.servers.remove(name).ok_or_else(|| unknown(name))?;
    Ok(Applied::audited(format!("server {name} removed")))
}

/// Applies the results of a vote. Results for a server that has changed since the vote are ignored.
pub(super) fn judge(
    records: &mut HealthRecords,
    entry: Entry,
    results: BTreeMap<Name, Judged>,
    records_trace: bool,
) -> Applied {
    let trace = records_trace.then(|| records.next_vote_trace());
    let mut has_changed = false;
    let mut new_verdicts = BTreeMap::<_, Vec<_>>::new();
    for (name, judged) in results {
        let Some(record) = records.servers.get_mut(&name).filter(|record| record.changed == judged.changed) else {
            continue;
        };
        if judged.evidence.len() > EVIDENCE_BYTES_MAX || judged.bad_addresses.len() > ADDRESSES_PER_SERVER_MAX {
            continue;
        }
        let before = record.verdict.as_ref().map(|verdict| verdict.verdict);
        let after = judged.verdict.as_ref().map(|(verdict, _)| *verdict);
        has_changed |= apply_judgement(record, entry, &judged);
        if before != after {
            new_verdicts.entry(after).or_default().push((name.clone(), judged.evidence.clone()));
            let event = VerdictEvent { at: entry.at, server: name, verdict: after, evidence: judged.evidence, trace };
            records.events.push(event);
        }
    }
    let surplus = records.events.len().saturating_sub(EVENTS_MAX);
    records.events.drain(..surplus);
    match (has_changed, new_verdicts.is_empty()) {
        (false, _) => Applied::Unchanged,
        (true, true) => Applied::Changed { audit: None },
        (true, false) => Applied::Found { audit: new_verdicts.iter().map(audit_line).collect::<Vec<_>>().join(". ") },
    }
}

/// Builds one audit line for the servers that have the same new verdict. If there are several servers, the evidence
/// appears only in the events.
fn audit_line((verdict, servers): (&Option<Verdict>, &Vec<(Name, String)>)) -> String {
    let state = verdict.map_or("gets connections again", |verdict| match verdict {
        Verdict::Blocked => "is blocked",
        Verdict::Unreachable => "is unreachable",
        Verdict::Unavailable => "is unavailable",
    });
    match &servers[..] {
        [(name, evidence)] => format!("server {name} {state}: {evidence}"),
        _ => format!(
            "each of {} servers {state}: {}",
            servers.len(),
            some(servers.iter().map(|(name, _)| name.as_str()))
        ),
    }
}

/// Returns whether anything has changed.
fn apply_judgement(record: &mut ServerRecord, entry: Entry, judged: &Judged) -> bool {
    let before = (record.verdict.clone(), record.mark.clone());
    let was_hidden = record.verdict.is_some();
    record.verdict = judged.verdict.clone().map(|(verdict, accusers)| {
        let known = record.verdict.take().filter(|known| known.verdict == verdict);
        let (since, evidence) =
            known.map_or((entry.at, judged.evidence.clone()), |known| (known.since, known.evidence));
        VerdictRecord { verdict, accusers, since, evidence }
    });
    // A restart of the service does not count as a flapping network path.
    let is_path = record.verdict.as_ref().is_some_and(|verdict| verdict.verdict != Verdict::Unavailable);
    if is_path && !was_hidden {
        record.hidden.retain(|at| entry.at.since(*at) < HIDDEN_WINDOW);
        record.hidden.push(entry.at);
        let surplus = record.hidden.len().saturating_sub(HIDDEN_MAX);
        record.hidden.drain(..surplus);
    }
    record.mark = match (judged.marked, record.mark.take()) {
        (true, Some(known))
            if !known.is_of_new_server()
                && known.unreached == judged.unreached
                && known.bad_addresses == judged.bad_addresses =>
        {
            Some(known)
        }
        (true, _) => Some(Mark {
            since: entry.at,
            evidence: judged.evidence.clone(),
            unreached: judged.unreached,
            bad_addresses: judged.bad_addresses.clone(),
        }),
        (false, _) => None,
    };
    before != (record.verdict.clone(), record.mark.clone())
}

/// Rejects the removal of a node that a server refers to.
pub(super) fn check_removal(records: &HealthRecords, node: NodeId, name: &Name) -> Result<(), Refusal> {
    let Some((server, _)) = records.servers.iter().find(|(_, record)| record.spec.node == Some(node)) else {
        return Ok(());
    };
    Err(Refusal::new(
        code::NODE_HAS_SERVERS,
        format!("server {server} runs on {name}"),
        format!("Remove it first: postroad health server remove {server}"),
    ))
}

fn check_spec(name: &Name, spec: &ServerSpec, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    let invalid = |what: String, hint: &str| Err(Refusal::new(code::SERVER_INVALID, what, hint));
    if let Some(node) = spec.node {
        cluster.check_role(node, Role::Node)?;
        if spec.domain != FailureDomain::default() {
            return invalid(
                format!("{name} runs on a node, so it uses that node's failure domain and zone"),
                "Set them under [domain] in the node's postroad.toml, then restart the node",
            );
        }
    }
    match (&spec.address, spec.node) {
        (Some(address), _) => drop(host_and_port(&format!("the address of {name}"), address)?),
        (None, Some(_)) if spec.checker => {}
        (None, _) => {
            return invalid(
                format!("{name} cannot be probed because it has no address"),
                "Specify the address that clients connect to: --address HOST:PORT. Only a checker on a node can omit \
                 it",
            );
        }
    }
    if let Some(local) = &spec.local {
        host_and_port(&format!("the local address of {name}"), local)?;
    }
    if (spec.checker || spec.local.is_some() || spec.probe.protocol == Protocol::Relay) && spec.node.is_none() {
        return invalid(
            format!("{name} has no node, but a checker, a local check or a relay requires one"),
            "Specify the node that it runs on: --on NODE",
        );
    }
    if spec.routes.len() > ROUTES_PER_SERVER_MAX {
        return invalid(
            format!("{name} would serve {} routes, but the limit is {ROUTES_PER_SERVER_MAX}", spec.routes.len()),
            "Specify fewer routes: --route NAME",
        );
    }
    if spec.routes.len() > ROUTES_PER_SERVER_AT_LEVEL_1_MAX {
        cluster.check_level(Level(2))?;
    }
    if spec.address.is_none() && !spec.routes.is_empty() {
        return invalid(format!("{name} is in a route but has no address"), "Add --address HOST:PORT");
    }
    check_probe(name, &spec.probe)
}

fn check_probe(name: &Name, probe: &ProbeSpec) -> Result<(), Refusal> {
    let protocol = probe.protocol;
    let invalid = |what: String, hint: &str| Err(Refusal::new(code::SERVER_INVALID, what, hint));
    let texts =
        [("--name", &probe.name), ("--alpn", &probe.alpn), ("--path", &probe.path), ("--contains", &probe.text)];
    for (flag, text) in texts {
        let Some(text) = text else { continue };
        if text.is_empty() || text.len() > PROBE_TEXT_BYTES_MAX || text.chars().any(char::is_control) {
            return invalid(
                format!(
                    "{flag} of {name} is {} bytes long; it must be a single line of 1 to {PROBE_TEXT_BYTES_MAX} bytes",
                    text.len()
                ),
                "Use shorter text",
            );
        }
    }
    let is_http = matches!(protocol, Protocol::Http | Protocol::Https);
    if !is_http && (probe.path.is_some() || probe.status.is_some() || probe.text.is_some()) {
        return invalid(
            format!("{name} is probed over {protocol}, which does not support a path, status or text"),
            "Use these options with --probe http or --probe https",
        );
    }
    if probe.path.as_ref().is_some_and(|path| !path.starts_with('/') || !path.is_ascii() || path.contains(' ')) {
        return invalid(
            format!("the path of {name} is not a valid HTTP path"),
            "Start the path with /, for example --path /health",
        );
    }
    if probe.status.is_some_and(|status| !(100..=599).contains(&status)) {
        return invalid(
            format!("the expected status of {name} is not an HTTP status"),
            "Use a status from 100 to 599, for example --status 200",
        );
    }
    if probe.alpn.is_some() && !matches!(protocol, Protocol::Tls | Protocol::Quic) {
        return invalid(
            format!("{name} is probed over {protocol}, which does not support a custom application protocol"),
            "Use --alpn with tls or quic",
        );
    }
    let is_named = matches!(protocol, Protocol::Tls | Protocol::Quic | Protocol::Http | Protocol::Https);
    if probe.name.is_some() && !is_named {
        return invalid(
            format!("{name} is probed over {protocol}, which does not verify a host name"),
            "Use --name with tls, quic, http or https",
        );
    }
    Ok(())
}

fn describe(spec: &ServerSpec, cluster: &dyn ClusterInfo) -> String {
    let address = spec.address.as_deref().unwrap_or("without an address");
    let node =
        spec.node.and_then(|node| cluster.node_name(node)).map_or_else(String::new, |node| format!(" on {node}"));
    let checker = if spec.checker { ", a checker" } else { "" };
    format!("{address}{node} by {}{checker}", spec.probe.protocol)
}

/// Checks that the records are consistent with each other and with the cluster state.
pub(super) fn check(records: &HealthRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
    let bounded = records.servers.len() <= SERVERS_MAX && records.events.len() <= EVENTS_MAX;
    holds(bounded, || "there are too many servers, or events of them".to_owned())?;
    for (name, record) in &records.servers {
        check_spec(name, &record.spec, cluster).map_err(|refusal| refusal.to_string())?;
        holds(record.changed <= cluster.version(), || format!("server {name} is newer than the state"))?;
        holds(record.hidden.len() <= HIDDEN_MAX, || format!("server {name} remembers too much"))?;
    }
    Ok(())
}

fn unknown(name: &Name) -> Refusal {
    Refusal::new(
        code::SERVER_UNKNOWN,
        format!("server {name} does not exist"),
        "List the servers: postroad health server list",
    )
}
