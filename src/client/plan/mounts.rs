//! Resolves a workload's mounts: their kinds, their sources, and which sources the node has to provide. This module
//! sends no requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::SocketAddr,
    path::Path,
};

use postroad_api::{
    Failure,
    types::storage::{Mounted, SourceState, WantedMount},
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    refusal::code,
    workload::container::mount::{Mount, MountKind, MountOrigin},
};
use postroad_core::collect::{Collect as _, StableSort as _};
use serde_json::json;

/// Paths that belong to a host's system. `SYSTEM` lists single paths, and `SYSTEM_TREES` whole directory trees.
const SYSTEM: &str = "/ /boot /etc /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id /etc/os-release \
    /etc/passwd /etc/resolv.conf /etc/timezone /lib /run /usr /usr/src /var/lib/docker /var/log /var/run";
const SYSTEM_TREES: &str = "/dev /etc/ssl/certs /lib/modules /proc /run/dbus /run/udev /sys /usr/lib/modules \
    /usr/share/zoneinfo /var/lib/docker/containers /var/log/journal /var/run/dbus";

/// The placeholder source of a scratch directory that never existed on the node. It is never mounted.
const PLACEHOLDER_SOURCE: &str = "/nonexistent";

/// The inputs for resolving mounts, other than the requested mounts.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    pub workload: &'a Name,
    /// The kinds declared with `--mount`.
    pub kinds: &'a BTreeMap<String, MountKind>,
    /// The workload's current mounts.
    pub before: &'a [Mount],
    /// The paths of the volumes that the image of each service declares.
    pub image_volumes: &'a BTreeMap<String, Vec<String>>,
    /// The directory in which the workload's node stores relative bind mounts.
    pub directory: &'a str,
}

/// A workload's resolved mounts, and the preparation that they need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    pub mounts: Vec<Mount>,
    /// The node that has the sources: the workload's only node, or the owner of the data.
    pub node: Option<String>,
    /// The sources that the node has to provide, with parents before the sources that they contain.
    pub new: Vec<NewSource>,
    /// The local paths of unchanged relative bind mounts, each with its source on the node.
    pub kept: BTreeSet<(String, String)>,
    /// The changes that take data away from a service, and therefore need confirmation. See [`super::losses`].
    pub changed: Vec<String>,
    pub warnings: Vec<String>,
    /// The addresses that must be free on the node. The flag is true for UDP.
    pub ports: Vec<(SocketAddr, bool)>,
    /// The warning about ports that the node's ingress uses. It is also the draft's first warning.
    pub port_warning: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSource {
    pub wanted: WantedMount,
    /// The source that Compose would use on this host. Empty if no files were read.
    pub local: String,
}

/// The mounts of a workload whose definition is unchanged. That definition contains the files of `config` mounts.
pub fn recorded(before: &[Mount]) -> Mounted {
    let wanted = |mount: &Mount| {
        let is_open = mount.is_relative() && mount.kind == MountKind::Scratch;
        let kind = if mount.kind == MountKind::Config { MountKind::Config } else { MountKind::Data };
        let source = if is_open { String::new() } else { mount.source.clone() };
        let state = if is_open { SourceState::Open } else { SourceState::Fixed };
        WantedMount { mount: Mount { kind, source, ..mount.clone() }, state, creation: Some(json!({})) }
    };
    Mounted { mounts: before.iter().map(wanted).collect(), ..Mounted::default() }
}

/// Whether a name passed to `--mount` refers to this mount.
pub fn is_named(mount: &Mount, word: &str) -> bool {
    let path = Path::new(word);
    let is_relative = || Path::new(&mount.name) == Path::new(".").join(word) && mount.is_relative();
    [mount.word(), &mount.source, &mount.target].iter().any(|known| Path::new(known) == path) || is_relative()
}

/// The kind that was declared for a mount, under any of its names in any service.
fn declared(mount: &Mount, all: &[&Mount], kinds: &BTreeMap<String, MountKind>) -> Option<MountKind> {
    let same = || all.iter().filter(|other| other.identity() == mount.identity());
    // If two declarations conflict, choose `data`, which cannot lose anything.
    let named = kinds.iter().filter(|(word, _)| same().any(|other| is_named(other, word)));
    named.map(|(_, kind)| *kind).min_by_key(|kind| *kind != MountKind::Data)
}

