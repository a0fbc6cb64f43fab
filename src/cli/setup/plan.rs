//! Computes the missing steps, or an error, from the hosts' facts and the operator's request. It performs no I/O.
//!
//! The progress of earlier runs is not recorded. Every step is derived from the facts, so rerunning the command resumes
//! from any point.

mod address;
mod containers;
mod edits;
#[cfg(test)]
pub(super) mod tests;

use postroad_client::ssh::Target;
use postroad_cluster::{
    id::{Name, NodeId, Role},
    printable::some,
};
use postroad_host::output::errors::Failure;

use self::edits::Edits;
use super::{
    configuration::{Configuration, Edit},
    fitness::{self, unsuitable_host},
    inputs::{DesiredCluster, EnrolledNode, InspectedHost, Roster, highest, split},
    needrestart,
    restic::{self, Restic},
};
use crate::cli::service::inspect::Membership;

/// The fewest voters that tolerate one failure. Two are worse than one, because losing either of them loses quorum.
const VOTERS: usize = 3;

const CLUSTER_PORT: u16 = 9443;

/// The steps, in execution order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Program,
    /// Exempts the node and its keepers from needrestart.
    Exempt,
    /// Installs these packages, and starts the engine.
    Docker(Vec<&'static str>),
    Restic,
    Configure(Vec<Edit>),
    CreateCluster,
    /// If `resumes` is set, the cluster has already admitted the host, but the host did not receive the response.
    Join {
        resumes: bool,
    },
    /// Joins in place of a node whose host was declared off.
    Replace,
    /// Restores the cluster from its backup. `recover` performs this step itself.
    Restore,
    Start,
    Restart,
    Reload,
    Vote,
}

#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) inspected: InspectedHost,
    pub(super) name: Name,
    pub(super) role: Role,
    /// The advertised address. A plain node needs none, and a stopped member's address may be unknown.
    pub(super) address: Option<String>,
    pub(super) site: Option<String>,
    /// Its `domain.host`.
    pub(super) machine: Option<Name>,
    pub(super) program: String,
    pub(super) has_workloads: bool,
    pub(super) has_engine: bool,
    pub(super) has_compose: bool,
    pub(super) has_ingress: bool,
    /// The ports that the node will open and is not listening on yet.
    pub(super) opens: Vec<u16>,
    pub(super) steps: Vec<Step>,
    /// Notes about what the host will be missing, and how to fix it.
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) hosts: Vec<Host>,
    /// The current cluster, or `None` if the plan creates it.
    pub(super) roster: Option<Roster>,
    pub(super) notes: Vec<String>,
}

impl Host {
    pub(super) const fn target(&self) -> &Target {
        &self.inspected.target
    }

    pub(super) fn edits(&self) -> &[Edit] {
        let edits =
            self.steps.iter().find_map(|step| if let Step::Configure(edits) = step { Some(edits) } else { None });
        edits.map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_new(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, Step::CreateCluster | Step::Join { .. } | Step::Replace | Step::Restore))
    }

    pub(super) fn keeps_unknown_address(&self) -> bool {
        self.role != Role::Node && self.address.is_none()
    }
}

impl Plan {
    pub(super) fn named(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.inspected.is_named)
    }

    pub(super) fn has(&self, is_meant: impl Fn(&Step) -> bool) -> bool {
        self.hosts.iter().flat_map(|host| &host.steps).any(is_meant)
    }

    pub(super) fn enrolled(&self) -> impl Iterator<Item = &EnrolledNode> {
        self.roster.iter().flat_map(|roster| &roster.nodes)
    }

    pub(super) fn learn_addresses(&mut self, roster: &Roster) {
        for host in self.hosts.iter_mut().filter(|host| host.keeps_unknown_address()) {
            host.address = roster.node(&host.name).and_then(|node| node.address.clone());
        }
    }
}

