//! What a node reports of the health of a replica, and of its failures. Rollouts are decided by these reports.

use core::fmt;

use postroad_core::{codec::Since, level::Level, recording::unless_shown, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    capability::ClusterInfo,
    id::Version,
    printable::{cleaned, plain_line},
    workload::limits::{END_BYTES_MAX, SERVICE_BYTES_MAX, SERVICE_STATE_BYTES_MAX},
};

/// The most lines of output that a failure carries: enough for a stack trace.
pub const OUTPUT_LINES_MAX: usize = 20;

/// The most bytes of these lines together. The log keeps them with a failed rollout.
const OUTPUT_BYTES_MAX: usize = 2 << 10;

/// The most characters of one line, so that a long line leaves room for others.
const LINE_CHARS_MAX: usize = 300;

/// How the reason of a failed check begins if the port is not the replica's. Reports up to level 3 have no field for
/// that, so these words are part of the format.
#[doc(hidden)]
pub const STRANGER: &str = "another program listens";

/// A node's replicas of one workload. The report changes only when something happens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaCondition {
    /// The replica that runs and has not been told to stop.
    pub running: Option<ReplicaHealth>,
    /// The latest failure of the version that the node is to run. It stays while later replicas of that version run.
    pub failure: Option<ReplicaFailure>,
}

/// The health of a running replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHealth {
    /// The version of the view that it was started with.
    pub version: Version,
    /// Since when it is healthy, if it is. A replica without a check is healthy while it runs.
    pub healthy_since: Option<WallTime>,
    /// Whether it has been healthy for as long as its view asks for, and has passed a check after that time.
    pub has_proved: bool,
    /// Why its latest check failed, if it did.
    pub failed_check: Option<String>,
    /// The latest order to reload that it has received, or that came before its start.
    pub reloaded: Version,
    /// Whether its latest check was answered with a redirect.
    #[serde(default, with = "Since::<3>")]
    pub is_redirected: bool,
    #[serde(default, with = "Since::<3>")]
    pub services: Vec<ServiceReport>,
    /// Set while a service is replaced without a gap. The replica gets connections then, also if it is not healthy.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub overlap: Option<OverlapStage>,
}

/// How far the services are that start beside their old containers.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OverlapStage {
    /// An old container gets the connections, because its successor is not ready.
    OldServes,
    /// The wanted containers get them, and the others stand by or are being stopped.
    NewServes,
}

/// A service of a Compose project in one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceReport {
    pub name: String,
    /// What follows its name in a sentence for people, such as `is healthy`.
    pub state: String,
    pub has_trouble: bool,
    /// Whether it still runs in the container that was adopted.
    pub is_original: bool,
    pub is_one_off: bool,
    /// How often it was started again after an exit.
    pub restarts: u32,
    /// How long its start may wait for the health checks of other services.
    pub waits_seconds_max: u32,
}

impl ServiceReport {
    // Reports of level 3 have a service's state only in words, so the words that `is_coming_up` reads are part of the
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
    /// This may follow any state.
    #[doc(hidden)]
    pub const NAME_IS_TAKEN: &'static str = ", and another container has its name ";

    /// Whether somebody has stopped the service through its engine.
    pub(crate) fn was_stopped_by_hand(&self) -> bool {
        self.state.starts_with(Self::WAS_STOPPED)
    }

    /// Whether the service is still starting, and so holds up its project's start period.
    #[doc(hidden)]
    #[must_use]
    pub fn is_coming_up(&self) -> bool {
        match self.state.split(Self::NAME_IS_TAKEN).next().unwrap_or_default() {
            Self::IS_HEALTHY | Self::HAS_FINISHED | Self::IS_RESTARTED => false,
            Self::RUNS => self.is_one_off,
            state => !self.has_trouble && !state.contains(Self::CANNOT_START),
        }
    }

    /// The report with its texts printable and within their bounds, whatever another node has written.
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
    /// What happened, for people.
    pub reason: String,
    /// The last lines that the replica wrote. `Debug`, JSON and recordings leave them out.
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
    /// The failure with its text printable and within its bounds, whatever a program or another node has written.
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

    /// The same as an entry of the log stores it. Below level 4, tabs and colours are replaced as older releases do it.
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
    fn the_released_words_about_a_start_are_recognised() {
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
        let of = |output: Vec<String>| ReplicaFailure { output, ..ReplicaFailure::default() }.bounded().output;
        let short = of((0..100).map(|line| format!("\u{1b}{line}")).collect());
        assert_eq!((short.len(), short[19].as_str()), (20, "·99"));
        let long = of(vec!["x".repeat(9_000); 100]);
        assert_eq!((long.len(), long[0].len()), (6, 300));
    }
}
