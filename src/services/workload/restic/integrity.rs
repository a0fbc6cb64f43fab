//! restic's commands that verify and repair a repository.

use postroad_cluster::{
    printable::shortened,
    workload::{
        backup::{
            BackupCause, BackupError, is_same_snapshot, is_snapshot_id,
            verification::{Damage, DataPart},
        },
        limits::DATA_REASON_BYTES_MAX,
    },
};
use tokio::task::spawn_blocking;

use super::{
    Call, DIRECTORY, Restic, WorkKind, cache,
    causes::{self, Outcome, RunResult, failure},
    checked_id,
    output::Release,
};

/// The first version with `repair index`, which replaces `rebuild-index`.
const REPAIRS_INDEX: Release = Release(0, 16, 0);

/// The first version in which `repair packs` needs no feature flag.
const REPAIRS_PACKS: Release = Release(0, 17, 0);

/// The maximum length of the quote from restic's first error. The rest of the alert has to fit next to it.
const QUOTE_BYTES_MAX: usize = 240;

/// restic's messages for missing or corrupt data. This list and the next three are in lower case.
const DAMAGE: &[&str] = &[
    "repository contains errors",
    "loadindex returned errors",
    ": does not exist",
    "ciphertext verification failed",
    "invalid data returned",
    "not found in repository",
    "> not found",
];

/// The messages for a corrupt pack file. The first id in such a line is the pack file's id.
const CORRUPT_PACK: &[&str] = &["pack id does not match", "unexpected pack id", " errors: ["];

/// The messages for corrupt data that do not identify a pack file.
const CORRUPT_DATA: &[&str] =
    &["ciphertext verification failed", "invalid data returned", "invalid hash", "wrong data"];

/// The messages for data that the index does not list. The data itself may be intact, if only an index file was lost.
const NOT_INDEXED: &[&str] = &["not found in repository", "> not found", "unknown blob "];

fn has_any(line: &str, phrases: &[&str]) -> bool {
    let line = line.to_lowercase();
    phrases.iter().any(|phrase| line.contains(phrase))
}

/// The lines in which restic reports an error that it did not overcome by retrying.
fn final_errors(ended: &RunResult) -> Vec<String> {
    let lines = ended.errors.iter().filter(|line| !causes::mentions_retry(line));
    lines.map(|line| causes::extract_message(line)).filter(|line| !line.is_empty()).collect()
}

/// Whether a run failed because the repository's content is damaged. Runs with access errors are excluded, because
/// restic also reports "repository contains errors" when the storage goes down during a check.
fn shows_damage(ended: &RunResult) -> bool {
    let lines = final_errors(ended);
    matches!(ended.outcome, Outcome::Exited(_) | Outcome::Aborted)
        && lines.iter().any(|line| has_any(line, DAMAGE))
        && !lines.iter().any(|line| causes::is_access_error(line))
}

/// What a failed check found, or `None` if it could not run.
fn found_damage(ended: &RunResult, secrets: Vec<String>) -> Option<Damage> {
    if !shows_damage(ended) {
        return None;
    }
    let lines = final_errors(ended);
    let mut corrupt_packs = Vec::new();
    for line in lines.iter().filter(|line| has_any(line, CORRUPT_PACK)) {
        let mut words = line.split(|ch: char| !ch.is_ascii_alphanumeric());
        corrupt_packs.extend(words.find(|word| is_snapshot_id(word)).map(str::to_owned));
    }
    // Ignore errors about the index, because a repair simply rebuilds it.
    let has_corrupt_data = lines.iter().any(|line| has_any(line, CORRUPT_DATA) && !line.contains("<index/"));
    // A line that ends with a colon only introduces the next.
    let first = lines.iter().find(|line| !line.ends_with(':'))?;
    let mut reason = causes::redacted(first, secrets);
    if let Some(id) = corrupt_snapshot(first) {
        reason = format!("{reason}. A repair cannot delete it, so first move snapshots/{id}* out of the repository");
    }
    Some(Damage {
        reason: shortened(&reason, QUOTE_BYTES_MAX),
        incomplete: Vec::new(),
        is_located: corrupt_packs.is_empty() && !has_corrupt_data,
        corrupt_packs,
    })
}

/// Returns the start of a snapshot's id, if the line reports that its file is corrupt. `restic forget` ignores such a
/// snapshot.
fn corrupt_snapshot(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once("<snapshot/")?;
    let (id, _) = rest.split_once('>')?;
    (is_snapshot_id(id) && has_any(line, CORRUPT_DATA)).then_some(id)
}

/// Whether a run failed because an index file is corrupt. One such file fails every backup and every restore.
pub(super) fn shows_corrupt_index(ended: &RunResult) -> bool {
    matches!(ended.outcome, Outcome::Exited(1) | Outcome::Aborted)
        && shows_damage(ended)
        && final_errors(ended).iter().any(|line| line.contains("<index/"))
}

