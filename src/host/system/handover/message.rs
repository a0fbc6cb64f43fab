//! The messages between a supervisor and its worker.
//!
//! A worker's life cycle has these steps:
//!
//! 1. It receives [`Order::Launch`], validates its configuration, and sends [`Note::Checked`].
//! 2. Once no other worker is running, it receives [`Order::Start`], opens its data and sockets, and sends
//!    [`Note::Ready`].
//! 3. During a reload, it receives [`Order::HandOver`]. It either deposits its connections and sends [`Note::Leaving`],
//!    or sends [`Note::Deferred`] and continues to serve.
//!
//! The two processes may run different releases. A new field therefore needs a default, nothing may be renamed, and the
//! receiver ignores unknown messages.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::store::Index;
use crate::config::pinned::Texts;

/// The first word of a worker's command line. The number of its channel's descriptor follows, and then the command.
pub const WORKER: &str = "worker";

/// From a supervisor to its worker.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// The first message, with the configuration files that the worker is to use in place of those on disk.
    Launch(Launch, Texts),
    /// The worker may open its data and sockets. The index describes the attached descriptors.
    Start(Index),
    Report(Report),
    /// Confirms the worker's oldest unconfirmed [`Note::Replace`]: the last report that was sent includes it.
    Confirm,
    /// Requests a [`Note::Pong`]. A worker that does not reply in time is killed.
    Ping,
    /// Every note before that [`Note::Sync`] has taken effect.
    Synced(u64),
    /// Reload the configuration, and apply it if that does not require a new worker.
    Refresh,
    HandOver {
        force: bool,
    },
    /// The supervisor received SIGTERM or SIGINT.
    Stop {
        is_interrupt: bool,
    },
}

/// Why and how a worker is started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Launch {
    /// Whether this worker is meant to replace a running worker, which keeps serving if this one finds an error.
    pub is_candidate: bool,
    /// Whether another worker ran before this one.
    pub is_replacement: bool,
    /// Whether root started the supervisor, in which case root's default paths apply.
    pub was_root: bool,
    /// The data directory of the node, which no reload may change.
    pub data: Option<PathBuf>,
    /// The last [`Note::Ports`].
    pub ports: BTreeMap<String, SocketAddr>,
}

/// From a worker to its supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub enum Note {
    Log(LogSettings),
    /// The configuration is valid. The worker has not changed anything yet, and is waiting for [`Order::Start`].
    Checked {
        release: String,
    },
    /// The worker's configured listen addresses by key. The next worker uses them to tell which of its addresses are
    /// new.
    Ports(BTreeMap<String, SocketAddr>),
    /// The worker is serving, using these configuration files.
    Ready(Texts),
    /// The service manager may be told that the service is ready.
    Announce,
    Pong,
    /// Asks for an [`Order::Synced`] with the same number.
    Sync(u64),
    /// Hold the attached descriptor.
    Keep {
        id: u64,
        key: String,
    },
    Close {
        id: u64,
    },
    /// Hold the attached descriptors for the next worker.
    Deposit {
        kind: String,
    },
    /// Close what was deposited under this kind.
    Taken {
        kind: String,
    },
    /// These configuration files are now in effect.
    Refreshed(Texts),
    /// The configuration changed in a way that requires a new worker.
    Outdated,
    /// The configuration has an error, or the worker is about to exit with one.
    Failed(Cause),
    /// Asks for a reload.
    Replace(Request),
    /// The worker continues to serve instead of handing over.
    Deferred {
        reason: String,
    },
    /// The worker has handed over and is exiting.
    Leaving {
        kept: u64,
        reset: u64,
    },
    /// The worker is shutting down gracefully, because it or the supervisor received a signal.
    Stopping,
}

/// Where and how the worker logs, so that the supervisor does the same.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogSettings {
    pub is_json: bool,
    pub level: String,
    pub file: Option<PathBuf>,
}

/// The cause of a failure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cause {
    /// The code of the worker's error, if it has reported one.
    pub code: Option<String>,
    pub reason: String,
}

