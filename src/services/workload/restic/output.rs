//! Parses restic's output. None of it is trusted, because anyone with a repository's password can write anything to it.

use std::{
    collections::BTreeSet,
    fmt,
    hash::{BuildHasher as _, RandomState},
};

use postroad_actors::ports::backup::Snapshot;
use postroad_cluster::workload::backup::{BackupCause, BackupError, MadeBackup, is_snapshot_id};
use postroad_core::{collect::StableSort as _, time::WallTime};
use serde::Deserialize;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{Tags, causes::failure};

/// The maximum number of entries in a snapshot to restore. Each uses eight bytes here, and the copier's limit is far
/// lower.
const ENTRIES_MAX: usize = 20_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Release(pub(super) u32, pub(super) u32, pub(super) u32);

impl Release {
    /// Parses the output of `restic version`.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let text = str::from_utf8(line).ok()?.strip_prefix("restic ")?;
        let mut numbers = text.split(|ch: char| !ch.is_ascii_digit()).map(|digits| digits.parse::<u32>().ok());
        Some(Self(numbers.next()??, numbers.next()??, numbers.next()??))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

pub(super) fn unreadable() -> BackupError {
    failure(BackupCause::Other, "could not parse restic's output", "Install a different version of restic on this host")
}

/// Formats a time in UTC for `--time`. restic preserves fractional seconds.
pub(super) fn time_argument(wall_time: WallTime) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(wall_time.0) * 1_000_000).ok();
    let text = time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default();
    text.trim_end_matches('Z').replace('T', " ")
}

/// Whether a line is a JSON document, other than the progress messages that the oldest supported version always prints.
pub(super) fn is_result_document(line: &[u8]) -> bool {
    let is_json = line.starts_with(b"{") || line.starts_with(b"[{") || matches!(line.trim_ascii(), b"[]" | b"null");
    is_json && !line.starts_with(br#"{"message_type":"status""#)
}

/// The last line of output from `restic backup`.
#[derive(Deserialize)]
struct Summary {
    /// Old versions print only the first eight digits.
    snapshot_id: String,
    total_bytes_processed: u64,
    data_added: u64,
    /// The added size after compression. Available from restic 0.17.
    data_added_packed: Option<u64>,
}

pub(super) fn parse_backup(response: &[u8], taken: WallTime) -> Option<MadeBackup> {
    let summary: Summary = serde_json::from_slice(response).ok()?;
    is_snapshot_id(&summary.snapshot_id).then_some(MadeBackup {
        snapshot: summary.snapshot_id,
        taken,
        bytes: summary.total_bytes_processed,
        added_bytes: summary.data_added_packed.unwrap_or(summary.data_added),
        ..MadeBackup::default()
    })
}

#[derive(Deserialize)]
struct ListedSnapshot {
    id: String,
    time: String,
    tags: Option<Vec<String>>,
    /// Available from restic 0.17.
    summary: Option<ListedSummary>,
}

#[derive(Deserialize)]
struct ListedSummary {
    total_bytes_processed: Option<u64>,
}

impl ListedSnapshot {
    fn into_snapshot(self) -> Option<Snapshot> {
        let time = OffsetDateTime::parse(&self.time, &Rfc3339).ok()?;
        let taken = WallTime(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()?);
        let Tags { bytes, files, run, cluster } = Tags::parse(&self.tags.unwrap_or_default());
        let bytes = bytes.or(self.summary.and_then(|summary| summary.total_bytes_processed));
        is_snapshot_id(&self.id).then_some(Snapshot {
            id: self.id,
            taken,
            bytes,
            files,
            run,
            cluster,
            is_foreign: false,
        })
    }
}

/// Parses the output of `restic snapshots --json`, and sorts the snapshots oldest first.
#[must_use]
pub fn parse_snapshots(response: &[u8]) -> Option<Vec<Snapshot>> {
    let listed: Option<Vec<ListedSnapshot>> = serde_json::from_slice(response).ok()?;
    let mut snapshots: Vec<Snapshot> = listed.into_iter().flatten().filter_map(ListedSnapshot::into_snapshot).collect();
    snapshots.stable_sort_by_key(|snapshot| snapshot.taken);
    Some(snapshots)
}

/// A snapshot that is safe to restore.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::workload) struct Contents {
    /// The full id, so that no other snapshot can match it.
    pub(super) id: String,
    /// The total length of all files, including holes, and counting each hard link separately.
    pub(in crate::workload) bytes: u64,
}

/// A line of `ls` output. The first line has the snapshot's id, and every other line has a path.
#[derive(Deserialize)]
struct Entry {
    id: Option<String>,
    path: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    size: Option<u64>,
}

/// Returns the path and size in a line of `ls` output, unless it describes a directory or the snapshot itself.
pub(super) fn parse_file(line: &[u8]) -> Option<(String, u64)> {
    let Entry { path, kind, size, .. } = serde_json::from_slice(line).ok()?;
    if kind? == "dir" {
        return None;
    }
    Some((path?, size.unwrap_or(0)))
}

