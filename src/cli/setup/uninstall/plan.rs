//! Plans what happens to each workload when its cluster is uninstalled, or explains why it cannot be uninstalled now.

use postroad_api::{
    status::workload::{OriginalStatus, WorkloadState, WorkloadStatus},
    types::Workload,
};
use postroad_client::ssh::Target;
use postroad_cluster::{
    id::{Name, NodeId},
    refusal::{Kind, code},
    workload::{
        container::{ContainerKind, is_engine_name},
        report::ServiceReport,
    },
};
use postroad_host::output::errors::Failure;

use super::missing_host;

/// An inspected host from the context.
pub(super) struct Host {
    pub(super) node: Name,
    /// The ID of the node whose keys the host has.
    pub(super) id: Option<NodeId>,
    pub(super) target: Target,
    /// The fingerprint of the cluster whose keys the host has.
    pub(super) fingerprint: Option<String>,
    pub(super) is_running: bool,
    pub(super) is_control: bool,
    /// Whether systemd runs a node on the host, now or at boot.
    pub(super) has_service: bool,
    /// Whether an earlier run stopped all workloads and started to remove this node.
    pub(super) is_leaving: bool,
    /// The projects that an earlier run chose to start on this host.
    pub(super) marks: Vec<Name>,
}

/// The cluster, as reported by a control node.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Member>,
    pub(super) workloads: Vec<Workload>,
}

/// A node of the cluster.
pub(super) struct Member {
    pub(super) name: String,
    pub(super) id: NodeId,
    /// Whether the node reports to the leader, or `None` if there is no leader.
    pub(super) is_alive: Option<bool>,
}

/// A project that will keep running under Compose.
pub(super) struct Project<'a> {
    pub(super) name: &'a Name,
    pub(super) host: &'a Host,
    /// The services to start. `None` if an earlier run already wrote the project's files and stopped it.
    pub(super) services: Option<Vec<&'a str>>,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) projects: Vec<Project<'a>>,
    pub(super) released: Vec<&'a Workload>,
    /// All other workloads, including the projects.
    pub(super) stopped: Vec<&'a Workload>,
    /// A sentence about each workload.
    pub(super) outcomes: Vec<String>,
}

/// Whether the hosts may still be running workloads, in which case the cluster must be queried.
pub(super) fn needs_cluster(hosts: &[Host]) -> Result<bool, Failure> {
    let mut members = hosts.iter().filter(|host| host.fingerprint.is_some());
    if let Some(first) = members.next()
        && let Some(other) = members.find(|host| host.fingerprint != first.fingerprint)
    {
        let message = format!("{} and {} are in different clusters", first.target, other.target);
        let hint = "Remove the host that does not belong in the context: postroad context remove NAME NODE";
        return Err(Failure::refused("CONTEXT_MIXED", message).hint(hint));
    }
    let is_abandoned = hosts.iter().any(|host| host.is_leaving && !host.is_running);
    Ok(!is_abandoned && hosts.iter().any(|host| host.fingerprint.is_some() || host.has_service))
}

