//! Keys, certificates, signatures and tokens: how a node proves who it is, and checks what others send.
//!
//! Only this crate may create a `Verified<T>`, so a behavior that gets one knows that the value was checked. Start with
//! [`authority`], [`issuer`] and [`anchors`], which follow a certificate from the cluster's root to its check.
//!
//! - [`key`]: Ed25519 keys and fingerprints
//! - [`authority`]: the offline root key of a cluster, and its encrypted file
//! - [`issuer`]: a control node's own issuing key, which certifies nodes
//! - [`identity`]: what a certificate says of its node
//! - [`anchors`]: the authorities that a node trusts, and the check of a chain of certificates against them
//! - [`token`]: the one-time secret with which a new host joins
//! - [`renewal`]: how a node proves its key once its certificate has expired
//! - [`signed`]: signed content of any kind
//! - [`grant`], [`revocation`], [`snapshot`]: what control nodes sign for other nodes
//! - [`secret`]: the encryption of the secrets of workloads
//! - [`error`]: every error of this crate, with its code and its message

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
