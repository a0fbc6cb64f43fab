//! A code as the word that is sent and shown.

use core::fmt;
use std::borrow::Cow;

use serde::{Serialize, Serializer};

use super::{Code, NO_LEADER, OTHER, OUTCOME_UNKNOWN};

/// Codes of earlier releases that have another name now.
const FORMER: [(&str, Code); 2] = [("CONTROL_NOT_LEADER", NO_LEADER), ("CONTROL_OUTCOME_UNKNOWN", OUTCOME_UNKNOWN)];

impl Code {
    /// The code that a peer has sent, or [`OTHER`] for an unknown one, so that what counts or keeps codes stays bounded.
    #[must_use]
    pub fn from_word(word: &str) -> Self {
        let known = Self::ALL.iter().copied().find(|code| code.as_str() == word);
        let former = || FORMER.iter().find(|(former, _)| *former == word).map(|(_, code)| *code);
        known.or_else(former).unwrap_or(OTHER)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl From<Code> for Cow<'static, str> {
    fn from(code: Code) -> Self {
        Cow::Borrowed(code.as_str())
    }
}

#[cfg(test)]
mod tests {
    use crate::refusal::code::{Code, ENTRY_OLD, NO_LEADER, OTHER};

    #[test]
    fn every_code_round_trips_through_text() {
        for code in Code::ALL {
            assert_eq!(Code::from_word(code.as_str()), *code);
            assert!(code.as_str().bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_'));
        }
        assert_eq!(Code::from_word("CONTROL_NOT_LEADER"), NO_LEADER, "the code of older releases should be accepted");
    }

    #[test]
    fn unknown_codes_parse_as_other() {
        let codes = ["ENTRY_OLD", "entry_old", "X"].map(Code::from_word);
        assert_eq!(codes, [ENTRY_OLD, OTHER, OTHER]);
    }
}
