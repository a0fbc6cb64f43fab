//! Determines why a restic run failed, and what the operator should do about it.
//!
//! Versions before 0.17 exit with 1 for every failure, and no version has exit codes for storage errors. The cause is
//! therefore derived from the error messages.

use std::{cmp::Reverse, path::Path, time::Duration};

use postroad_cluster::{
    printable::shortened,
    workload::{
        backup::{BackupCause, BackupError},
        limits::DATA_REASON_BYTES_MAX,
    },
};
use postroad_core::collect::StableSort as _;
use postroad_host::output::format::duration;
use serde_json::Value;

/// The text that precedes each error that restic retries.
const RETRY: &str = " returned error, retrying after ";

/// Shorter values are not redacted, because they cannot be secret and redacting them would garble other words.
const SECRET_BYTES_MIN: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Exited(i32),
    /// restic was killed by a signal that did not come from this node.
    Killed,
    /// restic was aborted while it was retrying a request.
    Aborted,
    /// A brief call timed out after this time.
    Unresponsive(Duration),
    /// A long call timed out after this time.
    Unfinished(Duration),
    /// A long call was aborted because it moved no data for this time.
    Stalled(Duration),
}

impl Outcome {
    /// A backup stored a snapshot that is missing some files.
    pub(super) const INCOMPLETE: Self = Self::Exited(3);
}

#[derive(Debug)]
pub(super) struct RunResult {
    pub(super) outcome: Outcome,
    /// The last lines of standard error.
    pub(super) errors: Vec<String>,
}

impl RunResult {
    /// Whether the call succeeded. The exit status is not enough, because some versions exit with 0 even though the
    /// storage refused to remove a snapshot.
    pub(super) fn has_succeeded(&self) -> bool {
        self.outcome == Outcome::Exited(0) && !self.has_left_snapshot()
    }

    /// Whether a backup may have found that the previous snapshot refers to data which the repository has lost, or
    /// could not find the previous snapshot because the file of any snapshot is corrupt.
    ///
    /// The JSON output of restic 0.14 leaves out the reason, and reports such a file exactly like an unreadable one.
    pub(super) fn may_have_damaged_parent(&self) -> bool {
        let phrases = ["not found in the repository index", "the repository could be damaged"];
        self.outcome == Outcome::INCOMPLETE
            || self.errors.iter().any(|line| phrases.iter().any(|phrase| line.contains(phrase)))
            || self.errors.iter().any(|line| line.contains("Error loading snapshot ") && !is_access_error(line))
    }

    fn has_left_snapshot(&self) -> bool {
        self.errors.iter().any(|line| line.contains("unable to remove ") && line.contains("snapshot/"))
    }
}

/// A failure that is recognized by its message.
struct KnownFailure {
    /// The phrases to match, in lower case.
    phrases: &'static [&'static str],
    cause: BackupCause,
    what: &'static str,
    advice: &'static str,
}

const CHECK_NETWORK: &str = "Check the location's address, and this host's network, proxy and certificates";

