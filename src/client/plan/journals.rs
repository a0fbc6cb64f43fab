//! Rejects a change that would separate a `SQLite` database from its journal. This module sends no requests.
//!
//! If the data is only the database file, the journal is outside the data. A copy then misses committed rows. In a
//! container, the journal is in the container's own layer, and is deleted whenever the container is replaced.

use postroad_api::{Failure, status::workload::StrayLinkStatus, types::WorkloadSpec};
use postroad_cluster::{
    id::Name,
    printable::printable,
    refusal::code,
    workload::{
        archivist::view::StrayLink,
        container::{ContainerKind, mount::MountKind},
        data::DataRoot,
    },
};

use super::data;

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

/// The paths that a change exposes to one hazard. The owner of the data has to be asked for their journals.
pub struct Exposure {
    hazard: Hazard,
    pub paths: Vec<String>,
}

pub fn exposures(spec: &WorkloadSpec, before: Option<&WorkloadSpec>) -> Vec<Exposure> {
    let mut found = Vec::new();
    for hazard in [Hazard::Standby, Hazard::NewContainers] {
        let paths = newly_exposed(hazard, spec, before);
        if !paths.is_empty() {
            found.push(Exposure { hazard, paths });
        }
    }
    found
}

impl Exposure {
    /// Fails if one of the `journals` of these paths is outside the data of `spec`.
    pub fn check(&self, name: &Name, spec: &WorkloadSpec, journals: &[StrayLink]) -> Result<(), Failure> {
        let program = spec.template().program;
        let roots = roots(spec);
        let Some(journal) = journals.iter().find(|journal| journal.leaves_data(&program, &roots)) else {
            return Ok(());
        };
        let journal = StrayLinkStatus::from(journal);
        let StrayLinkStatus { place, target, .. } = &journal;
        let effect = match self.hazard {
            Hazard::Standby => format!("{name} cannot have a standby, because it would lose committed rows"),
            Hazard::NewContainers => {
                format!(
                    "{name} would lose committed rows after a crash, because it gets a new container at every start"
                )
            }
        };
        let message = format!("{effect}: {place} is a single SQLite file, and its {target} file is outside the data");
        let hint = journal.remedy(name.as_str(), spec.containers.is_some());
        Err(Failure::refused(code::AVAILABILITY_HAS_MOUNTS.as_str(), printable(&message)).hint(hint))
    }
}

/// Explains the error of an owner that could not be asked for the journals.
pub fn unchecked(name: &Name, failure: Failure) -> Failure {
    let message = format!("could not check whether the data of {name} is a single SQLite file: {}", failure.message);
    Failure { message, ..failure }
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