/// Whether a snapshot that could not be read may become readable once the index is rebuilt.
fn may_need_new_index(ended: &RunResult) -> bool {
    let is_not_indexed = final_errors(ended).iter().any(|line| has_any(line, NOT_INDEXED));
    shows_corrupt_index(ended) || (!ended.has_succeeded() && is_not_indexed && shows_damaged_snapshot(ended))
}

/// Whether the errors of a failed read show that rebuilding the index may help. This is for `recover`, which runs
/// restic on a host that has no node yet.
#[must_use]
pub fn suggests_damaged_index(errors: &str) -> bool {
    may_need_new_index(&RunResult { outcome: Outcome::Exited(1), errors: errors.lines().map(str::to_owned).collect() })
}

/// Returns the restic command that rebuilds the index, given the output of `restic version`.
#[must_use]
pub fn index_rebuild_arguments(version: &[u8]) -> &'static [&'static str] {
    rebuild_arguments(Release::parse(version).unwrap_or(REPAIRS_INDEX))
}

fn rebuild_arguments(release: Release) -> &'static [&'static str] {
    if release >= REPAIRS_INDEX { &["repair", "index", "--quiet"] } else { &["rebuild-index", "--quiet"] }
}

/// Whether a snapshot could not be read because the repository has lost or corrupted some of its data.
fn shows_damaged_snapshot(ended: &RunResult) -> bool {
    // A lost pack file causes one of two messages. Once the index has been rebuilt, restic no longer looks for the
    // file, and reports an unknown blob instead.
    let is_data_loss = |line: &String| causes::is_pack_missing(line) || line.contains("Unknown blob ");
    shows_damage(ended) || ended.errors.iter().any(is_data_loss)
}

impl Restic {
    /// Like [`Self::require_success`], for a call that reads a snapshot in order to restore it.
    pub(super) fn require_readable(&self, ended: &RunResult) -> Result<(), BackupError> {
        if ended.has_succeeded() || !shows_damaged_snapshot(ended) {
            return self.require_success(ended);
        }
        let what = "that backup is damaged, because the storage has lost or corrupted some of its data";
        let advice = format!(
            "Restore an older backup, which loses the writes in between. Afterwards, delete the damaged ones: \
             postroad backups repair {}",
            self.host
        );
        Err(failure(BackupCause::Other, what, &advice))
    }

    /// Checks the repository's structure, and reads one part of its data.
    pub(in crate::workload) async fn verify(&self, part: Option<DataPart>) -> Result<Option<Damage>, BackupError> {
        let mut call = Call::new(WorkKind::Background, &["check", "--quiet"]);
        if let Some(DataPart { number, count }) = part {
            call = call.with(format!("--read-data-subset={number}/{count}"));
        }
        let (ended, _) = self.run_past_stale_locks(&call).await?;
        if ended.has_succeeded() {
            return Ok(None);
        }
        found_damage(&ended, self.secrets()).map(Some).ok_or_else(|| self.explain(&ended))
    }

    pub(in crate::workload) async fn rebuild_index(&self) -> Result<(), BackupError> {
        self.run_and_read(Call::new(WorkKind::Background, rebuild_arguments(self.release))).await.map(drop)
    }

    /// Rebuilds the index if it may have made a run fail, and returns whether it did. This deletes no data, so it needs
    /// no confirmation.
    pub(super) async fn repair_index(&self, ended: &RunResult) -> Result<bool, BackupError> {
        if !may_need_new_index(ended) {
            return Ok(false);
        }
        tracing::warn!(repository = self.host, "rebuilding the damaged index of a backup repository");
        if let Err(error) = self.rebuild_index().await {
            let reason = format!("the repository's index is damaged, and could not be rebuilt: {}", error.reason);
            return Err(BackupError::new(error.cause, shortened(&reason, DATA_REASON_BYTES_MAX - 1)));
        }
        Ok(true)
    }

    /// If a run has read corrupt data, removes the corrupt files from the cache. Returns whether there were any.
    pub(super) async fn repair_cache(&self, ended: &RunResult) -> bool {
        if !final_errors(ended).iter().any(|line| has_any(line, CORRUPT_DATA)) {
            return false;
        }
        let directory = self.node.join(DIRECTORY).join(cache::DIRECTORY);
        let removed = spawn_blocking(move || cache::remove_corrupt_files(&directory)).await.unwrap_or(0);
        if removed > 0 {
            tracing::warn!(removed, "removed corrupt files from restic's cache");
        }
        removed > 0
    }

