//! Problems as people are notified of them, the alert messages, and the integrations that deliver those.

use core::fmt;

use postroad_core::{codec::Since, time::WallTime};
use serde::{Deserialize, Serialize};

use super::limits::{CONSEQUENCE_CHARACTERS_MAX, CONSEQUENCES_MAX, MESSAGE_CHARACTERS_MAX, SUBJECT_CHARACTERS_MAX};
use crate::printable::cleaned;

/// How bad a problem is, the mildest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is broken, but the next failure may interrupt something.
    AtRisk,
    /// Something is broken, and the rest works without it.
    Degraded,
    /// Something does not work.
    Failing,
}

impl Severity {
    /// All of them, the mildest first.
    pub const ALL: [Self; 3] = [Self::AtRisk, Self::Degraded, Self::Failing];

    /// Its name in configurations and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AtRisk => "at-risk",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }
}

/// Something that is wrong. Its code and subject identify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A stable `SCREAMING_SNAKE` word for its kind.
    pub code: String,
    /// What it is about: a noun and a name, and ` on NODE` where only that node reports it.
    pub subject: String,
    /// How bad it is.
    pub severity: Severity,
    /// Since when it is known.
    pub since: WallTime,
    /// What was found and its cause, in a sentence without a full stop.
    pub message: String,
    /// What to do, with the next command.
    pub hint: String,
    /// The problems that it has caused, which get no alerts of their own.
    #[serde(default, with = "Since::<2>")]
    pub consequences: Consequences,
}

/// The problems that another one has caused.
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

/// What stands before the name of the node that alone reports a problem. No name has spaces.
const ON: &str = " on ";

impl Problem {
    /// The same with texts that may be shown and kept: some quote what other nodes have reported.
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

    /// The node that alone reports it, if it is not known to all.
    #[must_use]
    pub fn reporter(&self) -> Option<&str> {
        self.subject.rsplit_once(ON).map(|(_, node)| node)
    }

    /// What identifies it, in one text: a code has no spaces.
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

    /// Whether its texts are within their bounds.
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
    /// Problems are new, or worse than before.
    Begin,
    /// Problems have ended.
    End,
    /// Nothing: somebody tries whether alert messages arrive.
    Test,
}

impl AlertKind {
    /// Its name in messages.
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
    /// How bad it was when people were last notified of it.
    pub was: Option<Severity>,
}

/// One message to people. Its identity is the entry that has made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertMessage {
    pub kind: AlertKind,
    /// When it was made.
    pub at: WallTime,
    /// How many problems it is about.
    pub count: u32,
    /// The worst of them.
    pub items: Vec<AlertItem>,
    /// How many earlier alert messages did not arrive everywhere.
    pub lost: u32,
}

impl AlertMessage {
    /// One with which somebody tries whether alert messages arrive.
    #[must_use]
    pub const fn test(at: WallTime) -> Self {
        Self { kind: AlertKind::Test, at, count: 0, items: Vec::new(), lost: 0 }
    }

    /// The node that alone reports all that it is about, if there is one.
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

/// What delivers alert messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Integration {
    /// An HTTP request for each alert message.
    Webhook,
    /// A program that runs for each alert message.
    Command,
    /// A mail for each alert message.
    Mail,
    /// An HTTP request every minute, whose absence raises an alert elsewhere. It delivers no alert messages.
    Heartbeat,
}

impl Integration {
    /// Its name.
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
    /// The reason, in a sentence without a full stop, for people.
    pub reason: String,
    /// Whether the receiver will never take this alert message, so that another attempt is of no use.
    pub is_final: bool,
    /// Whether other receivers of the integration have it, so that people are notified.
    #[serde(default, with = "Since::<2>")]
    pub is_partial: bool,
}

impl DeliveryError {
    /// Nobody has the alert message, and another attempt may succeed.
    #[must_use]
    pub fn temporary(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_final: false, is_partial: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_subject_hides_who_reports_a_problem() {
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
