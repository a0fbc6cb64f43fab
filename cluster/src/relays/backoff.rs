//! Backs off from relays that reject tunnels (RP-21, RP-22).
//!
//! This module decides how long other relays are preferred, how often the rejecting relay is retried, and which
//! rejections are logged.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use crate::{
    id::{LinkId, NodeId},
    limits::{
        RELAY_BACKOFF_LOG_INTERVAL, RELAY_BACKOFF_MAX, RELAY_BACKOFF_MIN, RELAY_BACKOFF_RETRY, RELAY_BACKOFFS_MAX,
    },
    refusal::{Code, code},
};

/// The relays that have rejected tunnels, tracked per link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RelayBackoff(BTreeMap<(NodeId, LinkId), RejectionBackoff>);

/// The backoff state of a relay that rejects a link's tunnels.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RejectionBackoff {
    /// Other relays are preferred until this time.
    until: MonotonicTime,
    /// The number of consecutive backoff periods.
    times: u32,
    /// The error code of the last rejection.
    code: Code,
    /// When the next tunnel may try it.
    next: MonotonicTime,
    /// When this was last logged.
    logged_at: MonotonicTime,
}

/// The log line to write for a rejection (RP-22).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalLog {
    /// This is the first rejection.
    First,
    /// The relay is still rejecting tunnels a minute after the last log line.
    Reminder,
}

impl RelayBackoff {
    /// Records a rejected tunnel and returns what to log. The relay is tried last for 30 s, and for longer if it keeps
    /// rejecting tunnels. Rejections caused by the target end are ignored.
    pub fn refused(&mut self, now: MonotonicTime, relay: NodeId, link: LinkId, code: Code) -> Option<RefusalLog> {
        if matches!(code, code::ENDPOINT_RESTARTING | code::ENDPOINT_ABSENT | code::PEER_ABSENT) {
            return None;
        }
        self.forget_old(now);
        let Some(known) = self.0.get_mut(&(relay, link)).filter(|known| known.is_remembered(now)) else {
            return self.first(now, relay, link, code);
        };
        known.code = code;
        if known.until <= now {
            let duration = RELAY_BACKOFF_MIN.saturating_mul(1 << known.times.min(16)).min(RELAY_BACKOFF_MAX);
            *known = RejectionBackoff {
                until: now.saturating_add(duration),
                times: known.times + 1,
                next: now.saturating_add(RELAY_BACKOFF_RETRY),
                ..*known
            };
        }
        let is_due = known.logged_at.saturating_add(RELAY_BACKOFF_LOG_INTERVAL) <= now;
        is_due.then(|| {
            known.logged_at = now;
            RefusalLog::Reminder
        })
    }

    fn first(&mut self, now: MonotonicTime, relay: NodeId, link: LinkId, code: Code) -> Option<RefusalLog> {
        let until = now.saturating_add(RELAY_BACKOFF_MIN);
        let next = now.saturating_add(RELAY_BACKOFF_RETRY);
        if self.0.len() >= RELAY_BACKOFFS_MAX && !self.0.contains_key(&(relay, link)) {
            return None;
        }
        self.0.insert((relay, link), RejectionBackoff { until, times: 1, code, next, logged_at: now });
        Some(RefusalLog::First)
    }

    fn forget_old(&mut self, now: MonotonicTime) {
        if self.0.len() >= RELAY_BACKOFFS_MAX {
            self.0.retain(|_, known| known.is_remembered(now));
        }
    }

    /// Records an admitted tunnel. Returns whether the relay had rejected tunnels before.
    pub fn admitted(&mut self, relay: NodeId, link: LinkId) -> bool {
        self.0.remove(&(relay, link)).is_some()
    }

    /// Returns the error code of the last rejection if the relay is in backoff.
    #[must_use]
    pub fn reason(&self, now: MonotonicTime, relay: NodeId, link: LinkId) -> Option<Code> {
        self.0.get(&(relay, link)).filter(|known| known.until > now).map(|known| known.code)
    }

    /// Whether a tunnel may try the relay now. A relay in backoff gets one attempt per `RELAY_BACKOFF_RETRY`, and this
    /// call consumes that attempt. Other tunnels wait for its result.
    pub fn allow_attempt(&mut self, now: MonotonicTime, relay: NodeId, link: LinkId) -> bool {
        match self.0.get_mut(&(relay, link)).filter(|known| known.until > now) {
            Some(known) if known.next > now => false,
            Some(known) => {
                known.next = now.saturating_add(RELAY_BACKOFF_RETRY);
                true
            }
            None => true,
        }
    }
}

