//! The JSON of the media table's versions.

use postroad_cluster::{
    id::Version,
    media::{placement::Findings, record::Published, table::Table},
};
use serde::{Deserialize, Serialize};

/// A version with its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaVersion {
    pub version: Version,
    /// Why there is this version.
    pub reason: String,
    /// What the operator has decided.
    pub table: Table,
    /// What the agent has found.
    pub findings: Findings,
}

impl From<(&Published, &Table)> for MediaVersion {
    fn from((published, table): (&Published, &Table)) -> Self {
        let Published { version, reason, findings, .. } = published.clone();
        Self { version, reason, table: table.clone(), findings }
    }
}

/// A table that is to be published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MediaContent {
    /// This one.
    Table(Box<Table>),
    /// That of an earlier version.
    Version(Version),
}

/// The request for a new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MediaPublish {
    /// Its table.
    pub content: MediaContent,
    /// Why, for the history and the audit.
    pub reason: String,
    /// Whether to tell only what would come of it.
    #[serde(default)]
    pub dry_run: bool,
}

/// What has come of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaChange {
    /// The version before, if there was one.
    pub before: Option<MediaVersion>,
    /// The new version; nothing if the table is the same. After a dry run its number means nothing.
    pub after: Option<MediaVersion>,
}
