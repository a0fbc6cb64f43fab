//! Evidence from a node's last snapshot about changes made between a backup and the loss of the control nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    balancer::epochs::KnownEpochs,
    failure_domain::FailureDomain,
    id::{Generation, LinkId, Name, NodeId, PublicKeyBytes, Role, Version},
    workload::lease::LeasePolicy,
};

/// The parts of a signed snapshot that a restored cluster is missing. The proposer has verified the signature.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The node that held the snapshot.
    pub node: NodeId,
    pub version: Version,
    /// The node itself, if it joined after the backup.
    pub joined: Option<JoinedLater>,
    /// Nodes that were removed.
    pub removed: BTreeSet<NodeId>,
    /// The control nodes at the time of the snapshot.
    pub controls: BTreeSet<NodeId>,
    /// The keys of the nodes that the snapshot names.
    pub keys: BTreeMap<NodeId, PublicKeyBytes>,
    /// Links that were removed.
    pub removed_links: BTreeSet<LinkId>,
    /// Links whose route had a higher generation.
    pub generations: BTreeMap<LinkId, Generation>,
    /// Workloads whose routes had a higher generation.
    pub rerouted: BTreeSet<Name>,
    /// The leases that had changed.
    pub leases: BTreeMap<Name, LeasePolicy>,
    /// Workloads that the restored state lists the node as a voter for, but that its snapshot did not contain.
    pub unknown_leases: BTreeSet<Name>,
    pub database_epochs: BTreeMap<Name, KnownEpochs>,
    /// Changes that the restore has undone.
    pub findings: BTreeSet<Finding>,
}

/// A node that joined after the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedLater {
    pub name: Name,
    pub roles: BTreeSet<Role>,
    pub public: PublicKeyBytes,
    pub advertised: Option<String>,
    pub domain: FailureDomain,
}

/// A human-readable description of a change made after the backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// Whether the restored cluster has adopted the change. If so, the operator does not need to repeat it.
    pub is_kept: bool,
    /// A noun and a name, such as `link db`.
    pub subject: String,
    /// What was changed, as the rest of a sentence that begins with the subject.
    pub what: String,
}

impl Finding {
    /// The end of a new link, if the finding is about one. This parses the finding's text, because findings are stored
    /// in the log as text, including those that older releases wrote.
    #[doc(hidden)]
    #[must_use]
    pub fn added_link_end(&self) -> Option<AddedLinkEnd<'_>> {
        let link = self.subject.strip_prefix("link ")?;
        let flag = self.what.strip_prefix(AddedLinkEnd::WAS_ADDED)?;
        Some(AddedLinkEnd { link, flag })
    }
}

/// One end of a link that was added after the backup. Each node knows only its own end.
///
/// Findings are stored as sentences, so the wording is part of the format. Only this file writes and parses it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddedLinkEnd<'a> {
    pub link: &'a str,
    /// The flag of `link add` for that end, with its value.
    pub flag: &'a str,
}

impl AddedLinkEnd<'_> {
    const WAS_ADDED: &'static str = "was added: ";

    /// The text of [`Finding::what`].
    pub(crate) fn what(&self) -> String {
        format!("{}{}", Self::WAS_ADDED, self.flag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_link_end_keeps_its_released_wording_and_parses_back() {
        let finding =
            |subject: &str, what: &str| Finding { is_kept: false, subject: subject.to_owned(), what: what.to_owned() };
        let end = AddedLinkEnd { link: "db", flag: "--to ams=127.0.0.1:5432" };
        assert_eq!(end.what(), "was added: --to ams=127.0.0.1:5432");
        assert_eq!(finding("link db", &end.what()).added_link_end(), Some(end));
        assert_eq!(finding("balancer db", &end.what()).added_link_end(), None);
        assert_eq!(finding("link db", "was changed: --spread 2").added_link_end(), None);
    }
}
