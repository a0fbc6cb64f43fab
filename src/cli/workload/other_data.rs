//! Detects and describes a rollback that switches a workload to different data.

use std::collections::BTreeSet;

use postroad_api::types::{WorkloadHistory, WorkloadSpec};
use postroad_client::{
    Client,
    plan::{
        losses::{self, settings::NextDefinition},
        ports,
    },
};
use postroad_cluster::{
    printable::{printable, some},
    workload::container::mount::{Mount, MountKind},
};

/// Lists what a rollback to `target` needs confirmation for: data that a service loses, older data that it returns to,
/// and ports that become public.
pub(super) fn rollback_question(client: &Client, history: &WorkloadHistory, target: u32) -> Option<String> {
    let current = revision_spec(history, history.current)?;
    let restored = revision_spec(history, target)?;
    let mut lines = losses::between(current, restored);
    // A host that cannot inspect images must not block a rollback during an outage.
    lines.extend(losses::through_images(client, current, restored).unwrap_or_default());
    let next = NextDefinition::OfRevision(target);
    lines.extend(losses::settings::compare(client, &history.name, current, restored, next).unwrap_or_default().losses);
    let change = DataChange::between(history, history.current, target)?;
    if !change.returned.is_empty() || !lines.is_empty() {
        lines.extend(change.sentence());
    }
    lines.extend(ports::reopened(current, restored));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// How the data of two revisions differs.
pub(super) struct DataChange {
    from: u32,
    to: u32,
    /// The data that only the rollback target uses.
    returned: BTreeSet<String>,
    /// The data that the rollback leaves behind.
    left: BTreeSet<String>,
}

impl DataChange {
    /// Returns `None` if either revision is missing from the history.
    pub(super) fn between(history: &WorkloadHistory, from: u32, to: u32) -> Option<Self> {
        Some(Self::new(from, revision_mounts(history, from)?, to, revision_mounts(history, to)?))
    }

    fn new(from: u32, before: &[Mount], to: u32, after: &[Mount]) -> Self {
        let left = unshared_data(before, after);
        let returned = unshared_data(after, before);
        Self { from, to, returned: storages(&returned), left: storages(&left) }
    }

    /// Returns `None` if both revisions use the same data.
    pub(super) fn sentence(&self) -> Option<String> {
        let Self { from, to, .. } = self;
        let returned = some(&self.returned);
        let left = some(&self.left);
        let stays = format!("The data that revision {from} wrote there remains on the node");
        let sentence = match (self.returned.is_empty(), self.left.is_empty()) {
            (true, true) => return None,
            (true, false) => format!("revision {to} does not use {left}. {stays}"),
            (false, true) => {
                format!("revision {to} uses different data: {returned}, which revision {from} did not use")
            }
            (false, false) => format!("revision {to} uses different data: {returned} instead of {left}. {stays}"),
        };
        Some(printable(&sentence).into_owned())
    }
}

fn revision_spec(history: &WorkloadHistory, number: u32) -> Option<&WorkloadSpec> {
    history.revisions.iter().find(|revision| revision.number == number).map(|revision| &revision.spec)
}

fn revision_mounts(history: &WorkloadHistory, number: u32) -> Option<&[Mount]> {
    Some(revision_spec(history, number)?.containers.as_ref().map_or(&[][..], |containers| &containers.mounts))
}

/// Returns the `data` mounts that the other revision does not have, or has replaced.
fn unshared_data<'a>(mounts: &'a [Mount], others: &[Mount]) -> Vec<&'a Mount> {
    let mut unshared = Vec::new();
    for mount in mounts.iter().filter(|mount| mount.kind == MountKind::Data) {
        let has_same_files = |other: &Mount| other.is_lasting() && storage(other) == storage(mount);
        let is_shared = match in_same_place(mount, others) {
            Some(other) => has_same_files(other),
            None => others.iter().any(has_same_files),
        };
        if !is_shared {
            unshared.push(mount);
        }
    }
    unshared
}

fn in_same_place<'a>(mount: &Mount, others: &'a [Mount]) -> Option<&'a Mount> {
    others.iter().find(|other| other.service == mount.service && other.target == mount.target)
}

fn storage(mount: &Mount) -> String {
    if mount.subpath.is_empty() { mount.storage() } else { format!("{} in {}", mount.subpath, mount.storage()) }
}

fn storages(mounts: &[&Mount]) -> BTreeSet<String> {
    let mut storages = BTreeSet::new();
    for mount in mounts {
        storages.insert(storage(mount));
    }
    storages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(source: &str, target: &str) -> Mount {
        Mount { source: source.to_owned(), target: target.to_owned(), ..Mount::default() }
    }

    #[test]
    fn describes_the_data_that_only_one_revision_uses() {
        let old = volume("pg15", "/db");
        let swapped = "revision 1 uses different data: the volume pg15 instead of the volume pg17";
        let scratch = Mount { kind: MountKind::Scratch, ..old.clone() };
        let part = Mount { subpath: "17".to_owned(), ..old.clone() };
        for (newer, older, words) in [
            (vec![old.clone()], vec![old.clone()], ""),
            (vec![volume("pg15", "/data")], vec![old.clone()], ""),
            (vec![volume("pg17", "/db")], vec![old.clone()], swapped),
            (vec![volume("pg17", "/data")], vec![old.clone()], swapped),
            (vec![part], vec![old.clone()], "the volume pg15 instead of 17 in the volume pg15"),
            (vec![scratch.clone()], vec![old.clone()], "the volume pg15, which revision 2 did not use"),
            (vec![old.clone()], vec![scratch], "revision 1 does not use the volume pg15"),
            (vec![old.clone(), volume("wal", "/wal")], vec![old.clone()], "does not use the volume wal"),
        ] {
            let change = DataChange::new(2, &newer, 1, &older);
            let sentence = change.sentence().unwrap_or_default();
            assert!(sentence.contains(words) && sentence.is_empty() == words.is_empty(), "{words}: {sentence}");
        }
    }
}
