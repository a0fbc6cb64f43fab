//! Collects the changes to a host's configuration.

use crate::cli::setup::configuration::{Configuration, Edit};

/// Collects the keys that a host lacks.
pub(super) struct Edits<'a> {
    pub(super) configuration: &'a Configuration,
    /// The name of the node that a new host was before. Another host may have that name, and its domains, by now.
    pub(super) former_name: Option<String>,
    pub(super) list: Vec<Edit>,
}

impl Edits<'_> {
    pub(super) fn set(&mut self, key: &'static str, value: String) {
        let before = self.configuration.get(key);
        if before.as_ref() != Some(&value) {
            self.list.push(Edit { key, value, before });
        }
    }

    /// Leaves the operator's value alone, and returns the one that will hold.
    pub(super) fn fill(&mut self, key: &'static str, value: &str) -> String {
        let is_inherited = |value: &String| key.starts_with("domain.") && self.former_name.as_ref() == Some(value);
        let own = self.configuration.get(key).filter(|value| !is_inherited(value));
        let value = own.unwrap_or_else(|| value.to_owned());
        self.set(key, value.clone());
        value
    }
}
