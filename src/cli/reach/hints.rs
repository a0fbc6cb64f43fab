//! Makes the commands that a message suggests reach the same cluster and host as the command that printed it.

use postroad_host::output::shell::quoted;

use super::{Reach, of};

/// The flags that a suggested command needs.
#[derive(Debug)]
pub(super) struct Flags {
    /// The context, if a flag has chosen it. A variable and the current context hold for the next command too.
    pub(super) context: Option<String>,
    /// The node, if the command concerns one.
    pub(super) node: Option<String>,
}

impl Flags {
    /// `--context` with a space before it, or nothing.
    pub(super) fn context(&self) -> String {
        self.context.as_ref().map(|context| format!(" --context {}", quoted(context))).unwrap_or_default()
    }

    pub(super) fn add_to(&self, text: &str) -> String {
        const PROGRAM: &str = "postroad ";
        let mut parts = text.split(PROGRAM);
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let words: Vec<&str> =
                part.split(|letter: char| !letter.is_ascii_lowercase() && letter != '-').take(3).collect();
            let reach = (1..=words.len()).rev().find_map(|count| of(&words[..count].join(" ")));
            let is_word = text.is_empty() || text.ends_with(char::is_whitespace);
            let flags = match (reach.filter(|_| is_word), &self.node) {
                (Some(Reach::Cluster | Reach::Node | Reach::Host), Some(node)) => {
                    format!("{} --node {}", self.context(), quoted(node))
                }
                (Some(Reach::Cluster), None) => self.context(),
                // The message says on which host it is to be typed.
                _ => String::new(),
            };
            text.extend([PROGRAM.trim_end(), &flags, " ", part]);
        }
        text
    }
}
