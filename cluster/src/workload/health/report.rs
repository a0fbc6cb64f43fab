//! A node's reports on replica health and failures. The leader bases its rollout decisions on these reports.

use core::fmt;

use postroad_core::{codec::Since, level::Level, recording::unless_shown, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    capability::ClusterInfo,
    id::Version,
    printable::{cleaned, plain_line},
    workload::limits::{END_BYTES_MAX, SERVICE_BYTES_MAX, SERVICE_STATE_BYTES_MAX},
};

/// The maximum number of output lines in a failure, which is enough for a stack trace.
pub const OUTPUT_LINES_MAX: usize = 20;

/// The maximum total size of those lines. They are stored in the log with a failed rollout.
const OUTPUT_BYTES_MAX: usize = 2 << 10;

/// The maximum length of one line, so that a long line does not crowd out the others.
const LINE_CHARS_MAX: usize = 300;

/// The prefix of a failed check's reason when the port does not belong to the replica. Reports up to level 3 have no
/// field for this condition, so the text is part of the format.
#[doc(hidden)]
pub const STRANGER: &str = "another program listens";

/// The condition of a node's replicas of one workload. It stays constant between events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaCondition {
    /// The running replica, unless it has been told to stop.
    pub running: Option<ReplicaHealth>,
    /// The latest failure of the version that the node should run. It is kept while later replicas of that version run.
    pub failure: Option<ReplicaFailure>,
}

/// The health of a running replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHealth {
    /// The version of the view that it was started with.
    pub version: Version,
    /// When the replica became healthy, if it is healthy. A replica without a check is healthy while it runs.
    pub healthy_since: Option<WallTime>,
    /// Whether the replica has been healthy for as long as its view requires, and has passed a check after that time.
    pub has_proved: bool,
    /// Why its latest check failed, if it did.
    pub failed_check: Option<String>,
    /// The latest reload order that the replica has received or that predates its start.
    pub reloaded: Version,
    /// Whether the latest check got a redirect response.
    #[serde(default, with = "Since::<3>")]
    pub is_redirected: bool,
    #[serde(default, with = "Since::<3>")]
    pub services: Vec<ServiceReport>,
    /// Set during a zero-downtime replacement of a service. In this state, the replica receives connections even if it
    /// is not healthy.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub overlap: Option<OverlapStage>,
}

/// The progress of the services that start alongside their old containers.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OverlapStage {
    /// An old container receives the connections, because its successor is not ready.
    OldServes,
    /// The desired containers receive the connections, and the others are on standby or are being stopped.
    NewServes,
}

/// A service of a Compose project in one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceReport {
    pub name: String,
    /// A human-readable phrase that follows the service's name, such as `is healthy`.
    pub state: String,
    pub has_trouble: bool,
    /// Whether it still runs in the container that was adopted.
    pub is_original: bool,
    pub is_one_off: bool,
    /// The number of times that the service was restarted after an exit.
    pub restarts: u32,
    /// How long its start may wait for the health checks of other services.
    pub waits_seconds_max: u32,
}

impl ServiceReport {
    // Level 3 reports carry a service's state only as text, so the strings that `is_coming_up` parses are part of the
    // format.
    #[doc(hidden)]
    pub const IS_HEALTHY: &'static str = "is healthy";
    #[doc(hidden)]
    pub const HAS_FINISHED: &'static str = "has finished";
    #[doc(hidden)]
    pub const IS_RESTARTED: &'static str = "is being restarted";
    #[doc(hidden)]
    pub const RUNS: &'static str = "runs";
    #[doc(hidden)]
    pub const CANNOT_START: &'static str = "cannot start";
    #[doc(hidden)]
    pub const WAS_STOPPED: &'static str = "was stopped by hand";
    #[doc(hidden)]
    pub const AWAITS_HEALTH_CHECK: &'static str = "has not passed its own health check yet";
    /// A suffix that may follow any state.
    #[doc(hidden)]
    pub const NAME_IS_TAKEN: &'static str = ", and another container has its name ";

    /// Whether the service was stopped manually through its engine.
    #[doc(hidden)]
    #[must_use]
    pub fn was_stopped_by_hand(&self) -> bool {
        self.state.starts_with(Self::WAS_STOPPED)
    }

