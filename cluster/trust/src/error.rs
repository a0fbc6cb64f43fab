//! The errors of this crate. Each has a stable code and a message that gives the cause and the next step.

use core::fmt;
use std::collections::BTreeSet;

use postroad_cluster::{
    id::{Name, NodeId, Role},
    limits::{CERTIFICATE_BYTES_MAX, CERTIFICATE_CHAIN_MAX},
    refusal::{Code, code},
    relays::session::failure::WAS_REVOKED,
};
use postroad_core::time::WallTime;
use time::OffsetDateTime;

use crate::Fingerprint;

/// Which certificate of a chain an error is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainPosition {
    /// The certificate of the node itself.
    Leaf,
    /// The certificate of the control node that issued it.
    Issuer,
    /// The certificate of the cluster's authority.
    Authority,
}

impl fmt::Display for ChainPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leaf => "the node's certificate",
            Self::Issuer => "the issuer's certificate",
            Self::Authority => "the authority's certificate",
        })
    }
}

/// Why something failed verification or could not be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustError {
    /// A peer sent no certificate, or more than [`CERTIFICATE_CHAIN_MAX`].
    ChainLength {
        /// The number of certificates that the peer sent.
        found: usize,
    },
    /// A certificate is larger than [`CERTIFICATE_BYTES_MAX`].
    CertificateTooLarge {
        /// Its size in bytes.
        bytes: usize,
    },
    /// A certificate is not valid DER, or does not have the form that Postroad issues.
    CertificateMalformed {
        position: ChainPosition,
        /// What is wrong with it.
        reason: &'static str,
    },
    CertificateExpired {
        position: ChainPosition,
        expired: WallTime,
        /// The time it was checked at.
        wall: WallTime,
    },
    /// A certificate is not valid yet, usually because a clock is wrong.
    CertificateNotYetValid {
        position: ChainPosition,
        /// When the certificate becomes valid.
        starts: WallTime,
        /// The time it was checked at.
        wall: WallTime,
    },
    /// A certificate was issued for another cluster or by an untrusted issuer, or has been modified.
    CertificateForeign {
        /// The cluster in the certificate.
        found: Name,
        /// The cluster that was expected.
        expected: Name,
    },
    /// The node was removed, and its certificates and keys were revoked.
    CertificateRevoked(NodeId),
    /// There is more than one issuer between the leaf and the authority.
    CertificatePathTooLong,
    /// A leaf certificate has the CA flag, or an issuer's certificate does not have it.
    CertificateIssuerFlag { position: ChainPosition },
    /// A certificate's key usages do not allow this use.
    CertificateUsage { position: ChainPosition },
    /// An issuer or authority is not constrained to its own cluster's names, or issued a certificate that violates the
    /// constraint.
    CertificateNameConstraint { position: ChainPosition },
    /// The peer's identity is valid, but it does not have the required role.
    RoleMissing {
        /// The peer's node ID.
        node: NodeId,
        needed: Role,
        /// The roles in the peer's certificate.
        found: BTreeSet<Role>,
    },
    /// No authority in the chain matches the fingerprint that the joining node was given.
    FingerprintMismatch {
        /// The expected fingerprint.
        expected: Fingerprint,
    },
    /// A string is not a valid key, serial number or fingerprint.
    HexMalformed {
        /// The kind of value that was expected.
        noun: &'static str,
        /// The expected number of hexadecimal digits.
        digits: usize,
    },
    /// A signature does not match its content and key.
    SignatureInvalid,
    /// The signing key is not trusted to sign this content.
    SignerUnknown {
        /// The node that claims to have signed.
        signer: NodeId,
    },
    /// The signature is valid, but the content cannot be decoded. It comes from a newer release, or there is a bug.
    ContentMalformed {
        /// The kind of content that was expected.
        what: &'static str,
    },
    /// The content of a snapshot is missing or does not match the hash in its signed header.
    ContentMismatch,
    /// A string is not a valid join token. This is detected locally, without contacting a server.
    TokenMalformed {
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A joining node does not know the secret of the token that it presented.
    TokenProofInvalid,
    /// The passphrase for the sealed authority is wrong.
    AuthorityPassphrase,
    /// A sealed authority file was truncated or modified.
    AuthorityFileDamaged {
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A file is not a sealed authority.
    AuthorityFileForeign,
    /// A sealed authority file was written by a newer release.
    AuthorityFileVersion {
        /// The version in the file.
        found: String,
    },
    /// An issuing key does not match its certificate.
    IssuerKeyMismatch,
    /// A subject has no role, or a lifetime of less than a second.
    SubjectInvalid {
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A certificate could not be generated.
    CertificateUnwritable {
        /// The library's error.
        reason: String,
    },
}

impl TrustError {
    /// The stable code for scripts and the API.
    pub const fn code(&self) -> Code {
        match self {
            Self::ChainLength { .. } => code::CERTIFICATE_CHAIN_LENGTH,
            Self::CertificateTooLarge { .. } => code::CERTIFICATE_TOO_LARGE,
            Self::CertificateMalformed { .. } => code::CERTIFICATE_MALFORMED,
            Self::CertificateExpired { .. } => code::CERTIFICATE_EXPIRED,
            Self::CertificateNotYetValid { .. } => code::CERTIFICATE_NOT_YET_VALID,
            Self::CertificateForeign { .. } => code::CERTIFICATE_FOREIGN,
            Self::CertificateRevoked(_) => code::CERTIFICATE_REVOKED,
            Self::CertificatePathTooLong => code::CERTIFICATE_PATH_TOO_LONG,
            Self::CertificateIssuerFlag { .. } => code::CERTIFICATE_ISSUER_FLAG,
            Self::CertificateUsage { .. } => code::CERTIFICATE_USAGE,
            Self::CertificateNameConstraint { .. } => code::CERTIFICATE_NAME_CONSTRAINT,
            Self::RoleMissing { .. } => code::ROLE_MISSING,
            Self::FingerprintMismatch { .. } => code::FINGERPRINT_MISMATCH,
            Self::HexMalformed { .. } => code::HEX_MALFORMED,
            Self::SignatureInvalid => code::SIGNATURE_INVALID,
            Self::SignerUnknown { .. } => code::SIGNER_UNKNOWN,
            Self::ContentMalformed { .. } => code::CONTENT_MALFORMED,
            Self::ContentMismatch => code::CONTENT_MISMATCH,
            Self::TokenMalformed { .. } => code::TOKEN_MALFORMED,
            Self::TokenProofInvalid => code::TOKEN_PROOF_INVALID,
            Self::AuthorityPassphrase => code::AUTHORITY_PASSPHRASE,
            Self::AuthorityFileDamaged { .. } => code::AUTHORITY_FILE_DAMAGED,
            Self::AuthorityFileForeign => code::AUTHORITY_FILE_FOREIGN,
            Self::AuthorityFileVersion { .. } => code::AUTHORITY_FILE_VERSION,
            Self::IssuerKeyMismatch => code::ISSUER_KEY_MISMATCH,
            Self::SubjectInvalid { .. } => code::SUBJECT_INVALID,
            Self::CertificateUnwritable { .. } => code::CERTIFICATE_UNWRITABLE,
        }
    }
}

impl fmt::Display for TrustError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ChainLength { found } => {
                write!(f, "the peer sent {found} certificates; expected 1 to {CERTIFICATE_CHAIN_MAX}")
            }
            Self::CertificateTooLarge { bytes } => {
                write!(f, "a certificate of {bytes} bytes exceeds the limit of {CERTIFICATE_BYTES_MAX}")
            }
            Self::CertificateMalformed { position, reason } => {
                write!(f, "{position} cannot be used: {reason}; join the node again")
            }
            Self::CertificateExpired { position, expired, wall } => write!(
                f,
                "{position} expired at {} (now {}): renew it, join the node again, or correct the clock",
                Utc(*expired),
                Utc(*wall)
            ),
            Self::CertificateNotYetValid { position, starts, wall } => {
                write!(f, "{position} is not valid until {} (now {}): check the clocks", Utc(*starts), Utc(*wall))
            }
            Self::CertificateForeign { found, expected } if found == expected => write!(
                f,
                "the certificate is for cluster {found}, but was not issued by any of its authorities: it belongs to \
                 another cluster with the same name, or was altered"
            ),
            Self::CertificateForeign { found, expected } => {
                write!(f, "the certificate belongs to cluster {found}, not {expected}: check the address")
            }
            Self::CertificateRevoked(node) => {
                write!(f, "the node {node}{WAS_REVOKED}; if that was a mistake, join the node again")
            }
            Self::CertificatePathTooLong => f.write_str(
                "the chain has an issuer certified by another issuer; only the authority can certify issuers",
            ),
            Self::CertificateIssuerFlag { position: ChainPosition::Leaf } => {
                f.write_str("the node presented an issuer certificate instead of a node certificate")
            }
            Self::CertificateIssuerFlag { position } => {
                write!(f, "the chain was rejected because {position} does not allow its key to issue certificates")
            }
            Self::CertificateUsage { position } => {
                write!(f, "the chain was rejected because {position} is not intended for Postroad")
            }
            Self::CertificateNameConstraint { position } => {
                write!(f, "the chain was rejected because {position} is not restricted to its own cluster's names")
            }
            Self::RoleMissing { node, needed, found } => {
                write!(f, "{node} is not allowed to do this: it needs the role {needed}, but has ")?;
                let mut separator = "";
                for role in found {
                    write!(f, "{separator}{role}")?;
                    separator = ", ";
                }
                f.write_str(if found.is_empty() { "none" } else { "" })
            }
            Self::FingerprintMismatch { expected } => write!(
                f,
                "the server did not present an authority with the fingerprint {expected}: it belongs to another \
                 cluster, or an attacker is intercepting the connection; compare the fingerprint with the output of \
                 `postroad status --verbose` on a control node"
            ),
            Self::HexMalformed { noun, digits } => {
                write!(f, "this is not a valid {noun}: expected {digits} hexadecimal digits")
            }
            Self::SignatureInvalid => f.write_str("the content was altered: its signature does not match"),
            Self::SignerUnknown { signer } => {
                write!(f, "signed by {signer} with a key that is not allowed to sign this; nothing was changed")
            }
            Self::ContentMalformed { what } => {
                write!(f, "cannot read a validly signed {what}: update this node to the control nodes' release")
            }
            Self::ContentMismatch => {
                f.write_str("a snapshot's content does not match its signature; requesting the full snapshot again")
            }
            Self::TokenMalformed { reason } => {
                write!(f, "this is not a valid join token: {reason}; copy the entire token again")
            }
            Self::TokenProofInvalid => f.write_str("the token's secret is wrong; no certificate was issued"),
            Self::AuthorityPassphrase => f.write_str("wrong passphrase for the authority file; nothing was changed"),
            Self::AuthorityFileDamaged { reason } => {
                write!(f, "the authority file is damaged: {reason}; use another copy")
            }
            Self::AuthorityFileForeign => f.write_str(
                "this is not an authority file: use the file that `postroad init` wrote, which starts with -----BEGIN \
                 POSTROAD AUTHORITY-----",
            ),
            Self::AuthorityFileVersion { found } => {
                write!(f, "the authority file has version {found:?}, but this release reads 1: use a newer release")
            }
            Self::IssuerKeyMismatch => {
                f.write_str("the issuing key does not match its certificate: promote the control node again")
            }
            Self::SubjectInvalid { reason } => write!(f, "no certificate was issued: {reason}"),
            Self::CertificateUnwritable { reason } => write!(f, "no certificate was written: {reason}"),
        }
    }
}

