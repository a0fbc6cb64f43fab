//! Prefetches tunnel admissions from a relay: when to request a batch, how large it is, and how long it stays valid.
//!
//! Each new flow needs its circuit's relay to admit one tunnel. When flows open in quick succession, the consumer
//! requests roughly as many tunnels as it expects to use before they expire. Most flows on a busy link then open
//! without a request to the relay.
//!
//! A batch is valid for [`ADMISSION_CACHE_TTL`], so for that long new flows can still open through a relay that would
//! now reject them. Revocations are not delayed by the cache, because both ends check the route whenever a flow opens
//! (RP-35).

use std::collections::{BTreeMap, VecDeque};

use postroad_core::time::MonotonicTime;

use crate::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::{ADMISSION_BATCH_MAX, ADMISSION_CACHE_MAX, ADMISSION_CACHE_TTL},
};

/// The relay and route that a tunnel is admitted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdmissionKey {
    pub relay: NodeId,
    pub link: LinkId,
    /// The generation of the link's route.
    pub generation: Generation,
}

/// A batch to request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdmissionRequest {
    /// The number of tunnels.
    pub tunnels: usize,
    /// When the tunnels expire, measured from the time of the request.
    pub until: MonotonicTime,
}

/// The result of a cache lookup for a new flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheTake {
    /// A tunnel that the relay has already admitted. On a cache miss, the flow requests its own.
    pub tunnel: Option<TunnelId>,
    /// A batch to request now for later flows.
    pub request: Option<AdmissionRequest>,
}

/// The prefetched tunnel admissions of one circuit.
#[derive(Clone, Debug, Default)]
pub struct AdmissionCache(BTreeMap<LinkId, LinkAdmissions>);

/// The prefetched admissions for one link.
#[derive(Clone, Debug)]
struct LinkAdmissions {
    key: AdmissionKey,
    /// The tunnels with their expiry times, earliest first.
    tunnels: VecDeque<(TunnelId, MonotonicTime)>,
    /// The number of flows opened since the last request. A long gap between flows resets it.
    opened: usize,
    last: MonotonicTime,
    /// When the last request was made or, before any request, when the first flow arrived.
    since: MonotonicTime,
    /// The size of the last requested batch.
    ordered: usize,
    /// No new request is made before this time, because the last one is pending or was rejected.
    next_request_at: MonotonicTime,
}

impl LinkAdmissions {
    const fn new(key: AdmissionKey, now: MonotonicTime) -> Self {
        Self {
            key,
            tunnels: VecDeque::new(),
            opened: 0,
            last: now,
            since: now,
            ordered: 0,
            next_request_at: MonotonicTime::ZERO,
        }
    }

    fn is_busy(&self, now: MonotonicTime) -> bool {
        now.duration_since(self.last) < ADMISSION_CACHE_TTL
    }

    /// Estimates how many flows will open while the next batch is valid. The count since the last request is doubled if
    /// that request was recent. It is halved if the request was long ago, because the rest of that batch went unused.
    fn expected_flows(&self, now: MonotonicTime) -> usize {
        match now.duration_since(self.since) {
            soon if soon < ADMISSION_CACHE_TTL / 3 => 2 * self.opened,
            late if late > ADMISSION_CACHE_TTL * 2 / 3 => self.opened / 2,
            _ => self.opened,
        }
    }

    /// The number of tunnels that are cached or requested.
    fn tunnel_count(&self, now: MonotonicTime) -> usize {
        self.tunnels.len() + if self.next_request_at > now { self.ordered } else { 0 }
    }
}

impl AdmissionCache {
    /// Takes a cached tunnel for a new flow, and decides whether to request another batch.
    pub fn take(&mut self, now: MonotonicTime, via: AdmissionKey) -> CacheTake {
        let admissions = self.0.entry(via.link).or_insert_with(|| LinkAdmissions::new(via, now));
        if admissions.key != via || !admissions.is_busy(now) {
            *admissions = LinkAdmissions::new(via, now);
        }
        admissions.tunnels.retain(|(_, until)| *until > now);
        let tunnel = admissions.tunnels.pop_front().map(|(tunnel, _)| tunnel);
        admissions.opened += 1;
        admissions.last = now;
        CacheTake { tunnel, request: self.order(now, via.link) }
    }

    /// Returns the next batch to request. Nothing is requested before the second flow, or while more than half of the
    /// last batch remains.
    fn order(&mut self, now: MonotonicTime, link: LinkId) -> Option<AdmissionRequest> {
        let free_capacity =
            ADMISSION_CACHE_MAX.saturating_sub(self.0.values().map(|admissions| admissions.tunnel_count(now)).sum());
        let admissions = self.0.get_mut(&link)?;
        let tunnels = admissions.expected_flows(now).min(ADMISSION_BATCH_MAX).min(free_capacity);
        if admissions.opened < 2
            || tunnels == 0
            || admissions.next_request_at > now
            || admissions.tunnels.len() > admissions.ordered / 2
        {
            return None;
        }
        let until = now.saturating_add(ADMISSION_CACHE_TTL);
        admissions.opened = 0;
        admissions.since = now;
        admissions.ordered = tunnels;
        admissions.next_request_at = until;
        // A link that has been idle for a full TTL has no valid tunnels left.
        self.0.retain(|_, admissions| admissions.is_busy(now));
        Some(AdmissionRequest { tunnels, until })
    }

