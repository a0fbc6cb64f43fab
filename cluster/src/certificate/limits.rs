//! The limits for ingress certificates, and the reasons for them.

use core::time::Duration;

/// Maximum number of host names with ACME certificates. The certificates are stored in the cluster state, which must
/// fit in one message.
pub const ACME_NAMES_MAX: usize = 200;

/// Maximum size of a private key with its chain, PEM-encoded and encrypted. This is enough for four certificates.
pub const ISSUED_BYTES_MAX: usize = 8 << 10;

/// Maximum size of the root certificates that are used to verify a private CA's server. This is enough for a few
/// certificates.
pub const ROOTS_BYTES_MAX: usize = 16 << 10;

/// Maximum length of an ACME directory URL.
pub const DIRECTORY_BYTES_MAX: usize = 400;

/// Maximum length of a challenge token. The limit also applies to the thumbprint. Both are usually
/// 43 characters long.
pub const CHALLENGE_TOKEN_BYTES_MAX: usize = 128;

/// Maximum length of a stored failure reason. A CA's error message includes the address and URL that it tried.
pub const FAILURE_CHARS_MAX: usize = 400;

/// Maximum number of host names whose certificates a node reports, so that its report stays within the size limit.
pub const REPORTED_NAMES_MAX: usize = 500;

/// Maximum number of unusable certificate files that a node reports.
pub const REPORTED_FILES_MAX: usize = 5;

/// How long the leader waits for the ingress nodes to confirm a challenge. This is three report intervals.
pub const CHALLENGE_SPREAD_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for an order. An order usually takes seconds, and a CA waits about 10 s for an unresponsive host.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(90);

/// How long another node's order blocks the next order. By then, the node that started the order has aborted it, even
/// if that node is disconnected.
pub const ORDER_LEASE: Duration = Duration::from_mins(2);

/// Delay after a failed order before any other name is ordered, so that many names do not flood a CA that is having
/// problems.
pub const ORDER_PAUSE: Duration = Duration::from_secs(5);

/// Delay after a failed order before a name that the CA previously rejected is ordered. Let's Encrypt allows an account
/// a burst of 300 orders and then one every 36 s, so failing names cannot use up the quota for the others.
pub const REPEATED_ORDER_PAUSE: Duration = Duration::from_secs(36);

/// Initial retry delay after a failure that does not count against rate limits, such as an unreachable CA. The delay
/// doubles after each failure.
pub const UNCOUNTED_RETRY_MIN: Duration = Duration::from_secs(5);

/// Maximum retry delay after a failure that does not count against rate limits, so that a certificate is issued soon
/// after the CA recovers.
pub const UNCOUNTED_RETRY_MAX: Duration = Duration::from_hours(1);

/// Initial retry delay after a failure that counts against rate limits. The delay doubles after each failure, which
/// results in five attempts in the first hour. Let's Encrypt allows five failed validations per hour.
pub const COUNTED_RETRY_MIN: Duration = Duration::from_mins(2);

/// Maximum retry delay after a failure that counts against rate limits. Let's Encrypt forgives one failed validation
/// per day, so at this rate it never blocks the name permanently.
pub const COUNTED_RETRY_MAX: Duration = Duration::from_hours(24);

/// Maximum `Retry-After` value that is honoured. This is the longest period in Let's Encrypt's rate limits.
pub const RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);

/// Lifetime below which a certificate is renewed halfway through its lifetime. Other certificates are renewed after two
/// thirds of their lifetime, as Let's Encrypt recommends.
pub const SHORT_LIFETIME: Duration = Duration::from_hours(10 * 24);

/// A new certificate that expires sooner than this is rejected, because it would be reordered constantly.
pub const ISSUED_LIFETIME_MIN: Duration = Duration::from_secs(10);

/// Maximum time before its expiry at which a certificate is reported as a problem. Within this limit, the warning
/// starts in the last quarter of the certificate's lifetime. Renewal is due before then.
pub const EXPIRY_WARNING_MAX: Duration = Duration::from_hours(21 * 24);

/// Maximum time before a certificate file expires at which the cluster orders a replacement. This period is short
/// because an order publishes the host name, which a wildcard certificate may have kept private.
pub const FILE_TAKEOVER_MAX: Duration = Duration::from_hours(24);
