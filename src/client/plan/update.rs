//! Lists what an update changes in a Compose project, by service and key. A control node compares the definitions.

use std::{collections::BTreeSet, path::PathBuf};

use postroad_api::{
    Failure, endpoint,
    types::{
        Workload, WorkloadDefinition,
        comparison::{Comparison, Difference, KeyChange, Origin},
    },
};
use postroad_cluster::{id::Name, printable::printable, workload::container::ContainerSpec};
use postroad_core::collect::Collect;

use super::{draft::Draft, gaps, jobs};
use crate::Client;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    pub differences: Vec<Difference>,
    /// A warning about settings that are lost because the command omits some of the project's files.
    pub warning: Option<String>,
    /// One line per replaced service, stating whether it will have downtime.
    #[doc(hidden)]
    pub gaps: Vec<String>,
}

fn compare(client: &Client, name: &Name, definition_base64: String) -> Result<Comparison, Failure> {
    let answer = client.send(endpoint::WORKLOAD_COMPARE.with(name, &WorkloadDefinition { definition_base64 }))?;
    crate::answer::read(&answer)
}

/// What a project was created from. If that was not recorded, its current services stay enabled.
pub fn origin(client: &Client, workload: &Workload) -> Result<Origin, Failure> {
    let mut origin = compare(client, &workload.name, String::new())?.origin;
    if origin.files.is_empty() {
        origin
            .services
            .extend(workload.spec.containers.iter().flat_map(|containers| containers.images.keys().cloned()));
    }
    Ok(origin)
}

impl Update {
    /// Computes the update from containers created from `origin` to a draft that was read from `files`.
    pub fn of(
        client: &Client,
        draft: &Draft,
        before: &ContainerSpec,
        origin: &Origin,
        files: &[PathBuf],
    ) -> Result<Self, Failure> {
        let compared = draft.definition_base64.clone().map(|definition| compare(client, &draft.name, definition));
        let mut differences = compared.transpose()?.unwrap_or_default().differences.into_iter().collect_set();
        let after = draft.spec.containers.as_ref().map_or(&before.images, |containers| &containers.images);
        // A 0.2.0 node reports no differences, but the images still show which services are added or removed.
        for service in before.images.keys().chain(after.keys()) {
            let (key, change) = match (before.images.get(service), after.get(service)) {
                (Some(old), Some(new)) if old.digest == new.digest => continue,
                (Some(_), Some(_)) => ("image", KeyChange::Changed),
                (Some(_), None) => ("", KeyChange::Removed),
                (None, _) => ("", KeyChange::Added),
            };
            differences.insert(Difference { service: service.clone(), key: key.to_owned(), change });
        }
        // The definition only has a digest of the mounted files. The stored mounts show which service they belong to.
        differences.retain(|difference| !difference.key.starts_with("mounted_files"));
        let mounts = draft.spec.containers.as_ref().map_or(&before.mounts, |containers| &containers.mounts);
        let stays = |service: &String| before.images.contains_key(service) && after.contains_key(service);
        for mount in before.mounts.iter().chain(mounts).filter(|mount| stays(&mount.service)) {
            let change =
                match [&before.mounts, mounts].map(|all| all.iter().find(|listed| listed.place() == mount.place())) {
                    [old, new] if old == new => continue,
                    [Some(_), Some(_)] => KeyChange::Changed,
                    [Some(_), None] => KeyChange::Removed,
                    [None, _] => KeyChange::Added,
                };
            let service = mount.service.clone();
            let key = format!("volumes.{}", mount.target);
            differences.insert(Difference { service, key, change });
        }
        let differences: Vec<Difference> = differences.into_iter().collect();
        Ok(Self { warning: loss(&origin.files, files, &differences), differences, gaps: Vec::new() })
    }

    /// The services that only the new revision has.
    pub fn added_services(&self) -> Vec<&str> {
        let added = self
            .differences
            .iter()
            .filter(|difference| difference.key.is_empty() && difference.change == KeyChange::Added);
        added.map(|difference| difference.service.as_str()).collect()
    }

