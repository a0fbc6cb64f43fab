//! Drains HTTP client connections when the worker stops or hands over.
//!
//! Connections are drained in groups called cohorts. While one cohort drains, the listeners can add new connections to
//! the next one, so a slow request never delays new clients.

use std::{
    future::{pending, poll_fn},
    pin::pin,
    sync::Mutex,
    task::{Poll, Waker},
    time::Duration,
};

use postroad_runtime::locks::lock;
use tokio::{sync::watch, task::coop::unconstrained, time::timeout};

/// How long aborted connections may take to drop their flows.
const FORCE_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The stage of a cohort's drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    #[default]
    Serving,
    /// Each connection closes after its in-flight requests finish.
    Draining,
    /// WebSockets and event streams are closed, because they never end on their own.
    ClosingStreams,
    /// All remaining connections are dropped.
    Cut,
}

/// The grace periods for streams and requests, both measured from the start of the drain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grace {
    pub(crate) streams: Duration,
    pub(crate) requests: Duration,
}

type Cohort = watch::Sender<Stage>;

/// A connection's membership in a cohort. A drain waits until every member and its clones are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Member(watch::Receiver<Stage>);

impl Member {
    #[cfg(test)]
    pub(crate) fn new(cohort: &Cohort) -> Self {
        Self(cohort.subscribe())
    }

    /// Whether the cohort's stage is unchanged since this member joined. Unlike reading the stage, this takes no lock.
    fn is_unchanged(&self) -> bool {
        matches!(self.0.has_changed(), Ok(false))
    }

    pub(crate) fn is_draining(&self) -> bool {
        !self.is_unchanged() && *self.0.borrow() >= Stage::Draining
    }

    /// Completes once the cohort is at this stage or a later one.
    pub(crate) fn wait_for_stage(&self, stage: Stage) -> impl Future<Output = ()> + Send + use<> {
        let member = self.clone();
        let mut cohort = self.0.clone();
        async move {
            // Without `unconstrained`, the first poll would not register a task that has exhausted its tokio budget.
            let mut waiting = pin!(unconstrained(cohort.wait_for(|now| *now >= stage)));
            let mut registered: Option<Waker> = None;
            // This future is polled whenever its connection is. Avoid polling the channel, which takes a lock that all
            // connections share.
            let reached = poll_fn(|context| {
                if member.is_unchanged() && registered.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
                    return Poll::Pending;
                }
                registered = Some(context.waker().clone());
                waiting.as_mut().poll(context).map(|stage| stage.is_ok())
            });
            if !reached.await {
                pending::<()>().await;
            }
        }
    }
}

/// The connections of all clients.
pub(crate) struct OpenConnections {
    /// The cohort that new connections join. It is `None` while new connections are left in the backlog.
    current: watch::Sender<Option<Cohort>>,
    /// Earlier cohorts, including any whose drain was canceled before it finished.
    ending: Mutex<Vec<Cohort>>,
}

impl OpenConnections {
    pub(crate) fn new() -> Self {
        Self { current: watch::Sender::new(Some(Cohort::default())), ending: Mutex::default() }
    }

    /// Waits until new connections are accepted, and returns a membership for the next one. A listener calls this
    /// before it accepts, so that a drain cannot finish between the two steps.
    pub(crate) async fn admit(&self) -> Member {
        let mut changes = self.current.subscribe();
        loop {
            let member = changes.borrow_and_update().as_ref().map(|cohort| Member(cohort.subscribe()));
            if let Some(member) = member {
                return member;
            }
            // The sender is in `self`, so this cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// Drains the currently open connections while continuing to serve new ones.
    pub(crate) async fn renew(&self, grace: Grace) {
        self.drain(Some(Cohort::default()), grace).await;
    }

    /// Drains all connections, and leaves new ones in the backlog.
    pub(crate) async fn close(&self, grace: Grace) {
        self.drain(None, grace).await;
    }

    /// Accepts new connections again.
    pub(crate) fn reopen(&self) {
        self.current.send_modify(|current| _ = current.get_or_insert_default());
    }

    async fn drain(&self, next: Option<Cohort>, Grace { streams, requests }: Grace) {
        let cohorts = {
            let mut ending = lock(&self.ending);
            ending.extend(self.current.send_replace(next));
            ending.retain(|cohort| !cohort.is_closed());
            ending.clone()
        };
        let rest = requests.saturating_sub(streams);
        for (stage, duration) in
            [(Stage::Draining, streams), (Stage::ClosingStreams, rest), (Stage::Cut, FORCE_CLOSE_TIMEOUT)]
        {
            if stage == Stage::Cut {
                tracing::warn!("aborting HTTP requests that did not finish within {} s", requests.as_secs());
            }
            for cohort in &cohorts {
                cohort.send_modify(|now| *now = stage.max(*now));
            }
            let closed = async {
                for cohort in &cohorts {
                    cohort.closed().await;
                }
            };
            if timeout(duration, closed).await.is_ok() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const GRACE: Grace = Grace { streams: Duration::from_secs(2), requests: Duration::from_secs(7) };

    /// A connection that ends at this stage.
    async fn connection(open: &OpenConnections, ends_at: Stage) {
        tokio::spawn(open.admit().await.wait_for_stage(ends_at));
    }

    #[tokio::test(start_paused = true)]
    async fn drain_waits_for_the_slowest_connection() {
        for (ends_at, seconds) in [(Stage::Draining, 0), (Stage::ClosingStreams, 2), (Stage::Cut, 7)] {
            let open = OpenConnections::new();
            let started = Instant::now();
            connection(&open, Stage::Draining).await;
            connection(&open, ends_at).await;
            open.renew(GRACE).await;
            assert_eq!(started.elapsed().as_secs(), seconds, "{ends_at:?}");
            assert!(!open.admit().await.is_draining(), "new clients are served");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_drain_is_finished_by_the_next_drain() {
        let open = OpenConnections::new();
        connection(&open, Stage::Cut).await;
        assert!(timeout(Duration::from_secs(1), open.renew(GRACE)).await.is_err());
        let started = Instant::now();
        open.close(GRACE).await;
        assert_eq!(started.elapsed().as_secs(), 7);
        assert!(timeout(Duration::from_mins(1), open.admit()).await.is_err(), "new clients wait");
        open.reopen();
        assert!(!open.admit().await.is_draining());
    }
}
