//! `postroad uninstall`: dismantles a cluster from the operator's machine, and hands its projects over to plain
//! Compose.
//!
//! The order of the steps prevents a project from running twice. The cluster stops all workloads, then every node is
//! stopped and its keys are deleted, and only then does Compose start anything. Marker files on the hosts tell a later
//! run where to resume.

mod missing_host;
mod plan;

use clap::Args;
use postroad_admin::console::prose::wrap;
use postroad_api::{
    endpoint,
    types::{Task, Workload, WorkloadOrder, WorkloadSet},
};
use postroad_client::{
    Client,
    plan::{data, goal::Goal, jobs, present, wait},
    ssh::Target,
};
use postroad_cluster::{
    id::{Name, Role},
    printable::some,
    refusal::{Kind, code},
};
use postroad_host::output::{errors::Failure, format::plural, result::Output, shell::quoted};
use serde_json::json;

use self::plan::{Cluster, Host, Member, Plan, Project};
use super::{
    facts::Facts,
    program::Program,
    refresh_context,
    shell::{self, RESUME_HINT, map_parallel, print_progress},
};
use crate::cli::{
    Context, confirm_by,
    contexts::{
        refresh::{Refreshed, Scope},
        saved,
    },
    passphrase,
};

const DESTROYED_NOTICE: &str = "The cluster is destroyed, including its ingress, links, balancers, secrets, \
                                certificates, alerts and scheduled backups.";

const KEPT_NOTICE: &str = "No volumes, data copies or backups are deleted. Docker, /etc/postroad and the data \
                           directory with its mounts/ remain on each host.";

/// Remove Postroad from all hosts of a cluster, and leave its projects running under Docker Compose
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad uninstall harbour\n\n\
                        The command inspects each host over SSH, shows what keeps running and what is lost, and \
                        asks for confirmation. Each Compose project then runs on one host, without its URL and \
                        links. Other workloads stop, unless they were adopted. No volume or mount is deleted.\n\n\
                        Every host must be reachable. If the command is interrupted, run it again.")]
