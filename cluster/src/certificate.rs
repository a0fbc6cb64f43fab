//! TLS certificates for the host names that the ingress serves, and how they are ordered with ACME (RFC 8555).
//!
//! In this module, an *authority* is an ACME certificate authority (CA), not the cluster's root CA.
//!
//! The leader orders certificates one at a time. An ingress node receives only the challenges and certificates for the
//! names that it serves, and cannot change the records. It never receives the account key, which could obtain
//! certificates for all names.
//!
//! | Topic | Module |
//! |---|---|
//! | The CA, the current order and each name's certificate | [`record`] |
//! | Changes to those records | `rules` |
//! | A node's view and report | [`view`] |
//! | Which name is ordered next, and when | [`schedule`] |
//! | The steps of an order | `orderer` |
//! | Limits and their reasons | [`limits`] |

use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use self::{
    record::{Authority, CertificateRecords, Challenge, OrderFailure},
    view::{CertificateReport, CertificateView},
};
use crate::{
    capability::{Applied, Capability, ClusterInfo, Entry},
    id::{Name, NodeId, Version},
    refusal::Refusal,
    sealed::Sealed,
};

pub mod limits;
#[doc(hidden)]
pub mod orderer;
pub mod record;
mod rules;
pub mod schedule;
pub mod view;

/// Certificates as a capability of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Certificate;

/// A change to the certificate records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateAction {
    /// An operator accepts the terms of a certificate authority (CA), and lets the cluster order from it.
    Enable(Authority),
    /// Stops all contact with the CA. Existing certificates stay in use.
    Disable,
    /// Orders a new certificate for a name immediately, with a new key.
    Renew { host: String },
    /// Starts an order. The cluster runs only one at a time, and the log entry's version identifies it.
    Begin { host: String, by: NodeId },
    /// Records the progress of an order. This is rejected if the order has ended.
    Advance { order: Version, progress: Progress },
}

/// The steps of an order that the cluster records, in sequence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The key of a new account.
    Account(Sealed),
    /// The CA accepted the order, which counts toward its rate limits from now on.
    Accepted,
    /// The challenge that the ingress nodes must answer.
    Challenge(Challenge),
    /// The private key and the chain, in PEM. This ends the order.
    Issued { sealed: Sealed, expires: WallTime },
    /// The order failed. This also ends the order.
    Failed(OrderFailure),
}

impl Capability for Certificate {
    type Records = CertificateRecords;
    type View = CertificateView;
    type Report = CertificateReport;
    type Action = CertificateAction;

    fn apply(
        records: &mut CertificateRecords,
        entry: Entry,
        action: CertificateAction,
        cluster: &dyn ClusterInfo,
    ) -> Result<Applied, Refusal> {
        match action {
            CertificateAction::Enable(authority) => rules::enable(records, authority),
            CertificateAction::Disable => Ok(rules::disable(records)),
            CertificateAction::Renew { host } => rules::renew(records, &host, cluster),
            CertificateAction::Begin { host, by } => rules::begin(records, entry, host, by, cluster),
            CertificateAction::Advance { order, progress } => match progress {
                Progress::Account(sealed) => rules::account(records, order, sealed),
                Progress::Accepted => rules::accepted(records, order),
                Progress::Challenge(challenge) => rules::challenge(records, order, challenge),
                Progress::Issued { sealed, expires } => rules::issued(records, entry, order, sealed, expires),
                Progress::Failed(failure) => rules::failed(records, entry, order, &failure),
            },
        }
    }

    fn view(records: &CertificateRecords, node: NodeId, cluster: &dyn ClusterInfo) -> CertificateView {
        let hosts = cluster.secure_hosts(Some(node));
        if hosts.is_empty() || cluster.check_level(Level(2)).is_err() {
            return CertificateView::default();
        }
        CertificateView::from_records(records, hosts.into_keys())
    }

    fn check(records: &CertificateRecords, _cluster: &dyn ClusterInfo) -> Result<(), String> {
        rules::check(records)
    }

    /// Removal is always allowed. An order that the removed node was running times out.
    fn check_removal(_records: &CertificateRecords, _node: NodeId, _name: &Name) -> Result<(), Refusal> {
        Ok(())
    }
}