/// The hashes of the paths of symbolic links, and of all other paths.
#[derive(Default)]
struct Paths {
    links: BTreeSet<u64>,
    others: Vec<u64>,
    count: usize,
}

impl Paths {
    fn add(&mut self, hash: u64, is_link: bool) {
        self.count += 1;
        if is_link {
            self.links.insert(hash);
        } else {
            self.others.push(hash);
        }
    }

    fn has_link_collision(&self) -> bool {
        self.others.iter().any(|hash| self.links.contains(hash))
    }
}

/// Collects and validates the output of `ls`.
///
/// restic rejects names that escape their directory. However, a forged snapshot can contain a symbolic link and another
/// entry with the same name, and restic might follow that link with the node's privileges.
///
/// `ls --json` replaces invalid UTF-8 with U+FFFD, so different names can look the same. Plain `ls` prints the original
/// bytes, and decides those cases. A name with a newline can add lines to that output, but cannot hide a duplicate.
#[derive(Default)]
pub(super) struct Listing {
    id: Option<String>,
    bytes: u64,
    hasher: RandomState,
    exact: Paths,
    /// The paths that contain U+FFFD.
    lossy: Paths,
    /// The hashes of the lines of plain `ls` that are not ASCII. Every lossy path has at least one such line.
    plain_lines: BTreeSet<u64>,
    is_unreadable: bool,
}

impl Listing {
    pub(super) fn add(&mut self, line: &[u8]) {
        if !line.starts_with(b"{") {
            return;
        }
        match serde_json::from_slice(line) {
            Ok(Entry { path: Some(path), kind, size, .. }) if self.exact.count + self.lossy.count < ENTRIES_MAX => {
                let paths = if path.contains(char::REPLACEMENT_CHARACTER) { &mut self.lossy } else { &mut self.exact };
                paths.add(self.hasher.hash_one(&path), kind.as_deref() == Some("symlink"));
                self.bytes = self.bytes.saturating_add(size.unwrap_or(0));
            }
            Ok(Entry { id: Some(id), path: None, .. }) if self.id.is_none() && is_snapshot_id(&id) => {
                self.id = Some(id);
            }
            _ => self.is_unreadable = true,
        }
    }

    /// Returns the snapshot's full id, if only plain `ls` can show whether the snapshot is safe.
    pub(super) fn ambiguous_snapshot(&self) -> Option<&str> {
        if self.lossy.has_link_collision() { self.id.as_deref() } else { None }
    }

    /// Adds a line of plain `ls` output.
    pub(super) fn add_plain(&mut self, line: &[u8]) {
        if line.is_ascii() {
            return;
        }
        if self.plain_lines.len() >= ENTRIES_MAX || !self.plain_lines.insert(self.hasher.hash_one(line)) {
            self.is_unreadable = true;
        }
    }

    pub(super) fn finish(self) -> Result<Contents, BackupError> {
        let advice = "Choose another restore point from the list";
        let is_ambiguous = self.lossy.has_link_collision() && self.plain_lines.len() < self.lossy.count;
        if self.is_unreadable || self.exact.has_link_collision() || is_ambiguous {
            let what = "that backup was not restored, because Postroad could not have written its file list";
            return Err(failure(BackupCause::Other, what, advice));
        }
        // Old versions print only a warning if they cannot find the snapshot.
        let Some(id) = self.id else {
            return Err(failure(BackupCause::Absent, "that backup is not in the repository", advice));
        };
        Ok(Contents { id, bytes: self.bytes })
    }
}

/// The sample outputs are from restic 0.14.0 and 0.18.1, with some unused fields removed.
#[cfg(test)]
mod tests {
    use super::*;

    const TAKEN: WallTime = WallTime(1_767_323_045_678);

    #[test]
    fn versions_compare_numerically() {
        let old = Release::parse(b"restic 0.14.0 compiled with go1.19.8 on linux/amd64\n");
        let new = Release::parse(b"restic 0.18.1 (2c4a49a-dirty) compiled with go1.25.1 on linux/amd64\n");
        assert_eq!([old, new], [Some(Release(0, 14, 0)), Some(Release(0, 18, 1))]);
        assert!(Release::parse(b"restic 0.9.6 compiled").is_some_and(|release| release < Release(0, 12, 1)));
        assert_eq!(Release::parse(b"restic compiled manually"), None);
    }