impl std::error::Error for TrustError {}

/// Formats a wall time as a human-readable UTC timestamp.
struct Utc(WallTime);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = i64::try_from(self.0.0 / 1_000).unwrap_or(i64::MAX);
        match OffsetDateTime::from_unix_timestamp(seconds) {
            Ok(at) => {
                let date = at.date();
                let month = u8::from(at.month());
                write!(f, "{}-{month:02}-{:02} {:02}:{:02} UTC", date.year(), date.day(), at.hour(), at.minute())
            }
            Err(_) => f.write_str("a time after the year 9999"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_messages_include_cause_and_next_step() {
        let expired = TrustError::CertificateExpired {
            position: ChainPosition::Leaf,
            expired: WallTime(1_767_323_045_000),
            wall: WallTime(u64::MAX),
        };
        assert_eq!(
            expired.to_string(),
            "the node's certificate expired at 2026-01-02 03:04 UTC (now a time after the year 9999): renew it, \
             join the node again, or correct the clock"
        );
        let role =
            TrustError::RoleMissing { node: NodeId(7), needed: Role::Control, found: [Role::Relay, Role::Node].into() };
        assert_eq!(role.to_string(), "n7 is not allowed to do this: it needs the role control, but has relay, node");
        assert_eq!(role.code().as_str(), "ROLE_MISSING");
    }
}
