//! Stops a deploy if the local files of a relative `data` mount have changed. A deploy never writes into data, so it
//! would report success without shipping them. Only the user knows whether they are code, or a local copy of data.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use postroad_api::{
    Failure,
    types::{
        Definition,
        storage::{Filling, StorageTask},
    },
};
use postroad_client::{
    Client,
    plan::{
        draft::Draft,
        jobs,
        mounts::{Settled, is_named},
    },
};
use postroad_cluster::{
    printable::{printable, some},
    workload::container::mount::{Mount, MountKind},
};
use postroad_services::workload::docker::{
    definition::{Fingerprints, with_fingerprints},
    mounts::seed::{self, COMPARED_MAX, Digests},
};
use serde_json::json;

use super::{is_kept_by_node, run_storage_task};

/// The limit on the total length of the names in one comparison, which keeps the request below the API's limit.
const COMPARED_NAME_BYTES_MAX: usize = 32 << 10;

/// Checks the relative mounts whose source already exists on `node`, and carries their labels over to `definition`.
pub(super) fn check(
    client: &Client,
    node: &str,
    draft: &Draft,
    settled: &Settled,
    definition: &mut Definition,
) -> Result<(), Failure> {
    let kinds = draft.spec.containers.iter().flat_map(|containers| containers.mount_kinds.keys());
    let is_declared = |mount: &&Mount| kinds.clone().any(|word| is_named(mount, word));
    // A workload that is added again reuses the data of the removed one.
    let new = settled.new.iter().filter(|new| is_kept_by_node(new));
    let new = new.map(|new| (&new.local, &new.wanted.mount.source, true));
    let kept = settled.kept.iter().map(|(local, source)| (local, source, false));
    let mut changed = BTreeMap::new();
    let mut labels: BTreeMap<String, Fingerprints> = BTreeMap::new();
    for (local, source, is_new) in new.chain(kept) {
        let task = StorageTask::Filling { workload: draft.name.clone(), path: source.clone() };
        let copy: Option<Filling> = match run_storage_task(client, node, task) {
            Err(failure) if jobs::is_too_old(&failure) => None,
            response => response?,
        };
        if let Some(updated) = copy.as_ref().and_then(|copy| copy.updated.as_ref()) {
            for mount in settled.mounts.iter().filter(|mount| Path::new(&mount.source).starts_with(source)) {
                labels.entry(mount.service.clone()).or_default().insert(source.clone(), updated.clone());
            }
        }
        let users: Vec<&Mount> = settled.mounts.iter().filter(|mount| mount.source == *source).collect();
        let Some(mount) = users.iter().find(|mount| mount.is_relative() && mount.kind == MountKind::Data) else {
            continue;
        };
        if users.iter().any(is_declared) || is_new && copy.is_none() {
            continue;
        }
        let overlaps = |other: &Mount| {
            Path::new(&other.source).starts_with(source) || Path::new(source).starts_with(&other.source)
        };
        let is_written = settled.mounts.iter().any(|other| !other.is_read_only && overlaps(other));
        let local = Path::new(local);
        let compare = |files: &Digests| differing_files(client, node, local, source, files);
        if let Some(change) = find_change(&seed::digests(local), &copy.unwrap_or_default(), is_written, compare)? {
            changed.insert(mount.name.as_str(), change);
        }
    }
    if !changed.is_empty() {
        return Err(undeclared(&changed, node, draft.is_declared));
    }
    if !labels.is_empty()
        && let Some(labelled) = with_fingerprints(definition, &labels)
    {
        *definition = labelled;
    }
    Ok(())
}

/// How the local files differ from the seed.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// At least these files were added or edited.
    Edited(Vec<String>),
    Deleted,
}

/// Decides whether the `local` files have changed. `compare` returns those that differ from the node's copy.
fn find_change(
    local: &Digests,
    copy: &Filling,
    is_written: bool,
    compare: impl FnOnce(&Digests) -> Result<Vec<String>, Failure>,
) -> Result<Option<Change>, Failure> {
    // A checkout without the files has nothing to ship.
    let Some(fingerprint) = seed::fingerprint(local) else { return Ok(None) };
    if copy.placed.as_ref() == Some(&fingerprint) {
        return Ok(None);
    }
    let edited = compare(local)?;
    if !edited.is_empty() {
        return Ok(Some(Change::Edited(edited)));
    }
    // Without a record of the seed, additional files on the node may be the program's own.
    let has_deleted = copy.file_count as usize > local.len() && (copy.placed.is_some() || !is_written);
    Ok(has_deleted.then_some(Change::Deleted))
}

