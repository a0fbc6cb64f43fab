//! Builds the mounts of a replica's containers. Every mount is requested by name and with creation disabled, so the
//! engine never creates an anonymous volume or a missing source. The exception is a bind mount that the engine labels
//! for `SELinux`. Creation cannot be disabled for it, so [`prepare`] checks beforehand that its source exists.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use data_encoding::{BASE64, HEXLOWER};
use postroad_actors::ports::engine::{EngineError, Gate, ReplicaId};
use postroad_cluster::workload::container::{
    ONLY_SERVICE,
    mount::{Mount, MountKind, MountOrigin},
};
use rustix::fs::{XattrFlags, lsetxattr};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::{archive, described::cleaned_path, unmounted, volume::Volume};
use crate::workload::docker::{
    client::{Client, escaped, filters},
    definition::{
        contents::{Object, is_set, list_at, member, members},
        setup::Setup,
    },
    inspect::{items, text},
    names::{Names, OWNER, TRIAL},
    obstacles::HAS_MOUNTS,
};

/// The subdirectory of the gate directory that stores the files of small `config` mounts, each under its digest.
const CONFIG: &str = "config";

/// The part of a scratch volume's name that follows the replica's name.
const SCRATCH: &str = "-scratch-";

/// A file that exists while `SELinux` is enabled.
const SELINUX_SWITCH: &str = "/sys/fs/selinux/enforce";

/// The label that an engine applies for the `z` option.
const SHARED_LABEL: &[u8] = b"system_u:object_r:container_file_t:s0";

/// The source that a container mounts.
enum Source {
    Volume(String),
    Path(String),
}

fn recorded<'a>(setup: &Setup<'a>) -> impl Iterator<Item = &'a Mount> + use<'a> {
    setup.plan.program.containers.iter().flat_map(|containers| &containers.mounts)
}

fn source(mount: &Mount, setup: &Setup<'_>) -> Source {
    match (mount.kind, mount.origin, setup.gate) {
        (MountKind::Scratch, ..) => {
            let digest = postroad_trust::sha256(&[json!(mount.identity()).to_string().as_bytes()]);
            Source::Volume(format!("{}{SCRATCH}{}", setup.name, HEXLOWER.encode(&digest[..6])))
        }
        (MountKind::Config, ..) if mount.image.is_some() => {
            Source::Path(setup.unpacked.join(&mount.source).join(archive::ROOT).display().to_string())
        }
        // A dry run mounts its empty gate directory instead of the files. That directory is on disk and not in memory,
        // so the files are never written to it.
        (MountKind::Config, _, Some(gate)) if setup.epoch == TRIAL => Source::Path(gate.directory.clone()),
        // A model without a gate is only used to compare revisions. The path includes the digest of the files, so a
        // service whose files changed gets different settings.
        (MountKind::Config, _, gate) => {
            let gate = gate.map_or("", |gate| gate.directory.as_str());
            Source::Path(format!("{gate}/{CONFIG}/{}/{}", mount.source, archive::ROOT))
        }
        (MountKind::Data | MountKind::Host, MountOrigin::Bind, _) => Source::Path(mount.source.clone()),
        (MountKind::Data | MountKind::Host, ..) => Source::Volume(mount.source.clone()),
    }
}

fn service_mounts<'a>(setup: &'a Setup<'_>, service: &'a str) -> impl Iterator<Item = (&'a Mount, Source)> {
    recorded(setup).filter(move |mount| mount.service == service).map(move |mount| (mount, source(mount, setup)))
}

/// Returns the mount's subpath. A scratch volume starts out empty, so it has none.
fn subpath(mount: &Mount) -> &str {
    if mount.is_lasting() { &mount.subpath } else { "" }
}

/// Returns whether the engine labels the path for `SELinux`. The engine only labels entries in `Binds`, and it creates
/// a missing source for those. For a `config` mount, that would recreate the gate directory after the keeper has closed
/// the gate, so the node labels those files itself.
fn is_labelled_by_engine(mount: &Mount) -> bool {
    mount.is_lasting() && !mount.selinux.is_empty()
}

