//! Track namespaces. A namespace is a list of fields that names a live event.

use core::{
    fmt::{self, Write as _},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use super::limits::FIELDS_MAX;

/// A namespace in text form, such as `live/final`. Fields may contain any bytes, so `/`, `%` and everything except
/// visible ASCII are percent-encoded. The default value has no fields and is a prefix of every namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Namespace(String);

/// The error for an invalid namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a namespace has up to {FIELDS_MAX} fields separated by /, such as live/final; write % as %25")]
pub struct NamespaceError;

impl Namespace {
    /// Creates a namespace from its fields.
    ///
    /// # Errors
    /// Fails if a field is empty or there are too many fields.
    pub fn from_fields(fields: &[impl AsRef<[u8]>]) -> Result<Self, NamespaceError> {
        if fields.len() > FIELDS_MAX || fields.iter().any(|field| field.as_ref().is_empty()) {
            return Err(NamespaceError);
        }
        Ok(Self(fields.iter().map(|field| escape(field.as_ref())).collect::<Vec<_>>().join("/")))
    }

    /// Returns the text form, which is safe to display.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the number of fields.
    #[must_use]
    pub fn field_count(&self) -> usize {
        self.0.split_terminator('/').count()
    }

    /// Returns the namespace that consists of the first `fields` fields.
    #[must_use]
    pub fn prefix(&self, fields: usize) -> Self {
        Self(self.0.split('/').take(fields).collect::<Vec<_>>().join("/"))
    }

    /// Whether the namespace starts with all fields of `prefix`.
    #[must_use]
    pub fn starts_with(&self, prefix: &Self) -> bool {
        prefix.0.is_empty()
            || self.0.strip_prefix(&prefix.0).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

fn escape(field: &[u8]) -> String {
    let mut text = String::with_capacity(field.len());
    for &byte in field {
        if byte.is_ascii_graphic() && !matches!(byte, b'/' | b'%') {
            text.push(byte.into());
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
    text
}

fn unescape(field: &str) -> Option<Vec<u8>> {
    let mut text = field.bytes();
    let mut bytes = Vec::new();
    while let Some(byte) = text.next() {
        let mut digit = || char::from(text.next()?).to_digit(16);
        bytes.push(if byte == b'%' { (digit()? * 16 + digit()?) as u8 } else { byte });
    }
    Some(bytes)
}

impl FromStr for Namespace {
    type Err = NamespaceError;

    fn from_str(text: &str) -> Result<Self, NamespaceError> {
        let fields: Option<Vec<_>> = text.split_terminator('/').map(unescape).collect();
        Self::from_fields(&fields.ok_or(NamespaceError)?)
    }
}

impl TryFrom<String> for Namespace {
    type Error = NamespaceError;

    fn try_from(text: String) -> Result<Self, NamespaceError> {
        text.parse()
    }
}

impl From<Namespace> for String {
    fn from(namespace: Namespace) -> Self {
        namespace.0
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