/// The known failures. The first entry that matches a line is used.
const KNOWN_FAILURES: &[KnownFailure] = &[
    KnownFailure {
        phrases: &["wrong password or no key found"],
        cause: BackupCause::WrongPassword,
        what: "the key does not open the repository",
        advice: "Run postroad backups set with the key file that created the repository, or with another location",
    },
    KnownFailure {
        phrases: &["repository is already locked"],
        cause: BackupCause::Locked,
        what: "the repository is locked by another restic process",
        advice: "Wait for it to finish. A stale lock is removed after 30 minutes",
    },
    KnownFailure {
        phrases: &["unsupported repository version"],
        cause: BackupCause::NoRestic,
        what: "the repository requires a newer restic than this host has",
        advice: "Install the same version of restic on all hosts",
    },
    KnownFailure {
        // Hosts only accept backends that the official restic build supports. Debian 13 builds it without Azure.
        phrases: &["invalid backend"],
        cause: BackupCause::NoRestic,
        what: "this host's restic was built without support for this kind of storage",
        advice: "Install restic's official binary on every host: https://github.com/restic/restic/releases",
    },
    KnownFailure {
        phrases: &["is damaged: ciphertext verification failed", "repository already contains keys"],
        cause: BackupCause::Other,
        what: "the repository is damaged, or was never fully initialized",
        advice: "Run restic check on it. Only if no backup has ever been written to it, delete it",
    },
    KnownFailure {
        phrases: &["no matching id found"],
        cause: BackupCause::Absent,
        what: "that backup is not in the repository",
        advice: "Choose another restore point from the list",
    },
    KnownFailure {
        // The messages from disks and shares, MinIO, Ceph, Backblaze and the REST server.
        phrases: &[
            "no space left",
            "quota exceeded",
            "minimum free d",
            "code quotaexceeded",
            "cap exceeded",
            "insufficient storage",
        ],
        cause: BackupCause::Full,
        what: "the backup storage is full",
        advice: "Free some space there, or raise its quota",
    },
    KnownFailure {
        phrases: &["read-only file system", "permission denied"],
        cause: BackupCause::Denied,
        what: "the node does not have permission to use the repository's files",
        advice: "Give the node's user read and write access. If the nodes run as different users, use a bucket",
    },
    KnownFailure {
        phrases: &[
            "access denied",
            "signature we calculated does not match",
            "does not exist in our records",
            "token has expired",
            "401 unauthorized",
            "403 forbidden",
            ": 401:",
            "failed to authenticate",
            "authorization failed",
            "not authorized",
            "no credentials found",
        ],
        cause: BackupCause::Denied,
        what: "the storage rejected the credentials",
        advice: "Run postroad backups set with an --env-file whose credentials can list, read, write and delete there",
    },
    KnownFailure {
        phrases: &[
            "dial tcp",
            "proxyconnect tcp",
            "connection reset",
            "broken pipe",
            "i/o timeout",
            "handshake timeout",
            "deadline exceeded",
            "x509: ",
            "tls: ",
            "http response to https client",
            "bad gateway",
            "service unavailable",
            "host is down",
            "stale file handle",
        ],
        cause: BackupCause::Unreachable,
        what: "this host cannot reach the backup storage",
        advice: CHECK_NETWORK,
    },
];

/// These phrases only count in a line about opening the repository. Elsewhere they refer to one of its files.
const ABSENT: &KnownFailure = &KnownFailure {
    phrases: &["does not exist", "no such file or directory", "not found", ": 404:"],
    cause: BackupCause::Absent,
    what: "the repository is missing",
    advice: "Restore it, or create a new one with postroad backups disable and then backups set",
};

/// Builds an error that is short enough for the cluster to store without truncation. `advice` is one sentence.
pub(in crate::workload) fn failure(cause: BackupCause, what: &str, advice: &str) -> BackupError {
    let reason = format!("{}. {advice}", what.trim_end_matches('.'));
    BackupError::new(cause, shortened(&reason, DATA_REASON_BYTES_MAX - 1))
}

/// Whether a line reports that restic will retry a request. Removing a lock does not count, because the work is
/// finished by then.
pub(super) fn is_retry(line: &str) -> bool {
    line.contains(RETRY) && !line.starts_with("Remove(<lock/")
}

/// Whether a line only reports a retry, or its success.
pub(super) fn mentions_retry(line: &str) -> bool {
    line.contains(RETRY) || line.contains(" operation successful after ")
}

/// Whether a line reports that the storage or the repository could not be used at all.
pub(super) fn is_access_error(line: &str) -> bool {
    recognize(line).is_some_and(|known| known.cause != BackupCause::Other)
}

pub(super) fn is_open_error(line: &str) -> bool {
    line.contains("<config/") || line.contains("unable to open config file")
}

