//! The handle to an actor, used to send events, await replies, set timers and spawn tasks. A handle stays valid when
//! the actor restarts.

mod address;
mod entry;
mod work;

use std::{any::TypeId, fmt, future::Future, marker::PhantomData, sync::Arc, time::Duration};

use postroad_core::{
    behavior::{Behavior, ReplyId},
    context,
    time::{Clock, Entropy, MonotonicTime},
};
use tokio::runtime;

use self::address::Address;
pub(crate) use self::entry::{ActorEntry, ActorType, EndedRuns, ExitReport, Message};
use crate::{
    erased::{AnyEvent, typed_reply, typed_state},
    journal::ReplayError,
    registry::ActorRegistry,
};

/// Why an event was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The mailbox is full for this class of event.
    #[error("{path} is busy: {depth} events are queued. Try again later")]
    Busy {
        /// The actor's path.
        path: Arc<str>,
        /// The number of queued events.
        depth: usize,
    },
    /// The actor is not running: not started yet, restarting, stopped or failed.
    #[error("{path} is not running. Try again after it has started")]
    Down {
        /// The actor's path.
        path: Arc<str>,
    },
    /// The handle belongs to an incarnation of the actor that has ended.
    #[error("{path} restarted during this operation. Start over")]
    Stale {
        /// The actor's path.
        path: Arc<str>,
    },
    /// The internal queue of timers, exits and results overflowed, which indicates a bug. The actor was marked as
    /// failed.
    #[error("{path} was marked as failed because it had {depth} pending timers and results. This is a bug")]
    Overflow {
        /// The actor's path.
        path: Arc<str>,
        /// The number of queued events.
        depth: usize,
    },
    /// The actor has too many tasks, timers or pending requests.
    #[error("{path} has reached its limit of {max} {what}")]
    TooMany {
        /// The actor's path.
        path: Arc<str>,
        what: &'static str,
        /// The limit that was reached.
        max: usize,
    },
}

impl SendError {
    /// Returns the stable error code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Busy { .. } => "ACTOR_BUSY",
            Self::Down { .. } => "ACTOR_DOWN",
            Self::Stale { .. } => "ACTOR_STALE",
            Self::Overflow { .. } => "ACTOR_OVERFLOW",
            Self::TooMany { .. } => "ACTOR_TOO_MANY",
        }
    }
}

/// Why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AskError {
    /// The request was rejected.
    Refused(SendError),
    /// The actor exited before it replied.
    Ended {
        /// The actor's path.
        path: Arc<str>,
    },
    /// The request timed out. The actor may still process it.
    Timeout {
        /// The actor's path.
        path: Arc<str>,
        /// How long the caller waited.
        within: Duration,
    },
}

impl AskError {
    /// Returns the stable error code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Refused(error) => error.code(),
            Self::Ended { .. } => "ACTOR_ENDED",
            Self::Timeout { .. } => "ACTOR_TIMEOUT",
        }
    }
}

impl fmt::Display for AskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(error) => error.fmt(f),
            Self::Ended { path } => {
                write!(
                    f,
                    "{path} stopped before responding, so the outcome is unknown. Check the result before you try again"
                )
            }
            Self::Timeout { path, within } => {
                write!(
                    f,
                    "{path} did not respond within {} ms and may still process the request. Check the result before \
                     you try again",
                    within.as_millis()
                )
            }
        }
    }
}

impl std::error::Error for AskError {}

impl From<SendError> for AskError {
    fn from(error: SendError) -> Self {
        Self::Refused(error)
    }
}

/// Names a type without holding a value of it, so it is `Send` and `Sync` whatever the type.
type Invariant<T> = PhantomData<fn(T) -> T>;

/// A handle to an actor that has the behavior `B` and replies with `R`.
///
/// The handle passed to an actor's own handler is valid only for the current incarnation. Handles from
/// [`Handle::address`] and [`ActorRegistry::find`] stay valid across restarts.
pub struct Handle<B: Behavior, R = ()> {
    address: Address,
    types: Invariant<(B, R)>,
}

