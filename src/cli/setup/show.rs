//! Formats a plan and its outcome, for people and for scripts.

use postroad_admin::console::prose::wrap;
use postroad_cluster::{id::Role, printable::some};
use postroad_host::output::{result::Style, table::Table};
use serde_json::{Value, json};

use super::{
    configuration::{self, Edit},
    firewall, fitness,
    inputs::DesiredCluster,
    needrestart,
    plan::{Host, Plan, Step},
    ports,
};

/// The column at which lists of configuration keys wrap.
const COLUMNS: usize = 100;

fn role(host: &Host) -> &'static str {
    match host.role {
        Role::Control => "control, relay",
        role => role.as_str(),
    }
}

/// Returns a table of the hosts as they will be after setup.
pub(super) fn table(plan: &Plan, style: Style) -> String {
    let mut table = Table::new(["node", "target", "role", "address", "site", "runs", "ingress"]);
    for host in plan.named() {
        let runs = match (host.has_workloads, host.has_engine, host.has_compose) {
            (false, ..) => "nothing",
            (_, false, _) => "programs",
            (.., false) => "programs, images",
            _ => "programs, images, Compose",
        };
        let no_address = if host.keeps_unknown_address() { "unchanged" } else { "-" };
        let address = host.address.as_deref().unwrap_or(no_address);
        let site = host.site.as_deref().unwrap_or("-");
        let ingress = if host.has_ingress { "on" } else { "off" };
        table.row([host.name.as_str(), host.target().as_str(), role(host), address, site, runs, ingress]);
    }
    table.render_whole(style).trim_end().to_owned()
}

fn describe(desired: &DesiredCluster, host: &Host, step: &Step) -> String {
    let facts = &host.inspected.facts;
    let user = if host.has_workloads { ", as root" } else { "" };
    let unit = if facts.has("unit") { "replace" } else { "write" };
    let units = format!("{unit} Postroad's units in /etc/systemd/system");
    let program = fitness::choose_program(&host.inspected, &desired.program).unwrap_or(&desired.program);
    match step {
        Step::Program if program.is_debian_package => format!("install {} with apt", program.title),
        Step::Program => {
            let replaced = if facts.text("program") == host.program { ", replacing the existing binary" } else { "" };
            format!("install {} as {}{replaced}", program.title, host.program)
        }
        Step::Exempt => needrestart::describe(),
        Step::Docker(packages) if packages.is_empty() => "start Docker, now and at boot".to_owned(),
        Step::Docker(packages) => format!("install the packages {} and their dependencies", packages.join(", ")),
        Step::Restic => "install the restic package, for backups".to_owned(),
        Step::Configure(edits) => {
            let mut lines = vec![format!("set in {}:", configuration::PATH)];
            for edit in edits.iter().map(ToString::to_string) {
                match lines[1..].last_mut().filter(|line| line.len() + edit.len() < COLUMNS) {
                    Some(line) => line.extend([", ", &edit]),
                    None => lines.push(format!("      {edit}")),
                }
            }
            lines.join("\n")
        }
        Step::CreateCluster => format!("create the cluster {} in /var/lib/postroad", desired.cluster),
        Step::Join { .. } => format!("join {}, with its data in /var/lib/postroad", desired.cluster),
        Step::Replace => "replace the lost host, taking over its name, role, links and workloads".to_owned(),
        Step::Restore => format!("restore {} in /var/lib/postroad, replacing the lost host", desired.cluster),
        Step::Start => format!("{units}, and start the node{user}, now and at boot"),
        Step::Restart => format!("{units}, and restart the node{user}, which resets its connections"),
        Step::Reload => "reload the node, which keeps its connections open".to_owned(),
        Step::Vote => "promote it, so that it can vote and issue certificates".to_owned(),
    }
}

