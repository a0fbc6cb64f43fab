//! A comparison of a node's snapshot with the restored state, to which each capability adds its findings.

use super::record::Restore;
use crate::{
    command::evidence::{Evidence, Finding},
    id::Name,
    limits::{REASON_BYTES_MAX, RESTORE_FINDINGS_MAX},
    printable::cleaned,
    snapshot::NodeSnapshot,
    state::ClusterState,
};

pub(in crate::state) struct Comparison<'a> {
    pub(in crate::state) state: &'a ClusterState,
    pub(in crate::state) restore: &'a Restore,
    /// The last snapshot that the node received before the restore.
    pub(in crate::state) old: &'a NodeSnapshot,
    pub(in crate::state) found: Evidence,
}

impl Comparison<'_> {
    /// Records a change that the restore reverted.
    pub(in crate::state) fn note(&mut self, noun: &str, name: &Name, what: &str) {
        let subject = format!("{noun} {name}");
        let what = cleaned(what, REASON_BYTES_MAX);
        // Keep one finding over the limit, so that the report is marked as incomplete.
        if self.found.findings.len() <= RESTORE_FINDINGS_MAX {
            self.found.findings.insert(Finding { is_kept: false, subject, what });
        }
    }
}
