//! Tracks the requests on a client connection and decides when the connection times out.
//!
//! Requests only update counters. One timer per connection checks the counters periodically, so a request never sets a
//! timer. It reads only the coarse clock, which is a plain load from memory.

use std::{
    sync::atomic::{
        AtomicBool, AtomicU64, AtomicUsize,
        Ordering::{Relaxed, SeqCst},
    },
    time::Duration,
};

use postroad_host::config::http::HttpLimits;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep};

/// How often a busy connection is checked. A client that has sent no new request by then counts as paused.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A quiet connection is checked less and less often, but at least this many times per timeout.
const POLLS_PER_TIMEOUT: u32 = 8;

/// How long a slow client gets to read the data that the kernel still buffers for it.
const CATCH_UP_TIME: Duration = Duration::from_secs(4);

/// The time since boot, with a resolution of a few milliseconds.
pub(super) fn coarse_now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::MonotonicCoarse)).unwrap_or_default()
}

/// Why a connection needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Inactivity {
    /// The connection is between requests, and everything has been sent.
    Paused,
    /// It has had no request for the idle timeout.
    Idle,
    /// All of its responses have been blocked on the client for the client timeout.
    Stalled,
}

#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Incremented on any progress.
    steps: AtomicUsize,
    /// The number of requests whose response has not ended.
    requests: AtomicUsize,
    /// The number of requests with response data that the client has not accepted yet.
    backpressured: AtomicUsize,
    /// The number of response chunks that the connection has received but not written. Over HTTP/2, they may outlive
    /// their request.
    unsent: AtomicUsize,
    /// The number of request bodies that are still being read.
    uploads: AtomicUsize,
    /// When the last request ended, in nanoseconds on the coarse clock, or 0 if none has.
    last_used: AtomicU64,
    has_unread_body: AtomicBool,
    is_write_blocked: AtomicBool,
    was_recently_blocked: AtomicBool,
}

impl Activity {
    pub(crate) fn steps(&self) -> usize {
        self.steps.load(SeqCst)
    }

    fn step(&self) {
        self.steps.fetch_add(1, SeqCst);
    }

    pub(crate) fn begin_request(&self) {
        self.requests.fetch_add(1, SeqCst);
        self.step();
        // Over HTTP/1.1, a request starts only after the previous request's body has been read completely.
        if self.has_unread_body() {
            self.has_unread_body.store(false, SeqCst);
        }
    }

    pub(crate) fn end_request(&self) {
        self.last_used.store(coarse_now().as_nanos() as u64, Relaxed);
        self.step();
        self.requests.fetch_sub(1, SeqCst);
    }

    /// When the last request ended, according to [`coarse_now`].
    pub(crate) fn last_used(&self) -> Option<Duration> {
        Some(Duration::from_nanos(self.last_used.load(Relaxed))).filter(|time| !time.is_zero())
    }