/// Formats the plan. `here` lists the actions on the operator's machine.
pub(super) fn plan(desired: &DesiredCluster, plan: &Plan, here: &[String], style: Style) -> String {
    let mut parts = vec![style.heading(format!("Plan for {}", desired.cluster)), table(plan, style)];
    let mut list = |title: String, items: &[String]| {
        if !items.is_empty() {
            let lines = items
                .iter()
                .flat_map(|item| if item.contains('\n') { vec![format!("  - {item}")] } else { wrap("  - ", item) });
            parts.push([style.heading(title)].into_iter().chain(lines).collect::<Vec<_>>().join("\n"));
        }
    };
    // Show the edits that all hosts have in common only once.
    let is_common = |edit: &Edit| plan.named().all(|host| host.edits().contains(edit));
    let items = |host: &Host| {
        let parts = |step: &Step| match step {
            Step::Configure(edits) => {
                let (common, own): (Vec<_>, Vec<_>) = edits.iter().cloned().partition(is_common);
                [common, own].into_iter().filter(|edits| !edits.is_empty()).map(Step::Configure).collect()
            }
            step => vec![step.clone()],
        };
        host.steps.iter().flat_map(parts).map(|step| describe(desired, host, &step)).collect::<Vec<_>>()
    };
    let named: Vec<Vec<String>> = plan.named().map(items).collect();
    let mut common = named.first().filter(|_| named.len() > 1).cloned().unwrap_or_default();
    common.retain(|item| named.iter().all(|items| items.contains(item)));
    list(format!("On {}:", some(plan.named().map(|host| host.name.as_str()))), &common);
    for host in &plan.hosts {
        let mut own = items(host);
        own.retain(|item| !(host.inspected.is_named && common.contains(item)));
        list(format!("On {}:", host.name), &own);
    }
    list("On this machine:".to_owned(), here);
    let mut notes = notes(plan);
    if ports::should_check(plan) {
        notes.push("The hosts test each other's ports before any of them joins. Firewalls are not changed".to_owned());
    }
    let gains_workloads =
        |host: &Host| host.is_new() || host.edits().iter().any(|edit| edit.key.starts_with("workload."));
    if plan.named().any(|host| host.has_workloads && gains_workloads(host)) {
        notes.push("Anyone who administers the cluster can run any program as root on these hosts".to_owned());
    }
    let with = |fact: &str| {
        let hosts = plan.named().filter(|host| host.is_new() && host.has_workloads && host.inspected.facts.has(fact));
        Some(some(hosts.map(|host| host.name.as_str()))).filter(|names| !names.is_empty())
    };
    notes.extend(with("ufw").map(|hosts| {
        format!("{hosts}: ports that Docker publishes bypass ufw. Bind them to 127.0.0.1 in your Compose files")
    }));
    notes.extend(with("selinux").map(|hosts| {
        format!(
            "{hosts}: Postroad has not been tested with SELinux, which may deny containers access to bind mounts \
             without z or Z"
        )
    }));
    list("Notes:".to_owned(), &notes);
    parts.join("\n\n") + "\n"
}

/// Lists what remains to be done after the plan has been applied.
pub(super) fn notes(plan: &Plan) -> Vec<String> {
    let mut notes = Vec::new();
    for host in &plan.hosts {
        for note in &host.notes {
            let hosts = plan.hosts.iter().filter(|host| host.notes.contains(note)).map(|host| host.name.as_str());
            let line = format!("{}: {note}", some(hosts));
            if !notes.contains(&line) {
                notes.push(line);
            }
        }
        let facts = &host.inspected.facts;
        let web: Vec<_> = host.opens.iter().skip(host.address.iter().len()).map(|port| (*port, "tcp")).collect();
        if firewall::is_present(facts) && host.is_new() && !ports::should_check(plan) && !web.is_empty() {
            let name = host.name.as_str();
            let open = firewall::advice(name, Some(facts), &web);
            notes.push(format!(
                "{name} has a firewall, and there is no other host from which to test its ingress. {open}"
            ));
        }
    }
    notes.extend(plan.notes.iter().cloned());
    notes
}

pub(super) fn nodes(desired: &DesiredCluster, plan: &Plan) -> Value {
    let node = |host: &Host| {
        json!({
            "name": host.name,
            "target": host.target().as_str(),
            "role": host.role,
            "address": host.address,
            "site": host.site,
            "workloads": host.has_workloads,
            "containers": host.has_engine,
            "ingress": host.has_ingress,
            "steps": host.steps.iter().map(|step| describe(desired, host, step)).collect::<Vec<_>>(),
        })
    };
    plan.named().map(node).collect()
}
