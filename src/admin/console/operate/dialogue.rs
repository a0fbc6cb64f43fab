//! What the console and a command that it runs say to each other.
//!
//! The console sets [`VARIABLE`], and writes an [`Introduction`] as the first line of the command's input. The command
//! prints as it does for people. To ask, it prints a [`Question`], and reads the answer as the next line of its input.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// It has the id of the console's process, so that the command's own children do not take it for theirs.
pub const VARIABLE: &str = "POSTROAD_RUN_BY_CONSOLE";

/// Begins the line of a question. No other line can, since commands replace the control characters in what they read.
const MARK: char = '\u{1e}';

/// It has no `Debug`, because it may hold passwords.
#[derive(Default, Serialize, Deserialize)]
pub struct Introduction {
    /// The password that sudo has accepted on each target, since the command has no terminal on which to ask again.
    pub sudo_passwords: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// What would happen.
    pub text: String,
    /// The answer that confirms it.
    pub word: String,
}

impl Question {
    /// The line that the command prints, with its end.
    pub fn line(&self) -> String {
        format!("{MARK}{}\n", serde_json::json!(self))
    }

    pub(super) fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line.strip_prefix(MARK)?).ok()
    }
}
