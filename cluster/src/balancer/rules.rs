//! Validates and applies the commands that add, change and remove database balancers. The cluster state records each
//! balancer's database nodes and the nodes that run it.

use std::collections::BTreeMap;

use super::{
    database::settings::check_node_id,
    limits::{BALANCER_DATABASES_MAX, BALANCER_RUNNERS_MAX, BALANCERS_MAX, BALANCERS_PER_NODE_MAX, NODES_MAX},
    view::{BalancerRecord, BalancerSpec},
};
use crate::{
    address::host_and_port,
    capability::{Applied, ClusterInfo, Entry, holds},
    id::{Name, NodeId, Role, Version},
    refusal::{Refusal, code},
};

type Records = BTreeMap<Name, BalancerRecord>;

pub(super) fn add(
    records: &mut Records,
    entry: Entry,
    name: Name,
    spec: BalancerSpec,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    if let Some(known) = records.get(&name) {
        // Adding is idempotent, so a retry after a lost reply succeeds.
        if known.spec == spec {
            return Ok(Applied::Unchanged);
        }
        return Err(Refusal::new(
            code::NAME_TAKEN,
            format!("balancer {name} already exists"),
            format!("Choose another name, or change the existing balancer: postroad balancer set {name}"),
        ));
    }
    if records.len() >= BALANCERS_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!("the cluster has reached its limit of {BALANCERS_MAX} balancers"),
            "Remove unused balancers: postroad balancer list, postroad balancer remove",
        ));
    }
    check_spec(records, &name, &spec, cluster)?;
    let what = format!("balancer {name} created, {}", describe(&spec, cluster));
    records.insert(name, BalancerRecord { spec, made: entry.at, changed: entry.version });
    Ok(Applied::audited(what))
}

pub(super) fn set(
    records: &mut Records,
    entry: Entry,
    name: &Name,
    spec: BalancerSpec,
    changed: Version,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let known = records.get(name).ok_or_else(|| unknown(name))?;
    if known.spec == spec {
        return Ok(Applied::Unchanged);
    }
    if known.changed != changed {
        return Err(Refusal::new(
            code::BALANCER_CHANGED,
            format!(
                "balancer {name} was modified concurrently: it is now at version {}, but this command expected \
                 {changed}",
                known.changed
            ),
            format!("Check its current state, then run the command again: postroad balancer show {name}"),
        ));
    }
    check_spec(records, name, &spec, cluster)?;
    let what = format!("balancer {name} changed, {}", describe(&spec, cluster));
    if let Some(record) = records.get_mut(name) {
        record.spec = spec;
        record.changed = entry.version;
    }
    Ok(Applied::audited(what))
}

pub(super) fn remove(records: &mut Records, name: &Name) -> Result<Applied, Refusal> {
    match records.remove(name) {
        Some(_) => Ok(Applied::audited(format!("balancer {name} removed"))),
        None => Err(unknown(name)),
    }
}

/// Rejects the removal of a node that runs a balancer.
pub(super) fn check_removal(records: &Records, node: NodeId, name: &Name) -> Result<(), Refusal> {
    let Some((balancer, record)) = records.iter().find(|(_, record)| record.spec.on.contains(&node)) else {
        return Ok(());
    };
    // A balancer cannot be taken off its last node, so that case needs a different hint.
    let hint = if record.spec.on.len() > 1 {
        format!("Remove the balancer from the node first: postroad balancer set {balancer} --off {name}")
    } else {
        format!(
            "Move the balancer to another node: postroad balancer set {balancer} --on NODE --off {name}; or remove it: \
             postroad balancer remove {balancer}"
        )
    };
    Err(Refusal::new(code::NODE_HAS_BALANCERS, format!("{name} runs the balancer {balancer}"), hint))
}

