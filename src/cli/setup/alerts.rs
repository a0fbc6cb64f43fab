//! `postroad alert set`: writes `[alert]` on every control node over SSH, reloads the nodes, and sends test messages.
//!
//! The settings reach a host only on the standard input of a step. They never pass through the cluster, so no node can
//! change where another node sends its alerts.

mod input;

use std::{path::Path, thread};

use postroad_api::{endpoint, status::alert::TestResult};
use postroad_client::{Client, ssh::Target};
use postroad_cluster::{
    id::Role,
    limits::REPORT_INTERVAL,
    printable::{plain_text, some},
    refusal::Kind,
};
use postroad_host::output::{
    errors::Failure,
    result::{Output, Style},
};
use serde_json::{Value, json};

use super::{
    configuration::Configuration,
    fitness::unsuitable_host,
    inputs::{InspectedHost, Roster},
    program::Program,
    shared_settings::differing_alert_keys,
    shell::{self, print_progress},
    steps,
};
use crate::cli::{Context, context::route::Hosts};

/// What happened on one control node.
struct NodeReport {
    node: String,
    target: Option<Target>,
    /// Whether the node's file has the settings.
    is_configured: bool,
    /// Empty for a node that is not a voter, because it cannot send alerts.
    tests: Result<Vec<TestResult>, Failure>,
}

/// Configures every control node that is reachable. The exit status is 0 only if every test message was delivered.
pub(in crate::cli) fn set(context: &Context, file: Option<&Path>) -> Result<Output, Failure> {
    let Some(hosts) = context.route()?.hosts() else {
        return Err(Failure::usage("alert set needs a context, because it connects to the control nodes over SSH")
            .hint("Select one with --context, or add one: postroad context add NAME TARGET"));
    };
    if hosts.named.is_some() {
        return Err(Failure::usage("alert set applies to every control node").hint("Omit --node"));
    }
    let settings = input::read(file)?;
    let roster = steps::roster(&hosts.client)?;
    let mut reports: Vec<NodeReport> = Vec::new();
    let mut written = Vec::new();
    let mut warnings = Vec::new();
    for (node, host) in find_control_hosts(hosts, &roster) {
        let target = host.as_ref().ok().map(|host| host.target.clone());
        let mut is_configured = false;
        let tests = host.and_then(|host| {
            if has_reloaded_a_node(&reports) {
                // Give lease holders time to reconnect to the previous voter before this one is reloaded.
                thread::sleep(REPORT_INTERVAL);
            }
            print_progress(&format!("{node}: writing the configuration and reloading the node"));
            written.push(configure(&host, &settings)?);
            is_configured = true;
            if !roster.nodes.iter().any(|enrolled| enrolled.name == node && enrolled.is_promoted) {
                return Ok(Vec::new());
            }
            Ok(Client::over_ssh(vec![host.target]).call(endpoint::ALERT_TEST.request())?.0)
        });
        reports.push(NodeReport { node, target, is_configured, tests });
    }
    let differing = differing_alert_keys(&written);
    if !differing.is_empty() {
        let keys = some(differing);
        warnings.push(format!("the control nodes still disagree on {keys}. Include these keys to set them everywhere"));
    }
    if !written.is_empty() && written.iter().all(|file| file.get("alert.heartbeat").is_none()) {
        warnings.push("without alert.heartbeat, nobody is notified if the whole cluster goes down".to_owned());
    }
    Ok(output(&reports, context.style).warn(warnings))
}

/// Looks at every report, because an unreachable node between two reloads causes no delay.
fn has_reloaded_a_node(reports: &[NodeReport]) -> bool {
    reports.iter().any(|report| report.is_configured)
}

/// Returns each control node with its inspected host, or the reason why it cannot be configured.
fn find_control_hosts(hosts: &Hosts, roster: &Roster) -> Vec<(String, Result<InspectedHost, Failure>)> {
    let inspect = |target: &Target| shell::inspect(target, &Program::default(), false);
    // A plain list of targets has no node names, so each host is asked for its name.
    let mut unnamed = Vec::new();
    for target in hosts.targets().iter().filter(|_| hosts.saved.is_none()) {
        match inspect(target) {
            Ok(host) => unnamed.push(host),
            Err(failure) => print_progress(&format!("skipping a host: {}", failure.message)),
        }
    }
    let find = |node: &str| {
        // Trust the context over a host's own claim, because a compromised host could ask for the secrets.
        let mut saved_hosts = hosts.saved.iter().flat_map(|saved| &saved.hosts);
        let host = match saved_hosts.find(|host| host.node.as_str() == node) {
            Some(saved) => Some(inspect(&saved.target)?),
            None => unnamed.iter().find(|host| host.is_host_of(roster, node)).cloned(),
        };
        let host = host.ok_or_else(|| {
            let hint = match &hosts.saved {
                Some(saved) => format!("Add it: postroad context add {} TARGET", saved.name),
                None => "Add its target to --context".to_owned(),
            };
            Failure::unreachable("no reachable host in the context runs this control node").hint(hint)
        })?;
        check_host(&host, roster, node)?;
        Ok(host)
    };
    let controls = roster.nodes.iter().filter(|node| node.role == Role::Control);
    controls.map(|node| (node.name.clone(), find(&node.name))).collect()
}

