//! Finds the data that a change takes away from a service. Every deploy and every rollback asks for confirmation of
//! these losses, whichever flag, file or image causes them. The files themselves always stay on their node.

pub mod settings;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use postroad_api::{
    Failure,
    types::{EngineHost, Task, WorkloadSpec, storage::StorageTask},
};
use postroad_cluster::{
    printable::printable,
    workload::container::{
        ContainerSpec,
        mount::{Mount, MountKind, MountOrigin},
    },
};

use super::{jobs, mounts::is_system};
use crate::Client;

/// Returns one line for each loss. The mounts of `after` must be resolved.
pub fn between(before: &WorkloadSpec, after: &WorkloadSpec) -> Vec<String> {
    let mut losses = Vec::new();
    for directory in &before.data.directories {
        if !after.data.directories.iter().any(|kept| Path::new(directory).starts_with(kept)) {
            losses.push(format!("{directory} will no longer be copied, moved or backed up with the workload"));
        }
    }
    if let Some((before, after)) = before.containers.as_ref().zip(after.containers.as_ref()) {
        let change = Change { before, after };
        losses.extend(before.mounts.iter().filter(|mount| holds_data(mount)).filter_map(|old| change.loss_of(old)));
        losses.extend(after.mounts.iter().filter_map(|new| change.loss_through(new)));
    }
    losses.iter().map(|loss| printable(loss).into_owned()).collect()
}

/// Returns one line for each data mount that stays in place, although the service's new image no longer declares its
/// path as a volume. The program then most likely keeps its data elsewhere. This asks the host that pinned the images.
pub fn through_images(client: &Client, before: &WorkloadSpec, after: &WorkloadSpec) -> Result<Vec<String>, Failure> {
    let Some((before, after)) = before.containers.as_ref().zip(after.containers.as_ref()) else {
        return Ok(Vec::new());
    };
    let has_other_image = |service: &String| {
        before.images.get(service).zip(after.images.get(service)).is_some_and(|(old, new)| old.digest != new.digest)
    };
    let stays = |old: &Mount| after.mounts.iter().any(|new| new.place() == old.place() && files(new) == files(old));
    let mut at_risk: Vec<&Mount> = before.mounts.iter().filter(|old| holds_data(old) && stays(old)).collect();
    at_risk.retain(|old| has_other_image(&old.service));
    if at_risk.is_empty() {
        return Ok(Vec::new());
    }
    let hosts = jobs::engines(client)?.hosts;
    let declared_by = |containers: &ContainerSpec| -> Result<BTreeMap<String, Vec<String>>, Failure> {
        let Some(host) = pinning_host(&hosts, &[containers, after, before]) else { return Ok(BTreeMap::new()) };
        let mut images = containers.images.clone();
        images.retain(|service, _| at_risk.iter().any(|mount| mount.service == *service));
        jobs::run(client, &host.node, Task::Storage(StorageTask::ImageVolumes { images }))
    };
    let old_volumes = declared_by(before)?;
    let new_volumes = declared_by(after)?;
    let mut losses = Vec::new();
    for mount in &at_risk {
        // The result is unknown if the host does not have the image. An anonymous volume usually comes from the image.
        let is_in = |volumes: &BTreeMap<String, Vec<String>>| {
            volumes.get(&mount.service).map(|paths| paths.contains(&mount.target))
        };
        let was_declared = is_in(&old_volumes).unwrap_or(mount.origin == MountOrigin::Anonymous);
        if was_declared && is_in(&new_volumes) == Some(false) {
            let loss = format!(
                "{} is not a volume of the new image, which may not use the data in {}",
                mount.place(),
                mount.storage()
            );
            losses.push(printable(&loss).into_owned());
        }
    }
    Ok(losses)
}

/// The host that pinned the images of the first of these revisions whose host is working.
fn pinning_host<'a>(hosts: &'a [EngineHost], revisions: &[&ContainerSpec]) -> Option<&'a EngineHost> {
    let host_of = |revision: &&ContainerSpec| {
        hosts.iter().find(|host| host.engine.problem.is_none() && Some(host.id) == revision.pinned_on)
    };
    revisions.iter().find_map(host_of)
}

/// The text of the confirmation.
pub fn question(losses: &[String]) -> String {
    format!("{}\nThe old data remains on the node, but is not copied", losses.join("\n"))
}

/// A `host` mount is data that the operator manages, unless it is read-only or part of the host's system.
fn holds_data(mount: &Mount) -> bool {
    mount.kind == MountKind::Data || mount.kind == MountKind::Host && !mount.is_read_only && !is_system(mount)
}

