//! JSON types for the versions of the media table.

use postroad_cluster::{
    id::Version,
    media::{placement::Findings, record::Published, table::Table},
};
use serde::{Deserialize, Serialize};

/// A version with its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaVersion {
    pub version: Version,
    /// Why this version was published.
    pub reason: String,
    /// The table as configured by the operator.
    pub table: Table,
    /// The agent's observations.
    pub findings: Findings,
}

impl From<(&Published, &Table)> for MediaVersion {
    fn from((published, table): (&Published, &Table)) -> Self {
        let Published { version, reason, findings, .. } = published.clone();
        Self { version, reason, table: table.clone(), findings }
    }
}

/// The table to publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MediaContent {
    /// The given table.
    Table(Box<Table>),
    /// The table of an earlier version.
    Version(Version),
}

/// The request to publish a new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MediaPublish {
    /// The table of the new version.
    pub content: MediaContent,
    /// The reason, which is recorded in the history and the audit log.
    pub reason: String,
    /// Whether to only report the result without publishing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to [`MediaPublish`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaChange {
    /// The previous version, if there was one.
    pub before: Option<MediaVersion>,
    /// The new version, or `None` if the table is unchanged. After a dry run, its version number is meaningless.
    pub after: Option<MediaVersion>,
}