/// Whether a line reports a retry of a request that is certain to fail again.
pub(super) fn is_futile_retry(line: &str) -> bool {
    // Before 0.17, restic spends most of a minute retrying each missing pack file.
    is_retry(line)
        && (is_pack_missing(line) || recognize(line).is_some_and(|known| known.cause != BackupCause::Unreachable))
}

pub(super) fn is_pack_missing(line: &str) -> bool {
    line.contains("Load(<data/") && ABSENT.phrases.iter().any(|phrase| line.contains(phrase))
}

fn recognize(line: &str) -> Option<&'static KnownFailure> {
    let lower = line.to_lowercase();
    let fits = |known: &KnownFailure| known.phrases.iter().any(|phrase| lower.contains(phrase));
    if let Some(known) = KNOWN_FAILURES.iter().find(|known| fits(known)) {
        return Some(known);
    }
    (is_open_error(line) && fits(ABSENT)).then_some(ABSENT)
}

/// Extracts the message from a line, which newer versions wrap in JSON. For an unreadable file, older versions give
/// only its name and no reason.
pub(super) fn extract_message(line: &str) -> String {
    let json: Value = serde_json::from_str(line).unwrap_or_default();
    let text = json["message"].as_str().or(json["error"]["message"].as_str()).or(json["item"].as_str());
    text.unwrap_or(line).trim().replace('\n', "; ")
}

/// Formats a line for display, without restic's prefixes and with secrets redacted.
fn format_line(line: &str, secrets: &[String]) -> String {
    let after_retry = line.split_once(RETRY).and_then(|(_, rest)| rest.split_once(": "));
    let line = after_retry.map_or(line, |(_, error)| error).replace("Fatal: ", "");
    let mut kept = Vec::new();
    for word in line.split(' ') {
        // Drop a URL's query string, which may contain a signature.
        let address = word.split_once('?').filter(|(address, _)| address.contains("://"));
        kept.push(address.map_or(word, |(address, _)| address.trim_start_matches('"')));
    }
    let mut text = kept.join(" ");
    for secret in secrets {
        text = text.replace(secret.as_str(), "…");
    }
    text
}

/// The secrets to redact, longest first, because one may contain another.
fn redaction_list(mut secrets: Vec<String>) -> Vec<String> {
    secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
    secrets.stable_sort_by_key(|secret| Reverse(secret.len()));
    secrets
}

pub(super) fn redacted(line: &str, secrets: Vec<String>) -> String {
    format_line(line, &redaction_list(secrets))
}

