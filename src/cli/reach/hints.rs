//! Adds flags to the commands that a message suggests, so that they reach the same cluster and host as the current
//! command.

use postroad_host::output::shell::quoted;

use super::{Reach, of};

/// The flags that a suggested command needs.
#[derive(Debug)]
pub(super) struct Flags {
    /// The context, if a flag selected it. An environment variable or the current context also applies to the next
    /// command.
    pub(super) context: Option<String>,
    /// The node, if the command is for a single node.
    pub(super) node: Option<String>,
}

impl Flags {
    /// Returns the `--context` flag with a leading space, or an empty string.
    pub(super) fn context(&self) -> String {
        self.context.as_ref().map_or_default(|context| format!(" --context {}", quoted(context)))
    }

    pub(super) fn add_to(&self, text: &str) -> String {
        const PROGRAM: &str = "postroad ";
        let mut parts = text.split(PROGRAM);
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let words: Vec<&str> = part.split(|ch: char| !ch.is_ascii_lowercase() && ch != '-').take(3).collect();
            let reach = (1..=words.len()).rev().find_map(|count| of(&words[..count].join(" ")));
            let is_word = text.is_empty() || text.ends_with(char::is_whitespace);
            let flags = match (reach.filter(|_| is_word), &self.node) {
                (Some(Reach::Cluster | Reach::Node | Reach::Host), Some(node)) => {
                    format!("{} --node {}", self.context(), quoted(node))
                }
                (Some(Reach::Cluster), None) => self.context(),
                // The message itself says which host to run the command on.
                _ => String::new(),
            };
            text.extend([PROGRAM.trim_end(), &flags, " ", part]);
        }
        text
    }
}
