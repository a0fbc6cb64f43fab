//! `postroad workload check --compose`: plans an `add` without running it, and shows how the project would behave
//! differently than under Compose.

mod differences;

use std::path::Path;

use data_encoding::BASE64;
use postroad_api::{
    Failure, Output, endpoint,
    format::plural,
    types::{Definition, Obstacle},
};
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
use postroad_core::level::Level;
use postroad_host::output::result::Style;
use postroad_services::workload::docker::definition::outline;
use serde::Serialize;
use serde_json::json;

use self::differences::{Difference, Project};
use super::{
    adopt,
    check::{addresses::find_taken, finding},
    images, mounts,
};
use crate::cli::Context;

/// The screen size that the result must fit without `--verbose`.
const ROWS: usize = 24;
const COLUMNS: usize = 80;

/// The number of differences that are shown with their hint on that screen.
const HINTS_SHOWN: usize = 2;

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
        return Err(adopt::taken(&name));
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
    match mounts::provide(context, &mut draft, true) {
        Ok(()) => {}
        Err(failure) if failure.kind == Kind::Refused => preview.found.extend(obstacles(failure)),
        Err(failure) => return Err(failure),
    }
    preview.differences = find_differences(&client, &draft, port_warning.as_deref())?;
    preview.on = draft.spec.on;
    Ok(preview.output(&name, is_verbose, context.style))
}

/// Derives a name from the directory as Compose does, replacing characters that workload names do not allow.
fn name_by_directory(file: &Path) -> Result<Name, Failure> {
    let file = std::path::absolute(file).unwrap_or_default();
    let directory = file.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy().to_lowercase();
    let name = directory.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    name.trim_matches('-').parse().map_err(|_| {
        Failure::usage("the project's directory gives no name for a workload")
            .hint("Name it: postroad workload check NAME --compose FILE")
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
    let encoded = draft.definition_base64.as_deref().unwrap_or_default();
    let definition = Definition(BASE64.decode(encoded.as_bytes()).unwrap_or_default());
    let page = jobs::engines(client)?;
    let hosts = Hosts::choose(&page, None, &spec.on)?.usable;
    let (nodes, _) = client.call(endpoint::NODE_LIST.request())?;
    let wants_lease = spec.policy.mode().needs_lease() && spec.on.len() != 1;
    let awaits_relays = wants_lease && spec.on.is_empty() && page.relays < VOTERS_MIN;
    let project = Project {
        name: draft.name.as_str(),
        spec,
        outline: &outline(&definition),
        has_lease: wants_lease && !awaits_relays,
        awaits_relays,
        has_level_4: nodes.level >= Level(4),
        has_podman: hosts.iter().any(|host| host.engine.version.starts_with("Podman")),
        port_warning,
        warnings: &draft.warnings,
    };
    Ok(project.differences())
}

/// Returns the number of screen rows that a text occupies.
fn count_rows(text: &str) -> usize {
    text.lines().map(|line| line.chars().count().div_ceil(COLUMNS).max(1)).sum()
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
        let heading = if self.differences.is_empty() {
            format!("{name} cannot be added")
        } else {
            printable(&format!("{name} on {place} would differ from Compose, the worst first")).into_owned()
        };
        let ending = if self.found.is_empty() {
            "To add it, run the same command with add, and the workload's name"
        } else {
            "add would fail at the lines with !"
        };
        let mut entries = Vec::new();
        for Obstacle { code, message, hint } in &self.found {
            entries.push(format!("  ! {} ({code})\n    {}", printable(message), printable(hint)));
        }
        for (place, difference) in self.differences.iter().enumerate() {
            let mut entry = format!("  - {}", printable(&difference.message));
            if !difference.hint.is_empty() && (is_verbose || place < HINTS_SHOWN) {
                entry = format!("{entry}\n    {}", printable(&difference.hint));
            }
            entries.push(entry);
        }
        let mut lines = vec![style.heading(&heading)];
        // Reserve one row for the count of omitted findings, and one for the shell prompt.
        let mut rows = count_rows(&heading) + count_rows(ending) + 2;
        for (shown, entry) in entries.iter().enumerate() {
            rows += count_rows(entry);
            if !is_verbose && rows > ROWS && shown > 0 {
                let rest = plural((entries.len() - shown) as u64, "more finding");
                lines.push(style.dim(format!("  {rest}, and all hints: add --verbose")));
                break;
            }
            lines.push(entry.clone());
        }
        lines.push(ending.to_owned());
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_obstacles_and_the_worst_differences_fill_one_screen() {
        let mut preview = Preview::default();
        preview.found.push(finding("HOST_PORT_BUSY", "a port is busy".to_owned(), "Free it"));
        for number in 0..30 {
            let message = format!("difference {number} {}", "x".repeat(COLUMNS));
            preview.differences.push(Difference {
                kind: "warning",
                services: Vec::new(),
                message,
                hint: "Mend it".into(),
            });
        }
        let name = "shop".parse().unwrap();
        let short = preview.output(&name, false, Style::default());
        assert!(count_rows(&short.human) <= ROWS && short.human.contains("add --verbose"), "{}", short.human);
        assert_eq!(short.human.lines().nth(1), Some("  ! a port is busy (HOST_PORT_BUSY)"));
        assert_eq!(short.exit, Some(Kind::Failed));
        assert_eq!(short.data["differences"].as_array().unwrap().len(), 30);
        assert_eq!(preview.text(&name, true, Style::default()).matches("Mend it").count(), 30);
    }

    #[test]
    fn a_project_without_a_name_is_called_after_its_directory() {
        for (file, expected) in [("/srv/My_Shop/compose.yaml", Some("my-shop")), ("/compose.yaml", None)] {
            assert_eq!(name_by_directory(Path::new(file)).ok().as_ref().map(Name::as_str), expected);
        }
    }
}
