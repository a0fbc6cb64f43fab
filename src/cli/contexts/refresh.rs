//! Updates a context after someone else has replaced, added or removed hosts.
//!
//! The cluster knows the addresses of its control nodes and relays, but not how an operator logs in to them. A new
//! address is therefore tried with the user and port of a saved host, and is saved only if the expected node responds
//! there. One stolen host must not be able to rewrite the context, so a second host has to agree with each change.

use std::{
    cell::OnceCell,
    net::IpAddr,
    time::{SystemTime, UNIX_EPOCH},
};

use postroad_api::{endpoint, types::Node};
use postroad_client::{Client, ssh::Target};
use postroad_cluster::{address::host_and_port, id::Name};

use super::saved::{Host, SavedContext};

/// Which hosts a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The command works without the update. Each address is tried only once, and nodes that the operator has left out
    /// stay out.
    Routine,
    /// The command needs the saved hosts, so an address that failed earlier is tried again.
    SavedHosts,
    /// The command needs the host of every node, and also any host of a removed node that still responds.
    EveryHost,
}

/// The result of an update.
pub(crate) struct Refreshed {
    pub(crate) context: SavedContext,
    /// The cluster's nodes, or `None` if no host could reach the leader.
    pub(crate) nodes: Option<Vec<Node>>,
    /// A sentence about each change, and about each host that was not found.
    pub(crate) notes: Vec<String>,
}

/// Updates and saves the context. `client` connects to its hosts. If the cluster does not respond, nothing changes, and
/// the command reports its own error.
pub(crate) fn refresh(saved: &SavedContext, client: &Client, scope: Scope) -> Refreshed {
    let mut refreshed = Refreshed { context: saved.clone(), nodes: None, notes: Vec::new() };
    let Some(nodes) = list_nodes(client) else { return refreshed };
    let cluster = Cluster { saved, client, fingerprint: OnceCell::new() };
    cluster.drop_removed(&nodes, scope, &mut refreshed);

    let checked_before = saved.checked();
    let mut checked = Vec::new();
    for node in &nodes {
        let Some(address) = ssh_address(node) else { continue };
        let Ok(name) = node.name.parse::<Name>() else { continue };
        let known = saved.hosts.iter().find(|host| host.node == name);
        let is_current = known.is_some_and(|host| host.target.host() == address);
        let is_left_out = known.is_none() && scope != Scope::EveryHost && !joined_after(node, saved.modified());
        if is_current || is_left_out {
            continue;
        }
        let line = format!("{name} {} {address}", node.id);
        let is_checked = checked_before.contains(&line);
        let is_due = node.alive == Some(true) && (scope != Scope::Routine || !is_checked);
        if is_due {
            cluster.locate(node, name, &address, known, &mut refreshed);
        }
        if is_due || is_checked {
            checked.push(line);
        }
    }
    if checked != checked_before {
        saved.set_checked(&checked);
    }
    if refreshed.context != *saved
        && let Err(failure) = refreshed.context.save()
    {
        refreshed.notes.push(format!("the changes to context {} were not saved: {}", saved.name, failure.message));
    }
    Refreshed { nodes: Some(nodes), ..refreshed }
}

/// Returns the nodes if the list is current, which requires a leader.
fn list_nodes(client: &Client) -> Option<Vec<Node>> {
    let (list, output) = client.call(endpoint::NODE_LIST.request()).ok()?;
    let is_current = output.warnings.is_empty() && list.nodes.iter().all(|node| node.alive.is_some());
    (is_current && !list.nodes.is_empty()).then_some(list.nodes)
}

/// Returns the host of the node's advertised address, unless it is a loopback address.
pub(crate) fn ssh_address(node: &Node) -> Option<String> {
    let (host, _) = host_and_port("the advertised address", node.advertised.as_deref()?).ok()?;
    let host = host.trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    (!is_loopback).then(|| host.to_owned())
}