/// `cluster` is `None` once the cluster has stopped managing its workloads.
pub(super) fn plan<'a>(context: &Name, hosts: &'a [Host], cluster: Option<&'a Cluster>) -> Result<Plan<'a>, Failure> {
    let mut plan = Plan::default();
    let Some(cluster) = cluster else {
        for host in hosts {
            for name in &host.marks {
                plan.outcomes.push(format!("{name} keeps running under Compose on {}.", host.node));
                plan.projects.push(Project { name, host, services: None });
            }
        }
        return Ok(plan);
    };
    for node in &cluster.nodes {
        check_node(context, hosts, node)?;
    }
    for workload in &cluster.workloads {
        let name = &workload.name;
        let Some(status) = workload.status.as_ref().filter(|status| status.state != WorkloadState::Unknown) else {
            let message = format!("the state of {name} is unknown, because no leader has reported it");
            return Err(Failure::unreachable(message).hint("To find the cause: postroad status"));
        };
        if status.restore.is_some() || status.data.as_ref().is_some_and(|data| data.change.is_some()) {
            return Err(in_transition_error(name, "is moving or restoring its data"));
        }
        let mut outcome = if let Some(original) = original_to_release(workload, status) {
            plan.released.push(workload);
            let risk = if is_updated(status) {
                " It does not include the later updates, and may not work with newer data."
            } else {
                ""
            };
            format!(
                "{name} switches back to its original: {} on {}, as it was when adopted.{risk}",
                original.name, original.node
            )
        } else {
            plan.stopped.push(workload);
            match project(hosts, workload, status)? {
                Some(project) => {
                    let outcome = describe(&project, status);
                    plan.projects.push(project);
                    outcome
                }
                None if is_project(workload) => format!(
                    "{name} is REMOVED without a Compose file, because it is stopped. To keep it, first run: \
                     postroad workload start {name}."
                ),
                None => format!("{name} STOPS, because only Compose projects can keep running without Postroad."),
            }
        };
        let addresses = status.addresses.iter().map(|(address, _)| address.clone());
        let links = workload.spec.links.keys().map(|link| format!("its link to {link}"));
        let lost: Vec<String> = addresses.chain(links).collect();
        if !lost.is_empty() {
            outcome = format!("{outcome} It loses {}.", lost.join(", "));
        }
        plan.outcomes.push(outcome);
    }
    Ok(plan)
}

/// Checks that the node can be removed. Otherwise it would keep running its last known workloads alongside Compose.
fn check_node(context: &Name, hosts: &[Host], node: &Member) -> Result<(), Failure> {
    let name = &node.name;
    let hint = missing_host::hint(context, name, node.is_alive);
    let Some(host) = hosts.iter().find(|host| host.node.as_str() == name) else {
        let message = format!("{name} is not in the context, and could keep running workloads");
        return Err(Failure::not_found("HOST_NOT_IN_CONTEXT", message).hint(hint));
    };
    if node.is_alive != Some(true) {
        let message = format!("cannot stop the workloads on {name}, because it is not reporting");
        return Err(Failure::new(Kind::Unreachable, code::NODE_SILENT.as_str(), message).hint(hint));
    }
    if host.id != Some(node.id) {
        let message = format!("{} is no longer the host of {name}", host.target);
        return Err(Failure::not_found("HOST_NOT_IN_CONTEXT", message).hint(hint));
    }
    if !host.is_running {
        let message = format!("cannot stop the workloads on {name}, because its node has just stopped");
        let hint = format!("Start its node on {}: systemctl start postroad", host.target);
        return Err(Failure::new(Kind::Unreachable, code::NODE_SILENT.as_str(), message).hint(hint));
    }
    Ok(())
}

fn is_project(workload: &Workload) -> bool {
    workload.spec.containers.as_ref().is_some_and(|containers| containers.kind == ContainerKind::Compose)
}

fn is_updated(status: &WorkloadStatus) -> bool {
    status.revision.is_some_and(|revision| revision > 1)
}

fn may_run_on(status: &WorkloadStatus, node: &str) -> bool {
    status.data.as_ref().is_none_or(|data| data.owner == node)
}

/// Returns the adopted container or project if uninstall should hand it back. A project that was updated keeps its
/// current version instead, because the images that it was adopted with may no longer work with its data.
fn original_to_release<'a>(workload: &Workload, status: &'a WorkloadStatus) -> Option<&'a OriginalStatus> {
    let original = status.original.as_ref()?;
    let is_outdated = is_project(workload) && is_updated(status);
    let is_usable = !original.is_lost() && !is_outdated && may_run_on(status, &original.node);
    (is_usable || original.state.is_ending()).then_some(original)
}