    /// Adds which services have downtime when `before` is updated to the draft. The draft's mounts must be resolved.
    #[doc(hidden)]
    pub fn add_gaps(&mut self, client: &Client, draft: &Draft, before: &Workload) -> Result<(), Failure> {
        let replaced = gaps::replaced_services(before, &draft.spec, &self.redefined_services());
        if replaced.is_empty() {
            return Ok(());
        }
        let definition = draft.definition_base64.clone().unwrap_or_default();
        let services = compare(client, &draft.name, definition)?.services;
        let hosts = jobs::engines(client)?.hosts;
        self.gaps = gaps::describe(before, &draft.spec, &replaced, services.as_ref(), &hosts);
        Ok(())
    }

    /// The services whose containers must be replaced because of a difference.
    fn redefined_services(&self) -> BTreeSet<&str> {
        let keeps_containers = |key: &str| {
            key.starts_with("depends_on")
                || ["scale", "deploy", "deploy.replicas", "deploy.update_config"].contains(&key)
        };
        let outdating = self.differences.iter().filter(|difference| !keeps_containers(&difference.key));
        outdating.map(|difference| difference.service.as_str()).collect_set()
    }

    /// One line per difference, gap and warning, each preceded by a newline.
    pub fn lines(&self) -> String {
        let line = |difference: &Difference| {
            let sign = match difference.change {
                KeyChange::Added => '+',
                KeyChange::Changed => '~',
                KeyChange::Removed => '-',
            };
            format!("\n  {sign} {}", named(difference))
        };
        let gaps = self.gaps.iter().map(|gap| format!("\n  {}", printable(gap)));
        let warning = self.warning.iter().map(|warning| format!("\n  ! {warning}"));
        self.differences.iter().map(line).chain(gaps).chain(warning).collect()
    }
}

fn named(Difference { service, key, .. }: &Difference) -> String {
    let name = match (service.as_str(), key.as_str()) {
        ("", _) => key.clone(),
        (_, "") => format!("the service {service}"),
        (_, "labels.postroad.files") => format!("{service}: its mounted files"),
        _ => format!("{service}: {key}"),
    };
    printable(&name).into_owned()
}

/// Warns about files in `made_from` that are missing from `files`. Only file names are compared, because an update may
/// come from another checkout.
fn loss(made_from: &[String], files: &[PathBuf], differences: &[Difference]) -> Option<String> {
    let mut absent: Vec<&str> = made_from.iter().map(String::as_str).collect();
    for name in files.iter().filter_map(|file| file.file_name()) {
        if let Some(place) = absent.iter().position(|known| name == *known) {
            absent.remove(place);
        }
    }
    let lost = differences.iter().filter(|difference| difference.change != KeyChange::Added);
    let lost: Vec<String> = lost.map(named).collect();
    // If the project had only one file, a different file is a replacement rather than an omission.
    (made_from.len() > 1 && !absent.is_empty() && !lost.is_empty()).then(|| {
        format!(
            "this command leaves out {}, from which the workload was made. That may be why this is lost or changed: {}. \
             To keep it, name each of the project's files with --compose",
            printable(&absent.join(" and ")),
            lost.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_left_out_is_a_warning_if_something_is_lost() {
        for (made_from, files, change, absent) in [
            ("a.yaml b.yaml", "x/a.yaml", KeyChange::Changed, Some("b.yaml")),
            ("a.yaml b.yaml", "a.yaml c.yaml", KeyChange::Removed, Some("b.yaml")),
            ("a.yaml a.yaml", "a.yaml", KeyChange::Removed, Some("a.yaml")),
            ("a.yaml b.yaml", "a.yaml", KeyChange::Added, None),
            ("a.yaml b.yaml", "x/a.yaml y/b.yaml", KeyChange::Removed, None),
            ("a.yaml", "b.yaml", KeyChange::Removed, None),
            ("", "a.yaml", KeyChange::Removed, None),
        ] {
            let made_from: Vec<String> = made_from.split_whitespace().map(Into::into).collect();
            let files: Vec<PathBuf> = files.split(' ').map(Into::into).collect();
            let difference = Difference { service: "web".to_owned(), key: "user".to_owned(), change };
            let warning = loss(&made_from, &files, &[difference]);
            assert_eq!(warning.is_some(), absent.is_some(), "{made_from:?} {files:?}");
            if let Some((warning, absent)) = warning.zip(absent) {
                assert!(warning.contains(&format!("out {absent},")) && warning.contains("web: user."), "{warning}");
            }
        }
    }
}
