//! Updates the node's copy of a relative bind mount, such as `./nginx.conf` without `:ro`. The local files are deployed
//! if only they have changed. Otherwise the command asks or warns. Deleting files on the node needs confirmation.

use std::{collections::BTreeMap, path::Path};

use data_encoding::BASE64;
use postroad_api::{
    Failure,
    types::{
        Definition, Task,
        storage::{Filling, StorageTask},
    },
};
use postroad_client::{
    Client,
    plan::{
        jobs,
        mounts::{Refill, Settled},
    },
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
};
use postroad_services::workload::docker::{
    definition::{Fingerprints, with_fingerprints},
    mounts::archive,
};

use super::is_kept_by_node;
use crate::cli::{confirm, passphrase};

/// The maximum archive size. Encoded as Base64, it fits in one request.
const PACKED_BYTES_MAX: usize = 84 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    Deploy,
    /// Both sides have changed, or the node has no record of what it received.
    Ask,
}

/// Decides what to do with a source. `local` is the fingerprint of the local files.
fn decide(local: &str, is_directory: bool, copy: &Filling) -> Decision {
    let is_known = copy.present.as_deref() == Some(local) || copy.placed.as_deref() == Some(local);
    if is_known || is_directory != copy.is_directory {
        Decision::Keep
    } else if copy.is_untouched() {
        Decision::Deploy
    } else {
        Decision::Ask
    }
}

/// Whether a refill may delete files that the node did not list. An unmodified directory has at least one file, so an
/// empty list comes from release 0.4.0.
fn has_unlisted_files(copy: &Filling) -> bool {
    copy.is_directory && copy.is_untouched() && copy.files.is_empty()
}

/// Returns the fingerprint that an unmodified copy has after a refill that deletes nothing.
fn merged_fingerprint(local: &Path, copy: &Filling) -> Option<String> {
    let mut files = copy.files.clone();
    files.extend(archive::small_files(local)?);
    archive::fingerprint_files(&files)
}

/// Finds a path that is a file on one side and a directory on the other. A refill that deletes nothing cannot deploy
/// it.
fn find_type_change<'a>(local: &Path, copy: &'a Filling) -> Option<&'a Path> {
    copy.files.keys().map(Path::new).find_map(|file| {
        if local.join(file).is_dir() {
            return Some(file);
        }
        file.ancestors().skip(1).find(|directory| local.join(directory).is_file())
    })
}

pub(super) fn task(workload: &Name, refill: &Refill) -> StorageTask {
    let Refill { source, base64, is_forced } = refill.clone();
    StorageTask::Refill { workload: workload.clone(), path: source, base64, is_forced }
}

/// Handles the sources that a node keeps across an update.
pub(super) struct KeptSources<'a> {
    pub(super) client: &'a Client,
    pub(super) node: &'a str,
    pub(super) workload: &'a Name,
    /// Whether to skip prompts. This does not permit overwriting data, because scripts always pass `--yes`.
    pub(super) yes: bool,
}

