//! Limits for certificates, the authority (the cluster's root CA) and joining.

use core::time::Duration;

/// Maximum number of certificates in a chain. This allows the leaf, the issuer, the authority and one spare. Longer
/// chains are rejected without being parsed.
pub const CERTIFICATE_CHAIN_MAX: usize = 4;

/// Maximum size of a certificate. Postroad's own certificates are smaller than 1 KiB.
pub const CERTIFICATE_BYTES_MAX: usize = 4 << 10;

/// How far a certificate is backdated, which is also the clock skew that a cluster tolerates.
pub const CERTIFICATE_EARLY: Duration = Duration::from_hours(1);

/// How far the timestamp of a signed or proposed change may be ahead of a node's clock. The limit is needed because the
/// cluster's time never goes backwards.
pub const CLOCK_AHEAD_MAX: Duration = CERTIFICATE_EARLY;

/// Offset at which a host's clock is reported as wrong. Nodes measure the offset from the age of a new snapshot, which
/// can be delayed by a few seconds during an election.
pub const CLOCK_OFF_MIN: Duration = Duration::from_secs(5);

/// Lifetime of a node's certificate. This is twice the lifetime of a relay's grant, so that sessions survive a
/// three-day control plane outage.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(192);

/// Remaining certificate lifetime below which renewal is overdue. Certificates are renewed halfway through their
/// lifetime, so at this point the renewal is days overdue.
#[doc(hidden)]
pub const CERTIFICATE_LEFT_MIN: Duration = Duration::from_hours(24);

/// Lifetime of a control node's issuing certificate. The lifetime is long because renewal requires the offline
/// authority. The certificate can be revoked earlier.
pub const ISSUER_LIFETIME: Duration = Duration::from_hours(10 * 365 * 24);

/// Lifetime of the certificate authority. This is more than twice the lifetime of an issuing certificate, which leaves
/// time to replace the authority.
pub const AUTHORITY_LIFETIME: Duration = Duration::from_hours(25 * 365 * 24);

/// Maximum size of an authority file. Real files are smaller than 2 KiB.
pub const AUTHORITY_FILE_BYTES_MAX: usize = 16 << 10;

/// Number of PBKDF2 rounds that protect the authority file. Each passphrase attempt takes about a second.
pub const AUTHORITY_SEAL_ROUNDS: u32 = 1_000_000;

/// Maximum number of PBKDF2 rounds that are accepted from a file. More would hang the command that opens it.
pub const AUTHORITY_SEAL_ROUNDS_MAX: u32 = 20_000_000;

/// Maximum lifetime of a join token, because a forgotten token still lets a host join.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_hours(7 * 24);

/// The size of an Ed25519 signature.
pub const SIGNATURE_BYTES: usize = 64;

/// How long a joining node tries one control node address before it moves on to the next.
pub const JOIN_SEED_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of control node addresses that a joining node tries.
pub const JOIN_SEEDS_MAX: usize = 16;

/// Timeout for the response to a join request. It covers the proposal timeout and the forwarding to the leader.
pub const JOIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