fn check_host(host: &InspectedHost, roster: &Roster, node: &str) -> Result<(), Failure> {
    if host.has_custom_paths() {
        let hint = "Edit [alert] in that node's configuration, and reload it: postroad node reload";
        return Err(unsuitable_host(host, &format!("has a unit that runs {}", host.facts.text("unit")), hint));
    }
    if !host.is_host_of(roster, node) {
        return Err(unsuitable_host(host, &format!("is not the host of {node}"), "Check it: postroad context list"));
    }
    if !host.facts.membership().is_ok_and(|member| member.is_some_and(|member| member.is_running)) {
        let message = format!("the node on {} is not running", host.target);
        return Err(Failure::unreachable(message).hint("Start it there: systemctl start postroad"));
    }
    Ok(())
}

/// Writes the settings and reloads the node, and returns its new configuration. The node is reloaded even if the file
/// has not changed, because someone may have edited the file without a reload.
fn configure(host: &InspectedHost, settings: &Configuration) -> Result<Configuration, Failure> {
    let target = &host.target;
    let what = "apply the alert settings";
    let text = steps::read_configuration(target, what)?.with_keys_from(settings, &settings.keys());
    let configuration = Configuration::parse(text.as_bytes())
        .map_err(|error| shell::failed(target, what, error.to_string().as_bytes()))?;
    let step = ["reconfigure", &host.facts.text("program"), &text.len().to_string()];
    shell::run(target, what, &step, text.as_bytes())?;
    Ok(configuration)
}

pub(in crate::cli) fn describe_test(test: &TestResult, style: Style) -> String {
    let integration = test.integration;
    match &test.error {
        None => format!("{integration}: {} in {} ms", style.good("delivered"), test.took_ms),
        Some(error) => format!("{integration}: {}: {error}", style.bad("failed")),
    }
}

fn output(reports: &[NodeReport], style: Style) -> Output {
    let mut lines = Vec::new();
    let mut nodes: Vec<Value> = Vec::new();
    let mut exit = None;
    for NodeReport { node, target, is_configured, tests } in reports {
        match tests {
            Ok(tests) if tests.is_empty() => {
                lines.push(format!("{node}: configured, but not tested, because only voters send alerts"));
            }
            Ok(tests) => {
                lines.extend(tests.iter().map(|test| format!("{node}: {}", describe_test(test, style))));
                if tests.iter().any(|test| test.error.is_some()) {
                    exit.get_or_insert(Kind::Failed);
                }
            }
            Err(failure) => {
                let state = if *is_configured { "configured, but not tested" } else { "not configured" };
                lines.push(format!("{node}: {}: {}", style.bad(state), plain_text(&failure.to_string())));
                exit.get_or_insert(failure.kind);
            }
        }
        nodes.push(json!({
            "node": node,
            "target": target.as_ref().map(Target::as_str),
            "configured": is_configured,
            "tests": tests.as_deref().unwrap_or_default(),
            "error": tests.as_ref().err().map(|failure| failure.envelope()["error"].clone()),
        }));
    }
    lines.push(match exit {
        None => "\nAlerts are set up on every control node. Check that the test messages have arrived.".to_owned(),
        Some(_) => "\nAlerts may not reach you. Fix the errors above, and run this command again.".to_owned(),
    });
    Output { exit, ..Output::new(json!({ "nodes": nodes, "complete": exit.is_none() }), lines.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_node_does_not_cancel_the_pause_between_reloads() {
        let report =
            |is_configured| NodeReport { node: String::new(), target: None, is_configured, tests: Ok(Vec::new()) };
        assert!(has_reloaded_a_node(&[report(true), report(false)]));
        assert!(!has_reloaded_a_node(&[report(false)]));
    }
}
