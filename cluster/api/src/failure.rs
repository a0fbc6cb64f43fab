//! The error type for requests and commands. It describes what was attempted, what went wrong and what to do about it,
//! and it determines the exit status.

use std::{borrow::Cow, fmt};

use postroad_cluster::refusal::{Kind, Refusal};
use serde_json::{Value, json};

/// Why a command failed.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// A stable `SCREAMING_SNAKE` code for scripts.
    pub code: Cow<'static, str>,
    /// What was attempted and what went wrong, as a sentence without a full stop.
    pub message: String,
    /// What to do about it.
    pub hint: Option<String>,
    /// Numbers and names for scripts; null if there are none.
    pub details: Value,
    /// Determines the exit status and the HTTP status.
    pub kind: Kind,
}

impl Failure {
    /// Creates a failure of the given kind.
    pub fn new(kind: Kind, code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into(), hint: None, details: Value::Null, kind }
    }

    /// The operation was attempted and failed.
    pub fn failed(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self::new(Kind::Failed, code, message)
    }

    /// The command line is invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, "USAGE", message)
    }

    /// A rule forbids the operation.
    pub fn refused(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self::new(Kind::Refused, code, message)
    }

    /// The named item does not exist.
    pub fn not_found(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self::new(Kind::NotFound, code, message)
    }

    /// The other side cannot be reached.
    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(Kind::Unreachable, "NOT_REACHABLE", message)
    }

    /// No response arrived in time.
    pub fn timed_out(message: impl Into<String>) -> Self {
        Self::new(Kind::TimedOut, "TIMED_OUT", message)
    }

    /// Adds a hint that tells the user what to do.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds details for scripts.
    #[must_use]
    pub fn details(mut self, details: Value) -> Self {
        self.details = details;
        self
    }

    /// Starts the message with `effect`, such as "link db was not added", if a rule rejected the request. Other
    /// failures are returned as they are, because the request may have taken effect.
    #[doc(hidden)]
    #[must_use]
    pub fn if_rejected(mut self, effect: &str) -> Self {
        if matches!(self.kind, Kind::Refused | Kind::NotFound) {
            self.message = format!("{effect}: {}", self.message);
        }
        self
    }

    /// Returns the error envelope used by `--json` and the API.
    pub fn envelope(&self) -> Value {
        json!({ "error": { "code": self.code, "message": self.message, "details": self.details, "hint": self.hint } })
    }
}

impl fmt::Display for Failure {
    /// Writes the message, the error code if a rule rejected the operation, and the hint.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if self.kind.exit_status() == Kind::Refused.exit_status() {
            write!(f, " ({})", self.code)?;
        }
        match &self.hint {
            None => Ok(()),
            Some(hint) if self.message.contains('\n') => write!(f, "\n{hint}"),
            Some(hint) => write!(f, ". {hint}"),
        }
    }
}

impl std::error::Error for Failure {}

impl From<Refusal> for Failure {
    fn from(Refusal { code, message, hint }: Refusal) -> Self {
        let failure = Self::new(code.kind(), code, message);
        if hint.is_empty() { failure } else { failure.hint(hint) }
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::refusal::code;

    use super::*;

    #[test]
    fn rejections_print_their_code_and_hint() {
        let used = Failure::refused("TOKEN_USED", "join refused: this token was used 3 min ago by host web-4")
            .hint("Make another: postroad token create --role node")
            .details(json!({ "host": "web-4" }));
        assert_eq!(
            used.to_string(),
            "join refused: this token was used 3 min ago by host web-4 (TOKEN_USED). \
             Make another: postroad token create --role node"
        );
        assert_eq!(used.kind.exit_status(), 3);
        let error = &used.envelope()["error"];
        assert_eq!((error["code"].as_str(), error["details"]["host"].as_str()), (Some("TOKEN_USED"), Some("web-4")));
    }

    #[test]
    fn only_a_rejection_claims_that_it_had_no_effect() {
        for (code, expected) in [
            (code::NAME_TAKEN, "db was not added: cause"),
            (code::NODE_UNKNOWN, "db was not added: cause"),
            (code::OUTCOME_UNKNOWN, "cause"),
            (code::NO_LEADER, "cause"),
            (code::CONTROL_BUSY, "cause"),
        ] {
            let failure = Failure::from(Refusal::new(code, "cause", "")).if_rejected("db was not added");
            assert_eq!(failure.message, expected, "{code}");
        }
    }

    #[test]
    fn other_failures_keep_their_code_for_scripts() {
        let failure = Failure::unreachable("no control node answers on 10.0.0.1:9443 after 5 s");
        assert_eq!(failure.to_string(), "no control node answers on 10.0.0.1:9443 after 5 s");
        assert_eq!(failure.envelope()["error"]["code"], "NOT_REACHABLE");
    }

    #[test]
    fn rejection_code_determines_the_exit_status() {
        for (code, status) in [
            (code::NAME_TAKEN, 3),
            (code::NODE_UNKNOWN, 3),
            (code::NOT_CONTROL, 3),
            (code::OTHER, 3),
            (code::NO_LEADER, 4),
            (code::OUTCOME_UNKNOWN, 5),
            (code::CONTROL_BUSY, 1),
        ] {
            let failure = Failure::from(Refusal::new(code, "what was found", "what to do"));
            assert_eq!((failure.code.as_ref(), failure.kind.exit_status()), (code.as_str(), status));
            assert_eq!(failure.hint.as_deref(), Some("what to do"));
        }
    }
}
