//! Schedules a node's pings, keeping the total to a few per second regardless of the number of relays.

use core::time::Duration;

use postroad_core::{behavior::Turn, time::MonotonicTime};

use crate::{
    id::NodeId,
    limits::{LARGE_POOL_PINGS_PER_SECOND, SESSION_PING_INTERVAL, SESSION_PING_SECONDS_MAX, SMALL_POOL_MAX},
};

/// Returns each session's ping interval in seconds, for a pool of this size.
#[must_use]
pub fn ping_seconds(relays: usize) -> u8 {
    if relays <= SMALL_POOL_MAX {
        return 1;
    }
    u8::try_from(relays.div_ceil(LARGE_POOL_PINGS_PER_SECOND)).unwrap_or(u8::MAX).min(SESSION_PING_SECONDS_MAX)
}

/// Returns the send time for a ping that is due after about `wait`.
///
/// A node sends its pings at a fixed offset within each second, so it wakes up once for all sessions. The offset
/// differs between nodes, and sessions with long intervals are staggered.
#[must_use]
pub fn next_ping(now: MonotonicTime, wait: Duration, me: NodeId, relay: NodeId) -> MonotonicTime {
    let second = SESSION_PING_INTERVAL.as_nanos() as u64;
    let seconds = wait.as_secs().max(1);
    let period = seconds * second;
    let point = Turn::default().random_below(me.0, second);
    let phase = relay.0.wrapping_add(me.0) % seconds * second + point;
    // After a late timer, the next slot may be so close that no reply could arrive before it.
    let earliest = now.saturating_add(wait / 4).0;
    MonotonicTime(earliest + period - (earliest + period - phase) % period)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn ping_interval_scales_with_relay_pool_size() {
        for (relays, seconds) in [(0, 1), (3, 1), (5, 1), (6, 2), (12, 4), (30, 10), (36, 12), (64, 12), (9_000, 12)] {
            assert_eq!(ping_seconds(relays), seconds, "{relays} relays");
        }
    }

    #[test]
    fn pings_are_batched_and_spread_evenly_over_time() {
        for relays in [3, 30] {
            let wait = Duration::from_secs(ping_seconds(relays).into());
            let mut pings_at = BTreeMap::<MonotonicTime, usize>::new();
            for relay in 1..=relays as u64 {
                let next = |now: MonotonicTime| next_ping(now, wait, NodeId(77), NodeId(relay));
                let established = MonotonicTime(relay * 123_456_789);
                let mut at = next(established);
                assert!((wait / 4..=wait + wait / 4).contains(&at.duration_since(established)));
                while at < MonotonicTime(100_000_000_000) {
                    let following = next(at.saturating_add(Duration::from_millis(80)));
                    assert_eq!(following.duration_since(at), wait);
                    *pings_at.entry(following).or_default() += 1;
                    at = following;
                }
            }
            let steady = pings_at.range(MonotonicTime(40_000_000_000)..MonotonicTime(100_000_000_000));
            assert_eq!(steady.map(|(_, pings)| *pings).collect::<Vec<_>>(), [3; 60], "{relays} relays");
        }
        let at_once = |me| next_ping(MonotonicTime(0), Duration::ZERO, NodeId(me), NodeId(1));
        assert!(at_once(7) != at_once(8) && at_once(7) <= MonotonicTime(1_000_000_000));
    }
}
