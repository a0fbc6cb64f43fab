//! The protocol between the console and a command that it runs.
//!
//! The console sets [`VARIABLE`], and writes an [`Introduction`] as the first line of the command's stdin. The command
//! prints its normal human-readable output. To ask for confirmation, it prints a [`Question`] and reads the answer from
//! the next line of stdin.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The environment variable that holds the console's process ID, so that the command's own children can ignore it.
pub const VARIABLE: &str = "POSTROAD_RUN_BY_CONSOLE";

/// The prefix of a question line. No other line can start with it, because commands sanitize control characters.
const MARK: char = '\u{1e}';

/// The first message to the command. It does not implement `Debug`, because it may contain passwords.
#[derive(Default, Serialize, Deserialize)]
pub struct Introduction {
    /// The password that sudo accepted on each target, because the command has no terminal on which to prompt again.
    pub sudo_passwords: BTreeMap<String, Vec<u8>>,
    /// The version of the subject that the form showed. The command's change applies only to that version.
    #[serde(default)]
    pub expected_version: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// What would happen.
    pub text: String,
    /// The answer that confirms it.
    pub word: String,
}

impl Question {
    /// The line that the command prints, including the newline.
    pub fn line(&self) -> String {
        format!("{MARK}{}\n", serde_json::json!(self))
    }

    pub(super) fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line.strip_prefix(MARK)?).ok()
    }
}
