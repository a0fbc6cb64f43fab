//! Problems of a node or of the cluster, and their severity.

use postroad_core::{collect::StableSort, time::WallTime};
use serde::{Deserialize, Serialize};

/// The maximum number of problems that are shown. Any more than that would have a common cause.
#[doc(hidden)]
pub const PROBLEMS_MAX: usize = 100;

/// Problems that are shown even beyond the maximum, because they are that common cause. Each node has at most two of
/// them.
const CAUSES: [&str; 4] = ["NODE_SILENT", "CONTROL_SILENT", "RELAY_UNREACHABLE", "RELAYS_NONE"];

/// The severity of a problem, ordered from least to most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is wrong, and a single failure can be tolerated.
    #[default]
    Ok,
    /// Nothing is broken, but the next failure may cause an interruption.
    AtRisk,
    /// Something is broken, but the rest works without it.
    Degraded,
    /// Something does not work.
    Failing,
}

impl Severity {
    /// Returns the display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::AtRisk => "at risk",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }
}

/// A detected problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The severity of the problem.
    pub severity: Severity,
    /// A stable `SCREAMING_SNAKE` code for the kind of problem.
    pub code: String,
    /// What the problem affects, as a noun followed by a name.
    pub subject: String,
    /// When the responding node first saw the problem.
    pub since: WallTime,
    /// The problem and its cause, as a sentence without a full stop.
    pub message: String,
    /// What to do, including the next command to run.
    pub hint: String,
    /// Whether the problem is local to the node. Other nodes cannot detect a local problem.
    #[serde(default)]
    pub local: bool,
}

impl Problem {
    /// Returns the noun of a subject such as `relay fra-1` or `link sql on web-1`.
    #[doc(hidden)]
    #[must_use]
    pub fn noun(&self) -> &str {
        self.subject.split(' ').next().unwrap_or_default()
    }

    /// Returns the name that follows the subject's noun, or an empty string if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn name(&self) -> &str {
        self.subject.split(' ').nth(1).unwrap_or_default()
    }

    /// Returns whether this cluster-wide problem is the same as the problem `own` that `node` reports about itself.
    #[must_use]
    pub fn covers(&self, own: &Self, node: &str) -> bool {
        let rest = self.subject.strip_prefix(own.subject.as_str());
        self.code == own.code && rest.is_some_and(|rest| rest.is_empty() || rest.strip_prefix(" on ") == Some(node))
    }
}

/// Sorts the problems worst first, and drops those beyond [`PROBLEMS_MAX`] unless they are in [`CAUSES`].
#[doc(hidden)]
pub fn sort(problems: &mut Vec<Problem>) {
    problems.stable_sort_by(|one, other| other.severity.cmp(&one.severity).then(one.since.cmp(&other.since)));
    let beyond = problems.split_off(problems.len().min(PROBLEMS_MAX));
    problems.extend(beyond.into_iter().filter(|problem| CAUSES.contains(&problem.code.as_str())));
}

/// Returns the highest severity among the problems.
#[doc(hidden)]
pub fn worst(problems: &[Problem]) -> Severity {
    problems.iter().map(|problem| problem.severity).max().unwrap_or_default()
}
