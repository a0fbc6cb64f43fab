//! The TLS certificate status of a host name.

use std::collections::BTreeSet;

use postroad_cluster::{certificate::view::Source, id::Name};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The certificate status of the host name in an `https://` address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    pub name: String,
    pub workloads: BTreeSet<Name>,
    /// The nodes that serve it.
    pub nodes: Vec<NodeCertificate>,
    /// The earliest expiry time among the certificates that those nodes present.
    pub expires: Option<WallTime>,
    /// The control node that is currently ordering a certificate for the name.
    pub ordered_by: Option<String>,
    /// When the next order starts. `None` if an order is in progress or none is scheduled.
    pub next_attempt: Option<WallTime>,
    /// The number of failed orders since the last success.
    pub failures: u32,
    pub last_error: Option<String>,
    /// A description of the problem, as a sentence without a full stop.
    pub problem: Option<String>,
    /// What to do about it.
    pub hint: Option<String>,
}

/// The certificate that one node presents for a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    pub node: String,
    /// `None` until the node has reported it.
    pub source: Option<Source>,
    pub expires: Option<WallTime>,
}
