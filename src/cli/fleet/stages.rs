//! Groups a plan's changes into stages that run one after another. Only new workloads can share a stage.
//!
//! Adding a workload never frees anything that a later change needs. Consecutive new workloads therefore only need
//! ordering if one links to another, or if they compete for an exclusive resource on a host.

use std::collections::BTreeMap;

use postroad_client::plan::draft::Draft;
use postroad_cluster::{id::Name, workload::container::mount::MountKind};

use super::changes::{Change, Operation};

/// A host resource that only one workload can use. The host detects a conflict only once the first workload is running.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ExclusiveResource<'a> {
    Port(u16),
    /// The source of a mount.
    Data(&'a str),
}

/// Returns the exclusive resources of a new workload, each with its node.
fn exclusive_uses(draft: &Draft) -> Vec<(&str, ExclusiveResource<'_>)> {
    let Some(node) = draft.mounts.node.as_deref() else { return Vec::new() };
    let mut uses = Vec::new();
    for (address, _) in &draft.mounts.ports {
        uses.push((node, ExclusiveResource::Port(address.port())));
    }
    uses.extend(mounted(draft, MountKind::Data));
    uses
}

/// Returns the sources of a new workload's mounts of one kind, each with its node.
fn mounted(draft: &Draft, kind: MountKind) -> Vec<(&str, ExclusiveResource<'_>)> {
    let Some(node) = draft.mounts.node.as_deref() else { return Vec::new() };
    let mounts = draft.spec.containers.iter().flat_map(|containers| &containers.mounts);
    mounts.filter(|mount| mount.kind == kind).map(|mount| (node, ExclusiveResource::Data(&mount.source))).collect()
}

/// Returns the indices of the changes, grouped by stage.
pub(super) fn find(changes: &[Change]) -> Vec<Vec<usize>> {
    let mut additions = Vec::new();
    for (index, change) in changes.iter().enumerate() {
        additions.push(match &change.operation {
            Operation::Workload(prepared) if prepared.before.is_none() && !is_first_half(changes, index) => {
                Some(&prepared.draft)
            }
            _ => None,
        });
    }
    group(&additions)
}

/// Returns whether this change defers some of its workload's links to a later change.
pub(super) fn is_first_half(changes: &[Change], index: usize) -> bool {
    let is_second_half =
        |later: &Change| matches!(later.operation, Operation::Links(..)) && later.name == changes[index].name;
    changes[index + 1..].iter().any(is_second_half)
}