    /// Salvages the intact blobs of these pack files, and deletes the files. restic leaves a copy of each in its working
    /// directory.
    pub(in crate::workload) async fn repair_packs(&self, packs: &[String]) -> Result<(), BackupError> {
        // Look up the full ids of the pack files, because old versions print only the first eight digits.
        let mut existing = Vec::new();
        let keep_listed = |line: &[u8]| {
            let id = String::from_utf8_lossy(line.trim_ascii()).into_owned();
            if existing.len() < packs.len() && packs.iter().any(|pack| is_same_snapshot(pack, &id)) {
                existing.push(id);
            }
        };
        let ended = self.run(&Call::new(WorkKind::Background, &["list", "packs", "--no-lock"]), keep_listed).await?;
        self.require_success(&ended)?;
        let Some(first) = existing.first() else { return Ok(()) };
        if self.release < REPAIRS_PACKS {
            let what = format!("restic {} cannot repair the corrupt file data/{}/{first}", self.release, &first[..2]);
            let advice = format!(
                "Install restic {REPAIRS_PACKS} or later, or move that file out of the repository. Then repeat the repair"
            );
            return Err(failure(BackupCause::Other, &what, &advice));
        }
        let mut call = Call::new(WorkKind::Background, &["repair", "packs", "--quiet"]);
        call.words.extend(existing.into_iter().map(Into::into));
        self.run_and_read(call).await.map(drop)
    }

    /// Whether the index has every tree and blob of a snapshot. `restic stats` fails if one is missing.
    pub(in crate::workload) async fn is_complete(&self, snapshot: &str) -> Result<bool, BackupError> {
        let words = ["stats", "--json", "--no-lock", "--mode=raw-data", checked_id(snapshot)?];
        let (ended, _) = self.run_for_json(&Call::new(WorkKind::Background, &words)).await?;
        if ended.has_succeeded() {
            Ok(true)
        } else if shows_damage(&ended) {
            Ok(false)
        } else {
            Err(self.explain(&ended))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `restic dump` prints in 0.14.0 and 0.18.1, with shorter ids.
    #[test]
    fn only_errors_about_the_index_suggest_rebuilding_it() {
        for (errors, expected) in [
            ("Fatal: load <index/f5c61cc5d0>: invalid data returned", true),
            ("LoadRaw(<index/f5c61cc5d0>): invalid data returned", true),
            ("cannot dump file: id 22f2d2d3c28f not found in repository", true),
            ("Fatal: loading tree for snapshot \"fd4a5470\" failed: id 60d2ecabe809 not found in repository", true),
            ("Load(<index/f5c61cc5d0>, 0, 0) failed: dial tcp 127.0.0.1:8333: connect: connection refused", false),
            ("Fatal: wrong password or no key found", false),
            ("the backup location did not respond within 60 s", false),
        ] {
            assert_eq!(suggests_damaged_index(errors), expected, "{errors}");
        }
        assert_eq!(index_rebuild_arguments(b"restic 0.14.0 compiled with go1.19.8")[0], "rebuild-index");
        assert_eq!(index_rebuild_arguments(b"restic 0.18.1 compiled with go1.25.1")[0], "repair");
    }

    /// What restic 0.14.0 and 0.18.1 print, with shorter ids and paths.
    #[test]
    fn check_distinguishes_missing_data_corruption_and_outages() {
        let fatal = "Fatal: repository contains errors";
        let retry = "Load(<data/f53b2401a6>, 0, 0) returned error, retrying after 552ms:";
        let missing = "pack f53b2401a696: does not exist";
        let refused = "dial tcp 127.0.0.1:8333: connect: connection refused";
        let unreadable = "decrypting blob <data/7a06b36c> from f344ca50 failed: ciphertext verification failed";
        let located = Some((true, ""));
        for (errors, expected) in [
            (format!("{missing}\n{fatal}"), located),
            (format!("{missing}\n{retry} open /b/data/f5/f53b: no such file or directory"), located),
            (format!("{retry} {refused}\n{missing}\n{fatal}"), located),
            (format!("pack f53b2401a696: unexpected file size: got 1000, expected 300127\n{fatal}"), located),
            (
                format!(
                    "error: error loading index b848a978: LoadRaw(<index/b848a978b5>): invalid data returned\n{fatal}"
                ),
                located,
            ),
            (
                format!("Pack ID does not match, want f53b2401a696, got b0dad0af624a\n{fatal}"),
                Some((false, "f53b2401a696")),
            ),
            (
                format!("pack f344ca50ab5c contains 2 errors: [blob 7a06b36c: {unreadable}]\n{fatal}"),
                Some((false, "f344ca50ab5c")),
            ),
            (format!("error for tree e10f9dcd:\n  {unreadable}\n{fatal}"), Some((false, ""))),
            (format!("{retry} {refused}\ndownload error: {refused}\n{fatal}"), None),
            ("unable to create lock in backend: repository is already locked by PID 3879".to_owned(), None),
            ("Fatal: unable to open config file: <config/> does not exist".to_owned(), None),
        ] {
            let ended = RunResult { outcome: Outcome::Exited(1), errors: errors.lines().map(str::to_owned).collect() };
            let found =
                found_damage(&ended, Vec::new()).map(|damage| (damage.is_located, damage.corrupt_packs.concat()));
            assert_eq!(found.as_ref().map(|(is_located, packs)| (*is_located, packs.as_str())), expected, "{errors}");
        }
    }
}
