//! Connection IDs and stateless resets that survive a restart, and the rate limit for stateless resets.

use std::{
    cell::Cell,
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use postroad_cluster::limits::{RESETS_BURST, RESETS_PER_SECOND};
use postroad_core::time::{Clock, MonotonicTime};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use quinn_proto::{HashedConnectionIdGenerator, InvalidCid, RandomConnectionIdGenerator};
use ring::hmac;

/// Derives the key for `purpose` from the node's secret.
fn derive(secret: &[u8; 32], purpose: &[u8]) -> [u8; 32] {
    let mut derived = [0; 32];
    derived.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose).as_ref());
    derived
}

/// The key for stateless resets.
pub(super) fn reset_key(secret: &[u8; 32]) -> Arc<hmac::Key> {
    Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &derive(secret, b"postroad stateless reset")))
}

/// Configures connection IDs that a restarted process recognizes as its own. Resets are limited by a token bucket
/// instead of quinn's minimum interval, which would leave most peers of a restarted relay waiting for a timeout.
pub(super) fn persist_connection_ids(config: &mut EndpointConfig, secret: &[u8; 32], clock: &Arc<dyn Clock>) {
    let derived = derive(secret, b"postroad connection ids");
    let key = derived.iter().take(8).fold(0, |key, byte| key << 8 | u64::from(*byte));
    bound_resets(config, clock, move || HashedConnectionIdGenerator::from_key(key));
}

fn bound_resets<G: ConnectionIdGenerator + 'static>(
    config: &mut EndpointConfig,
    clock: &Arc<dyn Clock>,
    ids: impl Fn() -> G + Send + Sync + 'static,
) {
    let clock = Arc::clone(clock);
    config.min_reset_interval(Duration::ZERO).cid_generator(move || {
        Box::new(BoundedIds { ids: ids(), bucket: Mutex::new(Bucket::full(clock.now())), clock: Arc::clone(&clock) })
    });
}

/// The token at the end of a stateless reset packet (RFC 9000, section 10.3).
pub type ResetToken = [u8; 16];

thread_local! {
    /// The connection ID that this thread generated last. quinn does not expose which ID it assigned to a connection.
    static LAST_ID: Cell<Option<ConnectionId>> = const { Cell::new(None) };
}

/// Stateless resets for a public UDP port, which serves external clients instead of other nodes. A later process with
/// the same secret can reset this process's connections, so no other port may use that secret.
#[derive(Debug)]
pub struct PublicResets(Arc<hmac::Key>);

impl PublicResets {
    #[must_use]
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(reset_key(secret))
    }

    /// Returns the endpoint configuration. Connection IDs are fully random, because there are so few hashed IDs that an
    /// attacker could collect the reset tokens for all of them.
    #[must_use]
    pub fn config(&self, clock: &Arc<dyn Clock>) -> EndpointConfig {
        let mut config = EndpointConfig::new(self.0.clone());
        bound_resets(&mut config, clock, RandomConnectionIdGenerator::default);
        config
    }

    /// Calls `accept`, which must accept one connection on the endpoint, and also returns the reset token for that
    /// connection's first ID. Clients keep that ID until they migrate to another path.
    pub fn accept<T>(&self, accept: impl FnOnce() -> T) -> (T, Option<ResetToken>) {
        LAST_ID.set(None);
        let accepted = accept();
        (accepted, LAST_ID.take().and_then(|id| hmac::sign(&self.0, &id).as_ref().first_chunk().copied()))
    }
}

/// Limits the rate of stateless resets. quinn validates an unknown ID only just before it sends a reset, so this
/// generator reports the ID as invalid while the token bucket is empty.
struct BoundedIds<G> {
    ids: G,
    bucket: Mutex<Bucket>,
    clock: Arc<dyn Clock>,
}

impl<G: ConnectionIdGenerator> ConnectionIdGenerator for BoundedIds<G> {
    fn generate_cid(&mut self) -> ConnectionId {
        let id = self.ids.generate_cid();
        LAST_ID.set(Some(id));
        id
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        self.ids.validate(id)?;
        let mut bucket = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        if bucket.take(self.clock.now()) { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        self.ids.cid_len()
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        self.ids.cid_lifetime()
    }
}

impl<G> fmt::Debug for BoundedIds<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BoundedIds")
    }
}

/// A token bucket with capacity [`RESETS_BURST`] that refills at [`RESETS_PER_SECOND`].
struct Bucket {
    tokens: u64,
    filled: MonotonicTime,
}

impl Bucket {
    const fn full(now: MonotonicTime) -> Self {
        Self { tokens: RESETS_BURST, filled: now }
    }

    fn take(&mut self, now: MonotonicTime) -> bool {
        let interval = 1_000_000_000 / RESETS_PER_SECOND;
        let grown = now.duration_since(self.filled).as_nanos() as u64 / interval;
        self.filled = self.filled.saturating_add(Duration::from_nanos(grown.saturating_mul(interval)));
        self.tokens = self.tokens.saturating_add(grown).min(RESETS_BURST);
        let taken = self.tokens > 0;
        self.tokens -= u64::from(taken);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stateless_resets_are_rate_limited() {
        let mut bucket = Bucket::full(MonotonicTime::ZERO);
        let sent = |bucket: &mut Bucket, at_ms: u64| {
            (0..10_000).filter(|_| bucket.take(MonotonicTime(at_ms * 1_000_000))).count() as u64
        };
        assert_eq!(sent(&mut bucket, 0), RESETS_BURST);
        assert_eq!(sent(&mut bucket, 0), 0);
        assert_eq!(sent(&mut bucket, 500), RESETS_PER_SECOND / 2);
        assert_eq!(sent(&mut bucket, 1_000), RESETS_PER_SECOND / 2);
        assert_eq!(sent(&mut bucket, 3_600_000), RESETS_BURST);
    }

    #[test]
    fn connection_ids_validate_only_with_the_same_derived_key() {
        let key = |secret: u8| derive(&[secret; 32], b"postroad connection ids");
        assert_eq!(key(1), key(1));
        assert_ne!(key(1), key(2));
        assert_ne!(key(1), derive(&[1; 32], b"postroad stateless reset"));
        let id = HashedConnectionIdGenerator::from_key(7).generate_cid();
        assert!(HashedConnectionIdGenerator::from_key(7).validate(&id).is_ok());
        assert!(HashedConnectionIdGenerator::from_key(8).validate(&id).is_err());
    }
}
