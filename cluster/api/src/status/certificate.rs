//! The state of the certificate of a host name.

use std::collections::BTreeSet;

use postroad_cluster::{certificate::view::Source, id::Name};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// A host name of an `https://` address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    pub name: String,
    pub workloads: BTreeSet<Name>,
    /// The nodes that serve it.
    pub nodes: Vec<NodeCertificate>,
    /// The earliest end of the certificates that those nodes show.
    pub expires: Option<WallTime>,
    /// The control node that orders a certificate for it now.
    pub ordered_by: Option<String>,
    /// When the next order begins; nothing while one is under way, or if none will.
    pub next_attempt: Option<WallTime>,
    /// The orders that have failed since the last success.
    pub failures: u32,
    pub last_error: Option<String>,
    /// What is wrong, as a sentence without a full stop.
    pub problem: Option<String>,
    /// What to do about it.
    pub hint: Option<String>,
}

/// The certificate that one node shows for a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    pub node: String,
    /// Nothing while the node has not reported it.
    pub source: Option<Source>,
    pub expires: Option<WallTime>,
}
