//! Stores the tunnels that relays have admitted, until their streams arrive or they expire.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use postroad_cluster::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::{ADMISSION_FRESH, ADMISSION_TTL, ADMISSIONS_MAX, ADMISSIONS_PER_CONSUMER_MAX},
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use tokio::sync::Notify;

/// A tunnel that a relay has admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Admission {
    pub consumer: NodeId,
    /// The tunnel ID, which the consumer chose at random.
    pub tunnel: TunnelId,
    pub link: LinkId,
    /// The generation of the route, as known to the relay.
    pub generation: Generation,
}

/// The admissions that one relay issued for one consumer.
#[derive(Debug, Default)]
struct ConsumerAdmissions {
    number_of: BTreeMap<Admission, u64>,
    /// The admissions with their arrival times, oldest first.
    by_number: BTreeMap<u64, (Admission, MonotonicTime)>,
}

impl ConsumerAdmissions {
    fn put(&mut self, number: u64, now: MonotonicTime, admission: Admission) {
        if let Some(before) = self.number_of.insert(admission, number) {
            self.by_number.remove(&before);
        }
        self.by_number.insert(number, (admission, now));
        self.expire(now);
        while self.len() > ADMISSIONS_PER_CONSUMER_MAX {
            self.drop_oldest();
        }
    }

    fn expire(&mut self, now: MonotonicTime) {
        let old = |oldest: &(Admission, MonotonicTime)| now.duration_since(oldest.1) >= ADMISSION_TTL;
        while self.by_number.values().next().is_some_and(old) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some((_, (admission, _))) = self.by_number.pop_first() {
            self.number_of.remove(&admission);
        }
    }

    fn take(&mut self, admission: &Admission) -> bool {
        let number = self.number_of.remove(admission);
        number.is_some_and(|number| self.by_number.remove(&number).is_some())
    }

    fn len(&self) -> usize {
        self.by_number.len()
    }
}

/// One relay's admissions, by consumer.
type RelayAdmissions = BTreeMap<NodeId, ConsumerAdmissions>;

#[derive(Debug, Default)]
struct Inner {
    of: BTreeMap<NodeId, RelayAdmissions>,
    last: u64,
    /// When the table was last swept for expired entries.
    swept: MonotonicTime,
}

impl Inner {
    /// Removes the expired admissions of all relays and consumers, including those that send no new ones.
    fn sweep(&mut self, now: MonotonicTime) {
        if now.duration_since(self.swept) < ADMISSION_TTL {
            return;
        }
        self.swept = now;
        self.of.retain(|_, admissions| {
            admissions.retain(|_, consumer_admissions| {
                consumer_admissions.expire(now);
                consumer_admissions.len() > 0
            });
            !admissions.is_empty()
        });
    }
}

/// The admissions that have not been used yet.
///
/// For each relay, the table keeps the newest [`ADMISSIONS_PER_CONSUMER_MAX`] per consumer and [`ADMISSIONS_MAX`] in
/// total. Above that, the consumer with the most entries loses its oldest. A flooding consumer, or a relay that
/// fabricates admissions, therefore evicts only its own entries.
#[derive(Debug, Default)]
pub struct AdmissionTable {
    inner: Mutex<Inner>,
    received: Notify,
}

impl AdmissionTable {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Adds tunnels that `relay` has admitted.
    pub fn put(&self, now: MonotonicTime, relay: NodeId, tunnels: impl IntoIterator<Item = Admission>) {
        let mut inner = self.inner();
        inner.sweep(now);
        let Inner { of, last, .. } = &mut *inner;
        let admissions = of.entry(relay).or_default();
        for admission in tunnels {
            *last += 1;
            admissions.entry(admission.consumer).or_default().put(*last, now, admission);
        }
        while admissions.values().map(ConsumerAdmissions::len).sum::<usize>() > ADMISSIONS_MAX {
            if let Some(max) = admissions.values_mut().max_by_key(|admissions| admissions.len()) {
                max.drop_oldest();
            }
        }
        drop(inner);
        self.received.notify_waiters();
    }

    /// Consumes a tunnel's admission. Several relays may have admitted the same tunnel.
    fn take(&self, admission: &Admission) -> bool {
        let mut taken = false;
        self.inner().of.retain(|_, admissions| {
            if let Some(consumer_admissions) = admissions.get_mut(&admission.consumer) {
                taken |= consumer_admissions.take(admission);
                if consumer_admissions.len() == 0 {
                    admissions.remove(&admission.consumer);
                }
            }
            !admissions.is_empty()
        });
        taken
    }

    /// Whether streams from this consumer may be in flight, because a relay recently admitted tunnels that have not
    /// arrived.
    pub fn expects_stream(&self, now: MonotonicTime, consumer: NodeId) -> bool {
        let inner = self.inner();
        let mut per_relay = inner.of.values().filter_map(|admissions| admissions.get(&consumer));
        per_relay.any(|consumer_admissions| {
            let newest = consumer_admissions.by_number.values().next_back();
            newest.is_some_and(|(_, received)| now.duration_since(*received) < ADMISSION_FRESH)
        })
    }