    /// Stores a batch that the relay admitted.
    pub fn insert(&mut self, via: AdmissionKey, tunnels: impl IntoIterator<Item = TunnelId>, until: MonotonicTime) {
        // The batch is useless if the route or the relay changed in the meantime.
        if let Some(admissions) = self.0.get_mut(&via.link).filter(|admissions| admissions.key == via) {
            admissions.tunnels.extend(tunnels.into_iter().map(|tunnel| (tunnel, until)));
            admissions.next_request_at = MonotonicTime::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;

    const VIA: AdmissionKey = AdmissionKey { relay: NodeId(7), link: LinkId(1), generation: Generation(1) };

    fn at(ms: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_millis(ms))
    }

    fn tunnels(numbers: std::ops::Range<u64>) -> impl Iterator<Item = TunnelId> {
        numbers.map(TunnelId)
    }

    fn asks(request: Option<AdmissionRequest>) -> CacheTake {
        CacheTake { tunnel: None, request }
    }

    /// Returns a cache after two flows, the second of which requested a batch.
    fn busy() -> AdmissionCache {
        let mut cache = AdmissionCache::default();
        assert_eq!(cache.take(at(0), VIA), asks(None));
        assert_eq!(cache.take(at(10), VIA), asks(Some(AdmissionRequest { tunnels: 4, until: at(1_010) })));
        cache
    }

    #[test]
    fn a_batch_is_requested_before_the_last_one_is_used_up() {
        let mut cache = busy();
        assert_eq!(cache.take(at(20), VIA), asks(None), "a request is pending");
        cache.insert(VIA, tunnels(0..4), at(1_010));
        let taken: Vec<CacheTake> = (0..4).map(|flow| cache.take(at(30 + flow), VIA)).collect();
        let got: Vec<Option<TunnelId>> = taken.iter().map(|taken| taken.tunnel).collect();
        assert_eq!(got, (0..4).map(|number| Some(TunnelId(number))).collect::<Vec<_>>());
        let orders: Vec<Option<usize>> = taken.iter().map(|taken| taken.request.map(|order| order.tunnels)).collect();
        assert_eq!(orders, [None, Some(6), None, None], "should request a batch when half is left");
        assert_eq!(cache.take(at(40), VIA).tunnel, None, "a flow should not wait for a pending batch");
    }

    #[test]
    fn batches_and_cached_tunnels_are_bounded() {
        let mut cache = AdmissionCache::default();
        let mut kept = 0;
        for link in 0..1_000 {
            let via = AdmissionKey { link: LinkId(link), ..VIA };
            for _ in 0..100 {
                let taken = cache.take(at(0), via);
                if let Some(order) = taken.request {
                    assert!(order.tunnels <= ADMISSION_BATCH_MAX, "{order:?}");
                    cache.insert(via, tunnels(0..order.tunnels as u64), order.until);
                }
            }
            kept = cache.0.values().map(|admissions| admissions.tunnels.len()).sum();
            assert!(kept <= ADMISSION_CACHE_MAX, "{kept}");
        }
        assert!(kept > 0, "some tunnels should be cached");
        cache.take(at(5_000), VIA);
        cache.take(at(5_000), VIA);
        assert_eq!(cache.0.len(), 1, "unused links are evicted");
    }

    #[test]
    fn prefetched_tunnels_are_valid_for_one_second_on_the_same_relay_and_route() {
        let mut cache = busy();
        cache.insert(VIA, tunnels(0..4), at(1_010));
        assert_eq!(cache.take(at(1_009), VIA).tunnel, Some(TunnelId(0)));
        assert_eq!(cache.take(at(1_010), VIA).tunnel, None, "tunnels should expire even on a busy link");
        for other in [AdmissionKey { relay: NodeId(8), ..VIA }, AdmissionKey { generation: Generation(2), ..VIA }] {
            let mut cache = busy();
            cache.insert(other, tunnels(0..4), at(1_010));
            assert_eq!(cache.take(at(20), VIA).tunnel, None, "tunnels for another relay or route must not be used");
            cache.insert(VIA, tunnels(0..4), at(1_010));
            assert_eq!(cache.take(at(30), other), asks(None), "the cache should be reset");
            assert_eq!(cache.take(at(40), VIA).tunnel, None);
        }
    }

    #[test]
    fn prefetch_pauses_for_one_second_after_a_rejection() {
        let mut cache = busy();
        let orders = (1..11).filter(|flow| cache.take(at(10 + 100 * flow), VIA).request.is_some());
        assert_eq!(orders.collect::<Vec<_>>(), [10]);
    }

    // A batch is used up in about one TTL, regardless of how fast flows open.
    #[test]
    fn few_prefetched_tunnels_go_unused() {
        for pause_ms in [1, 3, 10, 30, 100, 200, 400, 600, 900] {
            let mut cache = AdmissionCache::default();
            let mut ordered = 0;
            let mut used = 0;
            for flow in 0..2_000 {
                let now = at(flow * pause_ms);
                let taken = cache.take(now, VIA);
                used += usize::from(taken.tunnel.is_some());
                if let Some(order) = taken.request {
                    ordered += order.tunnels;
                    cache.insert(VIA, tunnels(0..order.tunnels as u64), order.until);
                }
            }
            let vain = ordered - used;
            assert!(vain * 4 <= 2_000, "{vain} wasted, {used} used at {pause_ms} ms");
            assert!(pause_ms > 200 || used > 1_500, "{used} used at {pause_ms} ms");
        }
    }

    #[test]
    fn idle_link_does_not_prefetch() {
        let mut cache = AdmissionCache::default();
        for flow in 0..20 {
            assert_eq!(cache.take(at(flow * 1_000), VIA), asks(None));
        }
    }
}