fn project<'a>(
    hosts: &'a [Host],
    workload: &'a Workload,
    status: &'a WorkloadStatus,
) -> Result<Option<Project<'a>>, Failure> {
    let name = &workload.name;
    if !is_project(workload) {
        return Ok(None);
    }
    let mut possible = hosts.iter().filter(|host| may_run_on(status, host.node.as_str()));
    if !status.is_wanted() {
        // A stopped project's files cannot be written, because a node has a project's secrets only while it is assigned
        // the project.
        let marked = possible.find(|host| host.marks.contains(name));
        return Ok(marked.map(|host| Project { name, host, services: None }));
    }
    for host in possible {
        let Some(replica) = status.serving().find(|replica| replica.node == host.node.as_str()) else { continue };
        let running = replica.services.iter().filter(|service| keeps_running(service));
        let services: Vec<&str> = running.map(|service| service.name.as_str()).collect();
        if !services.is_empty() {
            return Ok(Some(Project { name, host, services: Some(services) }));
        }
    }
    Err(in_transition_error(name, "has no healthy replica to hand over to Compose"))
}

/// A seed job or migration must not run again, and Docker would restart it forever.
fn keeps_running(service: &ServiceReport) -> bool {
    let stopped_states = [ServiceReport::HAS_FINISHED, ServiceReport::WAS_STOPPED, "has the restart policy no"];
    let is_stopped = stopped_states.into_iter().any(|words| service.state.starts_with(words));
    is_engine_name(&service.name) && !service.is_one_off && !is_stopped
}

fn in_transition_error(name: &Name, why: &str) -> Failure {
    Failure::refused(code::AVAILABILITY_NOT_STOPPED.as_str(), format!("{name} {why}"))
        .hint(format!("Try again once it is running. If you do not need to keep it: postroad workload stop {name}"))
}

