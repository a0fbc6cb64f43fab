//! The keys, certificates, signatures and tokens that a node uses to prove its identity and verify what others send.
//!
//! Only this crate may create a `Verified<T>`, so a behavior that receives one knows that the value was verified. Start
//! with [`authority`], [`issuer`] and [`anchors`], which follow a certificate from the cluster's root CA to its
//! verification.
//!
//! - [`key`]: Ed25519 keys and fingerprints
//! - [`authority`]: the cluster's offline root CA and its encrypted file
//! - [`issuer`]: a control node's intermediate CA, which certifies nodes
//! - [`identity`]: the identity in a node's certificate
//! - [`anchors`]: the authorities that a node trusts, and certificate chain verification
//! - [`token`]: the one-time secret that a new host uses to join
//! - [`renewal`]: how a node proves possession of its key after its certificate has expired
//! - [`signed`]: a generic envelope for signed content
//! - [`grant`], [`revocation`], [`snapshot`]: the objects that control nodes sign for other nodes
//! - [`secret`]: the encryption of workload secrets
//! - [`error`]: the errors of this crate, with their codes and messages

pub mod anchors;
pub mod authority;
mod certificate;
pub mod error;
pub mod grant;
pub mod identity;
pub mod issuer;
pub mod key;
pub mod renewal;
pub mod revocation;
pub mod secret;
mod serial;
pub mod signed;
pub mod snapshot;
pub mod token;

#[cfg(test)]
mod fixture;

pub use anchors::{Anchors, SnapshotKey, verify_joined};
pub use authority::{Authority, ControlKeys};
pub use certificate::{
    browser_certificate,
    foreign::{is_signed_with, server_names, verify_foreign_chain},
    read::certificate_ends,
    self_signed_certificate,
};
pub use error::TrustError;
pub use grant::{sign_grant, verify_grant};
pub use identity::{PeerIdentity, certifiable_roles, read_identity};
pub use issuer::{Issuer, Subject};
pub use key::{Fingerprint, PublicKey, Sha256, SigningKey, hmac_sha256, sha256, verify_signature};
pub use renewal::{prove_key, verify_key};
pub use revocation::{sign_revocations, verify_revocations};
pub use secret::{SecretKey, SecretValue};
pub use serial::Serial;
pub use signed::Signed;
pub use snapshot::{content_hash, sign_snapshot, verify_snapshot};
pub use token::{JoinSecret, TokenVerifier};