/// Compares the files with the node's copy in batches, and returns the differences in the first batch that has any.
fn differing_files(
    client: &Client,
    node: &str,
    local: &Path,
    source: &str,
    files: &Digests,
) -> Result<Vec<String>, Failure> {
    let mut remaining = files.iter().peekable();
    while remaining.peek().is_some() {
        let mut digests = Digests::new();
        let mut name_bytes = 0;
        while digests.len() < COMPARED_MAX
            && name_bytes < COMPARED_NAME_BYTES_MAX
            && let Some((name, digest)) = remaining.next()
        {
            name_bytes += name.len();
            digests.insert(name.clone(), digest.clone());
        }
        let task = StorageTask::Compare { path: source.to_owned(), digests: digests.clone() };
        // If the node cannot see the source, nothing shows that it has these files.
        let differing: Option<Vec<String>> = run_storage_task(client, node, task)?;
        let mut differing = differing.unwrap_or_else(|| digests.keys().cloned().collect());
        // The local files may be the live data itself, so skip files that changed in the meantime.
        differing.retain(|name| seed::digest(local, name).is_some_and(|now| digests.get(name) == Some(&now)));
        if !differing.is_empty() {
            return Ok(differing);
        }
    }
    Ok(Vec::new())
}

/// Builds the error that offers the two kinds. A file must contain the declaration, or applying it would undo it.
fn undeclared(changed: &BTreeMap<&str, Change>, node: &str, is_from_file: bool) -> Failure {
    let describe = |(name, change): (&&str, &Change)| match change {
        Change::Edited(files) if files.iter().all(String::is_empty) => (*name).to_owned(),
        Change::Edited(files) => format!("{name} ({})", some(files)),
        Change::Deleted => format!("{name} (files are missing)"),
    };
    let message = format!(
        "local changes to {} would not be deployed, because the copy on {node} is data, which a deploy never overwrites",
        some(changed.iter().map(describe))
    );
    let names: BTreeSet<&str> = changed.keys().copied().collect();
    let declare = |kind: &str| {
        let declarations: Vec<String> = names.iter().map(|name| format!("{name}={kind}")).collect();
        let line = if is_from_file {
            format!("mount = \"{}\"", declarations.join(", "))
        } else {
            format!("--mount {}", declarations.join(" --mount "))
        };
        printable(&line).into_owned()
    };
    let place = if is_from_file { "in the workload's file" } else { "once" };
    let hint = format!(
        "Declare the kind of each mount {place}. If the program writes there, keep the node's files:\n  {}\n\
         If it is code or configuration, mount your files read-only and replace them with each deploy:\n  {}",
        declare("data"),
        declare("config")
    );
    Failure::refused("MOUNT_KIND_REQUIRED", printable(&message)).hint(hint).details(json!({ "mounts": names }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `NAME=CONTENT` pairs.
    fn files(text: &str) -> Digests {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, content)| (name.to_owned(), content.to_owned())).collect()
    }

    #[test]
    fn deploy_stops_only_for_local_changes_that_the_node_does_not_have() {
        let edited = |name: &str| Some(Change::Edited(vec![name.to_owned()]));
        // An empty seed means that the node has no record of it.
        for (local, seeded, on_node, is_written, expected) in [
            ("a=1", "a=1", "a=1", true, None),
            ("a=1", "a=1", "a=written b=written", true, None),
            ("", "a=1", "a=1", true, None),
            ("a=2", "a=1", "a=2", true, None),
            ("a=2", "a=1", "a=1", true, edited("a")),
            ("a=1 b=1", "a=1", "a=1", true, edited("b")),
            ("a=1", "a=1 b=1", "a=1 b=1", true, Some(Change::Deleted)),
            ("a=1", "", "a=1 b=written", true, None),
            ("a=2", "", "a=1", true, edited("a")),
            ("a=1", "", "a=1 b=1", false, Some(Change::Deleted)),
            ("a=1", "", "", false, edited("a")),
        ] {
            let on_node = files(on_node);
            let placed = seed::fingerprint(&files(seeded));
            let copy = Filling { placed, file_count: on_node.len() as u32, ..Filling::default() };
            let compare = |local: &Digests| {
                Ok(local.keys().filter(|name| local.get(*name) != on_node.get(*name)).cloned().collect())
            };
            let found = find_change(&files(local), &copy, is_written, compare).unwrap();
            assert_eq!(found, expected, "{local} / {seeded} / {on_node:?}");
        }
    }

    #[test]
    fn error_offers_both_kinds_as_flags_or_as_a_key() {
        let changed = [("./a", Change::Deleted), ("./b", Change::Edited(vec![String::new()]))].into();
        for (is_from_file, expected) in [
            (false, ["--mount ./a=data --mount ./b=data", "--mount ./a=config --mount ./b=config"]),
            (true, ["mount = \"./a=data, ./b=data\"", "mount = \"./a=config, ./b=config\""]),
        ] {
            let hint = undeclared(&changed, "fra-1", is_from_file).hint.unwrap();
            assert!(expected.iter().all(|line| hint.contains(line)), "{hint}");
        }
    }
}
