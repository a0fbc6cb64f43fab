//! `postroad workload list --adoptable`: lists the running containers and Compose projects that are not workloads.

use std::{collections::BTreeMap, time::Duration};

use postroad_api::{
    Failure, Output, endpoint,
    types::{
        Task,
        adoptable::{Adoptable, AdoptablePage, RunningContainer},
    },
};
use postroad_client::{
    answer::read,
    options::{Argument, workload::written},
    plan::jobs::{self, Hosts},
};
use postroad_cluster::{id::Name, workload::container::is_engine_name};
use postroad_core::collect::{Collect as _, StableSort as _};
use postroad_host::output::{result::Style, table::Table};
use serde_json::json;

use crate::cli::Context;

/// The overall timeout for all hosts. It gives a host time to report a hung engine, and is well below the console's.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The maximum length of a container name within a workload name. It leaves space for a numeric suffix.
const STEM_BYTES_MAX: usize = 56;

pub(super) fn list(context: &Context) -> Result<Output, Failure> {
    let client = context.client()?;
    let Hosts { usable, mut warnings } = Hosts::choose(&jobs::engines(&client)?, None, &[])?;
    let workloads = client.call(endpoint::WORKLOAD_PAGE.request())?.0.workloads;
    let taken: Vec<&str> = workloads.iter().map(|status| status.name.as_str()).collect();
    let mut responses = jobs::run_on_all_within(&client, &usable, &Task::ListRunning, WAIT_MAX)?;
    responses.stable_sort_by(|one, other| one.0.cmp(&other.0));
    let mut page = AdoptablePage::default();
    for (node, response) in responses {
        let containers = match response.and_then(|response| read::<Vec<RunningContainer>>(&response)) {
            Ok(containers) => containers,
            Err(failure) => {
                warnings.push(describe_failure(&node, &failure));
                continue;
            }
        };
        let max = RunningContainer::PER_HOST_MAX;
        if containers.len() > max {
            warnings.push(format!(
                "only {max} containers on {node} are listed. To see all of them, run docker ps on that host"
            ));
        }
        let containers: Vec<RunningContainer> = containers.iter().take(max).map(RunningContainer::bounded).collect();
        let originals = workloads.iter().filter_map(|status| status.original.as_ref());
        let adopted: Vec<&str> =
            originals.filter(|original| original.node == node).map(|original| original.name.as_str()).collect();
        page.adoptable.extend(group(&node, &containers, &adopted, &taken));
    }
    Ok(Output::new(json!(page), describe(&page, context.style)).warn(warnings))
}

fn describe_failure(node: &str, failure: &Failure) -> String {
    if jobs::is_too_old(failure) {
        return format!(
            "skipped {node}, because it or the control node runs an older release. Check the releases: postroad node \
             list"
        );
    }
    format!("skipped a host because the request failed: {}", failure.message)
}

/// Builds one row per project and per standalone container on a node. `adopted` has the names of the adopted
/// containers on that node, and `taken` has the names of all workloads.
fn group(node: &str, containers: &[RunningContainer], adopted: &[&str], taken: &[&str]) -> Vec<Adoptable> {
    let mut groups: BTreeMap<(&str, bool), Vec<&RunningContainer>> = BTreeMap::new();
    for container in containers {
        let is_project = !container.project.is_empty();
        let name = if is_project { &container.project } else { &container.name };
        groups.entry((name.as_str(), is_project)).or_default().push(container);
    }
    let mut rows = Vec::new();
    for ((name, is_project), members) in groups {
        // The cluster also rejects a project if one of its containers was adopted individually.
        let is_adopted =
            adopted.contains(&name) || members.iter().any(|member| adopted.contains(&member.name.as_str()));
        if is_adopted || !is_engine_name(name) {
            continue;
        }
        let Some(workload) = free_name(name, taken) else { continue };
        rows.push(Adoptable {
            node: node.to_owned(),
            is_project,
            name: name.to_owned(),
            workload,
            services: distinct(members.iter().map(|member| &member.service)),
            images: distinct(members.iter().map(|member| &member.image)),
            ports: distinct(members.iter().flat_map(|member| &member.ports)),
        });
    }
    rows
}

fn distinct<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<String> {
    texts.filter(|text| !text.is_empty()).cloned().collect_set().into_iter().collect()
}

/// Derives a valid, unused workload name from the engine's name. Returns `None` if that has no letters or digits.
fn free_name(name: &str, taken: &[&str]) -> Option<Name> {
    let words: Vec<&str> = name.split(|ch: char| !ch.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut joined = words.join("-").to_ascii_lowercase();
    joined.truncate(STEM_BYTES_MAX);
    let stem = joined.trim_end_matches('-');
    let mut free = stem.to_owned();
    let mut number = 1;
    while taken.contains(&free.as_str()) {
        number += 1;
        free = format!("{stem}-{number}");
    }
    free.parse().ok()
}

fn describe(page: &AdoptablePage, style: Style) -> String {
    let Some(first) = page.adoptable.first() else {
        return "no containers or Compose projects to adopt".to_owned();
    };
    let mut table = Table::new(["node", "kind", "name", "image or services", "ports"]);
    for row in &page.adoptable {
        table.row([row.node.clone(), row.kind().to_owned(), row.name.clone(), row.contents(), row.ports.join(", ")]);
    }
    let flags = written(&[Argument::new("host", &first.node), Argument::new(first.kind(), &first.name)]);
    format!(
        "{}To check whether one can be adopted: postroad workload check {}{flags}",
        table.render(style),
        first.workload
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_one_row_per_project_and_omits_adopted_ones() {
        let container = |(name, project, service): (&str, &str, &str)| RunningContainer {
            name: name.to_owned(),
            project: project.to_owned(),
            service: service.to_owned(),
            image: "web:1".to_owned(),
            ports: Vec::new(),
        };
        let running = [
            ("shop-web-1", "shop", "web"),
            ("shop-web-2", "shop", "web"),
            ("shop-db-1", "shop", "db"),
            ("cache", "", ""),
            ("--yes", "", ""),
        ]
        .map(container);
        for (adopted, expected) in [
            ("other", vec!["container cache: web:1", "project shop: db, web"]),
            ("cache", vec!["project shop: db, web"]),
            ("shop", vec!["container cache: web:1"]),
            ("shop-db-1", vec!["container cache: web:1"]),
        ] {
            let rows = group("ams", &running, &[adopted], &[]);
            let rows: Vec<String> =
                rows.iter().map(|row| format!("{} {}: {}", row.kind(), row.name, row.contents())).collect();
            assert_eq!(rows, expected, "{adopted}");
        }
    }

    #[test]
    fn generates_valid_unused_workload_name() {
        let long = format!("{}_{}", "a".repeat(STEM_BYTES_MAX - 1), "b".repeat(60));
        for (name, expected) in [
            ("blog", Some("blog")),
            ("_My__Blog.v2_", Some("my-blog-v2")),
            ("shop", Some("shop-3")),
            (long.as_str(), Some(&long[..STEM_BYTES_MAX - 1])),
            ("_", None),
        ] {
            assert_eq!(free_name(name, &["shop", "shop-2"]).as_ref().map(Name::as_str), expected, "{name}");
        }
    }
}
