//! The limits for secrets, and the reasons for them.

use core::time::Duration;

/// Maximum size of a value. This is enough for a private key with its certificate chain, and is half of the Linux limit
/// for an environment variable.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// Number of bytes that encryption adds to a value, for the nonce and the tag.
pub const OVERHEAD_BYTES: usize = 12 + 16;

/// Maximum number of secrets in a cluster. This allows two per workload.
pub const SECRETS_MAX: usize = 1_000;

/// Maximum number of versions across all secrets, so that all their keys fit in one small message.
pub const VERSIONS_MAX: usize = 4_000;

/// Maximum total size of all versions. The values are stored in the cluster state, which must fit in one message.
pub const BYTES_OF_ALL_MAX: usize = 1 << 20;

/// Number of recent versions of a secret that are kept for undoing a rotation. Regardless of its age, a version is also
/// kept while a replica uses it or a rollout may roll back to it.
pub const VERSIONS_FOR_HISTORY: usize = 3;

/// Maximum number of secrets per workload. Each reference to a secret is stored in every revision of the workload.
pub const USES_MAX: usize = 32;

/// Maximum name length for a file or variable that holds a secret.
pub const TARGET_BYTES_MAX: usize = 100;

/// How long a node keeps an unreferenced key. A key arrives before the log entry that refers to it, and an election can
/// delay that entry.
pub const KEY_UNUSED_FOR: Duration = Duration::from_mins(10);

/// Maximum number of keys that a control node stores. This allows the keys of all versions, and as many keys that are
/// no longer referenced.
pub const KEYS_HELD_MAX: usize = 2 * VERSIONS_MAX;

/// Timeout for a majority of the control nodes to store a new key. It covers connecting and the request.
pub const KEY_STORE_TIMEOUT: Duration = Duration::from_secs(11);

/// How long to wait for the remaining control nodes once a majority has stored a new key. A control node that misses
/// the key fetches it when it applies the log entry.
pub const KEY_STORE_STRAGGLERS: Duration = Duration::from_secs(1);

/// Initial delay before a node requests a key again. This is about as long as a control node needs to fetch the key
/// itself.
pub const KEY_RETRY_MIN: Duration = Duration::from_millis(250);

/// Maximum delay before a node requests a key again, so that the key arrives within seconds after a control node
/// recovers.
pub const KEY_RETRY_MAX: Duration = Duration::from_secs(4);
