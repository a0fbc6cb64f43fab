//! `postroad workload check --compose`: plans an `add` without running it, and shows how the project would behave
//! differently than under Compose.

mod differences;

use std::path::Path;

use postroad_api::{Failure, Output, endpoint, types::Obstacle};
use postroad_client::{
    Client,
    options::workload::Flags,
    plan::{
        draft::Draft,
        jobs::{self, Hosts},
        present,
    },
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    refusal::Kind,
    workload::limits::VOTERS_MIN,
};
use postroad_core::{collect::Collect as _, level::Level};
use postroad_host::output::result::Style;
use serde::Serialize;
use serde_json::json;

use self::differences::{Difference, Project, Topic};
use super::{
    adopt,
    check::{addresses::find_taken, finding, forwarded},
    images, mounts,
};
use crate::cli::Context;

/// The width of the column that has the name of each group.
const LABEL_WIDTH: usize = 8;

#[derive(Default, Serialize)]
struct Preview {
    /// The nodes that it would run on. Empty means any node.
    on: Vec<String>,
    /// The obstacles that would make `add` fail.
    found: Vec<Obstacle>,
    /// Most serious first. Empty if an obstacle prevents reading or placing the project.
    differences: Vec<Difference>,
}

pub(super) fn check(
    context: &Context,
    name: Option<&Name>,
    host: Option<&str>,
    mut flags: Flags,
    is_verbose: bool,
) -> Result<Output, Failure> {
    if let Some(host) = host {
        flags = flags.with("host", host);
    }
    let name = match name {
        Some(name) => name.clone(),
        None => name_by_directory(&flags.compose().into_iter().next().unwrap_or_default())?,
    };
    let client = context.client()?;
    if present::workload(&client, &name).is_ok() {
        return Err(adopt::name_in_use(&name));
    }
    let mut draft = Draft::added(&name, &flags)?;
    draft.is_preview = true;
    let mut preview = Preview::default();
    match images::resolve(context, &mut draft, &flags, None, true) {
        Ok(_) => {}
        Err(failure) if failure.code == images::NOT_PINNED => preview.found = obstacles(failure),
        Err(failure) if failure.kind == Kind::Refused => {
            preview.found = obstacles(failure);
            return Ok(preview.output(&name, is_verbose, context.style));
        }
        Err(failure) => return Err(failure),
    }
    let port_warning = draft.mounts.port_warning.clone();
    preview.found.extend(mounts::ports::find_busy(&client, &name, &draft.mounts));
    preview.found.extend(find_taken(&client, &draft.spec)?);
    match mounts::create_sources(context, &mut draft, true) {
        Ok(()) => {}
        Err(failure) if failure.kind == Kind::Refused => preview.found.extend(obstacles(failure)),
        Err(failure) => return Err(failure),
    }
    preview.differences = find_differences(&client, &draft, port_warning.as_deref())?;
    if let Some(Obstacle { message, hint, .. }) = draft.port_question {
        let question = Difference { kind: "ports", services: Vec::new(), message, hint, topic: Topic::Ports };
        let index = preview.differences.iter().take_while(|difference| difference.topic == Topic::Ports).count();
        preview.differences.insert(index, question);
    }
    preview.on = draft.spec.on;
    Ok(preview.output(&name, is_verbose, context.style))
}

/// Derives a name from the directory as Compose does, replacing characters that workload names do not allow.
fn name_by_directory(file: &Path) -> Result<Name, Failure> {
    let file = std::path::absolute(file).unwrap_or_default();
    let directory = file.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy().to_lowercase();
    let name = directory.replace(|ch: char| !ch.is_ascii_alphanumeric(), "-");
    name.trim_matches('-').parse().map_err(|_| {
        Failure::usage("cannot derive a workload name from the project's directory")
            .hint("Specify a name: postroad workload check NAME --compose FILE")
    })
}

/// Extracts the obstacles from a failure. An error about a project's files lists all of them in its details.
fn obstacles(failure: Failure) -> Vec<Obstacle> {
    match serde_json::from_value(failure.details["found"].clone()) {
        Ok(all) => all,
        Err(_) => vec![finding(&failure.code, failure.message, failure.hint.unwrap_or_default())],
    }
}

fn find_differences(client: &Client, draft: &Draft, port_warning: Option<&str>) -> Result<Vec<Difference>, Failure> {
    let spec = &draft.spec;
    let page = jobs::engines(client)?;
    let hosts = Hosts::choose(&page, None, &spec.on)?.usable;
    let (nodes, _) = client.call(endpoint::NODE_LIST.request())?;
    let wants_lease = spec.policy.mode().needs_lease() && spec.on.len() != 1;
    let awaits_relays = wants_lease && spec.on.is_empty() && page.relays < VOTERS_MIN;
    let project = Project {
        name: draft.name.as_str(),
        spec,
        outline: &forwarded::project_outline(draft),
        has_lease: wants_lease && !awaits_relays,
        awaits_relays,
        has_level_4: nodes.level >= Level(4),
        has_podman: hosts.iter().any(|host| host.engine.version.starts_with("Podman")),
        trusts_proxy: forwarded::is_configured(draft),
        port_warning,
        warnings: &draft.warnings,
        findings: &draft.findings,
    };
    Ok(project.differences())
}