fn without_unset(mut options: Value) -> Value {
    if let Some(options) = options.as_object_mut() {
        options.retain(|_, value| is_set(value));
    }
    options
}

/// Adds a service's mounts to a Compose model, and declares the volumes that they need in the model's `volumes`.
pub(crate) fn add_to_service(setup: &Setup<'_>, name: &str, service: &mut Object, volumes: &mut Object) {
    for (mount, source) in service_mounts(setup, name) {
        let mut entry = match source {
            Source::Volume(volume) => {
                volumes.insert(volume.clone(), json!({ "name": volume, "external": true }));
                let options = without_unset(json!({ "nocopy": mount.is_uncopied, "subpath": subpath(mount) }));
                json!({ "type": "volume", "source": volume, "volume": options })
            }
            Source::Path(path) => {
                let mut options = without_unset(json!({ "propagation": mount.propagation }));
                // The engine only labels entries in `Binds`, and the Compose tool uses `Binds` only if it may create
                // the path.
                options["create_host_path"] = json!(is_labelled_by_engine(mount));
                if is_labelled_by_engine(mount) {
                    options["selinux"] = json!(mount.selinux);
                }
                json!({ "type": "bind", "source": path, "bind": options })
            }
        };
        entry["target"] = json!(mount.target);
        entry["read_only"] = json!(mount.is_read_only);
        list_at(service, "volumes").push(entry);
    }
}

/// Adds a single container's mounts to its `HostConfig`.
pub(crate) fn add_to_container(setup: &Setup<'_>, host: &mut Object) {
    for (mount, source) in service_mounts(setup, ONLY_SERVICE) {
        // Skip a mount whose target is already taken. A newer image may declare a volume where the definition has a
        // tmpfs, and the CLI could not see that conflict.
        let memory = members(member(host, "Tmpfs")).map(|(path, _)| path.as_str());
        let mut taken = memory.chain(items(member(host, "Mounts")).iter().map(|other| text(&other["Target"])));
        let is_covered = taken.any(|path| cleaned_path(path) == mount.target);
        drop(taken);
        if is_covered {
            continue;
        }
        let mut entry = match source {
            Source::Volume(volume) => {
                let options = without_unset(json!({ "NoCopy": mount.is_uncopied, "Subpath": subpath(mount) }));
                json!({ "Type": "volume", "Source": volume, "VolumeOptions": options })
            }
            Source::Path(path) if is_labelled_by_engine(mount) => {
                let mut options = vec![if mount.is_read_only { "ro" } else { "rw" }, mount.selinux.as_str()];
                if !mount.propagation.is_empty() {
                    options.push(mount.propagation.as_str());
                }
                list_at(host, "Binds").push(json!(format!("{path}:{}:{}", mount.target, options.join(","))));
                continue;
            }
            Source::Path(path) => {
                let options = without_unset(json!({ "Propagation": mount.propagation }));
                json!({ "Type": "bind", "Source": path, "BindOptions": options })
            }
        };
        entry["Target"] = json!(mount.target);
        entry["ReadOnly"] = json!(mount.is_read_only);
        list_at(host, "Mounts").push(without_unset(entry));
    }
}