    /// Waits for a tunnel's admission and consumes it. The caller must apply a timeout.
    pub async fn wait(&self, admission: Admission) {
        loop {
            let received = self.received.notified();
            tokio::pin!(received);
            received.as_mut().enable();
            if self.take(&admission) {
                return;
            }
            received.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const RELAY: NodeId = NodeId(7);

    fn admission(consumer: u64, tunnel: u64) -> Admission {
        Admission { consumer: NodeId(consumer), tunnel: TunnelId(tunnel), link: LinkId(1), generation: Generation(1) }
    }

    fn after(duration: Duration) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(duration)
    }

    #[tokio::test(start_paused = true)]
    async fn admission_is_single_use_and_may_arrive_before_or_after_its_stream() {
        let admissions = AdmissionTable::default();
        admissions.put(MonotonicTime::ZERO, RELAY, [admission(1, 1), admission(1, 3)]);
        admissions.wait(admission(1, 1)).await;
        let again = tokio::time::timeout(Duration::from_secs(1), admissions.wait(admission(1, 1))).await;
        assert!(again.is_err());
        tokio::join!(admissions.wait(admission(1, 2)), async {
            admissions.put(MonotonicTime::ZERO, RELAY, [admission(1, 2)]);
        });
        admissions.wait(admission(1, 3)).await;
        assert!(admissions.inner().of.is_empty(), "empty consumer entries should be removed");
    }

    #[test]
    fn consumer_at_its_limit_evicts_its_oldest_admission() {
        let admissions = AdmissionTable::default();
        admissions.put(MonotonicTime::ZERO, RELAY, [admission(2, 0)]);
        admissions.put(
            MonotonicTime::ZERO,
            RELAY,
            (0..=ADMISSIONS_PER_CONSUMER_MAX as u64).map(|tunnel| admission(1, tunnel)),
        );
        assert!(!admissions.take(&admission(1, 0)));
        assert!(admissions.take(&admission(1, 1)));
        assert!(admissions.take(&admission(2, 0)), "other consumers must not be affected");
    }

    #[test]
    fn full_table_evicts_from_the_consumer_with_the_most_admissions() {
        let admissions = AdmissionTable::default();
        let flood = ADMISSIONS_PER_CONSUMER_MAX as u64;
        admissions.put(MonotonicTime::ZERO, RELAY, [admission(99, 0)]);
        for consumer in 0..10 {
            admissions.put(MonotonicTime::ZERO, RELAY, (0..flood).map(|tunnel| admission(consumer, tunnel)));
        }
        assert_eq!(admissions.inner().of[&RELAY].values().map(ConsumerAdmissions::len).sum::<usize>(), ADMISSIONS_MAX);
        assert!(admissions.take(&admission(99, 0)), "a consumer's only admission must not be evicted");
    }

    #[test]
    fn admissions_expire() {
        let admissions = AdmissionTable::default();
        admissions.put(MonotonicTime::ZERO, RELAY, [admission(1, 0)]);
        assert!(admissions.expects_stream(MonotonicTime::ZERO, NodeId(1)));
        assert!(!admissions.expects_stream(MonotonicTime::ZERO, NodeId(2)));
        assert!(
            !admissions.expects_stream(after(ADMISSION_FRESH), NodeId(1)),
            "a stale admission should expect no stream"
        );
        admissions.put(after(ADMISSION_TTL), RELAY, [admission(1, 1)]);
        assert!(!admissions.take(&admission(1, 0)));
        assert!(admissions.take(&admission(1, 1)));
    }

    // Busy links ask for admissions in batches.
    #[test]
    fn relay_that_floods_admissions_evicts_only_its_own() {
        let admissions = AdmissionTable::default();
        let invented = (0..ADMISSIONS_MAX as u64).map(|consumer| admission(1_000 + consumer, 0));
        admissions.put(MonotonicTime::ZERO, NodeId(8), invented);
        admissions.put(MonotonicTime::ZERO, RELAY, (0..32).map(|tunnel| admission(1, tunnel)));
        assert!((0..32).all(|tunnel| admissions.take(&admission(1, tunnel))));
        admissions.put(after(ADMISSION_TTL), RELAY, [admission(1, 0)]);
        assert_eq!(
            admissions.inner().of.keys().copied().collect::<Vec<_>>(),
            [RELAY],
            "the other admissions should have expired"
        );
    }

    #[test]
    fn a_tunnel_that_two_relays_admit_opens_once() {
        let admissions = AdmissionTable::default();
        for relay in [RELAY, NodeId(8)] {
            admissions.put(MonotonicTime::ZERO, relay, [admission(1, 0)]);
        }
        assert!(admissions.take(&admission(1, 0)));
        assert!(!admissions.take(&admission(1, 0)));
    }
}
