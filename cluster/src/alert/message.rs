//! The data types of alerts: problems, the messages that report them, and the integrations that deliver the messages.

use core::fmt;

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

use super::limits::{CONSEQUENCE_CHARACTERS_MAX, CONSEQUENCES_MAX, MESSAGE_CHARACTERS_MAX, SUBJECT_CHARACTERS_MAX};
use crate::printable::cleaned;

/// The severity of a problem, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is broken, but the next failure may interrupt something.
    AtRisk,
    /// A component is broken, but the rest keeps working.
    Degraded,
    /// Something does not work.
    Failing,
}

impl Severity {
    /// All severities, in ascending order.
    pub const ALL: [Self; 3] = [Self::AtRisk, Self::Degraded, Self::Failing];

    /// The name used in configuration and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AtRisk => "at-risk",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }
}

/// A detected problem, identified by its code and subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A stable `SCREAMING_SNAKE` code for the kind of problem.
    pub code: String,
    /// The affected object: a noun and a name, followed by ` on NODE` if only that node reports the problem.
    pub subject: String,
    /// The current severity.
    pub severity: Severity,
    /// When the problem was first detected.
    pub since: WallTime,
    /// The symptom and its cause, as a sentence without a final period.
    pub message: String,
    /// The recommended action, including the command to run.
    pub hint: String,
    /// The problems caused by this problem. They do not get separate alerts.
    #[serde(default, with = "Since::<2>")]
    pub consequences: Consequences,
}

/// The problems that share a root cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consequences {
    pub count: u32,
    pub worst: Vec<Consequence>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consequence {
    pub code: String,
    pub subject: String,
    pub severity: Severity,
    pub message: String,
}

/// Separates the subject from the name of the only node that reports it. Names never contain spaces.
const ON: &str = " on ";

impl Problem {
    /// Sanitizes and truncates the text fields, because some of them quote reports from other nodes.
    #[must_use]
    pub fn cleaned(self) -> Self {
        Self {
            code: cleaned(&self.code, SUBJECT_CHARACTERS_MAX),
            subject: cleaned(&self.subject, SUBJECT_CHARACTERS_MAX),
            message: cleaned(&self.message, MESSAGE_CHARACTERS_MAX),
            hint: cleaned(&self.hint, MESSAGE_CHARACTERS_MAX),
            ..self
        }
    }

    /// Marks the problem as one that only `node` reports. A long subject is shortened, so that the node's name always
    /// fits.
    #[must_use]
    pub fn reported_by(self, node: &str) -> Self {
        let ending = format!("{ON}{node}");
        let subject = self.subject.strip_suffix(&ending).unwrap_or(&self.subject);
        let subject = cleaned(subject, SUBJECT_CHARACTERS_MAX.saturating_sub(ending.chars().count()));
        Self { subject: subject + &ending, ..self }
    }

    /// The only node that reports this problem, or `None` if the problem is cluster-wide.
    #[must_use]
    pub fn reporter(&self) -> Option<&str> {
        self.subject.rsplit_once(ON).map(|(_, node)| node)
    }

    /// The problem's identity as a single string. It is unambiguous because codes contain no spaces.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{} {}", self.code, self.subject)
    }

    /// Adds `other` as a consequence of this problem. The caller adds the worst ones first. A consequence raises the
    /// severity, unless only a single node reports it.
    pub(super) fn absorb(&mut self, other: Self) {
        if other.reporter().is_none() {
            self.severity = self.severity.max(other.severity);
        }
        self.consequences.count += 1;
        if self.consequences.worst.len() < CONSEQUENCES_MAX {
            let Self { code, subject, severity, message, .. } = other;
            let message = cleaned(&message, CONSEQUENCE_CHARACTERS_MAX);
            self.consequences.worst.push(Consequence { code, subject, severity, message });
        }
    }

    /// Whether all text fields are within their length limits.
    pub(super) fn is_bounded(&self) -> bool {
        let within = |text: &str, max| text.chars().count() <= max;
        let is_short = |other: &Consequence| {
            within(&other.code, SUBJECT_CHARACTERS_MAX)
                && within(&other.subject, SUBJECT_CHARACTERS_MAX)
                && within(&other.message, CONSEQUENCE_CHARACTERS_MAX)
        };
        self.consequences.worst.len() <= CONSEQUENCES_MAX
            && self.consequences.worst.iter().all(is_short)
            && within(&self.code, SUBJECT_CHARACTERS_MAX)
            && within(&self.subject, SUBJECT_CHARACTERS_MAX)
            && within(&self.message, MESSAGE_CHARACTERS_MAX)
            && within(&self.hint, MESSAGE_CHARACTERS_MAX)
    }
}

