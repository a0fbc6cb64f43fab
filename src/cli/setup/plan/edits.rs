//! Collects the changes to a host's configuration.

use crate::cli::setup::configuration::{Configuration, Edit};

/// Collects the keys that a host is missing.
pub(super) struct Edits<'a> {
    pub(super) configuration: &'a Configuration,
    /// The node name that a new host had previously. Another host may have taken over that name and its failure
    /// domains.
    pub(super) previous_name: Option<String>,
    pub(super) list: Vec<Edit>,
}

impl Edits<'_> {
    pub(super) fn set(&mut self, key: &'static str, value: String) {
        let before = self.configuration.get(key);
        if before.as_ref() != Some(&value) {
            self.list.push(Edit { key, value, before });
        }
    }

    /// Sets a key unless the operator has already set it, and returns the effective value.
    pub(super) fn fill(&mut self, key: &'static str, value: &str) -> String {
        let is_inherited = |value: &String| key.starts_with("domain.") && self.previous_name.as_ref() == Some(value);
        let own = self.configuration.get(key).filter(|value| !is_inherited(value));
        let value = own.unwrap_or_else(|| value.to_owned());
        self.set(key, value.clone());
        value
    }
}