/// A request for a new worker that uses the binary and configuration currently on disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    /// Reset the connections that are not ready in time, instead of deferring the reload.
    pub force: bool,
    /// Lets the caller find the matching [`Reload`] in the report.
    pub tag: String,
}

/// The supervisor's status report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The supervisor's process ID.
    pub supervisor: u32,
    pub worker: u32,
    /// The path from which the worker's binary was opened.
    pub program: PathBuf,
    pub release: String,
    /// Why that binary was chosen.
    pub why: String,
    /// How many workers exited without a handover.
    pub restarts: u64,
    /// The most recent of those exits.
    pub last_exit: Option<Exit>,
    /// The times of the most recent exits, in milliseconds since the Unix epoch, oldest first.
    pub exits_ms: Vec<u64>,
    /// The most recent reloads, oldest first.
    pub reloads: Vec<Reload>,
    /// What the worker was configured to serve and could not. The worker adds these itself.
    pub warnings: Vec<String>,
}

/// The exit of a worker that did not hand over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exit {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub reason: String,
}

/// A reload request and its outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reload {
    pub tag: String,
    /// The binary that was tried.
    pub program: Option<PathBuf>,
    /// When the reload was requested, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub outcome: Outcome,
    /// A human-readable reason for the failure.
    pub reason: Option<String>,
    /// The code of the worker's error.
    pub code: Option<String>,
    /// How many connections were handed over.
    pub kept: u64,
    /// How many connections were reset instead.
    pub reset: u64,
}

/// The outcome of a reload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    #[default]
    UnderWay,
    /// A new worker is serving.
    Done,
    /// The worker reloaded its files, and no new worker was needed.
    Refreshed,
    /// The binary or the configuration failed validation. Nothing changed.
    Refused,
    /// Some connections were not ready for the handover, or the disk is full. Nothing has changed.
    Deferred,
    /// The new worker failed, and the previous binary is running with the previous configuration.
    RolledBack,
    /// An outcome that was added in a newer release.
    #[serde(other)]
    Unknown,
}

impl Report {
    /// Returns the most recent reload with this tag.
    pub fn reload(&self, tag: &str) -> Option<&Reload> {
        self.reloads.iter().rfind(|reload| reload.tag == tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A supervisor of this release must understand the workers of all later ones, and the other way round.
    #[test]
    fn parses_messages_from_the_first_release_with_a_supervisor() {
        let orders = r#"[
            {"Launch": [{"is_candidate": true, "of_a_later_release": 1}, [["/etc/a.toml", "x"], ["b", null]]]},
            {"Start": {"kept": [[1, "tcp 0 80 [::]"]], "parcels": [["flow", 3]]}},
            {"Report": {"worker": 7, "reloads": [{"tag": "a", "outcome": "of_a_later_release"}]}},
            "Confirm", "Ping", {"Synced": 1}, "Refresh", {"HandOver": {"force": true}}, {"Stop": {"is_interrupt": true}}
        ]"#;
        let notes = r#"[
            {"Log": {"is_json": false, "level": "info"}}, {"Checked": {"release": "0.2.0"}}, {"Ready": []}, "Announce",
            "Pong", {"Sync": 1}, {"Keep": {"id": 1, "key": "k"}}, {"Close": {"id": 1}}, {"Deposit": {"kind": "flow"}},
            {"Taken": {"kind": "flow"}}, {"Refreshed": []}, "Outdated", {"Failed": {"reason": "r"}},
            {"Replace": {"tag": "t"}}, {"Deferred": {"reason": "r"}}, {"Leaving": {"kept": 1, "reset": 0}}, "Stopping"
        ]"#;
        let orders: Vec<Order> = serde_json::from_str(orders).unwrap();
        assert!(matches!(&orders[2], Order::Report(report) if report.reloads[0].outcome == Outcome::Unknown));
        assert_eq!(serde_json::from_str::<Vec<Note>>(notes).unwrap().len(), 17);
    }
}