/// Converts a failed run into an error. `node` is the node's data directory, where restic keeps its cache and writes
/// downloads.
pub(super) fn explain(ended: &RunResult, node: &Path, secrets: Vec<String>) -> BackupError {
    let secrets = redaction_list(secrets);
    let lines: Vec<String> =
        ended.errors.iter().map(|line| extract_message(line)).filter(|line| !line.is_empty()).collect();
    let quote = |what: &str, line: Option<&String>| match line {
        Some(line) => format!("{what}: {}", format_line(line, &secrets)),
        None => what.to_owned(),
    };
    if ended.has_left_snapshot() {
        let advice = "Allow the credentials to delete, or remove old snapshots with restic forget from another machine";
        return failure(BackupCause::Denied, "the storage did not allow a snapshot to be removed", advice);
    }
    if ended.outcome == Outcome::INCOMPLETE {
        let file = lines.iter().rfind(|line| !line.starts_with("Warning: "));
        let advice = "Check the disk, and that the node's user can read the data";
        return failure(BackupCause::Data, &quote("restic could not read every file", file), advice);
    }

    let own_files = format!("{}/", node.display());
    for line in lines.iter().rev() {
        let Some(known) = recognize(line) else { continue };
        if !line.contains(&own_files) {
            return failure(known.cause, &quote(known.what, Some(line)), known.advice);
        }
        if known.cause == BackupCause::Full {
            let what = format!("the disk that holds {} is full", node.display());
            return failure(BackupCause::Full, &what, "Free some space on that disk");
        }
    }

    // The last line may be only an error count, or a question about whether the repository exists.
    let is_error = |line: &&String| line.contains(": ") && !line.contains("There were ");
    let last = lines.iter().rfind(is_error).or(lines.last());
    match ended.outcome {
        Outcome::Unresponsive(time) => {
            let what = format!("restic got no response from the storage within {}", duration(time));
            failure(BackupCause::Unreachable, &quote(&what, last), CHECK_NETWORK)
        }
        Outcome::Unfinished(time) => {
            let what = format!("restic did not finish within {}", duration(time));
            failure(BackupCause::Other, &what, "Check the speed of this host's connection to the storage")
        }
        Outcome::Stalled(time) => {
            let what = format!("restic was aborted, because it made no progress for {}", duration(time));
            failure(BackupCause::Unreachable, &what, "Check the storage, and this host's connection to it")
        }
        Outcome::Killed => {
            failure(BackupCause::Other, "restic was killed", "Check whether this host has run out of memory")
        }
        Outcome::Exited(_) | Outcome::Aborted => {
            let advice = "Check the location, and the storage's log, free space and quota";
            failure(BackupCause::Other, &quote("restic failed", last), advice)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explained(outcome: Outcome, errors: &str) -> BackupError {
        let ended = RunResult { outcome, errors: errors.lines().map(str::to_owned).collect() };
        let secrets = ["hunter2", "hunter2-long", "a"].map(str::to_owned).into();
        explain(&ended, Path::new("/var/lib/postroad"), secrets)
    }

    /// The messages are from restic 0.14.0 and 0.18.1 with a directory, a REST server and an S3 server. Only the paths
    /// were changed.
    #[test]
    fn classifies_each_failure_and_quotes_restic() {
        use BackupCause::{Absent, Denied, Full, Locked, NoRestic, Other, Unreachable, WrongPassword};
        let question = "\nIs there a repository at the following location?\ns3:http://127.0.0.1:8333/bucket/cluster";
        let opening = |error: &str| format!("Fatal: unable to open config file: {error}{question}");
        let retry =
            |request: &str, error: &str| format!("{request} returned error, retrying after 1.4250589s: {error}");
        let exit = |message: &str| format!(r#"{{"message_type":"exit_error","code":1,"message":"{message}"}}"#);
        let locked = "unable to create lock in backend: repository is already locked exclusively by PID 5322 on vm by \
                      root (UID 0, GID 0)\nlock was created at 2026-12-31 19:41:14 (554.571158ms ago)\n\
                      storage ID b8aa21ae\nthe `unlock` command can be used to remove stale locks";
        let full = "Fatal: unable to save snapshot: write /mnt/b/data/bc/bce3-tmp-5417335: no space left on device";
        let refused = "Stat: Get \"http://127.0.0.1:8399/bucket/?location=\": dial tcp 127.0.0.1:8399: connect: \
                       connection refused";
        let signature = "Stat: The request signature we calculated does not match the signature you provided. Check \
                         your key and signing method.";
        let config = "Stat(<config/>)";
        let lock = "Save(<lock/974e4dc1f5>)";
        for (errors, cause, quoted) in [
            (opening("stat /mnt/b/cluster/config: no such file or directory"), Absent, "/mnt/b/cluster/config"),
            (opening("Stat: The specified key does not exist."), Absent, "key does not exist. Restore"),
            (opening("<config/> does not exist"), Absent, "does not exist"),
            (retry(config, "Stat: The specified bucket does not exist"), Absent, "missing: Stat: The specified bucket"),
            (exit(r#"no matching ID found for prefix \"0123abcd\""#), Absent, "0123abcd"),
            (opening("Stat: b2_download_file_by_name: 404: "), Absent, "404"),
            (retry(config, "Stat: b2_download_file_by_name: 404: "), Absent, "404"),
            (opening("Stat: 404: "), Absent, "404"),
            ("Fatal: parsing repository location failed: invalid backend\nIf the repository is in a local directory, \
              you need to add a `local:` prefix".to_owned(), NoRestic, "official binary"),
            (opening(refused), Unreachable, "Get http://127.0.0.1:8399/bucket/ dial tcp"),
            (retry(config, refused), Unreachable, "connection refused"),
            (opening(signature), Denied, "signature"),
            (opening("Stat: The access key ID you provided does not exist in our records."), Denied, "access key"),
            (opening("unexpected HTTP response (401): 401 Unauthorized"), Denied, "401"),
            (retry(lock, "client.PutObject: Access Denied."), Denied, "Access Denied"),
            (retry(lock, "open /mnt/b/locks/84e2-tmp-389003642: read-only file system"), Denied, "read-only"),
            ("Fatal: wrong password or no key found".to_owned(), WrongPassword, "wrong password"),
            (locked.to_owned(), Locked, "PID 5322 on vm"),
            (exit(&locked.replace('\n', "\\n")), Locked, "PID 5322 on vm"),
            (full.to_owned(), Full, "/mnt/b/data"),
            (exit(full), Full, "no space left"),
            (full.replace("/mnt/b", "/var/lib/postroad/restic"), Full, "the disk that holds /var/lib/postroad is full"),
            ("Fatal: config or key 6e7e is damaged: ciphertext verification failed".to_owned(), Other, "delete it"),
            (opening("client.GetObject: Bucket name cannot be shorter than 3 characters"), Other, "Bucket name"),
            (retry(lock, "client.PutObject: We encountered an internal error, please try again."), Other, "quota"),
        ] {
            let error = explained(Outcome::Exited(1), &errors);
            assert!(error.cause == cause && error.reason.contains(quoted), "{errors}: {error:?}");
            assert!(error.reason.len() < DATA_REASON_BYTES_MAX && !error.reason.ends_with('.'), "{error:?}");
            if is_retry(&errors) {
                assert_eq!(is_futile_retry(&errors), ![Unreachable, Other].contains(&cause), "{errors}");
            }
        }
    }

    #[test]
    fn unreadable_file_is_reported_as_a_data_error_not_a_storage_error() {
        let old = r#"{"message_type":"error","error":{"Op":"open","Path":"src/big","Err":13},"during":"archival","item":"/srv/big"}
Warning: at least one source file could not be read"#;
        let new = r#"{"message_type":"error","error":{"message":"/srv/big: open src/big: permission denied"},"item":"/srv/big"}
{"message_type":"exit_error","code":3,"message":"Warning: at least one source file could not be read"}"#;
        for errors in [old, new] {
            let error = explained(Outcome::INCOMPLETE, errors);
            assert!(error.cause == BackupCause::Data && error.reason.contains("file: /srv/big"), "{error:?}");
        }
    }

    #[test]
    fn failed_snapshot_removal_is_an_error_regardless_of_exit_status() {
        for status in [0, 3] {
            let errors = vec!["unable to remove snapshot/9c0614de from the repository\n".to_owned()];
            let ended = RunResult { outcome: Outcome::Exited(status), errors };
            assert!(!ended.has_succeeded());
            assert_eq!(explain(&ended, Path::new("/var/lib/postroad"), Vec::new()).cause, BackupCause::Denied);
        }
    }

    #[test]
    fn storage_timeout_is_reported_as_unreachable() {
        let error = explained(Outcome::Unresponsive(Duration::from_mins(1)), "");
        assert_eq!(error.cause, BackupCause::Unreachable);
    }

    #[test]
    fn reason_is_truncated_and_redacted() {
        let errors =
            format!("Fatal: hunter2-long https://a.invalid/b?sig=signed {} hunter2\x1b[2K", "word ".repeat(200));
        let reason = explained(Outcome::Exited(1), &errors).reason;
        assert!(["hunter2", "-long", "signed", "\x1b"].iter().all(|secret| !reason.contains(secret)), "{reason}");
        assert!(reason.len() < DATA_REASON_BYTES_MAX && reason.ends_with("free space and quota"), "{reason}");
    }
}
