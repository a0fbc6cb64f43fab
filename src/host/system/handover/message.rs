//! What a supervisor and its worker tell each other.
//!
//! A worker's life has these steps:
//!
//! 1. It gets [`Order::Launch`], checks its configuration, and sends [`Note::Checked`].
//! 2. It gets [`Order::Start`] once no other worker runs, opens its data and its sockets, and sends [`Note::Ready`].
//! 3. In a reload it gets [`Order::HandOver`]. It deposits its connections and sends [`Note::Leaving`], or it sends
//!    [`Note::Deferred`] and goes on serving.
//!
//! The two may be of different releases. So a new field needs a default, nothing is renamed, and a message that its
//! receiver does not know is ignored.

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
    /// The worker may open its data and its sockets. The descriptors are those of the index.
    Start(Index),
    Report(Report),
    /// Confirms the worker's oldest unconfirmed [`Note::Replace`]: the last report that was sent includes it.
    Confirm,
    /// Asks for a [`Note::Pong`]. A worker that does not answer in time is killed.
    Ping,
    /// Every note before that [`Note::Sync`] has taken effect.
    Synced(u64),
    /// Read the configuration again, and apply it if that takes no new worker.
    Refresh,
    HandOver {
        force: bool,
    },
    /// The supervisor has got SIGTERM or SIGINT.
    Stop {
        is_interrupt: bool,
    },
}

/// Why and how a worker is started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Launch {
    /// The worker is to replace a running one, which goes on serving if the new one finds an error.
    pub is_candidate: bool,
    /// Another worker has run before it.
    pub is_replacement: bool,
    /// Root has started the supervisor, so root's default paths apply.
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
    /// The worker has found no error, has changed nothing yet, and waits for [`Order::Start`].
    Checked {
        release: String,
    },
    /// The addresses that it is configured to open, by their keys. The next worker tells from them which of its own
    /// are new.
    Ports(BTreeMap<String, SocketAddr>),
    /// It serves, with these configuration files.
    Ready(Texts),
    /// The service manager may be told that the service is ready.
    Announce,
    Pong,
    /// Asks for an [`Order::Synced`] with the same number.
    Sync(u64),
    /// Hold the descriptor of this message.
    Keep {
        id: u64,
        key: String,
    },
    Close {
        id: u64,
    },
    /// Hold the descriptors of this message for the next worker.
    Deposit {
        kind: String,
    },
    /// Close what was deposited under this kind.
    Taken {
        kind: String,
    },
    /// The configuration files are in force.
    Refreshed(Texts),
    /// The configuration has changed in a way that takes a new worker.
    Outdated,
    /// The configuration has an error, or the worker is about to exit with one.
    Failed(Cause),
    /// Asks for a reload.
    Replace(Request),
    /// The worker goes on instead of handing over.
    Deferred {
        reason: String,
    },
    /// It has handed over, and exits.
    Leaving {
        kept: u64,
        reset: u64,
    },
    /// It stops in order, because of a signal to it or to the supervisor.
    Stopping,
}

/// Where and how the worker logs, so that the supervisor does the same.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogSettings {
    pub is_json: bool,
    pub level: String,
    pub file: Option<PathBuf>,
}

/// Why something has failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cause {
    /// The code of the worker's error, if it has reported one.
    pub code: Option<String>,
    pub reason: String,
}

/// Asks for a new worker, with the program and the configuration that are on disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    /// Reset the connections that are not ready in time, instead of deferring the reload.
    pub force: bool,
    /// By this the caller finds the [`Reload`] in the report.
    pub tag: String,
}

/// What a supervisor knows of its service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Process ids.
    pub supervisor: u32,
    pub worker: u32,
    /// The path from which the worker's program was opened.
    pub program: PathBuf,
    pub release: String,
    /// Why that program was chosen.
    pub why: String,
    /// How many workers have ended without a handover.
    pub restarts: u64,
    /// How the last of them ended.
    pub last_exit: Option<Exit>,
    /// When the last of them ended, in milliseconds since 1970, oldest first.
    pub exits_ms: Vec<u64>,
    /// The last few, oldest first.
    pub reloads: Vec<Reload>,
    /// What the worker was configured to serve and could not. The worker adds these itself.
    pub warnings: Vec<String>,
}

/// The end of a worker that has not handed over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exit {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    pub reason: String,
}

/// One request for a reload, and what has become of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reload {
    pub tag: String,
    /// The program that was tried.
    pub program: Option<PathBuf>,
    /// When it was asked for, in milliseconds since 1970.
    pub at_ms: u64,
    pub outcome: Outcome,
    /// Why it has failed, for people.
    pub reason: Option<String>,
    /// The code of the worker's error.
    pub code: Option<String>,
    /// How many connections were handed over.
    pub kept: u64,
    /// How many could not be.
    pub reset: u64,
}

/// How a reload has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    #[default]
    UnderWay,
    /// A new worker serves.
    Done,
    /// The worker has read its files again, and no new one was needed.
    Refreshed,
    /// The program or the configuration has failed its check. Nothing has changed.
    Refused,
    /// Some connections were not ready for the handover, or the disk is full. Nothing has changed.
    Deferred,
    /// The new worker has failed, and the previous program runs with the previous configuration.
    RolledBack,
    /// An outcome of a later release.
    #[serde(other)]
    Unknown,
}

impl Report {
    /// The newest reload of that tag.
    pub fn reload(&self, tag: &str) -> Option<&Reload> {
        self.reloads.iter().rfind(|reload| reload.tag == tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A supervisor of this release must understand the workers of all later ones, and the other way round.
    #[test]
    fn the_messages_of_the_first_release_with_a_supervisor_stay_readable() {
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