impl KeptSources<'_> {
    /// Records the refills and warnings, and changes the definition so that services with changed files are recreated.
    pub(super) fn plan(&self, settled: &mut Settled, definition: &mut Definition) -> Result<(), Failure> {
        let mut deployed = Fingerprints::new();
        // A workload that is added again reuses the copies of the removed one.
        for new in settled.new.iter().filter(|new| is_kept_by_node(new)) {
            let source = &new.wanted.mount.source;
            deployed.extend(self.inspect(source)?.and_then(|copy| Some((source.clone(), copy.updated?))));
        }
        for (local, source) in settled.kept.clone() {
            let updated = self.plan_source(settled, Path::new(&local), &source)?;
            deployed.extend(updated.map(|updated| (source, updated)));
        }
        let mut fingerprints: BTreeMap<String, Fingerprints> = BTreeMap::new();
        for (source, updated) in &deployed {
            for mount in settled.mounts.iter().filter(|mount| Path::new(&mount.source).starts_with(source)) {
                fingerprints.entry(mount.service.clone()).or_default().insert(source.clone(), updated.clone());
            }
        }
        if !fingerprints.is_empty()
            && let Some(labelled) = with_fingerprints(definition, &fingerprints)
        {
            *definition = labelled;
        }
        Ok(())
    }

    /// Plans one source. Returns the fingerprint of the files that this or an earlier update deployed to it.
    fn plan_source(&self, settled: &mut Settled, local: &Path, source: &str) -> Result<Option<String>, Failure> {
        let copy = self.inspect(source)?;
        let is_covered = settled.refills.iter().any(|refill| Path::new(source).starts_with(&refill.source));
        if !is_covered {
            let difference = self.find_difference(local, source)?;
            if let Some(copy) = &copy
                && let Some((refill, fingerprint)) = self.choose(local, source, copy, difference.as_deref())
            {
                return self.plan_refill(settled, local, copy, refill, fingerprint);
            }
            // Do not suggest declaring the mount as `config`, which would hide live data behind a read-only copy.
            if let Some(difference) = difference {
                settled.warnings.push(format!(
                    "{difference}, and this update does not change the files on the node, which may be live data. If \
                     they are code or configuration, copy the changed files manually, or build them into the image"
                ));
            }
        }
        Ok(copy.and_then(|copy| copy.updated))
    }

    /// Records a refill. It deletes files that are missing locally only if the user confirms that. Returns the
    /// fingerprint of the most recently deployed files, including the files that this refill deploys.
    fn plan_refill(
        &self,
        settled: &mut Settled,
        local: &Path,
        copy: &Filling,
        refill: Refill,
        fingerprint: String,
    ) -> Result<Option<String>, Failure> {
        let source = &refill.source;
        if let Some(removal) = self.find_removal(local, source, copy)
            && !self.may_remove(&removal)
        {
            if let Some(name) = find_type_change(local, copy) {
                return Err(self.reject_type_change(&local.join(name)));
            }
            settled.warnings.push(format!(
                "{removal}. This update keeps them on the node. If they are no longer needed, run this command in a \
                 terminal, without --yes, to delete them"
            ));
            let merged = merged_fingerprint(local, copy);
            if merged.is_none() || merged == copy.present {
                return Ok(copy.updated.clone());
            }
            // A forced refill deletes nothing.
            settled.refills.push(Refill { is_forced: true, ..refill });
            return Ok(merged);
        }
        if has_unlisted_files(copy) {
            settled.warnings.push(format!(
                "this update deletes any files in {source} that are missing in {}, because {} runs an older release \
                 that cannot list them. A rollback restores them",
                local.display(),
                self.node
            ));
        }
        settled.refills.push(refill);
        Ok(Some(fingerprint))
    }

    fn reject_type_change(&self, local: &Path) -> Failure {
        let (new, old) = if local.is_dir() { ("directory", "file") } else { ("file", "directory") };
        let message = format!("{} is a {new}, but its copy on {} is a {old}", local.display(), self.node);
        Failure::refused("WORKLOAD_INVALID", printable(&message)).hint(format!(
            "Give the {new} a different name. Or, to delete the {old} on the node, run this in a terminal without \
             --yes, and confirm: postroad workload set {} --compose FILE",
            self.workload
        ))
    }

    /// Returns `None` if the node does not manage the source, such as an adopted project's directory.
    fn inspect(&self, source: &str) -> Result<Option<Filling>, Failure> {
        let task = StorageTask::Filling { workload: self.workload.clone(), path: source.to_owned() };
        match jobs::run(self.client, self.node, Task::Storage(task)) {
            Err(failure) if jobs::is_too_old(&failure) => Ok(None),
            response => response,
        }
    }

    /// Returns a source's refill, if it needs one, with the fingerprint of the new files.
    fn choose(&self, local: &Path, source: &str, copy: &Filling, difference: Option<&str>) -> Option<(Refill, String)> {
        let fingerprint = archive::fingerprint(local)?;
        let verdict = decide(&fingerprint, local.is_dir(), copy);
        if verdict == Decision::Keep {
            return None;
        }
        let packed = archive::for_node(local, Vec::new()).ok().filter(|packed| packed.len() <= PACKED_BYTES_MAX)?;
        let is_forced = verdict == Decision::Ask;
        if is_forced && !self.may_overwrite(difference?) {
            return None;
        }
        Some((Refill { source: source.to_owned(), base64: BASE64.encode(&packed), is_forced }, fingerprint))
    }

    fn may_overwrite(&self, difference: &str) -> bool {
        self.ask(&format!(
            "{difference}, and the node's copy may also have been modified. Answer yes to overwrite it with your \
             files. Any other answer continues the update without them"
        ))
    }

    fn may_remove(&self, removal: &str) -> bool {
        self.ask(&format!(
            "{removal}. Answer yes to delete them on the node. Any other answer keeps them, and continues the \
             update"
        ))
    }

    fn ask(&self, question: &str) -> bool {
        !self.yes && passphrase::is_interactive() && confirm(false, &printable(question)).is_ok()
    }

    /// Describes the files that a refill would delete, if any. They may merely be missing from this checkout, like a
    /// Git-ignored key.
    fn find_removal(&self, local: &Path, source: &str, copy: &Filling) -> Option<String> {
        let files = archive::small_files(local).unwrap_or_default();
        let removed = some(copy.files.keys().filter(|name| !files.contains_key(*name)));
        if removed.is_empty() {
            return None;
        }
        Some(format!("{source} on {} has files that are missing in {} ({removed})", self.node, local.display()))
    }

    /// Describes how the local files differ from the node's copy, if they do.
    fn find_difference(&self, local: &Path, source: &str) -> Result<Option<String>, Failure> {
        let node = self.node;
        let digests = archive::digests(local);
        if digests.is_empty() {
            return Ok(None);
        }
        let task = StorageTask::Compare { path: source.to_owned(), digests: digests.clone() };
        let Some(mut names): Option<Vec<String>> = jobs::run(self.client, node, Task::Storage(task))? else {
            return Ok(Some(format!(
                "could not compare {} with {source}, because {node} cannot read it",
                local.display()
            )));
        };
        // The local files may be live data that a container is writing, so skip files that changed in the meantime.
        names.retain(|name| archive::digest(local, name).is_some_and(|now| digests.get(name) == Some(&now)));
        if names.is_empty() {
            return Ok(None);
        }
        let which = if names.iter().all(String::is_empty) { String::new() } else { format!(" in {}", some(&names)) };
        Ok(Some(format!("{} differs from {source} on {node}{which}", local.display())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deploys_files_without_confirmation_only_if_just_the_local_copy_changed() {
        for (local, placed, present, expected) in [
            ("one", Some("one"), Some("one"), Decision::Keep),
            ("two", Some("one"), Some("one"), Decision::Deploy),
            ("one", Some("one"), Some("written"), Decision::Keep),
            ("two", Some("one"), Some("two"), Decision::Keep),
            ("two", Some("one"), Some("written"), Decision::Ask),
            ("two", None, Some("one"), Decision::Ask),
            ("two", None, None, Decision::Ask),
        ] {
            let copy = Filling {
                placed: placed.map(str::to_owned),
                present: present.map(str::to_owned),
                ..Filling::default()
            };
            assert_eq!(decide(local, false, &copy), expected, "{local} {copy:?}");
            assert_eq!(decide(local, true, &copy), Decision::Keep, "a directory never replaces a file");
        }
    }

    #[test]
    fn detects_a_file_that_became_a_directory_and_the_reverse() {
        let local = tempfile::TempDir::new().unwrap();
        std::fs::create_dir(local.path().join("sites")).unwrap();
        std::fs::write(local.path().join("sites/main"), "").unwrap();
        for (on_node, expected) in [
            ("sites", Some("sites")),
            ("sites/main/on/a", Some("sites/main")),
            ("sites/main", None),
            ("sites/key", None),
            ("keys/key", None),
        ] {
            let copy = Filling { files: [(on_node.to_owned(), String::new())].into(), ..Filling::default() };
            assert_eq!(find_type_change(local.path(), &copy), expected.map(Path::new), "{on_node}");
        }
    }

    #[test]
    fn detects_a_node_that_does_not_list_its_files() {
        let fingerprint = Some("one".to_owned());
        let old =
            Filling { is_directory: true, placed: fingerprint.clone(), present: fingerprint, ..Filling::default() };
        assert!(has_unlisted_files(&old));
        assert!(!has_unlisted_files(&Filling {
            files: [("key".to_owned(), "digest".to_owned())].into(),
            ..old.clone()
        }));
        assert!(!has_unlisted_files(&Filling { is_directory: false, ..old.clone() }));
        assert!(!has_unlisted_files(&Filling { present: None, ..old }));
    }
}