/// Builds the plan. `roster` comes from a control node, if one is running.
pub(super) fn plan(
    desired: &DesiredCluster,
    inspected: &[InspectedHost],
    roster: Option<&Roster>,
) -> Result<Plan, Failure> {
    fitness::check_distinct(inspected)?;
    let roster = roster.cloned().map_or_else(|| stopped_roster(desired, inspected), |roster| Ok(Some(roster)))?;
    let mut plan = Plan { hosts: Vec::new(), roster, notes: Vec::new() };
    let mut controls = plan.enrolled().filter(|node| node.role == Role::Control).count();
    let mut configurations = Vec::new();
    for inspected in inspected.iter().filter(|inspected| inspected.is_named) {
        fitness::check_system(inspected)?;
        let configuration = Configuration::parse(&inspected.facts.configuration()).map_err(|why| {
            unsuitable_host(
                inspected,
                &format!("has an invalid configuration: {why}"),
                "Fix the configuration and run this command again",
            )
        })?;
        let host = place(desired, inspected, &configuration, &plan, &mut controls)?;
        plan.hosts.push(host);
        configurations.push(configuration);
    }
    check_mentions(desired, &plan)?;
    let uses_ipv6 = address::uses_ipv6(desired, inspected, &plan, &configurations);
    for (host, configuration) in plan.hosts.iter_mut().zip(&configurations) {
        plan_installation(desired, host, configuration, uses_ipv6)?;
    }
    for inspected in inspected.iter().filter(|inspected| !inspected.is_named) {
        let is_ours =
            |member: &Membership| plan.roster.as_ref().is_some_and(|roster| roster.fingerprint == member.fingerprint);
        let Some(member) = inspected.membership_in(&desired.cluster).filter(is_ours) else { continue };
        // Take the role from the cluster, because a removed or compromised host may claim to be a control node.
        let enrolled = plan.roster.as_ref().and_then(|roster| roster.node(&member.name));
        let Some(role) = enrolled.map(|node| node.role) else { continue };
        if member.is_running && plan.hosts.iter().all(|host| host.name != member.name) {
            plan.hosts.push(empty_host(inspected, member.name, role));
        }
    }
    assign_voters(&mut plan, controls);
    Ok(plan)
}

/// Builds a roster from the hosts' facts, for a cluster whose control nodes are not running.
fn stopped_roster(desired: &DesiredCluster, inspected: &[InspectedHost]) -> Result<Option<Roster>, Failure> {
    let members: Vec<_> = inspected
        .iter()
        .filter_map(|inspected| Some((inspected, inspected.membership_in(&desired.cluster)?)))
        .collect();
    let Some((first, _)) = members.first() else { return Ok(None) };
    let Some((_, control)) =
        members.iter().find(|(inspected, member)| inspected.is_named && highest(&member.roles) == Role::Control)
    else {
        let message = format!(
            "{} belongs to {}, but no control node of that cluster is responding",
            first.target, desired.cluster
        );
        return Err(Failure::unreachable(message).hint("Include the hosts of its control nodes in the command"));
    };
    let enrolled = |(_, member): &(&InspectedHost, Membership)| EnrolledNode {
        id: None,
        name: member.name.to_string(),
        role: highest(&member.roles),
        address: None,
        site: None,
        machine: None,
        is_alive: false,
        // The founding node is a voter from the start. Promoting any other node again is harmless.
        is_promoted: member.id == NodeId(1),
    };
    let mut nodes: Vec<EnrolledNode> = Vec::new();
    for node in members.iter().map(enrolled) {
        if nodes.iter().all(|known| known.name != node.name) {
            nodes.push(node);
        }
    }
    Ok(Some(Roster { fingerprint: control.fingerprint.clone(), nodes }))
}

fn empty_host(inspected: &InspectedHost, name: Name, role: Role) -> Host {
    Host {
        inspected: inspected.clone(),
        name,
        role,
        address: None,
        site: None,
        machine: None,
        program: inspected.facts.text("program"),
        has_workloads: false,
        has_engine: false,
        has_compose: false,
        has_ingress: false,
        opens: Vec::new(),
        steps: Vec::new(),
        notes: Vec::new(),
    }
}

fn matches_name(target: &Target, name: Option<&Name>, word: &str) -> bool {
    [target.as_str(), target.host()].contains(&word) || name.is_some_and(|name| name.as_str() == word)
}