/// Formats the findings of one group, each as a message and a hint. Findings with the same hint share one copy of it.
fn format_group(label: &str, findings: &[(String, &str)], style: Style) -> Vec<String> {
    let mut rows = Vec::new();
    let mut hints: Vec<&str> = Vec::new();
    for (_, hint) in findings {
        if hints.contains(hint) {
            continue;
        }
        hints.push(hint);
        let messages = findings.iter().filter(|(_, other)| other == hint).map(|(message, _)| printable(message));
        rows.extend(messages.map(|message| format!("- {message}")));
        if !hint.is_empty() {
            rows.push(style.dim(format!("  {}", printable(hint))));
        }
    }
    let label_of = |index: usize| if index == 0 { label } else { "" };
    rows.iter().enumerate().map(|(index, row)| format!("  {:LABEL_WIDTH$} {row}", label_of(index))).collect()
}

impl Preview {
    fn output(&self, name: &Name, is_verbose: bool, style: Style) -> Output {
        let exit = if self.found.is_empty() { None } else { Some(Kind::Failed) };
        Output { exit, ..Output::new(json!(self), self.text(name, is_verbose, style)) }
    }

    fn text(&self, name: &Name, is_verbose: bool, style: Style) -> String {
        let place = match self.on.as_slice() {
            [] => "any node".to_owned(),
            [only] => format!("{only}, without failover,"),
            several => some(several),
        };
        let topics = self.differences.iter().map(|difference| difference.topic);
        let topics = topics.filter(|topic| is_verbose || *topic != Topic::General).collect_set();
        let heading = if !self.found.is_empty() {
            format!("{name} cannot be added")
        } else if topics.is_empty() {
            format!("{name} on {place} needs no changes")
        } else {
            format!("{name} on {place} would differ from Compose")
        };
        let mut lines = vec![style.heading(printable(&heading))];
        for Obstacle { code, message, hint } in &self.found {
            lines.push(format!("  ! {} ({code})\n    {}", printable(message), printable(hint)));
        }
        for topic in topics {
            let group = self.differences.iter().filter(|difference| difference.topic == topic);
            let findings: Vec<_> =
                group.map(|difference| (difference.message.clone(), difference.hint.as_str())).collect();
            lines.extend(format_group(topic.label(), &findings, style));
        }
        let next = if self.found.is_empty() {
            "To add it, run the same command with add instead of check, and include the workload's name"
        } else {
            "Fix the problems marked with ! first"
        };
        lines.push(next.to_owned());
        if !is_verbose && !self.differences.is_empty() {
            lines.push(style.dim("To also see the differences that apply to most projects, add --verbose"));
        }
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn specific_findings_are_grouped_and_general_ones_need_verbose() {
        let mut preview = Preview::default();
        preview.found.push(finding("HOST_PORT_BUSY", "a port is busy".to_owned(), "Free it"));
        for (topic, message, hint) in [
            (Topic::General, "logs are limited", ""),
            (Topic::Settings, "a is ignored", "Remove it"),
            (Topic::Data, "b is copied", "Back it up"),
            (Topic::Settings, "C is unset", "Set it"),
            (Topic::Settings, "d is ignored", "Remove it"),
        ] {
            let message = message.to_owned();
            let hint = hint.to_owned();
            preview.differences.push(Difference { kind: "warning", services: Vec::new(), message, hint, topic });
        }
        let name = "shop".parse().unwrap();
        let short = preview.output(&name, false, Style::default());
        let expected = [
            "shop cannot be added",
            "  ! a port is busy (HOST_PORT_BUSY)",
            "    Free it",
            "  Data     - b is copied",
            "             Back it up",
            "  Settings - a is ignored",
            "           - d is ignored",
            "             Remove it",
            "           - C is unset",
            "             Set it",
            "Fix the problems marked with ! first",
            "To also see the differences that apply to most projects, add --verbose",
        ];
        assert_eq!(short.human, expected.join("\n"));
        assert_eq!(short.exit, Some(Kind::Failed));
        assert_eq!(short.data["differences"].as_array().unwrap().len(), 5);
        assert!(preview.text(&name, true, Style::default()).contains("  General  - logs are limited"));
    }

    #[test]
    fn project_name_defaults_to_directory_name() {
        for (file, expected) in [("/srv/My_Shop/compose.yaml", Some("my-shop")), ("/compose.yaml", None)] {
            assert_eq!(name_by_directory(Path::new(file)).ok().as_ref().map(Name::as_str), expected);
        }
    }
}