    /// Whether the service is still starting, which delays its project's start period.
    #[doc(hidden)]
    #[must_use]
    pub fn is_coming_up(&self) -> bool {
        match self.state.split(Self::NAME_IS_TAKEN).next().unwrap_or_default() {
            Self::IS_HEALTHY | Self::HAS_FINISHED | Self::IS_RESTARTED => false,
            Self::RUNS => self.is_one_off,
            state => !self.has_trouble && !state.contains(Self::CANNOT_START),
        }
    }

    /// Whether a long-running service is still waiting for its container to start.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unstarted(&self) -> bool {
        self.is_coming_up() && !self.is_one_off && !self.state.starts_with(Self::AWAITS_HEALTH_CHECK)
    }

    /// Returns the report with its strings sanitized and truncated, because another node may have sent anything.
    #[must_use]
    pub fn bounded(&self) -> Self {
        let name = cleaned(&self.name, SERVICE_BYTES_MAX);
        let state = cleaned(&self.state, SERVICE_STATE_BYTES_MAX);
        Self { name, state, ..*self }
    }
}

/// A failure of the program. A replica that is told to stop, or that loses its lease, has not failed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFailure {
    /// The version of the view that the replica was started with.
    pub version: Version,
    /// When the node noticed the failure.
    pub at: WallTime,
    /// A human-readable description of the failure.
    pub reason: String,
    /// The last lines of the replica's output. They are omitted from `Debug`, JSON and recordings.
    #[serde(serialize_with = "unless_shown")]
    pub output: Vec<String>,
    /// How many replicas of this version have failed on the node.
    pub count: u32,
}

impl fmt::Debug for ReplicaFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("ReplicaFailure");
        shown.field("version", &self.version).field("at", &self.at).field("reason", &self.reason);
        shown.field("count", &self.count).finish_non_exhaustive()
    }
}

impl ReplicaCondition {
    /// Whether a healthy replica runs.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.running.as_ref().is_some_and(|health| health.healthy_since.is_some())
    }
}

impl ReplicaFailure {
    /// Returns the failure with its text sanitized and truncated, because a program or another node may have sent
    /// anything.
    #[must_use]
    pub fn bounded(self) -> Self {
        let mut bytes = 0;
        let lines = self.output.iter().rev().take(OUTPUT_LINES_MAX);
        let lines = lines.map(|line| plain_line(line).chars().take(LINE_CHARS_MAX).collect::<String>());
        let fits = |line: &String| {
            bytes += line.len();
            bytes <= OUTPUT_BYTES_MAX
        };
        let mut output: Vec<String> = lines.take_while(fits).collect();
        output.reverse();
        Self { reason: cleaned(&self.reason, END_BYTES_MAX), output, ..self }
    }

    /// Like [`Self::bounded`], but for storage in a log entry. Below level 4, tabs and colors are replaced in the same
    /// way as in older releases.
    pub(crate) fn bounded_for_log(mut self, cluster: &dyn ClusterInfo) -> Self {
        if cluster.check_level(Level(4)).is_err() {
            for line in &mut self.output {
                *line = cleaned(&line.replace('\t', " "), LINE_CHARS_MAX);
            }
        }
        self.bounded()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_startup_messages_from_earlier_releases() {
        for (state, is_coming_up) in [
            ("is healthy", false),
            ("has finished", false),
            ("is being restarted", false),
            ("runs", false),
            ("runs, and another container has its name shop-db", false),
            ("the service db is unhealthy, so web cannot start", false),
            ("waits for db", true),
        ] {
            let service = ServiceReport { state: state.to_owned(), ..ServiceReport::default() };
            assert_eq!(service.is_coming_up(), is_coming_up, "{state}");
        }
        assert_eq!(STRANGER, "another program listens");
    }

    #[test]
    fn a_failure_keeps_the_end_of_the_output() {
        let bounded_output =
            |output: Vec<String>| ReplicaFailure { output, ..ReplicaFailure::default() }.bounded().output;
        let short = bounded_output((0..100).map(|line| format!("\u{1b}{line}")).collect());
        assert_eq!((short.len(), short[19].as_str()), (20, "·99"));
        let long = bounded_output(vec!["x".repeat(9_000); 100]);
        assert_eq!((long.len(), long[0].len()), (6, 300));
    }
}