/// `additions` has one entry per change: the new workload, or `None` for any other kind of change.
fn group(additions: &[Option<&Draft>]) -> Vec<Vec<usize>> {
    let mut stages: Vec<Vec<usize>> = Vec::new();
    let mut stage_by_name: BTreeMap<&Name, usize> = BTreeMap::new();
    let mut last_user_stage: BTreeMap<(&str, ExclusiveResource<'_>), usize> = BTreeMap::new();
    // The first stage that can still accept workloads.
    let mut first_open = 0;
    for (index, addition) in additions.iter().enumerate() {
        // A `--before-rollout` command gets its own stage, because it is not retried. It may depend on all earlier
        // changes, and later changes may depend on it.
        let Some(draft) = addition.filter(|draft| draft.spec.before_rollout.is_empty()) else {
            stages.push(vec![index]);
            first_open = stages.len();
            continue;
        };
        let uses = exclusive_uses(draft);
        let target_stages = draft.spec.links.keys().filter_map(|link| stage_by_name.get(link));
        let other_user_stages = uses.iter().filter_map(|used| last_user_stage.get(used));
        let stage = target_stages.chain(other_user_stages).map(|stage| stage + 1).fold(first_open, usize::max);
        if stage == stages.len() {
            stages.push(Vec::new());
        }
        stages[stage].push(index);
        stage_by_name.insert(&draft.name, stage);
        // A `host` mount is shared, so it never waits. A later workload that wants the source as its data must wait.
        for used in uses.into_iter().chain(mounted(draft, MountKind::Host)) {
            let last = last_user_stage.entry(used).or_default();
            *last = stage.max(*last);
        }
    }
    stages
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use postroad_api::types::WorkloadSpec;
    use postroad_cluster::workload::container::{ContainerSpec, mount::Mount};

    use super::*;

    /// Parses a test change: `a>b` is a new workload linked to `b`, `a!` has a pre-rollout command, `*` is anything
    /// else.
    fn addition(word: &str) -> Option<Draft> {
        let mut names = word.trim_end_matches('!').split('>').map(|name| name.parse::<Name>().ok());
        let name = names.next()??;
        let links = names.map(|link| (link.unwrap(), None)).collect();
        let before_rollout = if word.ends_with('!') { vec!["migrate".to_owned()] } else { Vec::new() };
        Some(Draft::new(&name, WorkloadSpec { links, before_rollout, ..WorkloadSpec::default() }))
    }

    #[test]
    fn only_independent_new_workloads_share_a_stage() {
        for (plan, expected) in [
            ("", ""),
            ("a b c", "a b c"),
            ("* * a b * *", "* | * | a b | * | *"),
            ("a b * c d", "a b | * | c d"),
            ("a b>a c d>c", "a c | b>a d>c"),
            ("a b>a c>b d>a>c e", "a e | b>a | c>b | d>a>c"),
            ("a>a b>old c>old", "a>a b>old c>old"),
            ("a * b>a c", "a | * | b>a c"),
            ("a b>a * c", "a | b>a | * | c"),
            ("a b c! d! e f>c", "a b | c! | d! | e f>c"),
        ] {
            let words: Vec<&str> = plan.split_whitespace().collect();
            let owned: Vec<_> = words.iter().copied().map(addition).collect();
            let additions: Vec<_> = owned.iter().map(Option::as_ref).collect();
            let shown = |stage: &Vec<usize>| stage.iter().map(|index| words[*index]).collect::<Vec<_>>().join(" ");
            assert_eq!(group(&additions).iter().map(shown).collect::<Vec<_>>().join(" | "), expected, "{plan}");
        }
    }

    fn project(name: &str, node: &str, port: u16, kind: MountKind, source: &str) -> Draft {
        let mounts = vec![Mount { kind, source: source.to_owned(), ..Mount::default() }];
        let containers = Some(ContainerSpec { mounts, ..ContainerSpec::default() });
        let mut draft = Draft::new(&name.parse().unwrap(), WorkloadSpec { containers, ..WorkloadSpec::default() });
        draft.mounts.node = Some(node.to_owned());
        draft.mounts.ports = vec![(SocketAddr::from(([0, 0, 0, 0], port)), false)];
        draft
    }

    #[test]
    fn project_with_conflicting_port_or_data_goes_in_later_stage() {
        let first = project("first", "ams-1", 8000, MountKind::Data, "/srv/db");
        for (node, port, kind, source, stages) in [
            ("ams-1", 8001, MountKind::Data, "/srv/other", 1),
            ("ams-1", 8000, MountKind::Data, "/srv/other", 2),
            ("ams-1", 8001, MountKind::Data, "/srv/db", 2),
            ("ams-1", 8001, MountKind::Host, "/srv/db", 1),
            ("fra-1", 8000, MountKind::Data, "/srv/db", 1),
        ] {
            let second = project("second", node, port, kind, source);
            assert_eq!(group(&[Some(&first), Some(&second)]).len(), stages, "{node} {port} {kind:?} {source}");
        }
    }

    #[test]
    fn project_with_data_is_staged_after_projects_that_host_mount_it() {
        let first = project("first", "ams-1", 8000, MountKind::Host, "/srv/db");
        let second = project("second", "ams-1", 8001, MountKind::Host, "/srv/db");
        let third = project("third", "ams-1", 8002, MountKind::Data, "/srv/db");
        assert_eq!(group(&[Some(&first), Some(&second), Some(&third)]), [vec![0, 1], vec![2]]);
    }
}
