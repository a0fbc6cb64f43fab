//! Rejects a change that would separate a `SQLite` database from its journal.
//!
//! If the data is only the database file, the journal is outside the data. A copy then misses committed rows. In a
//! container, the journal is in the container's own layer, and is deleted whenever the container is replaced.

use std::path::Path;

use postroad_api::{
    Failure,
    status::workload::StrayLinkStatus,
    types::{Task, Workload, WorkloadSpec, storage::StorageTask},
};
use postroad_client::{
    Client,
    plan::{data, draft::Draft, jobs},
};
use postroad_cluster::{
    printable::printable,
    refusal::code,
    workload::{
        archivist::view::StrayLink,
        container::{ContainerKind, mount::MountKind},
        data::DataRoot,
    },
};
use postroad_services::workload::expected_journal;

/// A way in which a workload loses a journal that is outside its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hazard {
    Standby,
    /// The workload gets new containers at every start.
    NewContainers,
}

impl Hazard {
    fn applies_to(self, spec: &WorkloadSpec) -> bool {
        match self {
            Self::Standby => data::has_standby(spec),
            Self::NewContainers => spec.containers.as_ref().is_some_and(|containers| {
                let has_scratch = containers.mounts.iter().any(|mount| mount.kind == MountKind::Scratch);
                containers.kind != ContainerKind::Compose || has_scratch
            }),
        }
    }
}

fn roots(spec: &WorkloadSpec) -> Vec<DataRoot> {
    let mounts = spec.containers.iter().flat_map(|containers| &containers.mounts);
    mounts.filter_map(data::root).chain(spec.data.directories.iter().cloned().map(DataRoot::Path)).collect()
}

/// The paths that the change exposes to a hazard. A workload that is already exposed can still be updated.
fn newly_exposed(hazard: Hazard, spec: &WorkloadSpec, before: Option<&WorkloadSpec>) -> Vec<String> {
    if !hazard.applies_to(spec) {
        return Vec::new();
    }
    let known = before.filter(|before| hazard.applies_to(before)).map_or_default(roots);
    let mut paths = Vec::new();
    for root in roots(spec).into_iter().filter(|root| !known.contains(root)) {
        if let DataRoot::Path(path) = root {
            paths.push(path);
        }
    }
    paths
}

/// Checks a draft whose mounts are resolved, and whose sources have not been created yet.
pub(in crate::cli::workload) fn check(
    client: &Client,
    draft: &mut Draft,
    before: Option<&Workload>,
) -> Result<(), Failure> {
    let owner = before.and_then(data::owner).or(draft.mounts.node.as_ref()).or(draft.spec.on.first()).cloned();
    let Some(owner) = owner else { return Ok(()) };
    for hazard in [Hazard::Standby, Hazard::NewContainers] {
        let paths = newly_exposed(hazard, &draft.spec, before.map(|before| &before.spec));
        if paths.is_empty() {
            continue;
        }
        let mut journals = local_journals(draft, &paths);
        match jobs::run::<Vec<StrayLink>>(client, &owner, Task::Storage(StorageTask::Journals { paths })) {
            Ok(found) => journals.extend(found),
            // The owner may be down, or run an earlier release. Its first copy or backup reports the journal.
            Err(failure) => draft
                .warnings
                .push(format!("could not check whether its data is a single SQLite file: {}", failure.message)),
        }
        let program = draft.spec.template().program;
        let roots = roots(&draft.spec);
        if let Some(journal) = journals.iter().find(|journal| journal.leaves_data(&program, &roots)) {
            return Err(rejection(draft, hazard, journal));
        }
    }
    Ok(())
}

/// The journals of the local files that the command is about to upload to these paths.
fn local_journals(draft: &Draft, paths: &[String]) -> Vec<StrayLink> {
    let mut journals = Vec::new();
    for new in &draft.mounts.new {
        let mount = &new.wanted.mount;
        if mount.is_relative() && paths.contains(&mount.source) {
            journals.extend(expected_journal(&DataRoot::of_path(&mount.source), Path::new(&new.local)));
        }
    }
    journals
}

fn rejection(draft: &Draft, hazard: Hazard, journal: &StrayLink) -> Failure {
    let name = &draft.name;
    let journal = StrayLinkStatus::from(journal);
    let StrayLinkStatus { place, target, .. } = &journal;
    let effect = match hazard {
        Hazard::Standby => format!("{name} cannot have a standby, because it would lose committed rows"),
        Hazard::NewContainers => {
            format!("{name} would lose committed rows after a crash, because it gets a new container at every start")
        }
    };
    let message = format!("{effect}: {place} is a single SQLite file, and its {target} file is outside the data");
    let hint = journal.remedy(name.as_str(), draft.spec.containers.is_some());
    Failure::refused(code::AVAILABILITY_HAS_MOUNTS.as_str(), printable(&message)).hint(hint)
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::{
        ContainerSpec,
        mount::{Mount, MountOrigin},
    };

    use super::*;

    /// Builds a project on one node that mounts `/srv/app.db`, and then changes the traits that `words` names.
    fn spec(words: &str) -> WorkloadSpec {
        let bind = |source: &str, kind| Mount {
            source: source.to_owned(),
            origin: MountOrigin::Bind,
            kind,
            ..Mount::default()
        };
        let mut spec = WorkloadSpec { on: vec!["a".to_owned()], ..WorkloadSpec::default() };
        let mounts = vec![bind("/srv/app.db", MountKind::Data)];
        let mut containers = ContainerSpec { kind: ContainerKind::Compose, mounts, ..ContainerSpec::default() };
        for word in words.split(' ') {
            match word {
                "standby" => spec.on.push("b".to_owned()),
                "container" => containers.kind = ContainerKind::Container,
                "scratch" => containers.mounts.push(bind("/srv/cache", MountKind::Scratch)),
                "more" => containers.mounts.push(bind("/srv/more.db", MountKind::Data)),
                _ => {}
            }
        }
        WorkloadSpec { containers: Some(containers), ..spec }
    }

    #[test]
    fn only_data_that_a_change_exposes_is_checked() {
        for (before, after, expected) in [
            (None, "project", ""),
            (None, "standby", "/srv/app.db"),
            (None, "container", "/srv/app.db"),
            (Some("project"), "standby", "/srv/app.db"),
            (Some("project"), "scratch", "/srv/app.db"),
            (Some("container"), "container standby", "/srv/app.db"),
            (Some("standby"), "standby more", "/srv/more.db"),
            (Some("standby"), "standby", ""),
            (Some("standby"), "project", ""),
        ] {
            let exposed = [Hazard::Standby, Hazard::NewContainers]
                .map(|hazard| newly_exposed(hazard, &spec(after), before.map(spec).as_ref()));
            assert_eq!(exposed.concat().join(" "), expected, "from {before:?} to {after}");
        }
    }
}
