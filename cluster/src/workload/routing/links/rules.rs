//! Validates the links that a workload's containers use by name.
//!
//! A name that any workload uses refers to exactly one link or one workload, so nobody can redirect its connections by
//! adding the other kind under the same name.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::Collect;

use super::address_of;
use crate::{
    capability::ClusterInfo,
    id::Name,
    printable::some,
    refusal::{Refusal, code},
    workload::{
        container::is_engine_name,
        limits::{CANDIDATES_MAX, LINKED_PAIRS_MAX, LINKS_OF_ONE_MAX, REPLICAS_REACHED_MAX, STANDBYS},
        record::{WorkloadRecord, WorkloadRecords, WorkloadSpec},
    },
};

/// Validates a workload's outgoing and incoming links, and assigns a port to each outgoing link. A link keeps its port
/// when its target's port changes, so that programs need no reconfiguration.
pub(in crate::workload) fn pin(
    records: &WorkloadRecords,
    name: &Name,
    spec: &mut WorkloadSpec,
    cluster: &dyn ClusterInfo,
) -> Result<(), Refusal> {
    let known = records.workloads.get(name).map(|record| &record.spec);
    if known.is_none() {
        check_name_free(records, name)?;
    } else if spec.port.is_none() {
        check_unused(records, name, "must keep its port")?;
    }
    spec.aliases.retain(|link, alias| spec.links.contains_key(link) && link.as_str() != alias.as_str());
    check_own(name, spec)?;
    let mut pinned = BTreeMap::new();
    for (link, port) in &spec.links {
        // Reject a link to a workload that is giving its adopted containers back, because that workload is about to be
        // removed.
        let stays =
            |record: &&WorkloadRecord| record.adoption.as_ref().is_none_or(|adoption| !adoption.state.is_ending());
        let other = records.workloads.get(link).filter(stays).map(|record| &record.spec);
        let workload = if link == name { Some(&*spec) } else { other };
        let default_port = target_port(link, workload, cluster)?;
        let port = port.or_else(|| *known?.links.get(link)?).unwrap_or(default_port);
        check_port(name, spec, link, port)?;
        pinned.insert(link.clone(), Some(port));
    }
    spec.links = pinned;
    check_capacity(records, name, spec)
}

/// Rejects a new link or workload if containers already use its name to reach something else.
pub(crate) fn check_name_free(records: &WorkloadRecords, name: &Name) -> Result<(), Refusal> {
    users(records, name).next().map_or(Ok(()), |user| {
        Err(Refusal::new(
            code::NAME_TAKEN,
            format!("the containers of {user} already use the name {name} for another link or workload"),
            "Choose another name",
        ))
    })
}

/// Rejects a change that would remove a link or workload that other workloads' containers use. `refused` completes a
/// sentence about the name.
pub(crate) fn check_unused(records: &WorkloadRecords, name: &Name, refused: &str) -> Result<(), Refusal> {
    let others: Vec<&Name> = users(records, name).filter(|user| *user != name).collect();
    others.first().map_or(Ok(()), |first| {
        let all = some(others.iter().map(|user| user.as_str()));
        Err(Refusal::new(
            code::LINK_IN_USE,
            format!("{name} {refused} while the containers of {all} connect to it"),
            format!("Remove the link from each of them first: postroad workload set {first} --no-link {name}"),
        ))
    })
}

fn users<'a>(records: &'a WorkloadRecords, name: &'a Name) -> impl Iterator<Item = &'a Name> {
    records.workloads.iter().filter(move |(_, record)| record.spec.links.contains_key(name)).map(|(user, _)| user)
}

fn invalid<T>(what: String, hint: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(code::WORKLOAD_INVALID, what, hint))
}