/// Whether a bind mount's files belong in the definition: `Some(true)` if they must be included, and `Some(false)` if
/// they are included as long as they fit. A source that is live on the node stays live unless declared otherwise.
pub fn is_config(
    wanted: &WantedMount,
    all: &[WantedMount],
    before: &[Mount],
    kinds: &BTreeMap<String, MountKind>,
) -> Option<bool> {
    let mount = &wanted.mount;
    let mounts: Vec<&Mount> = all.iter().map(|other| &other.mount).chain(before).collect();
    let earlier = before.iter().find(|other| other.identity() == mount.identity());
    let overlaps = |other: &Mount| {
        let one = Path::new(&mount.source);
        let other = Path::new(&other.source);
        one.starts_with(other) || other.starts_with(one)
    };
    let is_written = all
        .iter()
        .any(|other| other.mount.origin == MountOrigin::Bind && !other.mount.is_read_only && overlaps(&other.mount));
    match (declared(mount, &mounts, kinds), earlier) {
        _ if mount.origin != MountOrigin::Bind => None,
        (Some(kind), _) => (kind == MountKind::Config).then_some(true),
        (None, _) if is_written => None,
        (None, Some(earlier)) => (earlier.kind == MountKind::Config).then_some(true),
        (None, None) => (wanted.state == SourceState::Open).then_some(false),
    }
}

/// Resolves the kind and source of each mount.
///
/// # Errors
///
/// Fails if a declared kind is invalid for its mount, or if a mount cannot be recorded.
pub fn settle(mounted: &Mounted, known: Known<'_>) -> Result<Settled, Failure> {
    let all = complete(mounted, known.image_volumes);
    let named: Vec<&Mount> = all.iter().map(|wanted| &wanted.mount).chain(known.before).collect();
    let mut settled = Settled::default();
    for wanted in &all {
        let declared = declared(&wanted.mount, &named, known.kinds);
        let kind = kind(&wanted.mount, declared)?;
        let same = || all.iter().filter(|other| other.mount.identity() == wanted.mount.identity());
        // If any container has the mount's source already, its source is used for all services.
        let preferred = same().find(|other| other.state == SourceState::Present).unwrap_or(wanted);
        let mount = Mount { kind, source: source(preferred, kind, known), ..wanted.mount.clone() };
        let mount = Mount { is_read_only: mount.is_read_only || kind == MountKind::Config, ..mount };
        check(&mount, mounted)?;
        let has_source = |other: &Mount| other.is_lasting() && other.storage() == mount.storage();
        let local = wanted.mount.source.clone();
        let is_needed = mount.is_lasting() && preferred.state != SourceState::Present;
        if is_needed && known.before.iter().any(has_source) {
            let is_local = mount.is_relative() && wanted.state == SourceState::Open;
            settled.kept.extend(is_local.then(|| (local, mount.source.clone())));
        } else if is_needed && !settled.mounts.iter().any(has_source) {
            // The engine would create a directory at the socket's path, and the application could not replace it.
            let may_create = declared != Some(MountKind::Host) && !is_socket(&mount.source);
            let creation = if may_create { wanted.creation.clone() } else { None };
            let wanted = WantedMount { mount: mount.clone(), state: wanted.state, creation };
            settled.new.push(NewSource { wanted, local });
        }
        settled.mounts.push(mount);
    }
    settled.new.stable_sort_by(|one, other| one.wanted.mount.source.cmp(&other.wanted.mount.source));
    Ok(settled)
}

/// Adds volumes declared by images or inherited from other services, and sorts the mounts in their stored order.
fn complete(mounted: &Mounted, image_volumes: &BTreeMap<String, Vec<String>>) -> Vec<WantedMount> {
    let mut all = mounted.mounts.clone();
    let add = |all: &mut Vec<WantedMount>, wanted: WantedMount| {
        let Mount { service, target, .. } = &wanted.mount;
        let is_taken = all.iter().any(|other| other.mount.service == *service && other.mount.target == *target);
        if !is_taken && !mounted.covered.contains(&(service.clone(), target.clone())) {
            all.push(wanted);
        }
    };
    let inheritors = mounted.inherited.iter().map(|(inheritor, ..)| inheritor);
    let mut waiting: BTreeSet<&String> = image_volumes.keys().chain(inheritors).collect_set();
    // Handle each service after the services whose volumes it inherits. Compose rejects cycles.
    while let Some(service) = waiting.iter().copied().find(|service| {
        mounted.inherited.iter().all(|(inheritor, donor, _)| inheritor != *service || !waiting.contains(donor))
    }) {
        waiting.remove(service);
        for (_, donor, is_read_only) in mounted.inherited.iter().rev().filter(|(inheritor, ..)| inheritor == service) {
            for mut given in all.iter().filter(|wanted| wanted.mount.service == *donor).cloned().collect::<Vec<_>>() {
                given.mount.service.clone_from(service);
                given.mount.is_read_only |= is_read_only;
                // A second SELinux `Z` label would lock the original service out of the files.
                given.mount.selinux.clear();
                add(&mut all, given);
            }
        }
        for target in image_volumes.get(service).into_iter().flatten() {
            let origin = MountOrigin::Anonymous;
            let name = service.clone();
            let target = target.clone();
            let mount = Mount { service: service.clone(), target, origin, name, ..Mount::default() };
            add(&mut all, WantedMount { mount, state: SourceState::Open, creation: Some(json!({})) });
        }
    }
    all.stable_sort_by_key(|wanted| (wanted.mount.service.clone(), wanted.mount.target.clone()));
    all
}