pub struct Command {
    /// The name of the cluster's context
    #[arg(value_name = "CLUSTER")]
    cluster: Name,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Command {
    /// Uninstalls the cluster, or what is left of it.
    ///
    /// # Errors
    /// Fails if a host does not respond, the plan is not confirmed, or a step fails.
    pub fn run(&self, _context: &Context) -> Result<Output, Failure> {
        let name = &self.cluster;
        let Refreshed { context: saved, nodes, .. } = refresh_context(&saved::named(name.as_str())?, Scope::EveryHost);
        let with_hint = |failure: Failure, host: &saved::Host| {
            if failure.kind != Kind::Unreachable {
                return failure;
            }
            let is_alive =
                nodes.iter().flatten().find(|node| node.name == host.node.as_str()).and_then(|node| node.alive);
            failure.hint(missing_host::hint(name, host.node.as_str(), is_alive))
        };
        print_progress(&format!("inspecting {}", plural(saved.hosts.len() as u64, "host")));
        if passphrase::is_interactive() {
            // Log in to one host at a time, so that the prompts are not interleaved.
            for host in &saved.hosts {
                shell::log_in(&host.target).map_err(|failure| with_hint(failure, host))?;
            }
        }
        let found = map_parallel(&saved.hosts, |host| inspect(host).map_err(|failure| with_hint(failure, host)));
        let hosts = found.into_iter().collect::<Result<Vec<_>, _>>()?;
        let client = if plan::needs_cluster(&hosts)? { Some(control_client(&hosts)?) } else { None };
        let cluster = client.as_ref().map(query_cluster).transpose()?;
        let plan = plan::plan(name, &hosts, cluster.as_ref())?;
        show(name, &hosts, &plan);
        confirm_by(name.as_str(), self.yes, &format!("{name} will be uninstalled as planned, which cannot be undone"))?;

        if let Some(client) = &client {
            write_projects(client, &hosts, &plan)?;
            release_adopted(client, &plan)?;
            stop(client, &plan)?;
        }
        on_all(&hosts, "stopping the node", "stop the node", "leave")?;
        let directories = map_parallel(&plan.projects, start).into_iter().collect::<Result<Vec<_>, _>>()?;
        let removed = on_all(&hosts, "removing Postroad", "remove Postroad", "remove")?;
        saved::remove(name)?;

        let mut lines = vec![format!("uninstalled {name}")];
        let mut projects = Vec::new();
        for (project, directory) in plan.projects.iter().zip(&directories) {
            let node = &project.host.node;
            lines.push(format!("{} is running on {node}: cd {} && docker compose ps", project.name, quoted(directory)));
            projects.push(json!({ "name": project.name, "node": node, "directory": directory }));
        }
        lines.push("Do not delete a host's data directory while you still need its mounts/ or exported/.".to_owned());
        let mut warnings = Vec::new();
        for (host, facts) in hosts.iter().zip(&removed) {
            if facts.has("balancer") {
                warnings.push(format!("the binary was kept on {}, because its database balancer needs it", host.node));
            }
        }
        Ok(Output::new(json!({ "cluster": name, "projects": projects }), lines.join("\n")).warn(warnings))
    }
}

/// Runs a step of `uninstall/steps.sh`. `what` completes the error message "could not …".
fn run_step(target: &Target, what: &str, step: &[&str]) -> Result<Facts, Failure> {
    let mut words = vec!["run", "sh", "-c", include_str!("uninstall/steps.sh"), "sh"];
    words.extend_from_slice(step);
    shell::run(target, what, &words, &[])
}

fn on_all(hosts: &[Host], doing: &str, what: &str, step: &str) -> Result<Vec<Facts>, Failure> {
    let take = |host: &Host| {
        print_progress(&format!("{}: {doing}", host.node));
        run_step(&host.target, what, &[step])
    };
    map_parallel(hosts, take).into_iter().collect()
}

fn inspect(known: &saved::Host) -> Result<Host, Failure> {
    let facts = shell::inspect(&known.target, &Program::default(), true)?.facts;
    let progress = run_step(&known.target, "inspect the host", &["look"])?;
    // The inspection also fails for a node that has left. Unlike such a node, a broken node still has its service.
    let member = facts.membership().ok().flatten();
    Ok(Host {
        node: member.as_ref().map_or(&known.node, |member| &member.name).clone(),
        id: member.as_ref().map(|member| member.id),
        target: known.target.clone(),
        is_running: member.as_ref().is_some_and(|member| member.is_running),
        is_control: member.as_ref().is_some_and(|member| member.roles.contains(&Role::Control)),
        fingerprint: member.map(|member| member.fingerprint),
        has_service: facts.has("active") || facts.has("enabled"),
        is_leaving: progress.has("leaving"),
        marks: progress.all("mark").filter_map(|name| name.parse().ok()).collect(),
    })
}

fn control_client(hosts: &[Host]) -> Result<Client, Failure> {
    let controls = hosts.iter().filter(|host| host.is_control && host.is_running);
    let targets: Vec<Target> = controls.map(|host| host.target.clone()).collect();
    if targets.is_empty() {
        return Err(Failure::unreachable(
            "cannot hand over the workloads, because no control node in the context is running",
        )
        .hint("Run this on each control node: systemctl start postroad"));
    }
    Ok(Client::over_ssh(targets))
}

fn query_cluster(client: &Client) -> Result<Cluster, Failure> {
    let (list, _) = client.call(endpoint::NODE_LIST.request())?;
    let (page, _) = client.call(endpoint::WORKLOAD_PAGE.request())?;
    let mut workloads = Vec::new();
    for status in &page.workloads {
        workloads.push(present::workload_to_change(client, &status.name)?.0);
    }
    let nodes =
        list.nodes.into_iter().map(|node| Member { name: node.name, id: node.id, is_alive: node.alive }).collect();
    Ok(Cluster { nodes, workloads })
}

fn show(cluster: &Name, hosts: &[Host], plan: &Plan<'_>) {
    let nodes = some(hosts.iter().map(|host| host.node.as_str()));
    let removal = format!("The node keys, the systemd units and the binary are removed from {nodes}.");
    let context = format!("The context {cluster} is removed from this machine. The authority file is kept.");
    let mut lines = vec![format!("\nPlan for {cluster}:")];
    for sentence in plan.outcomes.iter().map(String::as_str).chain([
        DESTROYED_NOTICE,
        removal.as_str(),
        KEPT_NOTICE,
        context.as_str(),
    ]) {
        lines.extend(wrap("  - ", sentence));
    }
    print_progress(&format!("{}\n", lines.join("\n")));
}

/// Writes each project's files while the project is still running, so that a failure here causes no downtime.
fn write_projects(client: &Client, hosts: &[Host], plan: &Plan<'_>) -> Result<(), Failure> {
    // A project may have moved since an earlier run, and its marker must never exist on two hosts.
    for host in hosts {
        for name in &host.marks {
            if !plan.projects.iter().any(|project| project.name == name && project.host.target == host.target) {
                run_step(&host.target, "remove an outdated marker", &["unmark", name.as_str()])?;
            }
        }
    }
    for Project { name, host, services } in &plan.projects {
        let Some(services) = services else { continue };
        print_progress(&format!("{name}: writing its Compose file"));
        let file: String = jobs::run(client, host.node.as_str(), Task::ExportProject { workload: (*name).clone() })?;
        let mut step = vec!["mark", name.as_str(), file.as_str()];
        step.extend_from_slice(services);
        run_step(&host.target, &format!("prepare {name} for Compose"), &step)?;
    }
    Ok(())
}

fn release_adopted(client: &Client, plan: &Plan<'_>) -> Result<(), Failure> {
    // The cluster does not release an adopted container while another workload has a link to it.
    for workload in plan.released.iter().chain(&plan.stopped) {
        if plan.released.iter().any(|target| workload.spec.links.contains_key(&target.name)) {
            let mut spec = workload.spec.clone();
            spec.links.clear();
            spec.aliases.clear();
            let change = WorkloadSet { spec, changed: workload.changed, definition_base64: None };
            client.send(endpoint::WORKLOAD_SET.with(&workload.name, &change))?;
        }
    }
    for workload in &plan.released {
        print_progress(&format!("{}: switching back to its original container", workload.name));
        let (is_removed, _) =
            wait::give_back(client, workload, &mut |reason| print_progress(&format!("waiting: {reason}")))?;
        if !is_removed {
            return Err(timeout_error(workload, "has not switched back to its original container yet"));
        }
    }
    Ok(())
}

fn stop(client: &Client, plan: &Plan<'_>) -> Result<(), Failure> {
    for workload in &plan.stopped {
        print_progress(&format!("{}: stopping", workload.name));
        client.send(endpoint::WORKLOAD_ORDER.with(&workload.name, &WorkloadOrder::Stop))?;
    }
    for workload in &plan.stopped {
        let name = &workload.name;
        let waited = wait::wait(client, name, workload.status.as_ref(), Goal::Stopped, None, &mut |_| {})?;
        if !waited.is_reached {
            return Err(timeout_error(workload, "has not stopped yet"));
        }
        if let Some(project) = plan.projects.iter().find(|project| project.name == name)
            && let Some(status) = data::status(&waited.workload)
            && (status.change.is_some() || status.owner != project.host.node.as_str())
        {
            let message = format!("the data of {name} started moving after the plan was created");
            let hint = format!("Start it: postroad workload start {name}. {RESUME_HINT}");
            return Err(Failure::refused(code::DATA_IN_THE_WAY.as_str(), message).hint(hint));
        }
    }
    Ok(())
}

fn timeout_error(workload: &Workload, why: &str) -> Failure {
    let name = &workload.name;
    Failure::timed_out(format!("{name} {why}"))
        .hint(format!("To find the cause: postroad workload show {name}. {RESUME_HINT}"))
}

/// Starts a project under Compose, and returns the directory that contains its files.
fn start(project: &Project<'_>) -> Result<String, Failure> {
    let name = project.name;
    print_progress(&format!("{name}: starting under Compose"));
    let facts = run_step(&project.host.target, &format!("start {name}"), &["start", name.as_str()])?;
    Ok(facts.text("directory"))
}
