//! Extends a node's timeouts and retry delays while it is overloaded. The extra time that its peers get is called
//! *grace*.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    limits::{
        CATCH_UP_MAX, GRACE_MAX, LATENESS_MIN, LATENESS_PINGS, OVERLOAD_LOG_INTERVAL, OVERLOADED_GRACE,
        TIMEOUT_GRACE_FACTOR,
    },
    relays::{lateness::Lateness, retries::Retries},
};
use postroad_core::time::{Clock, MonotonicTime, Timer};
use postroad_runtime::locks::lock;

#[derive(Debug)]
pub(crate) struct Patience {
    clock: Arc<dyn Clock>,
    lateness: Mutex<Lateness>,
    /// Whether the grace was above zero after the last ping or timer. Circuits query the grace at each tick, and this
    /// flag lets them skip the lock while it is zero.
    may_be_late: AtomicBool,
    retries: Mutex<Retries>,
    /// The earliest time at which overload may be logged again.
    logs_from: Mutex<MonotonicTime>,
}

impl Patience {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let (lateness, may_be_late, retries, logs_from) = Default::default();
        Arc::new(Self { clock, lateness, may_be_late, retries, logs_from })
    }

    /// Records how late the response to a ping was.
    pub(crate) fn note(&self, late: Duration) {
        self.change(|lateness, now| lateness.note(now, late));
    }

    /// Like `note`, for a ping to the node's own relay.
    pub(crate) fn note_own(&self, late: Duration) {
        self.change(|lateness, now| lateness.note_own(now, late));
    }

    pub(crate) fn note_own_round_trip(&self, round_trip: Duration) {
        self.change(|lateness, now| lateness.note_own_round_trip(now, round_trip));
    }

    pub(super) fn note_wakeup(&self, late: Duration) {
        self.change(|lateness, now| lateness.note_wakeup(now, late));
    }

    /// Gives peers the maximum grace. This is for a process that has no pings to measure.
    pub(crate) fn assume_late(&self) {
        for _ in 0..LATENESS_PINGS {
            self.note(GRACE_MAX);
        }
    }

    fn change(&self, change: impl FnOnce(&mut Lateness, MonotonicTime)) {
        let now = self.clock.now();
        let mut lateness = lock(&self.lateness);
        change(&mut lateness, now);
        let grace = lateness.grace(now);
        self.may_be_late.store(!grace.is_zero(), Ordering::Relaxed);
        if grace >= OVERLOADED_GRACE && now >= *lock(&self.logs_from) {
            *lock(&self.logs_from) = now.saturating_add(OVERLOAD_LOG_INTERVAL);
            tracing::info!(
                grace_ms = grace.as_millis() as u64,
                "extending peer timeouts because this node or its relays are overloaded"
            );
        }
    }

    pub(super) fn grace(&self) -> Duration {
        if self.may_be_late.load(Ordering::Relaxed) {
            lock(&self.lateness).grace(self.clock.now())
        } else {
            Duration::ZERO
        }
    }

    /// How much longer than usual a request or a dial may take.
    pub(crate) fn timeout_grace(&self) -> Duration {
        (self.grace() * TIMEOUT_GRACE_FACTOR).min(GRACE_MAX)
    }

    /// Schedules a retry with this backoff, and returns the actual delay.
    pub(crate) fn retry_after(&self, backoff: Duration) -> Duration {
        let grace = self.grace();
        lock(&self.retries).plan(self.clock.now(), backoff, grace)
    }

    pub(super) fn timeout(self: &Arc<Self>, wait: Duration) -> Timer {
        let this = Arc::clone(self);
        let usual = self.clock.now().saturating_add(wait);
        Box::pin(async move {
            let mut due = usual;
            loop {
                this.clock.sleep_until(due).await;
                let now = this.clock.now();
                let extended = usual.saturating_add(this.timeout_grace());
                if now < extended {
                    due = extended;
                    continue;
                }
                // If the timer fired late, the process was not scheduled and the response may already be in its socket.
                // Allow time to read it.
                let overslept = now.duration_since(due);
                if overslept >= LATENESS_MIN {
                    this.clock.sleep_until(now.saturating_add(overslept.min(CATCH_UP_MAX))).await;
                }
                return;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use postroad_runtime::testing::TestClock;
    use tokio::time::{Instant, advance, sleep};

    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn new_patience() -> Arc<Patience> {
        Patience::new(Arc::new(TestClock::default()))
    }

    fn note_pings(patience: &Patience, late: Duration) {
        for _ in 0..LATENESS_PINGS {
            patience.note(late);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_is_extended_by_the_grace_period_at_its_deadline() {
        // The ping delay before and during the wait, and the expected duration of the wait.
        for (before, meanwhile, lasts) in [(0, 0, 1_000), (100, 100, 2_600), (0, 100, 2_600), (100, 0, 1_000)] {
            let patience = new_patience();
            let start = Instant::now();
            note_pings(&patience, ms(before));
            let timeout = tokio::spawn(patience.timeout(ms(1_000)));
            sleep(ms(500)).await;
            note_pings(&patience, ms(meanwhile));
            timeout.await.unwrap();
            assert_eq!(start.elapsed(), ms(lasts), "{before} ms, then {meanwhile} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn grace_from_one_slow_local_relay_response_outlasts_fast_responses() {
        for (round_trip, grace) in [(ms(999), ms(0)), (ms(1_000), ms(2_000))] {
            let patience = new_patience();
            patience.note_own_round_trip(round_trip);
            advance(GRACE_MAX / 2).await;
            patience.note_own_round_trip(Duration::ZERO);
            note_pings(&patience, Duration::ZERO);
            assert_eq!(patience.grace(), grace, "{round_trip:?}");
            advance(GRACE_MAX / 2).await;
            assert_eq!(patience.grace(), Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_process_gets_time_to_catch_up() {
        for (overslept, catch_up) in [(ms(24), ms(0)), (ms(300), ms(300)), (ms(60_000), CATCH_UP_MAX)] {
            let timeout = new_patience().timeout(ms(1_000));
            advance(ms(1_000) + overslept).await;
            let woke = Instant::now();
            timeout.await;
            assert_eq!(woke.elapsed(), catch_up, "{overslept:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeatedly_stalled_process_catches_up_only_once() {
        let timeout = tokio::spawn(new_patience().timeout(ms(1_000)));
        advance(ms(1_300)).await;
        sleep(ms(100)).await;
        assert!(!timeout.is_finished());
        advance(ms(5_000)).await;
        let woke = Instant::now();
        timeout.await.unwrap();
        assert_eq!(woke.elapsed(), Duration::ZERO);
    }
}