fn is_socket(path: &str) -> bool {
    path.starts_with('/') && Path::new(path).extension().is_some_and(|extension| extension == "sock")
}

/// Whether a mount's source belongs to the host's system, or is a socket.
pub(super) fn is_system(mount: &Mount) -> bool {
    mount.origin == MountOrigin::Bind
        && !mount.is_relative()
        && (is_socket(&mount.source)
            || SYSTEM.split(' ').any(|path| path == mount.source)
            || SYSTEM_TREES.split(' ').any(|top| Path::new(&mount.source).starts_with(top)))
}

/// Determines a mount's kind. A requested mount has the kind `config` if the definition contains its files.
fn kind(mount: &Mount, declared: Option<MountKind>) -> Result<MountKind, Failure> {
    let is_stored = mount.kind == MountKind::Config;
    let (message, hint) = match declared {
        None if is_stored => return Ok(MountKind::Config),
        None => return Ok(if is_system(mount) { MountKind::Host } else { MountKind::Data }),
        Some(kind) if is_stored == (kind == MountKind::Config) => return Ok(kind),
        Some(_) if mount.origin != MountOrigin::Bind => {
            ("is a volume, and only a bind mount can be config", "Declare it as data, scratch or host")
        }
        Some(_) => (
            "can only be changed to or from config when its files are deployed",
            "Add --compose. For a single container, pass --mount to adopt",
        ),
    };
    Err(Failure::refused("WORKLOAD_INVALID", printable(&format!("{} {message}", mount.place()))).hint(hint))
}

fn source(wanted: &WantedMount, kind: MountKind, known: Known<'_>) -> String {
    let mount = &wanted.mount;
    let workload = known.workload;
    if wanted.state != SourceState::Open || kind == MountKind::Config {
        return mount.source.clone();
    }
    let has_place = |other: &&Mount| other.kind != MountKind::Config && other.source != PLACEHOLDER_SOURCE;
    let live = || known.before.iter().filter(has_place);
    if let Some(earlier) = live().find(|other| other.identity() == mount.identity()) {
        return earlier.source.clone();
    }
    match mount.origin {
        MountOrigin::Volume => format!("{workload}_{}", mount.name),
        MountOrigin::Anonymous => {
            let mut name = format!("{workload}_{}.", mount.name);
            for byte in mount.target.bytes().skip(1) {
                match byte {
                    b'/' => name.push('-'),
                    _ if byte.is_ascii_alphanumeric() => name.push(byte.into()),
                    _ => _ = write!(name, "_{byte:02x}"),
                }
            }
            name
        }
        MountOrigin::Bind if kind == MountKind::Host && !mount.source.is_empty() => mount.source.clone(),
        MountOrigin::Bind if kind == MountKind::Scratch => PLACEHOLDER_SOURCE.to_owned(),
        MountOrigin::Bind => {
            // A source that lies inside the source of another mount must also lie inside it on the node.
            let within = |other: &Mount| {
                let rest = mount.name.strip_prefix(&other.name)?;
                if !other.is_relative() {
                    return None;
                }
                (rest.starts_with('/') && !rest.starts_with("/../")).then(|| format!("{}{rest}", other.source))
            };
            // A separate copy of a directory that contains live data would look like that data, but never change.
            let as_ancestor = |other: &Mount| {
                let rest = other.name.strip_prefix(&mount.name)?;
                if !other.is_relative() {
                    return None;
                }
                let parent = other.source.strip_suffix(rest).filter(|parent| !parent.is_empty())?;
                (rest.starts_with('/') && !rest.starts_with("/../")).then(|| parent.to_owned())
            };
            live().find_map(within).or_else(|| live().find_map(as_ancestor)).unwrap_or_else(|| {
                let (up, rest): (Vec<&str>, Vec<&str>) =
                    mount.name.split('/').filter(|part| *part != ".").partition(|part| *part == "..");
                let top = if up.is_empty() { "project".to_owned() } else { format!("parent-{}", up.len()) };
                [&[known.directory, top.as_str()][..], &rest[..]].concat().join("/")
            })
        }
    }
}

fn check(mount: &Mount, mounted: &Mounted) -> Result<(), Failure> {
    let (message, hint) = if !mount.is_valid() {
        (
            format!("the mount {} has an invalid source or path", mount.place()),
            "Use absolute paths in the container, and only letters, digits, _, - and . in volume names".to_owned(),
        )
    } else if mount.origin == MountOrigin::Anonymous && mounted.scaled.contains(&mount.name) {
        (
            format!("each container of {} has its own volume at {}", mount.name, mount.target),
            format!("Use a tmpfs for {}, or a named volume that the containers share", mount.place()),
        )
    } else {
        return Ok(());
    };
    Err(Failure::refused(code::AVAILABILITY_HAS_MOUNTS.as_str(), printable(&message)).hint(printable(&hint)))
}

#[cfg(test)]
mod tests;