impl RejectionBackoff {
    /// Whether the next rejection would count as consecutive.
    fn is_remembered(&self, now: MonotonicTime) -> bool {
        self.until.saturating_add(RELAY_BACKOFF_MAX) > now
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;

    const RELAY: NodeId = NodeId(1);
    const LINK: LinkId = LinkId(1);

    fn at(ms: u64) -> MonotonicTime {
        MonotonicTime(0).saturating_add(Duration::from_millis(ms))
    }

    #[test]
    fn rejecting_relay_is_tried_last_with_increasing_backoff() {
        let mut refusals = RelayBackoff::default();
        let is_refusing = |refusals: &RelayBackoff, ms| refusals.reason(at(ms), RELAY, LINK).is_some();
        assert_eq!(refusals.refused(at(0), RELAY, LINK, code::RELAY_DRAINING), Some(RefusalLog::First));
        assert_eq!(refusals.reason(at(29_000), RELAY, LINK), Some(code::RELAY_DRAINING));
        assert!(!is_refusing(&refusals, 30_000));
        assert_eq!(refusals.reason(at(1_000), RELAY, LinkId(2)), None, "other links are not affected");
        assert_eq!(refusals.refused(at(31_000), RELAY, LINK, code::RELAY_DRAINING), None);
        assert!(is_refusing(&refusals, 90_000) && !is_refusing(&refusals, 91_000));
        assert!(refusals.admitted(RELAY, LINK));
        assert!(!is_refusing(&refusals, 90_000) && !refusals.admitted(RELAY, LINK));
        assert_eq!(
            refusals.refused(at(100_000), RELAY, LINK, code::ENDPOINT_RESTARTING),
            None,
            "a target error must not penalize the relay"
        );
        assert!(!is_refusing(&refusals, 101_000));
        for round in 0..10_u64 {
            refusals.refused(at(200_000 + round * 310_000), RELAY, LINK, code::OTHER);
        }
        assert_eq!(refusals.reason(at(200_000 + 9 * 310_000 + 299_999), RELAY, LINK), Some(code::OTHER));
        assert!(!is_refusing(&refusals, 200_000 + 9 * 310_000 + 300_000), "the backoff is capped at 5 min");
    }

    // Regardless of the number of tunnels, a rejecting relay is tried once per second until it admits one.
    #[test]
    fn attempts_on_a_rejecting_relay_are_rate_limited() {
        let mut refusals = RelayBackoff::default();
        assert!((0..5).all(|ms| refusals.allow_attempt(at(ms), RELAY, LINK)), "a healthy relay is not rate limited");
        refusals.refused(at(0), RELAY, LINK, code::POLICY_EXPIRED);
        let mut asked = Vec::new();
        for ms in (0..5_000).step_by(50) {
            if refusals.allow_attempt(at(ms), RELAY, LINK) {
                asked.push(ms);
                refusals.refused(at(ms + 10), RELAY, LINK, code::POLICY_EXPIRED);
            }
        }
        assert_eq!(asked, [1_000, 2_000, 3_000, 4_000]);
        assert!(
            refusals.allow_attempt(at(4_100), RELAY, LinkId(2)) && refusals.allow_attempt(at(4_100), NodeId(2), LINK)
        );
        refusals.admitted(RELAY, LINK);
        assert!(
            (4_100..4_200).all(|ms| refusals.allow_attempt(at(ms), RELAY, LINK)),
            "an admission should lift the rate limit"
        );
    }

    #[test]
    fn rejections_are_logged_first_and_then_once_a_minute() {
        let mut refusals = RelayBackoff::default();
        let logged: Vec<(u64, RefusalLog)> = (0..180)
            .filter_map(|second| Some((second, refusals.refused(at(second * 1_000), RELAY, LINK, code::RELAY_STALE)?)))
            .collect();
        assert_eq!(logged, [(0, RefusalLog::First), (60, RefusalLog::Reminder), (120, RefusalLog::Reminder)]);
        assert_eq!(
            refusals.refused(at(3_600_000), RELAY, LINK, code::RELAY_STALE),
            Some(RefusalLog::First),
            "logging should reset after an hour"
        );
    }

    #[test]
    fn backoff_entries_are_bounded() {
        let mut refusals = RelayBackoff::default();
        for link in 0..2 * RELAY_BACKOFFS_MAX as u64 {
            refusals.refused(at(1), RELAY, LinkId(link), code::RELAY_DRAINING);
        }
        assert_eq!(refusals.0.len(), RELAY_BACKOFFS_MAX);
        refusals.refused(at(1_000_000), RELAY, LINK, code::RELAY_DRAINING);
        assert_eq!(refusals.0.len(), 1, "old entries are evicted");
    }
}