fn check_spec(records: &Records, name: &Name, spec: &BalancerSpec, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    let invalid = |what: String, hint: &str| Err(Refusal::new(code::BALANCER_INVALID, what, hint));
    if spec.databases.is_empty() {
        return invalid(
            format!("balancer {name} would have no database nodes"),
            "Specify the database nodes by ID: --to db-1=10.0.0.1:5432",
        );
    }
    if spec.on.is_empty() {
        return invalid(
            format!("no node would run balancer {name}"),
            &format!("Specify a node: --on NODE; or remove the balancer: postroad balancer remove {name}"),
        );
    }
    if spec.databases.len() > NODES_MAX || spec.on.len() > BALANCER_RUNNERS_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!(
                "a balancer can route to at most {NODES_MAX} database nodes and run on at most {BALANCER_RUNNERS_MAX} \
                 nodes"
            ),
            "Use one balancer for each database cluster",
        ));
    }
    check_capacity(records, name, spec)?;
    for (database, address) in &spec.databases {
        if let Err(wrong) = check_node_id(database) {
            let shown: String = database.chars().take(80).collect();
            return invalid(
                format!("{shown:?} {wrong}"),
                "For PostgreSQL, the ID can be any name. For MariaDB and MySQL, it must be the server_id",
            );
        }
        let place = host_and_port(&format!("the address of {database}"), address)?;
        let same = |(other, text): &(&String, &String)| {
            *other < database && host_and_port("", text).is_ok_and(|known| known == place)
        };
        if let Some((other, _)) = spec.databases.iter().find(same) {
            return invalid(
                format!("{other} and {database} have the same address, {address}"),
                "Give every database node its own address",
            );
        }
    }
    spec.on.iter().try_for_each(|node| cluster.check_role(*node, Role::Node))
}

/// Checks that the cluster-wide and per-node limits still hold if this balancer gets `spec`.
fn check_capacity(records: &Records, name: &Name, spec: &BalancerSpec) -> Result<(), Refusal> {
    let others = || records.iter().filter(|(other, _)| *other != name).map(|(_, record)| &record.spec);
    let databases = others().map(|other| other.databases.len()).sum::<usize>() + spec.databases.len();
    if databases > BALANCER_DATABASES_MAX {
        return Err(Refusal::new(
            code::TOO_MANY,
            format!("all balancers combined can route to at most {BALANCER_DATABASES_MAX} database nodes"),
            "Remove unused balancers: postroad balancer list, postroad balancer remove",
        ));
    }
    let full = |node: &&NodeId| others().filter(|other| other.on.contains(*node)).count() >= BALANCERS_PER_NODE_MAX;
    match spec.on.iter().find(full) {
        Some(node) => Err(Refusal::new(
            code::TOO_MANY,
            format!("{node} has reached its limit of {BALANCERS_PER_NODE_MAX} balancers"),
            "Run the balancer on another node: --on NODE",
        )),
        None => Ok(()),
    }
}

fn describe(spec: &BalancerSpec, cluster: &dyn ClusterInfo) -> String {
    let names: Vec<&str> = spec.databases.keys().map(String::as_str).take(8).collect();
    let more = if spec.databases.len() > names.len() { " and more" } else { "" };
    let on = spec.on.iter().filter_map(|node| Some(cluster.node_name(*node)?.as_str())).collect::<Vec<_>>();
    format!("to {}{more} on {}", names.join(", "), on.join(", "))
}

/// Checks that the records are consistent with each other and with the cluster state.
pub(super) fn check(records: &Records, cluster: &dyn ClusterInfo) -> Result<(), String> {
    holds(records.len() <= BALANCERS_MAX, || "there are too many balancers".to_owned())?;
    for (name, record) in records {
        let spec = &record.spec;
        let is_database_count_valid = (1..=NODES_MAX).contains(&spec.databases.len());
        holds(is_database_count_valid && !spec.on.is_empty(), || {
            format!("balancer {name} has no database node, or runs on no node")
        })?;
        for (database, address) in &spec.databases {
            check_node_id(database).map_err(|wrong| format!("balancer {name}: {database:?} {wrong}"))?;
            host_and_port("the database node's address", address).map_err(|refusal| refusal.to_string())?;
        }
        for node in &spec.on {
            let there = cluster.check_role(*node, Role::Node).is_ok();
            holds(there, || format!("balancer {name} runs on {node}, which is not a node"))?;
        }
        holds(record.changed <= cluster.version(), || format!("balancer {name} is newer than the state"))?;
    }
    Ok(())
}

fn unknown(name: &Name) -> Refusal {
    Refusal::new(
        code::BALANCER_UNKNOWN,
        format!("balancer {name} does not exist"),
        "List the balancers: postroad balancer list",
    )
}
