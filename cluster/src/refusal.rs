//! The error type for rejected requests, with a stable code, a message and a hint.

pub mod code;
mod kind;

use core::fmt;

use serde::{Deserialize, Serialize};

pub use self::{code::Code, kind::Kind};
use crate::printable::printable;

/// The maximum displayed length of an error code that this release does not know.
const WORD_CHARS_MAX: usize = 40;

/// An error response: a stable code, a description of the problem, and a hint for fixing it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Received")]
pub struct Refusal {
    /// The stable, uppercase error code.
    pub code: Code,
    /// What was attempted and what went wrong.
    pub message: String,
    /// How to fix it.
    pub hint: String,
}

impl Refusal {
    /// Creates an error from its code, message and hint.
    #[must_use]
    pub fn new(code: Code, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: hint.into() }
    }
}

/// An error as received, possibly from a newer release.
#[derive(Deserialize)]
struct Received {
    code: String,
    message: String,
    hint: String,
}

impl From<Received> for Refusal {
    /// An unknown code becomes the generic code and is appended to the message. The text is sanitized because it comes
    /// from a peer and ends up on a terminal.
    fn from(Received { code: word, mut message, hint }: Received) -> Self {
        let code = Code::from_word(&word);
        if code == code::OTHER && word != code.as_str() {
            let shown = word.chars().filter(|char| char.is_ascii_alphanumeric() || *char == '_').take(WORD_CHARS_MAX);
            message = format!("{message} [{}]", shown.collect::<String>());
        }
        Self { code, message: printable(&message).into_owned(), hint: printable(&hint).into_owned() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.message, self.code)?;
        if self.hint.is_empty() { Ok(()) } else { write!(f, ". {}", self.hint) }
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_code_from_a_newer_release_becomes_a_readable_generic_error() {
        let received =
            |code: &str| Refusal::from(Received { code: code.into(), message: "no room".into(), hint: "Wait".into() });
        assert_eq!(received("TOO_MANY"), Refusal::new(code::TOO_MANY, "no room", "Wait"));
        let newer = received(&format!("A\u{1b}[1m_{}", "B".repeat(100)));
        assert_eq!(newer, Refusal::new(code::OTHER, format!("no room [A1m_{}]", "B".repeat(36)), "Wait"));
        assert_eq!(newer.code.kind(), Kind::Refused);
        let hostile = Received { code: "TOO_MANY".into(), message: "\u{1b}[2Jno room".into(), hint: "a\nb".into() };
        assert_eq!(Refusal::from(hostile), Refusal::new(code::TOO_MANY, "·[2Jno room", "a·b"));
    }
}
