//! Decides which services keep their current images when a project is updated from its files.
//!
//! A tag such as `postgres:16` moves in its registry, and resolving it again would upgrade the database during an
//! unrelated deploy. A service with data therefore keeps its image for as long as its image reference is unchanged.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::{
    Failure,
    types::{UsedImage, comparison::Comparison},
};
use postroad_cluster::workload::container::{ContainerSpec, PinnedImage, mount::MountKind};
use postroad_core::collect::Collect as _;

use crate::{
    Client,
    plan::{draft::Draft, update},
};

/// Whether a project's image reference matches the running image. A reference without a tag matches any deployed tag.
#[doc(hidden)]
pub fn is_meant(image: &PinnedImage, reference: &str) -> bool {
    let has_version = reference.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
    image.reference == reference || !has_version && image.has_repository_of(reference)
}

/// The current images that the draft keeps, by service. `wanted` and `pulls` come from the project's files.
pub(super) fn find(
    client: &Client,
    draft: &Draft,
    before: &ContainerSpec,
    wanted: &BTreeMap<String, UsedImage>,
    pulls: &BTreeMap<String, bool>,
) -> Result<BTreeMap<String, PinnedImage>, Failure> {
    if before.mounts.iter().all(|mount| mount.kind != MountKind::Data) {
        return Ok(BTreeMap::new());
    }
    let compared = update::compare(client, &draft.name, draft.definition_base64.clone().unwrap_or_default())?;
    let named = draft.spec.containers.as_ref().map_or("", |containers| containers.service.as_str());
    let main = wanted.get(main_service(named, &compared)).map(|image| image.reference.as_str());
    let deploy = Deploy {
        wanted,
        always_pulled: pulls.iter().filter(|(_, is_pulled)| **is_pulled).map(|(name, _)| name.as_str()).collect_set(),
        deployed: draft.built_images.iter().map(String::as_str).chain(main).collect_set(),
    };
    Ok(deploy.kept(before))
}

/// The service that the workload specifies, or else its only long-running service.
fn main_service<'a>(named: &'a str, compared: &'a Comparison) -> &'a str {
    let long_running: Vec<_> = compared.services.iter().flatten().filter(|(_, traits)| !traits.is_one_off).collect();
    match long_running[..] {
        [(only, _)] if named.is_empty() => only,
        _ => named,
    }
}

struct Deploy<'a> {
    wanted: &'a BTreeMap<String, UsedImage>,
    /// The services with `pull_policy: always`.
    always_pulled: BTreeSet<&'a str>,
    /// The references that are resolved for every service that uses them: the main service's, and those just built.
    deployed: BTreeSet<&'a str>,
}

impl Deploy<'_> {
    fn kept(&self, before: &ContainerSpec) -> BTreeMap<String, PinnedImage> {
        let has_data =
            |service: &str| before.mounts.iter().any(|mount| mount.service == service && mount.kind == MountKind::Data);
        let current =
            |service: &str| before.images.get(service).filter(|image| is_meant(image, &self.wanted[service].reference));
        let may_keep = |service: &str| {
            !self.always_pulled.contains(service) && !self.deployed.contains(self.wanted[service].reference.as_str())
        };
        // A renamed service keeps its named volumes, so it needs the image that it had under its old name.
        let before_rename = |service: &str| {
            if before.images.contains_key(service) {
                return None;
            }
            let reference = &self.wanted[service].reference;
            let removed = before.images.iter().filter(|(name, _)| has_data(name) && !self.wanted.contains_key(*name));
            let matching = removed.map(|(_, image)| image).filter(|image| is_meant(image, reference));
            // Prefer an exact match, because a reference without a tag matches every version.
            matching.min_by_key(|image| image.reference != *reference)
        };
        let mut kept = BTreeMap::new();
        for service in self.wanted.keys().filter(|service| may_keep(service)) {
            let image = if has_data(service) { current(service) } else { before_rename(service) };
            if let Some(image) = image {
                kept.insert(service.clone(), image.clone());
            }
        }
        // A service that shares a kept image, such as a backup job or a migration, stays on the same version.
        let mut sharing = BTreeMap::new();
        for (service, image) in self.wanted.iter().filter(|(service, _)| !has_data(service) && may_keep(service)) {
            let shared = kept.iter().find(|(other, _)| self.wanted[other.as_str()].reference == image.reference);
            if let Some((_, shared)) = shared {
                sharing.insert(service.clone(), current(service).unwrap_or(shared).clone());
            }
        }
        kept.append(&mut sharing);
        kept
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::mount::Mount;

    use super::*;

    #[test]
    fn keeps_image_only_for_data_services_and_those_sharing_it() {
        let project = [("backup", "pg:16"), ("cache", "redis:7"), ("db", "pg:16"), ("jobs", "app:1"), ("web", "app:1")];
        let pinned = |(service, reference): (&str, &str)| {
            (service.to_owned(), PinnedImage { reference: reference.to_owned(), ..PinnedImage::default() })
        };
        let data = |service: &str| Mount { service: service.to_owned(), kind: MountKind::Data, ..Mount::default() };
        let before = ContainerSpec {
            images: project.map(pinned).into(),
            mounts: ["db", "jobs", "web"].map(data).into(),
            ..ContainerSpec::default()
        };
        for (name, database, always_pulled, deployed, expected) in [
            ("db", "pg:16", "", "app:1", "backup db"),
            ("db", "pg", "", "app:1", "db"),
            ("db", "pg:16", "backup", "app:1", "db"),
            ("db", "pg:16", "", "", "backup db jobs web"),
            ("db", "pg:17", "", "app:1", ""),
            ("db", "pg:16", "db", "app:1", ""),
            ("db", "pg:16", "", "app:1 pg:16", ""),
            ("renamed", "pg:16", "", "app:1", "backup renamed"),
            ("renamed", "pg", "", "app:1", "renamed"),
            ("renamed", "pg:17", "", "app:1", ""),
        ] {
            let used = |(service, reference): (&str, &str)| {
                let (service, reference) = if service == "db" { (name, database) } else { (service, reference) };
                (service.to_owned(), UsedImage { reference: reference.to_owned(), id: None })
            };
            let deploy = Deploy {
                wanted: &project.map(used).into(),
                always_pulled: [always_pulled].into(),
                deployed: deployed.split(' ').collect(),
            };
            let kept: Vec<String> = deploy.kept(&before).into_keys().collect();
            assert_eq!(kept.join(" "), expected, "{name}: {database}, pulled: {always_pulled}, {deployed}");
        }
    }
}