/// The kind of an alert message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlertKind {
    /// Problems are new or have become more severe.
    Begin,
    /// Problems have been resolved.
    End,
    /// A test notification that verifies delivery.
    Test,
}

impl AlertKind {
    /// The name used in messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Begin => "begin",
            Self::End => "end",
            Self::Test => "test",
        }
    }
}

/// A problem in an alert message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertItem {
    pub problem: Problem,
    /// The severity at the time of the previous notification.
    pub was: Option<Severity>,
}

/// A notification, identified by the log entry that created it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertMessage {
    pub kind: AlertKind,
    /// When the message was created.
    pub at: WallTime,
    /// The total number of problems that it covers.
    pub count: u32,
    /// The most severe of those problems.
    pub items: Vec<AlertItem>,
    /// The number of earlier messages that did not reach every receiver.
    pub lost: u32,
}

impl AlertMessage {
    /// Creates a test notification.
    #[must_use]
    pub const fn test(at: WallTime) -> Self {
        Self { kind: AlertKind::Test, at, count: 0, items: Vec::new(), lost: 0 }
    }

    /// The node that is the sole reporter of every problem in the message, if there is one.
    #[must_use]
    pub fn reporter(&self) -> Option<&str> {
        let mut reporters = self.items.iter().map(|item| item.problem.reporter());
        let first = reporters.next()??;
        reporters.all(|reporter| reporter == Some(first)).then_some(first)
    }

    /// The severity of the worst problem in it.
    #[must_use]
    pub fn severity(&self) -> Option<Severity> {
        self.items.iter().map(|item| item.problem.severity).max()
    }
}

/// A notification channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Integration {
    /// An HTTP request for each alert message.
    Webhook,
    /// A program that runs for each alert message.
    Command,
    /// An email for each alert message.
    Mail,
    /// An HTTP request every minute, so that an external monitor can alert when the requests stop. It delivers no alert
    /// messages.
    Heartbeat,
}

impl Integration {
    /// The integration's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Command => "command",
            Self::Mail => "mail",
            Self::Heartbeat => "heartbeat",
        }
    }
}

impl fmt::Display for Integration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Why an alert message was not delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryError {
    /// The human-readable reason, as a sentence without a final period.
    pub reason: String,
    /// Whether the receiver rejected the message permanently. If so, retrying is pointless.
    pub is_final: bool,
    /// Whether other receivers of the integration got the message, which means that someone was notified.
    #[serde(default, with = "Since::<2>")]
    pub is_partial: bool,
}

impl DeliveryError {
    /// A retryable failure in which no receiver got the message.
    #[must_use]
    pub fn temporary(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_final: false, is_partial: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crafted_subject_cannot_hide_the_reporting_node() {
        let about = |subject: &str| Problem {
            code: "X".into(),
            subject: subject.into(),
            severity: Severity::Failing,
            since: WallTime(0),
            message: String::new(),
            hint: String::new(),
            consequences: Consequences::default(),
        };
        assert_eq!((about("relay fra-1").reporter(), about("balancer orders on web").reporter()), (None, Some("web")));
        let long = format!("disk on good{}", " ".repeat(SUBJECT_CHARACTERS_MAX));
        for subject in ["disk", "disk on good", "disk on evil", "", &long, &format!("{long} on evil")] {
            let problem = about(subject).reported_by("evil").cleaned();
            assert!(problem.reporter() == Some("evil") && problem.is_bounded(), "{problem:?}");
        }
        assert_eq!(about("disk on evil").reported_by("evil").subject, "disk on evil");
    }
}