fn check_own(name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    if !spec.links.is_empty() && spec.program.uses_host_network() {
        return invalid(
            format!("{name} uses the host network, but named links require containers with their own network"),
            "Remove --link, and connect to the --from address of the link or workload instead",
        );
    }
    if spec.links.len() > LINKS_OF_ONE_MAX {
        return invalid(
            format!("{name} has {} links, but the limit is {LINKS_OF_ONE_MAX}", spec.links.len()),
            "Remove the links that it does not need",
        );
    }
    let mut addresses = BTreeMap::new();
    for link in spec.links.keys() {
        let inside = spec.aliases.get(link).map_or(link.as_str(), String::as_str);
        let rename = format!("Use a different name inside the containers: --link {link}=ALIAS");
        if !is_engine_name(inside) {
            return invalid(format!("the alias of link {link} is not a valid service name"), rename);
        }
        if inside.eq_ignore_ascii_case("localhost") || inside.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
        {
            return invalid(
                format!("{inside} cannot be used as a link name, because programs treat it as an address"),
                rename,
            );
        }
        match addresses.insert(address_of(inside), (link, inside)) {
            Some((other, known)) if known.eq_ignore_ascii_case(inside) => {
                return invalid(format!("the links {other} and {link} would both have the name {inside}"), rename);
            }
            Some((_, known)) => {
                return invalid(
                    format!("the names {known} and {inside} resolve to the same address inside containers"),
                    rename,
                );
            }
            None => {}
        }
    }
    Ok(())
}

/// The port of the link or workload that a name refers to. `workload` is the workload with that name, if there is one.
fn target_port(link: &Name, workload: Option<&WorkloadSpec>, cluster: &dyn ClusterInfo) -> Result<u16, Refusal> {
    match (cluster.link_port(link), workload.map(|spec| spec.port)) {
        (Some(port), None) | (None, Some(Some(port))) => Ok(port),
        (None, Some(None)) => invalid(
            format!("containers cannot connect to workload {link}, because it has no port"),
            format!("Set its port, for example: postroad workload set {link} --port 8080"),
        ),
        (Some(_), Some(_)) => invalid(
            format!("{link} is the name of both a link and a workload"),
            "Re-create one of them under a different name",
        ),
        (None, None) => Err(Refusal::new(
            code::LINK_UNKNOWN,
            format!("there is no link or workload named {link}"),
            "List the existing ones: postroad link list, postroad workload list",
        )),
    }
}

/// Rejects port 0 and the workload's own port for a link. A program that listens on all addresses cannot share its port
/// with a link's listener.
fn check_port(name: &Name, spec: &WorkloadSpec, link: &Name, port: u16) -> Result<(), Refusal> {
    let other = spec.port.and_then(|own| own.checked_add(1)).unwrap_or(1_024);
    let found = match port {
        0 => format!("link {link} cannot use port 0"),
        _ if spec.port == Some(port) => format!("link {link} cannot use port {port}, because {name} listens on it"),
        _ => return Ok(()),
    };
    invalid(found, format!("Use a different port for the link inside the containers: --link {link}:{other}"))
}

/// Enforces the cluster-wide limits on container links. Relays keep a route from each host to each node at the other
/// end of that host's links.
fn check_capacity(records: &WorkloadRecords, name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let mut specs: BTreeMap<&Name, &WorkloadSpec> =
        records.workloads.iter().map(|(name, record)| (name, &record.spec)).collect_map();
    specs.insert(name, spec);
    let placed = |spec: &WorkloadSpec| spec.policy.placed_replicas();
    let hosts = |spec: &WorkloadSpec| placed(spec).map_or(CANDIDATES_MAX, |replicas| replicas + STANDBYS);
    let ends = |link: &Name| specs.get(link).map_or(1, |target| placed(target).unwrap_or(CANDIDATES_MAX));
    let pairs: usize = specs.values().map(|user| hosts(user) * user.links.keys().map(ends).sum::<usize>()).sum();
    let linked: BTreeSet<&Name> = specs.values().flat_map(|user| user.links.keys()).collect_set();
    let reached: usize = linked.into_iter().filter_map(|link| placed(specs.get(link)?)).sum();
    for (found, limit, what) in [
        (pairs, LINKED_PAIRS_MAX, "pairs of hosts"),
        (reached, REPLICAS_REACHED_MAX as usize, "replicas without a lease"),
    ] {
        if found > limit {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("container links would connect {found} {what} in total, but the limit is {limit}"),
                "Use fewer replicas or links, or remove unused workloads: postroad workload list",
            ));
        }
    }
    Ok(())
}
