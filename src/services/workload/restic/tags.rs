//! Snapshot metadata, stored as tags of the form `NAME:VALUE`. Every version of restic lists tags, and release 0.4.0
//! ignores these tags.

use std::{ffi::OsString, str::FromStr};

use postroad_cluster::{id::Version, workload::backup::lineage::ClusterId};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::workload) struct Tags {
    /// The size of the data, excluding images. restic itself only records a size from version 0.17.
    pub(in crate::workload) bytes: Option<u64>,
    pub(in crate::workload) files: Option<u64>,
    /// The log entry that started the backup.
    pub(in crate::workload) run: Option<Version>,
    pub(in crate::workload) cluster: Option<ClusterId>,
}

fn value<T: FromStr>(tags: &[String], name: &str) -> Option<T> {
    tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix(':')?.parse().ok())
}

fn argument(name: &str, value: Option<impl ToString>) -> Option<OsString> {
    value.map(|value| format!("--tag={name}:{}", value.to_string()).into())
}

impl Tags {
    pub(super) fn parse(tags: &[String]) -> Self {
        Self {
            bytes: value(tags, "bytes"),
            files: value(tags, "files"),
            run: value(tags, "run").map(Version),
            cluster: value(tags, "cluster"),
        }
    }

    /// The `restic backup` options that set these tags.
    pub(super) fn arguments(&self) -> impl Iterator<Item = OsString> {
        [
            argument("bytes", self.bytes),
            argument("files", self.files),
            argument("run", self.run.map(|run| run.0)),
            argument("cluster", self.cluster.as_ref()),
        ]
        .into_iter()
        .flatten()
    }
}
