//! JSON types for the ingress's certificates. Responses never contain a key.

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::status::certificate::CertificateStatus;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatePage {
    /// When the response was generated.
    pub now: WallTime,
    /// The directory URL of the ACME CA from which the cluster orders certificates. `None` unless ACME is enabled.
    pub directory: Option<String>,
    /// One entry for each host name in an `https://` address.
    pub certificates: Vec<CertificateStatus>,
}

/// The request that enables ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateEnable {
    pub directory: String,
    /// The DER-encoded root certificates for verifying the ACME server. If there are none, each control node uses its
    /// own roots.
    #[serde(default)]
    pub roots_base64: Vec<String>,
    /// Must be `true`.
    pub agree_terms: bool,
}

/// The request to order a certificate now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateRenew {
    pub name: String,
}