fn joined_after(node: &Node, time: Option<SystemTime>) -> bool {
    let since_epoch = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since_epoch.is_some_and(|time| u128::from(node.joined.0) > time.as_millis())
}

/// The cluster, as seen through the hosts of a context.
struct Cluster<'a> {
    saved: &'a SavedContext,
    client: &'a Client,
    fingerprint: OnceCell<Option<String>>,
}

impl Cluster<'_> {
    /// Lists the nodes through a second host that is not the host of `node`.
    fn second_opinion(&self, node: &Name) -> Option<Vec<Node>> {
        let is_other = |host: &&Host| host.node != *node && Some(&host.target) != self.client.target();
        let others: Vec<Target> = self.saved.hosts.iter().filter(is_other).map(|host| host.target.clone()).collect();
        if others.is_empty() { None } else { list_nodes(&Client::over_ssh(others)) }
    }

    fn drop_removed(&self, nodes: &[Node], scope: Scope, refreshed: &mut Refreshed) {
        for host in &self.saved.hosts {
            let is_listed = |nodes: &[Node]| nodes.iter().any(|node| node.name == host.node.as_str());
            if is_listed(nodes) || Some(&host.target) == self.client.target() {
                continue;
            }
            let is_gone = || host.target.answers().is_ok_and(|answers| !answers);
            let is_dropped = match self.second_opinion(&host.node) {
                Some(nodes) => !is_listed(&nodes) && (scope != Scope::EveryHost || is_gone()),
                None => is_gone(),
            };
            if is_dropped {
                refreshed.context.hosts.retain(|other| other != host);
                let context = &self.saved.name;
                refreshed
                    .notes
                    .push(format!("removed {} from context {context}, because it left the cluster", host.node));
            }
        }
    }

    /// Whether this node runs on the target. The host of a replaced node has the same name, but another ID.
    fn runs_on(&self, node: &Node, target: &Target) -> bool {
        let status = |client: &Client| client.call(endpoint::STATUS_SHOW.request()).ok().map(|(status, _)| status);
        let Some(found) = status(&Client::over_ssh(vec![target.clone()])) else { return false };
        let fingerprint = self.fingerprint.get_or_init(|| status(self.client)?.fingerprint);
        found.node.id == node.id && fingerprint.is_some() && found.fingerprint == *fingerprint
    }

    /// Finds the host of a node that is alive at `address`. `known` is the node's entry in the context.
    fn locate(&self, node: &Node, name: Name, address: &str, known: Option<&Host>, refreshed: &mut Refreshed) {
        if let Some(Host { target, .. }) = known
            && (target.host_name().is_ok_and(|dialled| dialled == address) || self.runs_on(node, target))
        {
            return;
        }
        let is_same = |other: &Node| other.id == node.id && other.advertised == node.advertised;
        if self.second_opinion(&name).is_some_and(|nodes| !nodes.iter().any(is_same)) {
            return;
        }
        // The old host's login may not work on the new host, for example at another provider.
        let mut candidates: Vec<Target> = Vec::new();
        let models = known.map(|host| &host.target).into_iter().chain(self.client.target());
        for candidate in models.filter_map(|model| model.with_host(address).ok()) {
            if !candidates.contains(&candidate) {
                candidates.push(candidate);
            }
        }
        let context = &self.saved.name;
        let Some(target) = candidates.into_iter().find(|candidate| self.runs_on(node, candidate)) else {
            refreshed.notes.push(format!(
                "{name} is alive at {address}, but context {context} has no SSH target that reaches it. Add one: \
                 postroad context add {context} TARGET"
            ));
            return;
        };
        refreshed.notes.push(format!("context {context} now reaches {name} at {target}"));
        let hosts = &mut refreshed.context.hosts;
        hosts.retain(|host| host.node == name || host.target != target);
        match hosts.iter_mut().find(|host| host.node == name) {
            Some(host) => host.target = target,
            None => hosts.push(Host { target, node: name }),
        }
    }
}
