//! Every bound of secrets and its reason.

use core::time::Duration;

/// The largest value: enough for a private key with its certificate chain, and half of what Linux allows a variable.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// The bytes that encryption adds to a value: the nonce and the tag.
pub const OVERHEAD_BYTES: usize = 12 + 16;

/// The most secrets in a cluster: two for each workload.
pub const SECRETS_MAX: usize = 1_000;

/// The most versions of all secrets together, so that all their keys fit one small message.
pub const VERSIONS_MAX: usize = 4_000;

/// The most bytes of all versions together. They are part of the cluster's state, which must fit one message.
pub const BYTES_OF_ALL_MAX: usize = 1 << 20;

/// How many of a secret's newest versions are kept for a rollback by hand. A version that a replica runs with, or that
/// a rollout may return to, is kept however old it is.
pub const VERSIONS_FOR_HISTORY: usize = 3;

/// The most secrets that one workload uses. Each use is part of every revision of it.
pub const USES_MAX: usize = 32;

/// The longest name of a file or variable that holds a secret.
pub const TARGET_BYTES_MAX: usize = 100;

/// How long a node keeps a key that nothing names. A key arrives before the log entry that names it, and that entry
/// may be delayed by an election.
pub const KEY_UNUSED_FOR: Duration = Duration::from_mins(10);

/// The most keys that a control node holds: those of all versions, and as many that nothing names any more.
pub const KEYS_HELD_MAX: usize = 2 * VERSIONS_MAX;

/// How long a majority of the control nodes may take to store a new key. It covers a dial and the request.
pub const KEY_STORE_TIMEOUT: Duration = Duration::from_secs(11);

/// How long the other control nodes are waited for once a majority has stored a new key. One that misses the key
/// fetches it when it applies the log entry.
pub const KEY_STORE_STRAGGLERS: Duration = Duration::from_secs(1);

/// The first pause before a node asks again for a key: about as long as a control node needs to fetch it itself.
pub const KEY_RETRY_MIN: Duration = Duration::from_millis(250);

/// The longest such pause, so that a key arrives within seconds of a control node's return.
pub const KEY_RETRY_MAX: Duration = Duration::from_secs(4);