    #[test]
    fn parses_backup_summary() {
        let old = br#"{"message_type":"summary","files_new":7,"data_added":4204,"total_bytes_processed":8388625,
            "total_duration":0.602823997,"snapshot_id":"fd4a5470"}"#;
        let new = br#"{"message_type":"summary","data_added":4213,"data_added_packed":3114,
            "total_bytes_processed":8388625,"snapshot_id":"35d13602ee4d6b09d9b75b2a32ba08eb"}"#;
        let figures = |response: &[u8]| parse_backup(response, TAKEN).map(|backup| (backup.bytes, backup.added_bytes));
        assert_eq!(figures(old), Some((8_388_625, 4_204)));
        assert_eq!(figures(new), Some((8_388_625, 3_114)));
        assert_eq!(figures(b""), None);
        assert!(is_result_document(old) && is_result_document(b"[]\n"));
        assert!(
            !is_result_document(br#"{"message_type":"status","percent_done":0}"#)
                && !is_result_document(b"[0:00] 100.00%\n")
        );
    }

    #[test]
    fn snapshots_keep_millisecond_precision_and_are_sorted() {
        let response = br#"[
            {"time":"2026-01-03T03:04:05.678Z","tags":["postroad"],"summary":{"total_bytes_processed":9},"id":"35c0d3d2"},
            {"time":"2026-01-02T04:04:05.678+01:00","hostname":"shop","tags":["postroad"],"id":"fd4a5470"},
            {"time":"0001-01-01T00:00:00Z","id":"7d22991e"}]"#;
        let listed = parse_snapshots(response).unwrap();
        assert_eq!(listed[0], Snapshot { id: "fd4a5470".to_owned(), taken: TAKEN, ..Snapshot::default() });
        assert_eq!((listed.len(), listed[1].bytes), (2, Some(9)));
        assert_eq!(parse_snapshots(b"[]\n"), Some(Vec::new()));
        assert_eq!(parse_snapshots(b""), None);
        assert_eq!(time_argument(TAKEN), "2026-01-02 03:04:05.678");
        assert_eq!(time_argument(WallTime(0)), "1970-01-01 00:00:00");
    }

    #[test]
    fn size_in_tags_takes_precedence_over_summary() {
        let response = br#"[{"time":"2026-01-03T03:04:05Z","tags":["postroad","bytes:7","files:2"],"id":"9c0614de",
            "summary":{"total_bytes_processed":9}}]"#;
        let listed = parse_snapshots(response).unwrap();
        assert_eq!([listed[0].bytes, listed[0].files], [Some(7), Some(2)]);
    }

    #[test]
    fn rejects_snapshot_if_a_symlink_shares_a_path_with_another_entry() {
        let snapshot = r#"{"time":"2026-01-03T03:04:05.678Z","paths":["/d"],"id":"9c0614de","struct_type":"snapshot"}"#;
        let directory = r#"{"name":"d","type":"dir","path":"/d","mode":2147484141,"struct_type":"node"}"#;
        let file = r#"{"name":"a\ufffd","type":"file","path":"/d/a\ufffd","size":2,"struct_type":"node"}"#;
        let link = r#"{"name":"l","type":"symlink","path":"/l","mode":134218239,"struct_type":"node"}"#;
        let forged = link.replace("/l", "/d");
        let listed = |lines: &[&str]| {
            let mut listing = Listing::default();
            for line in lines {
                listing.add(line.as_bytes());
            }
            listing.finish().map(|contents| contents.bytes).map_err(|error| error.cause)
        };
        // Two different names that are not valid UTF-8 can be printed identically.
        assert_eq!(listed(&[snapshot, directory, file, file, link]), Ok(4));
        assert_eq!(listed(&[snapshot, &forged, directory, file]), Err(BackupCause::Other));
        assert_eq!(listed(&[snapshot, directory, &forged]), Err(BackupCause::Other));
        assert_eq!(listed(&[snapshot, &link[..20]]), Err(BackupCause::Other));
        assert_eq!(listed(&[]), Err(BackupCause::Absent));
    }

    #[test]
    fn accepts_paths_that_look_the_same_in_json_only_if_their_bytes_differ() {
        let cases: [(&str, &[u8], bool); 8] = [
            (r"/a\ufffd", b"/a\xe8\n/a\xe9\n", true),
            (r"/a\ufffd", b"/a\xe8\n/a\xef\xbf\xbd\n", true),
            (r"/a\ufffd", b"/a\xe8\n/a\xe8\n", false),
            // The plain list is missing or incomplete.
            (r"/a\ufffd", b"", false),
            (r"/a\ufffd", b"/a\xe8\n", false),
            // A newline adds a line that looks like another name.
            (r"/a\ufffd", b"/a\xe8\n/a\xe8\n/b\n/a\xe9\n", false),
            (r"/a\ufffd\n\ufffd", b"/a\xe8\n\xe9\n/a\xe8\n\xe9\n", false),
            // The plain list never overrides a collision of valid names.
            ("/a", b"/a\xe8\n/a\xe9\n", false),
        ];
        for (path, plain, is_accepted) in cases {
            let mut listing = Listing::default();
            listing.add(br#"{"id":"9c0614de"}"#);
            for kind in ["symlink", "dir"] {
                listing.add(format!(r#"{{"type":"{kind}","path":"{path}"}}"#).as_bytes());
            }
            assert_eq!(listing.ambiguous_snapshot().is_some(), path != "/a");
            for line in plain.split_inclusive(|byte| *byte == b'\n') {
                listing.add_plain(line);
            }
            assert_eq!(listing.finish().is_ok(), is_accepted, "{}", plain.escape_ascii());
        }
    }
}