fn describe(project: &Project<'_>, status: &WorkloadStatus) -> String {
    let has_original = status.original.as_ref().is_some_and(|original| original.node == project.host.node.as_str());
    let original = if has_original { ", which also replace its original" } else { "" };
    format!(
        "{} keeps running under Compose, only on {}, in new containers{original}. Files outside its volumes and \
         mounts are lost. Only the ports in its Compose file are published, and its secrets are stored there in \
         plain text.",
        project.name, project.host.node
    )
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::{record::FailoverSpeed, view::ReplicaUsage};
    use serde_json::{Value, json};

    use super::*;

    fn id_of(node: &str) -> u64 {
        if node == "a" { 1 } else { 2 }
    }

    /// Builds the hosts `a` and `b`. A word such as `b:marked` specifies how a host differs from a running node.
    fn hosts(words: &str) -> Vec<Host> {
        let host = |node: &str| {
            let is = |word: &str| words.contains(&format!("{node}:{word}"));
            let has_left = is("left") || is("clean");
            Host {
                node: node.parse().unwrap(),
                id: (!has_left).then(|| NodeId(if is("replaced") { 9 } else { id_of(node) })),
                target: node.parse().unwrap(),
                fingerprint: (!has_left).then(|| is("foreign").to_string()),
                is_running: !has_left && !is("down"),
                is_control: true,
                has_service: !has_left,
                is_leaving: is("left") || is("restarted"),
                marks: if is("marked") { vec!["shop".parse().unwrap()] } else { Vec::new() },
            }
        };
        ["a", "b"].into_iter().filter(|node| !words.contains(&format!("{node}:absent"))).map(host).collect()
    }

    /// Builds a cluster with a workload that runs on `b`. `changes` overrides fields of the workload's status.
    fn cluster(kind: &str, changes: &Value) -> Cluster {
        let services = json!([
            { "name": "web", "state": "runs" },
            { "name": "seed", "state": "has finished" },
            { "name": "cron", "state": "was stopped by hand" },
            { "name": "migrate", "state": "runs", "is_one_off": true },
        ]);
        let usage = ReplicaUsage::default();
        let mut status = json!({
            "name": "shop", "state": "running", "wanted": 1, "failover": FailoverSpeed::default(),
            "copies": [{ "node": "b", "epoch": 1, "since": 0, "is_old": false, "usage": usage, "services": services }],
            "candidates": [], "voters": [],
        });
        status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let workload = json!({
            "name": "shop", "spec": { "containers": { "kind": kind } }, "made": 0, "changed": 1, "status": status,
            "certificates": [], "rollouts": [], "as_of": 1,
        });
        let nodes = ["a", "b"]
            .map(|name| Member { name: name.to_owned(), id: NodeId(id_of(name)), is_alive: Some(true) })
            .into();
        Cluster { nodes, workloads: vec![serde_json::from_value(workload).unwrap()] }
    }

    fn outcome(hosts: &[Host], cluster: &Cluster) -> Result<String, Failure> {
        let plan = plan(&"harbour".parse().unwrap(), hosts, needs_cluster(hosts)?.then_some(cluster))?;
        let mut steps = vec!["give back".to_owned(); plan.released.len()];
        steps.extend(vec!["stop".to_owned(); plan.stopped.len()]);
        for project in &plan.projects {
            let services = project.services.as_ref().map_or_else(|| "as marked".to_owned(), |all| all.join("+"));
            steps.push(format!("start {services} on {}", project.host.node));
        }
        Ok(steps.join(", "))
    }

    #[test]
    fn removal_is_suggested_only_for_a_node_that_the_leader_cannot_reach() {
        for words in ["a:absent", "a:clean", "a:replaced", "a:down"] {
            for is_alive in [Some(true), Some(false), None] {
                let mut cluster = cluster("compose", &json!({}));
                cluster.nodes[0].is_alive = is_alive;
                let hint = outcome(&hosts(words), &cluster).unwrap_err().hint.unwrap();
                assert_eq!(hint.contains("node remove"), is_alive == Some(false), "{words} {is_alive:?}: {hint}");
            }
        }
    }

    #[test]
    fn project_keeps_running_on_one_host_or_plan_is_rejected() {
        let original = json!({ "node": "a", "name": "shop", "state": "adopted" });
        let stopped = json!({ "state": "stopped", "copies": [], "data": { "owner": "b" } });
        for (words, kind, changes, expected) in [
            ("", "compose", json!({}), "stop, start web on b"),
            ("a:marked", "compose", json!({}), "stop, start web on b"),
            ("", "container", json!({}), "stop"),
            ("", "compose", json!({ "original": original }), "give back"),
            ("", "container", json!({ "original": original, "revision": 2 }), "give back"),
            ("", "compose", json!({ "original": original, "revision": 2 }), "stop, start web on b"),
            ("", "compose", json!({ "original": original, "data": { "owner": "b" } }), "stop, start web on b"),
            ("", "compose", stopped.clone(), "stop"),
            ("a:marked", "compose", stopped.clone(), "stop"),
            ("b:marked", "compose", stopped, "stop, start as marked on b"),
            ("a:left b:marked", "compose", json!({}), "start as marked on b"),
            ("a:restarted b:marked", "compose", json!({}), "stop, start web on b"),
            ("a:clean b:clean", "compose", json!({}), ""),
            ("", "compose", json!({ "data": { "owner": "a" } }), "AVAILABILITY_NOT_STOPPED"),
            ("", "compose", json!({ "data": { "owner": "b", "change": {} } }), "AVAILABILITY_NOT_STOPPED"),
            ("a:down", "compose", json!({}), "NODE_SILENT"),
            ("a:absent", "compose", json!({}), "HOST_NOT_IN_CONTEXT"),
            ("a:foreign", "compose", json!({}), "CONTEXT_MIXED"),
        ] {
            let found = outcome(&hosts(words), &cluster(kind, &changes));
            assert_eq!(found.unwrap_or_else(|failure| failure.code.into_owned()), expected, "{words} {changes}");
        }
    }
}
