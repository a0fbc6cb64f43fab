//! Lists what a change does: which services and keys of a Compose project differ, and what restarts or moves. A control
//! node compares the definitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use postroad_api::{
    Failure, endpoint,
    types::{
        Workload, WorkloadDefinition,
        comparison::{Comparison, Difference, KeyChange, Origin},
    },
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::{WorkloadKind, container::ContainerSpec},
};
use postroad_core::collect::Collect;
use serde::Serialize;

use super::{draft::Draft, effects, gaps, jobs};
use crate::{Client, options::workload::containers::pinned};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Update {
    pub differences: Vec<Difference>,
    /// A warning about settings that are lost because the command omits some of the project's files.
    pub warning: Option<String>,
    /// One line per replaced service, stating whether it will have downtime.
    #[doc(hidden)]
    pub gaps: Vec<String>,
    /// One line per effect on entire replicas, such as a move.
    #[doc(hidden)]
    pub effects: Vec<String>,
    /// One line per image that is kept although its tag may have moved.
    #[doc(hidden)]
    pub kept: Vec<String>,
    /// `OLD -> NEW` for each service whose image changes.
    #[doc(hidden)]
    pub image_changes: BTreeMap<String, String>,
    /// One warning per `config` mount that loses files.
    #[doc(hidden)]
    pub removed_files: Vec<String>,
    /// One line per change that takes data away from a service.
    pub losses: Vec<String>,
}

/// Compares a definition with the stored definition of the workload.
#[doc(hidden)]
pub fn compare(client: &Client, name: &Name, definition_base64: String) -> Result<Comparison, Failure> {
    let response = client.send(endpoint::WORKLOAD_COMPARE.with(name, &WorkloadDefinition { definition_base64 }))?;
    crate::answer::read(&response)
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
        let compared = compared.transpose()?.unwrap_or_default();
        let mut differences = compared.differences.into_iter().collect_set();
        let mut image_changes = BTreeMap::new();
        let after = draft.spec.containers.as_ref().map_or(&before.images, |containers| &containers.images);
        // A 0.2.0 node reports no differences, but the images still show which services are added or removed.
        for service in before.images.keys().chain(after.keys()) {
            let (key, change) = match (before.images.get(service), after.get(service)) {
                (Some(old), Some(new)) if old.digest == new.digest => continue,
                (Some(old), Some(new)) => {
                    image_changes.insert(service.clone(), format!("{} -> {}", pinned("", old), pinned("", new)));
                    ("image", KeyChange::Changed)
                }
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
        let warning = missing_files_warning(&origin.files, files, &differences);
        let removed_files = draft.config_files.removed.clone();
        let kept = kept_images(draft).into_iter().map(|kept| kept.message).collect();
        Ok(Self { differences, warning, kept, image_changes, removed_files, ..Self::default() })
    }

    /// The services that only the new revision has.
    pub fn added_services(&self) -> Vec<&str> {
        let added = self
            .differences
            .iter()
            .filter(|difference| difference.key.is_empty() && difference.change == KeyChange::Added);
        added.map(|difference| difference.service.as_str()).collect()
    }

    /// Adds what restarts or moves when `before` is updated to the draft, and which services have downtime or lose data.
    /// The draft's mounts must be resolved.
    #[doc(hidden)]
    pub fn add_gaps(&mut self, client: &Client, draft: &Draft, before: &Workload) -> Result<(), Failure> {
        self.losses.clone_from(&draft.mounts.changed);
        let Some(status) = before.status.as_ref().filter(|status| status.is_wanted()) else { return Ok(()) };
        let mut draft = draft.clone();
        draft.inherit(before);
        let new = &draft.spec;
        if draft.definition_base64.is_some() || before.spec.template().needs_rollout_to(&new.template()) {
            let mut has_free_node = false;
            if WorkloadKind::new(new.kind()).has_services() {
                let services =
                    compare(client, &draft.name, draft.definition_base64.clone().unwrap_or_default())?.services;
                let hosts = jobs::engines(client)?.hosts;
                has_free_node = gaps::may_surge(new, &hosts);
                let redefined = self.redefined_services();
                self.gaps = gaps::describe(before, new, &redefined, &self.differences, services.as_ref(), &hosts);
            }
            self.effects = effects::rollout_effects(before, new, has_free_node);
            self.effects.extend(effects::stopped_service_effects(status));
        }
        self.effects.extend(effects::placement_effects(&before.spec, new, status));
        Ok(())
    }

    /// Whether there is anything to list besides the images that are kept.
    #[doc(hidden)]
    pub const fn has_changes(&self) -> bool {
        !self.differences.is_empty() || !self.gaps.is_empty() || !self.effects.is_empty() || !self.losses.is_empty()
    }

    /// The services whose containers must be replaced because of a difference.
    fn redefined_services(&self) -> BTreeSet<&str> {
        let requiring_replacement = self.differences.iter().filter(|difference| replaces_containers(difference));
        requiring_replacement.map(|difference| difference.service.as_str()).collect_set()
    }

    /// One line per difference, kept image, effect, gap and warning, each preceded by a newline.
    pub fn lines(&self) -> String {
        let line = |difference: &Difference| {
            let sign = match difference.change {
                KeyChange::Added => '+',
                KeyChange::Changed => '~',
                KeyChange::Removed => '-',
            };
            let described = describe_difference(difference);
            match self.image_changes.get(&difference.service) {
                Some(change) if difference.key == "image" => format!("\n  {sign} {described} {}", printable(change)),
                _ => format!("\n  {sign} {described}"),
            }
        };
        let kept = self.kept.iter().map(|kept| format!("\n  = {kept}"));
        let effects = self.effects.iter().map(|effect| format!("\n  ~ {}", printable(effect)));
        let gaps = self.gaps.iter().map(|gap| format!("\n  {}", printable(gap)));
        let warnings = self.losses.iter().chain(&self.warning).chain(&self.removed_files);
        let warning = warnings.map(|warning| format!("\n  ! {warning}"));
        self.differences.iter().map(line).chain(kept).chain(effects).chain(gaps).chain(warning).collect()
    }
}

/// Whether a difference gives its service new containers.
fn replaces_containers(Difference { key, .. }: &Difference) -> bool {
    let keeps_containers = ["scale", "deploy", "deploy.replicas", "deploy.update_config", "pull_policy"];
    !key.starts_with("depends_on") && !keeps_containers.contains(&key.as_str())
}

/// An image that a service keeps, although its tag may have moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeptImage {
    pub service: String,
    pub reference: String,
    /// The line of the plan, which includes the command that updates the image.
    pub message: String,
}