/// Fails if a service's data is missing, and creates the per-replica sources: scratch volumes and `config` files.
pub(crate) async fn prepare(
    client: &Client,
    setup: &Setup<'_>,
    service: &str,
    files: &BTreeMap<String, String>,
) -> Result<(), EngineError> {
    for mount in recorded(setup).filter(|mount| mount.service == service) {
        match (mount.kind, source(mount, setup), setup.gate) {
            (MountKind::Scratch, Source::Volume(name), _) => {
                client.post("/volumes/create", &json!({ "Name": name, "Labels": setup.labels })).await?;
            }
            (_, Source::Volume(name), _) => match Volume::inspect(client, &name).await? {
                Volume::Missing => {
                    return Err(EngineError::refused(format!(
                        "the volume {name} for {} is missing on this host. Restore it, or create an empty volume: \
                         docker volume create {name}",
                        mount.place()
                    )));
                }
                Volume::Bound(path) => require_mounted(mount, path).await?,
                Volume::Kept(_) | Volume::Elsewhere(_) => {}
            },
            (MountKind::Data | MountKind::Host, Source::Path(path), _) => {
                require_mounted(mount, path.into()).await?;
                if is_labelled_by_engine(mount) {
                    require_source(mount).await?;
                }
            }
            (MountKind::Config, Source::Path(path), Some(gate)) if mount.image.is_none() => {
                let failed = |reason: String| {
                    EngineError::refused(format!("could not provide the files for {}: {reason}", mount.place()))
                };
                let packed = files
                    .get(&mount.source)
                    .ok_or_else(|| failed("they are missing from the container definition".to_owned()))?;
                if setup.epoch != TRIAL {
                    fill(gate, &mount.source, packed).map_err(|error| failed(error.to_string()))?;
                    if !mount.selinux.is_empty() {
                        label_for_containers(Path::new(&path))
                            .map_err(|error| failed(format!("could not set the SELinux label: {error}")))?;
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Fails if the host path of a mount is on a file system that is listed in `/etc/fstab` but not mounted.
async fn require_mounted(mount: &Mount, path: PathBuf) -> Result<(), EngineError> {
    let kind = mount.kind;
    if let Ok(Some(point)) = spawn_blocking(move || unmounted::unmounted_point(&path, kind)).await {
        return Err(EngineError::refused(format!(
            "{} is not mounted, but {} needs it. Mount it, or remove it from /etc/fstab",
            point.display(),
            mount.place()
        )));
    }
    Ok(())
}

/// Fails if the source path is missing, because the engine would create an empty directory in its place.
async fn require_source(mount: &Mount) -> Result<(), EngineError> {
    let path = mount.source.clone();
    if let Ok(Ok(false)) = spawn_blocking(move || Path::new(&path).try_exists()).await {
        return Err(EngineError::refused(format!(
            "{} does not exist on this host, but {} needs it. Restore or create it",
            mount.source,
            mount.place()
        )));
    }
    Ok(())
}

/// Labels a tree so that containers can read it, if the host has `SELinux`. Symlinks are not followed.
pub(super) fn label_for_containers(path: &Path) -> io::Result<()> {
    if Path::new(SELINUX_SWITCH).exists() { label(path) } else { Ok(()) }
}

fn label(path: &Path) -> io::Result<()> {
    lsetxattr(path, "security.selinux", SHARED_LABEL, XattrFlags::empty())?;
    if path.symlink_metadata()?.is_dir() {
        for entry in path.read_dir()? {
            label(&entry?.path())?;
        }
    }
    Ok(())
}

pub(crate) async fn has_volume(client: &Client, name: &str) -> Result<bool, EngineError> {
    Ok(Volume::inspect(client, name).await? != Volume::Missing)
}

/// Unpacks a `config` mount into the gate directory. It never creates that directory itself, because doing so would
/// reopen a gate that the keeper has closed.
pub(super) fn fill(gate: &Gate, digest: &str, packed: &str) -> io::Result<()> {
    let all = Path::new(&gate.directory).join(CONFIG);
    let done = all.join(digest);
    let draft = all.join(format!("{digest}.new"));
    if done.exists() {
        return Ok(());
    }
    if !all.exists() {
        DirBuilder::new().mode(0o700).create(&all)?;
    }
    let bytes = BASE64.decode(packed.as_bytes()).map_err(|_| io::Error::other("they are corrupt"))?;
    archive::unpack(&bytes[..], &draft, false)?;
    fs::rename(draft, done)
}

/// Removes the `config` files of earlier revisions from a project's gate directory, which is in memory. Files that a
/// `listed` container mounts are kept, because a stopped container may have to start again.
pub(crate) fn clear_config(mounts: &[Mount], gate: &Gate, listed: &[Value]) {
    let used = || listed.iter().flat_map(|container| items(&container["Mounts"]));
    for entry in fs::read_dir(Path::new(&gate.directory).join(CONFIG)).into_iter().flatten().flatten() {
        let is_planned = mounts.iter().any(|mount| entry.file_name() == *mount.source);
        if !is_planned && !used().any(|mount| Path::new(text(&mount["Source"])).starts_with(entry.path())) {
            // If this fails, the files are removed later, along with the gate directory.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn undeclared(service: &str, path: &str) -> EngineError {
    let service_prefix = if service.is_empty() { "" } else { " of the service " };
    EngineError::refused(format!(
        "the image{service_prefix}{service} declares the volume {path}, which is not recorded in the workload \
         ({HAS_MOUNTS}). Once the cluster is at format level 3, set the image again with postroad workload set"
    ))
}

/// Returns the paths of the volumes that an inspected image declares.
pub(super) fn declared(image: &Value) -> impl Iterator<Item = String> {
    members(&image["Config"]["Volumes"]).map(|(path, _)| cleaned_path(path))
}

/// Rejects an image for which the engine would create an anonymous volume. `requested` lists the container's mount
/// targets.
pub(crate) async fn check_image(
    client: &Client,
    setup: &Setup<'_>,
    service: &str,
    requested: &[&str],
) -> Result<(), EngineError> {
    // Check only during a dry run. That is enough, because a dry run precedes every start.
    if setup.epoch != TRIAL {
        return Ok(());
    }
    let image = client.get(&format!("/images/{}/json", escaped(setup.image(service)?))).await?;
    let is_requested = |path: &String| {
        requested.iter().any(|volume| cleaned_path(volume.split(':').next().unwrap_or(volume)) == *path)
    };
    let missing = declared(&image).find(|path| !is_requested(path));
    missing.map_or(Ok(()), |path| Err(undeclared(service, &path)))
}

/// Rejects a created container that has an unrequested volume, or that is missing a requested subpath.
pub(crate) fn check_created(created: &Value, setup: &Setup<'_>, service: &str) -> Result<(), EngineError> {
    for volume in items(&created["Mounts"]).iter().filter(|mount| mount["Type"] == "volume") {
        let path = cleaned_path(text(&volume["Destination"]));
        let is_requested = |(mount, source): &(&Mount, Source)| {
            mount.target == path && matches!(source, Source::Volume(name) if volume["Name"] == name.as_str())
        };
        let (mount, _) = service_mounts(setup, service).find(is_requested).ok_or_else(|| undeclared(service, &path))?;
        let has_subpath =
            |actual: &Value| actual["Target"] == path && actual["VolumeOptions"]["Subpath"] == mount.subpath;
        if !subpath(mount).is_empty() && !items(&created["HostConfig"]["Mounts"]).iter().any(has_subpath) {
            let message = format!(
                "the engine would mount the whole volume at {} instead of a subpath. Upgrade the engine",
                mount.place()
            );
            return Err(EngineError::refused(message));
        }
    }
    Ok(())
}

/// Lists the scratch volumes that this node created, with their replicas. A volume must have both this node's labels
/// and a scratch volume's name, so no other volume is ever listed.
pub(crate) async fn scratch(client: &Client, names: &Names) -> Result<Vec<(ReplicaId, String)>, EngineError> {
    let filter = filters(&[("label", &format!("{OWNER}={}", names.owner()))]);
    let listed = client.get(&format!("/volumes?{filter}")).await?;
    let own = |volume: &Value| {
        let name = volume["Name"].as_str().filter(|name| name.contains(SCRATCH))?;
        Some((names.replica_of(&volume["Labels"])?, name.to_owned()))
    };
    Ok(items(&listed["Volumes"]).iter().filter_map(own).collect())
}
