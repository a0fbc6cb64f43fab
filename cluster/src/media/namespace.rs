//! A track namespace: the name of an event, made of fields.

use core::{
    fmt::{self, Write as _},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use super::limits::FIELDS_MAX;

/// A namespace as people write it: `live/final`. Fields may hold any bytes, so all but visible ASCII are written as in a
/// URL, and so are `/` and `%`. The default has no fields, and is a prefix of all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Namespace(String);

/// Why something is no namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceError;

impl fmt::Display for NamespaceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a namespace is up to {FIELDS_MAX} fields with / between them, as live/final; write % as %25")
    }
}

impl std::error::Error for NamespaceError {}

impl Namespace {
    /// The namespace of these fields.
    ///
    /// # Errors
    /// If one is empty, or they are too many.
    pub fn from_fields(fields: &[impl AsRef<[u8]>]) -> Result<Self, NamespaceError> {
        if fields.len() > FIELDS_MAX || fields.iter().any(|field| field.as_ref().is_empty()) {
            return Err(NamespaceError);
        }
        Ok(Self(fields.iter().map(|field| escape(field.as_ref())).collect::<Vec<_>>().join("/")))
    }

    /// As text, which is safe to show.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// How many fields it has.
    #[must_use]
    pub fn field_count(&self) -> usize {
        self.0.split_terminator('/').count()
    }

    /// Its first fields.
    #[must_use]
    pub fn prefix(&self, fields: usize) -> Self {
        Self(self.0.split('/').take(fields).collect::<Vec<_>>().join("/"))
    }

    /// Whether its first fields are those of `prefix`.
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