/// Lists the images that a draft keeps. A reference with a digest cannot move.
pub fn kept_images(draft: &Draft) -> Vec<KeptImage> {
    let images = draft.spec.containers.iter().flat_map(|containers| &containers.images);
    let mut kept = Vec::new();
    for (service, image) in images.filter(|(service, _)| draft.kept_images.contains(*service)) {
        let reference = &image.reference;
        if reference.contains('@') {
            continue;
        }
        // No host or registry has a newer version of an image that was built and pushed.
        let how = match draft.build_commands.get(service) {
            Some(command) if image.upstream.is_none() => format!("To update it: {command}"),
            _ => format!("To update it: postroad workload set {} --image {reference}", draft.name),
        };
        let message = printable(&format!("{service} keeps its current image of {reference}. {how}")).into_owned();
        kept.push(KeptImage { service: service.clone(), reference: reference.clone(), message });
    }
    kept
}

fn describe_difference(Difference { service, key, .. }: &Difference) -> String {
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
fn missing_files_warning(made_from: &[String], files: &[PathBuf], differences: &[Difference]) -> Option<String> {
    let mut absent: Vec<&str> = made_from.iter().map(String::as_str).collect();
    for name in files.iter().filter_map(|file| file.file_name()) {
        if let Some(index) = absent.iter().position(|known| name == *known) {
            absent.remove(index);
        }
    }
    let lost = differences.iter().filter(|difference| difference.change != KeyChange::Added);
    let lost: Vec<String> = lost.map(describe_difference).collect();
    // If the project had only one file, a different file is a replacement rather than an omission.
    (made_from.len() > 1 && !absent.is_empty() && !lost.is_empty()).then(|| {
        format!(
            "this command omits {}, which the workload was created from. This may be why the following is removed or \
             changed: {}. To keep it, pass each of the project's files with --compose",
            printable(&absent.join(" and ")),
            lost.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_omitted_file_if_settings_are_lost() {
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
            let warning = missing_files_warning(&made_from, &files, &[difference]);
            assert_eq!(warning.is_some(), absent.is_some(), "{made_from:?} {files:?}");
            if let Some((warning, absent)) = warning.zip(absent) {
                assert!(warning.contains(&format!("omits {absent},")) && warning.contains("web: user."), "{warning}");
            }
        }
    }
}