fn given<'a, T>(values: &'a [(String, T)], target: &Target, name: Option<&Name>) -> Option<&'a T> {
    values.iter().rev().find(|(word, _)| matches_name(target, name, word)).map(|(_, value)| value)
}

/// Rejects flags that refer to an unknown host. Otherwise a misspelled host would silently get the default.
fn check_mentions(desired: &DesiredCluster, plan: &Plan) -> Result<(), Failure> {
    let words = desired.sites.iter().chain(&desired.names).map(|(word, _)| word);
    for word in words.chain(desired.addresses.iter().map(|(word, _)| word)) {
        if !plan.hosts.iter().any(|host| matches_name(host.target(), Some(&host.name), word)) {
            let hosts = some(plan.hosts.iter().map(|host| host.target().host()));
            return Err(Failure::usage(format!("{word:?} is not one of the hosts in this command"))
                .hint(format!("The hosts are {hosts}")));
        }
    }
    Ok(())
}

/// Determines the host's name, role and address, and how it joins the cluster.
fn place(
    desired: &DesiredCluster,
    inspected: &InspectedHost,
    configuration: &Configuration,
    plan: &Plan,
    controls: &mut usize,
) -> Result<Host, Failure> {
    let target = &inspected.target;
    let facts = &inspected.facts;
    // `systemctl disable` fails if the service does not exist, as after `uninstall`.
    let stop = if facts.has("unit") || facts.has("active") { "systemctl disable --now postroad && " } else { "" };
    let wipe = format!("{stop}mv /var/lib/postroad /var/lib/postroad.old");
    let warning = "Keep the moved directory, because it contains your projects' data from /var/lib/postroad/mounts. If \
                   projects in /var/lib/postroad/exported are running, stop them first, and update the paths in their \
                   Compose files afterwards";
    let member = facts.membership().map_err(|why| {
        let hint = format!("If you no longer need its node, run this on the host: {wipe}. {warning}");
        unsuitable_host(inspected, &format!("may already belong to a cluster: {why}"), &hint)
    })?;
    let roster = plan.roster.clone().unwrap_or_default();
    if let Some(member) = &member {
        let is_removed = roster.node(&member.name).is_none_or(|node| node.has_revoked(member));
        if member.fingerprint != roster.fingerprint || is_removed {
            let whose = match (member.cluster == desired.cluster, member.fingerprint == roster.fingerprint) {
                (_, true) => format!("{}, which has removed it", member.cluster),
                (true, _) => format!("another cluster that is also named {}", member.cluster),
                _ => format!("the cluster {}", member.cluster),
            };
            let leave = if member.fingerprint == roster.fingerprint { "" } else { "postroad leave; " };
            return Err(Failure::refused(
                "HOST_OF_OTHER_CLUSTER",
                format!("{target} is already node {} of {whose}", member.name),
            )
            .hint(format!("To reuse the host, run this on it: {leave}{wipe}. {warning}")));
        }
        if member.is_running && !facts.has("active") {
            return Err(unsuitable_host(
                inspected,
                "runs a node that is not managed by systemd",
                "Stop that node and run this command again",
            ));
        }
    }
    let rename = format!("--name {target}=NAME");
    let own = || facts.text("hostname").to_lowercase().split('.').next()?.parse().ok();
    let chosen = given(&desired.names, target, None).cloned();
    let name = member.as_ref().map(|member| member.name.clone()).or_else(|| chosen.clone());
    let name = name.or_else(|| configuration.get("node.name")?.parse().ok()).or_else(own);
    let name = name.ok_or_else(|| {
        unsuitable_host(inspected, "has a host name that is not a valid node name", &format!("Add {rename}"))
    })?;
    let taken = |message: String, hint: String| Err(Failure::refused("HOST_NAME_TAKEN", message).hint(hint));
    if chosen.is_some_and(|chosen| chosen != name) {
        let hint = if desired.replaces.is_empty() { "Omit --name" } else { "Use an empty server" };
        return Err(unsuitable_host(inspected, &format!("is already node {name}, and nodes cannot be renamed"), hint));
    }
    if let Some(other) = plan.hosts.iter().find(|host| host.name == name) {
        let message = format!("{} and {target} would both be named {name}", other.target());
        return taken(message, format!("List each host only once, or add {rename}"));
    }
    let enrolled = roster.node(&name);
    let replaces_node = desired.replaces.contains(&name);
    if member.is_none() && enrolled.is_some() && !facts.has("token") && !replaces_node {
        let cluster = &desired.cluster;
        let hint = if enrolled.is_some_and(|node| node.is_alive) {
            format!("That node is alive. To add this host as another node, add {rename}")
        } else {
            format!(
                "Add {rename}. If that node's host is lost, replace it and give up any data that only it has: postroad \
                 recover {cluster} --off {name}={target}"
            )
        };
        return taken(
            format!("{} already has a node named {name}, and {target} is a different host", desired.cluster),
            hint,
        );
    }
    let role = enrolled.map_or(if *controls < VOTERS { Role::Control } else { Role::Node }, |node| node.role);
    let mut host = empty_host(inspected, name, role);
    if member.is_none() {
        let creates_cluster = plan.roster.is_none() && plan.hosts.is_empty();
        let joins = if replaces_node { Step::Replace } else { Step::Join { resumes: enrolled.is_some() } };
        host.steps.push(if creates_cluster { Step::CreateCluster } else { joins });
        *controls += usize::from(enrolled.is_none() && role == Role::Control);
    }
    if role != Role::Node {
        let enrolled_at = enrolled.and_then(|node| node.address.as_deref());
        host.address = address::choose(desired, &host, configuration, enrolled_at, plan)?;
    }
    Ok(host)
}

