//! The `--mount` option, which declares the kind of a mount, and the formatting of a workload's mounts.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::{
    printable::printable,
    workload::container::mount::{Mount, MountKind, MountOrigin},
};

use super::{Entry, values::items};
use crate::options::{Argument, Key, KeyKind, Kind, Line, ParameterKind, Show};

pub(super) const OPTIONS: &[Entry] = &[Entry::new(
    "mount",
    "NAME=KIND",
    Kind::List,
    "Set the kind of a mount, identified by its volume or path; can be repeated. `data` is copied to a standby, \
     `config` is replaced by each deploy, `scratch` is created anew for each replica, and `host` must be provided \
     on each host",
    |spec| {
        let kinds = spec.containers.iter().flat_map(|containers| &containers.mount_kinds);
        kinds.map(|(word, kind)| format!("{word}={}", kind.as_str())).collect()
    },
    |spec, text| {
        let (word, kind) = declaration(text)?;
        if let Some(containers) = &mut spec.containers {
            containers.mount_kinds.remove(word);
            containers.mount_kinds.extend(kind.map(|kind| (word.to_owned(), kind)));
        }
        Ok(())
    },
)
.clear(|before, text| {
    let (word, _) = declaration(text).ok()?;
    let was_declared = before.containers.as_ref()?.mount_kinds.contains_key(word);
    (!was_declared).then(|| Argument::new("mount", &format!("{word}=")))
})
.applies(|spec| spec.containers.is_some())
.show(Show::Lines(show))
.key(
    Key::new(
        "mount",
        KeyKind::Items,
        "cache=scratch, /mnt/media=host",
        "The kinds of the containers' mounts, by volume or path: data, config, scratch or host.",
        "a workload runs only where its data is",
    )
    .read(|text| Ok(items(text))),
)
.parameter("mounts", ParameterKind::List, "The kinds of mounts, each as NAME=data, config, scratch or host")];

/// Parses `MOUNT=KIND`. An empty kind removes the mount's declaration.
fn declaration(text: &str) -> Result<(&str, Option<MountKind>), String> {
    let wrong = || {
        "expected NAME=KIND, such as cache=scratch or /mnt/media=host; the kinds are data, config, scratch and host"
            .to_owned()
    };
    let (word, kind) = text.rsplit_once('=').filter(|(word, _)| !word.is_empty()).ok_or_else(wrong)?;
    let known = MountKind::ALL.into_iter().find(|known| known.as_str() == kind);
    if known.is_none() && !kind.is_empty() { Err(wrong()) } else { Ok((word, known)) }
}

/// Describes a mount: its location, its kind, and its source on the node.
pub fn describe(mount: &Mount) -> String {
    let what = match mount.kind {
        MountKind::Data => format!("in {}", mount.storage()),
        MountKind::Host if mount.origin == MountOrigin::Bind => format!("each host's own {}", mount.source),
        MountKind::Host => format!("each host's own volume {}", mount.source),
        MountKind::Config => format!("stored from {}", mount.name),
        MountKind::Scratch => "new for each replica".to_owned(),
    };
    let access = if mount.is_read_only { ", read-only" } else { "" };
    format!("{}: {}, {what}{access}", mount.place(), mount.kind.as_str())
}

fn show(spec: &WorkloadSpec) -> Vec<Line> {
    let mounts = spec.containers.iter().flat_map(|containers| &containers.mounts);
    mounts.map(|mount| ("mount", printable(&describe(mount)).into_owned())).collect()
}