    /// Whether the connection is between requests, and everything has been sent.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_responding() && !self.is_uploading() && self.unsent.load(SeqCst) == 0
    }

    /// Records that a response started or stopped waiting for the client.
    pub(crate) fn record_backpressure(&self, is_backpressured: bool) {
        if is_backpressured {
            self.backpressured.fetch_add(1, SeqCst);
        } else {
            self.backpressured.fetch_sub(1, SeqCst);
        }
    }

    pub(crate) fn begin_chunk(&self) {
        self.step();
        self.unsent.fetch_add(1, SeqCst);
    }

    pub(crate) fn end_chunk(&self) {
        self.unsent.fetch_sub(1, SeqCst);
    }

    pub(crate) fn begin_upload(&self) {
        self.uploads.fetch_add(1, SeqCst);
    }

    pub(crate) fn end_upload(&self, is_complete: bool) {
        self.has_unread_body.fetch_or(!is_complete, SeqCst);
        self.step();
        self.uploads.fetch_sub(1, SeqCst);
    }

    pub(crate) fn is_uploading(&self) -> bool {
        self.uploads.load(SeqCst) > 0
    }

    /// Whether the client's next bytes may belong to a request body that was abandoned.
    pub(crate) fn has_unread_body(&self) -> bool {
        self.has_unread_body.load(SeqCst)
    }

    /// Records whether a write is blocked on the client. Returns whether that state changed.
    pub(crate) fn record_write(&self, is_blocked: bool) -> bool {
        let has_changed = self.is_write_blocked() != is_blocked;
        if has_changed {
            self.step();
            self.is_write_blocked.store(is_blocked, SeqCst);
            self.was_recently_blocked.store(true, SeqCst);
        }
        has_changed
    }

    pub(crate) fn is_write_blocked(&self) -> bool {
        self.is_write_blocked.load(SeqCst)
    }

    /// Whether writes were recently blocked on the client, in which case the kernel may still buffer a lot of data for
    /// it.
    pub(crate) fn was_recently_blocked(&self) -> bool {
        self.was_recently_blocked.load(SeqCst)
    }

    /// Whether some bytes have not reached the client yet.
    pub(crate) fn is_responding(&self) -> bool {
        self.requests.load(SeqCst) > 0 || self.is_write_blocked()
    }

    /// Waits until the connection needs attention. A timeout never fires early, and is late by at most 25% or 2 s.
    pub(crate) async fn wait_for_inactivity(
        &self,
        limits: &HttpLimits,
        reports_pause: impl Fn(&Self) -> bool,
    ) -> Inactivity {
        let longest = (limits.idle_timeout.min(limits.client_timeout) / POLLS_PER_TIMEOUT).max(POLL_INTERVAL);
        let mut seen = self.steps();
        let mut since = Instant::now();
        loop {
            sleep(since.elapsed().clamp(POLL_INTERVAL, longest)).await;
            let backpressured = self.backpressured.load(SeqCst);
            let has_unsent = self.unsent.load(SeqCst) > 0;
            let is_idle = self.is_idle();
            let is_stalled = (backpressured > 0 || has_unsent) && backpressured == self.requests.load(SeqCst);
            let steps = self.steps();
            if steps != seen {
                seen = steps;
                since = Instant::now();
                continue;
            }
            if is_idle && since.elapsed() >= CATCH_UP_TIME {
                self.was_recently_blocked.store(false, SeqCst);
            }
            if is_idle && reports_pause(self) {
                return Inactivity::Paused;
            } else if is_idle && since.elapsed() >= limits.idle_timeout {
                return Inactivity::Idle;
            } else if is_stalled && since.elapsed() >= limits.client_timeout {
                return Inactivity::Stalled;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::downstream::client::tests::LIMITS;

    /// Returns what a connection in this state reports within an hour, and after how many seconds.
    async fn outcome(reports_pause: bool, prepare: impl FnOnce(&Activity)) -> Option<(Inactivity, u64)> {
        let activity = Activity::default();
        let started = Instant::now();
        prepare(&activity);
        let quiet =
            timeout(Duration::from_hours(1), activity.wait_for_inactivity(&LIMITS, |_| reports_pause)).await.ok()?;
        Some((quiet, started.elapsed().as_secs()))
    }

    #[tokio::test(start_paused = true)]
    async fn connection_times_out_only_while_waiting_for_the_client() {
        let stall = |activity: &Activity| {
            activity.begin_request();
            activity.record_backpressure(true);
        };
        assert_eq!(outcome(true, |_| ()).await, Some((Inactivity::Paused, 1)));
        assert!(matches!(outcome(false, |_| ()).await, Some((Inactivity::Idle, 80..=100))));
        assert!(matches!(outcome(true, Activity::begin_chunk).await, Some((Inactivity::Stalled, 40..=50))));
        assert!(matches!(outcome(false, stall).await, Some((Inactivity::Stalled, 40..=50))));
        assert_eq!(outcome(true, Activity::begin_request).await, None);
        assert_eq!(outcome(true, Activity::begin_upload).await, None);
        assert_eq!(outcome(true, |activity| _ = activity.record_write(true)).await, None);
        let beside_a_long_poll = |activity: &Activity| {
            stall(activity);
            activity.begin_request();
        };
        assert_eq!(outcome(false, beside_a_long_poll).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn previously_slow_reader_delays_drain_only_briefly() {
        let activity = Activity::default();
        let started = Instant::now();
        activity.record_write(true);
        activity.record_write(false);
        assert_eq!(activity.wait_for_inactivity(&LIMITS, |now| !now.was_recently_blocked()).await, Inactivity::Paused);
        assert_eq!(started.elapsed().as_secs(), CATCH_UP_TIME.as_secs());
    }
}
