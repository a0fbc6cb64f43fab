//! The definition of a single configuration key.

use super::kind::Kind;

/// A configuration key with its type, default and documentation.
#[derive(Debug)]
pub struct Key {
    pub section: &'static str,
    /// Its name in the section.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// The default as text, or `None` if the key has no fixed default.
    pub default: Option<&'static str>,
    /// A valid value, for keys without a default.
    pub example: &'static str,
    /// A description of the key.
    pub summary: &'static str,
    /// Why the key exists and why it has these bounds.
    pub reason: &'static str,
}

impl Key {
    /// `section.name`.
    pub fn path(&self) -> String {
        format!("{}.{}", self.section, self.name)
    }

    /// The environment variable that overrides the file.
    pub fn environment_variable(&self) -> String {
        format!("POSTROAD_{}_{}", self.section, self.name).to_uppercase()
    }
}