/// Plans the host's binary, container engine, restic, configuration and service.
fn plan_installation(
    desired: &DesiredCluster,
    host: &mut Host,
    configuration: &Configuration,
    uses_ipv6: bool,
) -> Result<(), Failure> {
    let inspected = host.inspected.clone();
    let facts = &inspected.facts;
    let is_new = host.is_new();
    let is_running = inspected.membership_in(&desired.cluster).is_some_and(|member| member.is_running);
    let mut steps = Vec::new();
    let previous_name = if is_new { configuration.get("node.name") } else { None };
    let mut edits = Edits { configuration, previous_name, list: Vec::new() };
    // An existing member keeps its binary. Updates replace it one node at a time, and roll back on failure.
    let has_program = desired.program.all().any(|program| facts.text("digest").starts_with(&program.digest));
    if is_new && !has_program {
        fitness::choose_program(&inspected, &desired.program)?.path().clone_into(&mut host.program);
        steps.push(Step::Program);
    }
    steps.extend(needrestart::is_missing(&inspected).then_some(Step::Exempt));

    if is_new {
        edits.set("node.name", host.name.to_string());
    }
    host.machine = edits.fill("domain.host", host.name.as_str()).parse().ok();
    if let Some(site) = given(&desired.sites, &inspected.target, Some(&host.name)) {
        edits.set("domain.power", site.to_string());
        edits.set("domain.network", site.to_string());
        host.site = Some(site.to_string());
    } else {
        host.site = Some(edits.fill("domain.power", host.name.as_str()));
        edits.fill("domain.network", host.name.as_str());
    }
    if let Some(address) = host.address.clone()
        && (is_new || address::is_replacement(host, configuration))
    {
        let port = split(&address).map_or(CLUSTER_PORT, |(_, port)| port);
        edits.set("relay.advertised", address);
        if uses_ipv6 || port != CLUSTER_PORT {
            edits.fill("listen.relay", &format!("{}:{port}", if uses_ipv6 { "[::]" } else { "0.0.0.0" }));
        }
        let port = configuration.get("listen.relay").and_then(|listen| Some(split(&listen)?.1)).unwrap_or(port);
        fitness::check_port(&inspected, port)?;
        host.opens.push(port);
    }
    if uses_ipv6 {
        edits.fill("listen.outbound", "[::]:0");
    }

    // A protected host gets neither workloads nor an ingress, because its owner has forbidden both.
    if configuration.get("relay.protected").is_none_or(|value| value != "on") {
        host.has_workloads = edits.fill("workload.run", "on") == "on";
        ingress(host, &mut edits, is_running);
    }
    if host.has_workloads {
        steps.extend(containers::plan(host, &mut edits, desired.installs_docker));
    }
    // Control nodes need restic too, because they back up the cluster state.
    if host.has_workloads || host.role == Role::Control {
        match restic::plan(facts, desired.installs_restic) {
            Restic::Present => {}
            Restic::Install => steps.push(Step::Restic),
            Restic::Unavailable(note) => host.notes.push(note),
        }
    }
    if let Some(key) = &desired.release_key {
        match configuration.get("update.keys").filter(|keys| !keys.is_empty()) {
            Some(keys) if keys.contains(key) => {}
            Some(keys) => edits.set("update.keys", format!("{keys}, {key}")),
            None => edits.set("update.keys", key.clone()),
        }
    }

    let changes_unit = edits.list.iter().any(|edit| edit.key.starts_with("workload."));
    let service = if !is_running {
        Some(Step::Start)
    } else if changes_unit || facts.has("pending") || !facts.has("enabled") {
        Some(Step::Restart)
    } else {
        (!edits.list.is_empty()).then_some(Step::Reload)
    };
    steps.extend((!edits.list.is_empty()).then_some(Step::Configure(edits.list)));
    steps.append(&mut host.steps);
    steps.extend(service);
    host.steps = steps;
    Ok(())
}