impl<B: Behavior, R> Clone for Handle<B, R> {
    fn clone(&self) -> Self {
        Self { address: self.address.clone(), types: PhantomData }
    }
}

impl<B: Behavior, R> fmt::Debug for Handle<B, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handle({})", self.address.entry.path)
    }
}

impl ActorRegistry {
    /// Returns a handle to the actor at `path` that stays valid across restarts. Returns `None` if there is no such
    /// actor, or if its behavior or reply type differs.
    #[must_use]
    pub fn find<B: Behavior, R: Send + 'static>(&self, path: &str) -> Option<Handle<B, R>> {
        self.entry(path, TypeId::of::<(B, R)>()).map(Handle::from_entry)
    }

    fn entry(&self, path: &str, actor_type: TypeId) -> Option<Arc<ActorEntry>> {
        self.actor(path)?.as_any().downcast::<ActorEntry>().ok().filter(|entry| entry.has_type(actor_type))
    }
}

impl<B: Behavior, R: Send + 'static> Handle<B, R> {
    pub(crate) const fn from_entry(entry: Arc<ActorEntry>) -> Self {
        Self { address: Address { entry, incarnation: None }, types: PhantomData }
    }

    pub(crate) const fn bound(entry: Arc<ActorEntry>, incarnation: u64) -> Self {
        Self { address: Address { entry, incarnation: Some(incarnation) }, types: PhantomData }
    }

    pub(crate) const fn entry(&self) -> &Arc<ActorEntry> {
        &self.address.entry
    }

    /// Returns a handle that stays valid across restarts.
    #[must_use]
    pub fn address(&self) -> Self {
        Self::from_entry(self.address.entry.clone())
    }

    /// The actor's path.
    #[must_use]
    pub fn path(&self) -> &Arc<str> {
        &self.address.entry.path
    }

    /// The clock of the actor's tree.
    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.address.entry.clock
    }

    /// The random source of the actor's tree.
    #[must_use]
    pub fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.address.entry.entropy
    }

    /// The current time.
    #[must_use]
    pub fn now(&self) -> MonotonicTime {
        self.address.entry.clock.now()
    }

    /// The registry of the actor's tree, or `None` if the tree has been dropped.
    #[must_use]
    pub fn registry(&self) -> Option<ActorRegistry> {
        ActorRegistry::upgrade(&self.address.entry.registry)
    }

    /// Whether the actor is accepting events.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.address.entry.is_up(self.address.incarnation)
    }

    /// Sends `event` without blocking. While the actor is down, `Latest` events are queued and all others are rejected.
    pub fn send(&self, event: B::Event) -> Result<(), SendError> {
        self.address.send(AnyEvent::new(event))
    }

    /// Sends a request and waits up to `within` for the reply. `event` builds the request from a reply ID.
    ///
    /// This is for callers outside of actors. Actors receive their replies as events.
    pub async fn ask(&self, within: Duration, event: impl FnOnce(ReplyId) -> B::Event) -> Result<R, AskError> {
        let asking = self.address.begin_ask(within)?;
        self.send(event(asking.id))?;
        asking.wait().await.map(typed_reply)
    }

    /// Sends `reply` to the caller identified by `id`. Returns false if that caller is no longer waiting.
    pub fn reply(&self, id: ReplyId, reply: R) -> bool {
        self.address.entry.reply(id, Box::new(reply))
    }

    /// Sends `event` to the actor itself at `moment`.
    ///
    /// This cancels any earlier timer with the same `key`, even if its event is already in the mailbox. The timer is
    /// canceled when the incarnation ends. Its event starts a new trace, because the trace of a repeating timer would
    /// otherwise never end.
    ///
    /// Exceeding the limit on timers or tasks is a bug and fails the actor. The same applies to the methods below,
    /// unless they say otherwise.
    pub fn set_timer(&self, moment: MonotonicTime, key: u64, event: B::Event) {
        self.address.set_timer(moment, key, AnyEvent::new(event));
    }

    /// Like [`Handle::set_timer`], with a delay from now.
    pub fn set_timer_after(&self, wait: Duration, key: u64, event: B::Event) {
        self.set_timer(self.now().saturating_add(wait), key, event);
    }

    /// Cancels the timer `key`, even if it has already fired and its event is queued.
    pub fn cancel_timer(&self, key: u64) {
        if self.address.entry.check(self.address.incarnation).is_ok() {
            self.address.entry.cancel_timer(key);
        }
    }

    /// Runs `work` in a task and sends the resulting event to the actor, or sends `expired` if `work` takes longer than
    /// `within`. The task belongs to the current turn's trace and is aborted when the incarnation ends. A panic in the
    /// task fails the actor.
    ///
    /// If the actor is at its task limit, it receives `expired` immediately instead of failing, because the load may
    /// come from external requests.
    pub fn spawn_for_event(
        &self,
        within: Duration,
        expired: B::Event,
        work: impl Future<Output = B::Event> + Send + 'static,
    ) {
        let crowded = AnyEvent::new(expired.clone());
        let work = Box::pin(async move { AnyEvent::new(work.await) });
        self.address.spawn_for_event(within, AnyEvent::new(expired), crowded, work);
    }

    /// Runs long-lived `work`, such as reading a stream, in a task that is aborted when the incarnation ends. A panic
    /// in the task fails the actor. The task belongs to no trace. Use [`Handle::spawn_in_trace`] for short-lived work.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&runtime::Handle::current(), work);
    }

    /// Like [`Handle::spawn`], but on the given runtime.
    pub fn spawn_on(&self, runtime: &runtime::Handle, work: impl Future<Output = ()> + Send + 'static) {
        self.address.fail_on(self.try_spawn_on(runtime, work));
    }

    /// Like [`Handle::spawn_on`], for optional work. Reaching the task limit returns an error instead of failing the
    /// actor.
    ///
    /// # Errors
    /// Fails if the actor is at its task limit or is not running.
    pub fn try_spawn_on(
        &self,
        runtime: &runtime::Handle,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), SendError> {
        self.address.spawn(runtime, None, Box::pin(work))
    }

    /// Runs short-lived `work`, such as sending a notification, in a task that belongs to the current turn's trace. The
    /// task is aborted when the incarnation ends. A panic in the task fails the actor.
    pub fn spawn_in_trace(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.address.fail_on(self.try_spawn_in_trace(work));
    }

    /// Like [`Handle::spawn_in_trace`], but reaching the task limit returns an error instead of failing the actor.
    ///
    /// # Errors
    /// Fails if the actor is at its task limit or is not running.
    pub fn try_spawn_in_trace(&self, work: impl Future<Output = ()> + Send + 'static) -> Result<(), SendError> {
        self.address.spawn(&runtime::Handle::current(), context::trace_id(), Box::pin(work))
    }

    /// Marks the actor as started. See [`EffectHandler::signals_ready`](crate::actor::EffectHandler::signals_ready).
    pub fn ready(&self) {
        self.address.entry.ready(self.address.incarnation);
    }

    /// Stops the actor normally after the current event.
    pub fn stop(&self) {
        self.address.entry.stop(self.address.incarnation);
    }

    /// Fails the actor with `reason` before its next event. The supervisor decides what happens next.
    pub fn fail(&self, reason: String) {
        self.address.entry.fail(self.address.incarnation, reason);
    }

    /// Returns the last published state and when it was published. This also works while the actor is stuck or dead.
    #[must_use]
    pub fn published(&self) -> Option<(Arc<B>, MonotonicTime)> {
        self.address.entry.published().map(|(state, at)| (typed_state(state), at))
    }

    /// Replays the journal and returns the state after event `to`.
    pub fn replay(&self, to: u64) -> Result<B, ReplayError> {
        self.address.entry.replay(to).map(|state| Arc::unwrap_or_clone(typed_state(state)))
    }

    /// The number of the last event.
    #[must_use]
    pub fn last_event(&self) -> u64 {
        self.address.entry.last_event()
    }
}