/// Identifies the files that a mount provides at a path of the container, if they outlive the container. A volume's
/// name is a relative path, so it never equals the source of a bind mount.
fn files_at(mount: &Mount, path: &str) -> Option<PathBuf> {
    let rest = Path::new(path).strip_prefix(&mount.target).ok()?;
    mount.is_lasting().then(|| Path::new(&mount.source).join(&mount.subpath).join(rest))
}

fn files(mount: &Mount) -> Option<PathBuf> {
    files_at(mount, &mount.target)
}

/// The innermost mount of a service that contains a path.
fn mount_at<'a>(containers: &'a ContainerSpec, service: &str, path: &str) -> Option<&'a Mount> {
    let own = containers.mounts.iter().filter(|mount| mount.service == service);
    own.filter(|mount| Path::new(path).starts_with(&mount.target)).max_by_key(|mount| mount.target.len())
}

struct Change<'a> {
    before: &'a ContainerSpec,
    after: &'a ContainerSpec,
}

impl Change<'_> {
    /// Describes what happens to the data of an existing mount, unless its service still finds it at the same path.
    fn loss_of(&self, old: &Mount) -> Option<String> {
        let stays = self.after.images.contains_key(&old.service);
        // Any new service may be the old service under another name.
        let is_heir = |service: &String| {
            if stays { *service == old.service } else { !self.before.images.contains_key(service) }
        };
        let heirs = self.after.images.keys().filter(|service| is_heir(service));
        let in_place: Vec<&Mount> = heirs.filter_map(|service| mount_at(self.after, service, &old.target)).collect();
        let storage = old.storage();
        if let Some(same) = in_place.iter().find(|new| files_at(new, &old.target) == files(old)) {
            let is_unmanaged = old.kind == MountKind::Data && same.kind == MountKind::Host;
            return is_unmanaged.then(|| {
                format!("{} becomes a host mount, so {storage} is no longer copied, moved or backed up", old.place())
            });
        }
        let mut users = self.after.mounts.iter().filter(|new| files(new) == files(old));
        let moved = users.clone().find(|new| is_heir(&new.service));
        // Removing one of several services that share the data takes nothing from the others.
        if !stays && moved.is_none() && users.any(|user| old.is_read_only || !user.is_read_only) {
            return None;
        }
        Some(match (in_place.iter().find(|new| new.target == old.target), moved) {
            (Some(new), _) if !new.is_lasting() => {
                format!("{} will use a {} mount instead of {storage}", new.place(), new.kind.as_str())
            }
            (Some(new), _) if new.storage() == storage => {
                format!("{} will use another directory of {storage}", new.place())
            }
            (Some(new), _) => format!("{} will use {} instead of {storage}", new.place(), new.storage()),
            (None, Some(new)) => format!("{storage} will be mounted at {} instead of {}", new.place(), old.place()),
            (None, None) => format!("{} will no longer mount {storage}", old.place()),
        })
    }

    /// Describes how a mount at a new path keeps its service from using data that is still mounted.
    fn loss_through(&self, new: &Mount) -> Option<String> {
        let service = &new.service;
        if let Some(outer) = mount_at(self.before, service, &new.target) {
            let is_hidden = outer.target != new.target && files_at(outer, &new.target) != files(new);
            return (is_hidden && holds_data(outer))
                .then(|| format!("a new mount at {} will hide that part of {}", new.place(), outer.storage()));
        }
        // An image that declares another volume may keep its data there now, as PostgreSQL 18 does.
        let digest = |containers: &ContainerSpec| containers.images.get(service).map(|image| image.digest.clone());
        let is_from_new_image = new.origin == MountOrigin::Anonymous
            && new.kind == MountKind::Data
            && new.name == *service
            && digest(self.before) != digest(self.after);
        // An earlier anonymous volume is either still declared by the image, or is reported as no longer mounted.
        let named = self.before.mounts.iter().filter(|old| old.origin != MountOrigin::Anonymous);
        let mut own = named.filter(|old| old.service == *service);
        let old = own.find(|old| is_from_new_image && holds_data(old) && !old.is_read_only)?;
        Some(format!("{} is a new, empty volume, which the new image may use instead of {}", new.place(), old.target))
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::PinnedImage;

    use super::*;

    /// Parses a list of `SERVICE[@IMAGE] [TARGET SOURCE [KIND | ro | sub]]`. The source `-` is an image's volume.
    fn project(text: &str) -> WorkloadSpec {
        let mut containers = ContainerSpec::default();
        for line in text.split(", ") {
            let words: Vec<&str> = line.split(' ').collect();
            let (service, digest) = words[0].split_once('@').unwrap_or((words[0], ""));
            containers.images.insert(service.into(), PinnedImage { digest: digest.into(), ..PinnedImage::default() });
            let [_, target, source, options @ ..] = &words[..] else { continue };
            let (origin, source) = match *source {
                "-" => (MountOrigin::Anonymous, format!("{service}{}", target.replace('/', "."))),
                path if path.starts_with('/') => (MountOrigin::Bind, path.to_owned()),
                name => (MountOrigin::Volume, name.to_owned()),
            };
            containers.mounts.push(Mount {
                service: service.into(),
                target: (*target).into(),
                kind: MountKind::ALL.into_iter().find(|kind| options.contains(&kind.as_str())).unwrap_or_default(),
                name: if origin == MountOrigin::Anonymous { service.into() } else { source.clone() },
                origin,
                source,
                is_read_only: options.contains(&"ro"),
                subpath: if options.contains(&"sub") { "sub".into() } else { String::new() },
                ..Mount::default()
            });
        }
        WorkloadSpec { containers: Some(containers), ..WorkloadSpec::default() }
    }

    #[test]
    fn every_way_of_taking_data_from_a_service_is_a_loss() {
        for (before, after, expected) in [
            ("db@17 /pg pg, db@17 /pg/data -", "db@18 /pg pg", "/pg/data of db will no longer mount the volume db."),
            ("db@17 /pg/data pg", "db@18 /pg -, db@18 /pg/data pg", "/pg of db is a new, empty volume"),
            ("db@17 /pg/data pg", "db@18 /pg pg", "the volume pg will be mounted at /pg of db instead of /pg/data"),
            ("db@18 /pg pg", "db@17 /pg pg, db@17 /pg/data -", "/pg/data of db will hide that part of the volume pg"),
            ("db /pg pg", "db", "/pg of db will no longer mount the volume pg"),
            ("db /pg pg, web", "web", "/pg of db will no longer mount the volume pg"),
            ("db /pg pg, dump /pg pg", "db, dump /pg pg", "/pg of db will no longer mount"),
            ("db /pg pg, dump /pg pg ro", "dump /pg pg ro", "/pg of db will no longer mount"),
            ("db /pg pg", "db /pg other", "/pg of db will use the volume other instead of the volume pg"),
            ("db /pg /srv/a", "db /pg /srv/b", "/pg of db will use /srv/b instead of /srv/a"),
            ("db /pg pg", "db /pg pg sub", "/pg of db will use another directory of the volume pg"),
            ("db /pg -", "sql /pg -", "/pg of sql will use the volume sql.pg instead of the volume db.pg"),
            ("db /pg pg", "sql /data pg", "will be mounted at /data of sql instead of /pg of db"),
            ("db /pg pg", "db /pg pg scratch", "/pg of db will use a scratch mount instead of the volume pg"),
            ("db /pg /srv/a", "db /pg /srv/a config", "will use a config mount instead of /srv/a"),
            ("db /pg pg", "db /pg pg host", "/pg of db becomes a host mount"),
            ("db /pg /mnt/a host", "db /pg /mnt/a scratch", "will use a scratch mount instead of /mnt/a"),
            ("web /app app", "web /app app, web /app/files files", "will hide that part of the volume app"),
        ] {
            let losses = between(&project(before), &project(after));
            assert!(losses.len() == 1 && losses[0].contains(expected), "{before} to {after}: {losses:?}");
        }
    }

    #[test]
    fn a_change_that_leaves_each_service_its_data_is_no_loss() {
        for (before, after) in [
            ("db@17.1 /pg pg, db@17.1 /pg/data -", "db@17.2 /pg pg, db@17.2 /pg/data -"),
            ("db /pg pg", "sql /pg pg"),
            ("db /pg pg", "db /pg pg, db /dumps dumps, db /spool -"),
            ("db /pg pg", "db /pg pg ro"),
            ("db /pg pg host", "db /pg pg"),
            ("web@1", "web@2 /files -"),
            ("db@1 /pg -", "db@2 /pg -, db@2 /wal -"),
            ("web /files files, job /in files", "web /files files, cache /in other"),
            ("web /data/a /srv/data/a", "web /data /srv/data"),
            ("web /data /srv/data", "web /data /srv/data, web /data/a /srv/data/a ro"),
            ("web /tmp cache scratch, web /etc/a abc config, web /s /run/docker.sock host", "web"),
        ] {
            assert_eq!(between(&project(before), &project(after)), [""; 0], "{before} to {after}");
        }
    }

    #[test]
    fn a_process_loses_a_directory_that_is_no_longer_listed() {
        let process = |directories: &str| {
            let mut spec = WorkloadSpec::default();
            spec.data.directories = directories.split_whitespace().map(Into::into).collect();
            spec
        };
        for (after, expected) in [("/srv/a /srv/b", 0), ("/srv", 0), ("/srv/a/part", 1), ("/srv/ab", 1), ("", 1)] {
            assert_eq!(between(&process("/srv/a"), &process(after)).len(), expected, "{after}");
        }
    }
}