/// Enables both ingress ports or neither, because a CA needs port 80 to issue a certificate for port 443.
fn ingress(host: &mut Host, edits: &mut Edits, is_running: bool) {
    let facts = &host.inspected.facts;
    let ports = [("http.listen", 80), ("http.listen_tls", 443)];
    let current = ports.map(|(key, _)| edits.configuration.get(key).and_then(|listen| Some(split(&listen)?.1)));
    let busy =
        |(_, port): &(&str, u16)| Some(format!("{} is using port {port}", facts.listening_process("tcp", *port)?));
    let is_configured = current.iter().any(Option::is_some);
    if let Some(busy) = ports.iter().find_map(busy)
        && !is_configured
    {
        host.notes.push(format!(
            "the ingress is disabled, because {busy}. To enable it, stop that program or move it to other ports, and \
             run this command again"
        ));
        return;
    }
    host.has_ingress = true;
    if !is_configured {
        let anywhere = if facts.addresses().any(|address| address.is_ipv6()) { "[::]" } else { "0.0.0.0" };
        for (key, port) in ports {
            edits.set(key, format!("{anywhere}:{port}"));
        }
    }
    let opened = if is_configured { current } else { ports.map(|(_, port)| Some(port)) };
    host.opens.extend(
        opened.into_iter().flatten().filter(|port| !is_running && facts.listening_process("tcp", *port).is_none()),
    );
    if host.role == Role::Control && !facts.has("authorities") {
        host.notes.push("ACME certificates are unavailable until the ca-certificates package is installed".to_owned());
    }
}

fn assign_voters(plan: &mut Plan, controls: usize) {
    let voters = plan.enrolled().filter(|node| node.is_promoted).count().max(1);
    let roster = plan.roster.clone().unwrap_or_default();
    let could_vote = |host: &&mut Host| {
        let votes =
            host.steps.contains(&Step::CreateCluster) || roster.node(&host.name).is_some_and(|node| node.is_promoted);
        host.role == Role::Control && !votes
    };
    let missing = VOTERS.saturating_sub(voters);
    let candidates: Vec<&mut Host> = plan.hosts.iter_mut().filter(could_vote).take(missing).collect();
    if candidates.len() == missing {
        for host in candidates {
            host.steps.push(Step::Vote);
        }
        return;
    }
    let note = match controls {
        0 | 1 => {
            "A single host is a single point of failure. To survive the loss of a host, add two more: \
             postroad node add TARGET TARGET"
        }
        2 if voters == 1 => {
            "Only the first of the two control nodes votes, because two voters would lose quorum if either failed. \
             Add a third host to make all three voters: postroad node add TARGET"
        }
        2 => "With two control nodes, the cluster loses quorum if either fails. Add a third: postroad node add TARGET",
        _ => {
            "Fewer than three control nodes vote, because the host of one was not reached. Add its SSH target to \
             this command"
        }
    };
    plan.notes.push(note.to_owned());
}
