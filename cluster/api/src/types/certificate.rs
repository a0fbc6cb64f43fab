//! The JSON of the ingress's certificates. No answer holds a key.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::certificate::CertificateStatus;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatePage {
    /// The time of the answer.
    pub now: WallTime,
    /// The directory of the authority from which the cluster orders; nothing unless ACME is enabled.
    pub directory: Option<String>,
    /// Each host name of an `https://` address.
    pub certificates: Vec<CertificateStatus>,
}

/// The request that enables ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateEnable {
    pub directory: String,
    /// The roots by which the authority's server is checked, in DER. Without any, those of each control node apply.
    #[serde(default)]
    pub roots_base64: Vec<String>,
    /// It must be true.
    pub agree_terms: bool,
}

/// The request to order a certificate now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateRenew {
    pub name: String,
}
