//! A problem of a node or of the cluster, and its severity.

use postroad_core::{collect::StableSort, time::WallTime};
use serde::{Deserialize, Serialize};

/// The maximum of problems that are shown; more of them have a common cause.
#[doc(hidden)]
pub const PROBLEMS_MAX: usize = 100;

/// Problems that are shown beyond that maximum, since they are that cause. A node has at most two of them.
const CAUSES: [&str; 4] = ["NODE_SILENT", "CONTROL_SILENT", "RELAY_UNREACHABLE", "RELAYS_NONE"];

/// How bad a problem is, the mildest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is wrong, and one failure would be survived.
    #[default]
    Ok,
    /// Nothing is broken, but the next failure may interrupt something.
    AtRisk,
    /// Something is broken, and the rest works without it.
    Degraded,
    /// Something does not work.
    Failing,
}

impl Severity {
    /// The name that people read.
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

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// How bad it is.
    pub severity: Severity,
    /// A stable `SCREAMING_SNAKE` word for its kind.
    pub code: String,
    /// What it is about: a noun and a name.
    pub subject: String,
    /// Since when the answering node has seen it.
    pub since: WallTime,
    /// What was found and its cause, in a sentence without a full stop.
    pub message: String,
    /// What to do, with the next command.
    pub hint: String,
    /// Whether it is one of the node itself, which others do not see.
    #[serde(default)]
    pub local: bool,
}

impl Problem {
    /// The noun of a subject such as `relay fra-1` or `link sql on web-1`.
    #[doc(hidden)]
    #[must_use]
    pub fn noun(&self) -> &str {
        self.subject.split(' ').next().unwrap_or_default()
    }

    /// The name that follows the subject's noun. It is empty if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn name(&self) -> &str {
        self.subject.split(' ').nth(1).unwrap_or_default()
    }

    /// Whether this problem of the fleet says what `node` reports of itself as `own`.
    #[must_use]
    pub fn covers(&self, own: &Self, node: &str) -> bool {
        let rest = self.subject.strip_prefix(own.subject.as_str());
        self.code == own.code && rest.is_some_and(|rest| rest.is_empty() || rest.strip_prefix(" on ") == Some(node))
    }
}

/// Puts the worst first, and leaves out those beyond [`PROBLEMS_MAX`] except for the [`CAUSES`].
#[doc(hidden)]
pub fn sort(problems: &mut Vec<Problem>) {
    problems.stable_sort_by(|one, other| other.severity.cmp(&one.severity).then(one.since.cmp(&other.since)));
    let beyond = problems.split_off(problems.len().min(PROBLEMS_MAX));
    problems.extend(beyond.into_iter().filter(|problem| CAUSES.contains(&problem.code.as_str())));
}

/// The severity of the worst.
#[doc(hidden)]
pub fn worst(problems: &[Problem]) -> Severity {
    problems.iter().map(|problem| problem.severity).max().unwrap_or_default()
}
