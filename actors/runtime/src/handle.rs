//! A handle to an actor: it sends events, awaits replies, sets timers and runs tasks. It stays valid when the actor
//! restarts.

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

/// Why an event was not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The mailbox is full of such events.
    Busy {
        /// The actor.
        path: Arc<str>,
        /// How many wait.
        depth: usize,
    },
    /// The actor is not running: not started yet, restarting, stopped or failed.
    Down {
        /// The actor.
        path: Arc<str>,
    },
    /// The handle belongs to an incarnation of the actor that has ended.
    Stale {
        /// The actor.
        path: Arc<str>,
    },
    /// The actor has more timers, exits and results waiting than it can have asked for; it has been failed.
    Overflow {
        /// The actor.
        path: Arc<str>,
        /// How many wait.
        depth: usize,
    },
    /// The actor has too many tasks, timers or askers.
    TooMany {
        /// The actor.
        path: Arc<str>,
        what: &'static str,
        /// How many there may be.
        max: usize,
    },
}

impl SendError {
    /// A stable name of the error.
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

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy { path, depth } => write!(f, "{path} is busy: {depth} events wait. Try again later"),
            Self::Down { path } => write!(f, "{path} is not running. Try again once it is"),
            Self::Stale { path } => write!(f, "{path} has been restarted since this was begun. Start over"),
            Self::Overflow { path, depth } => {
                write!(f, "{path} had {depth} timers and results waiting, which is a defect, and has been failed")
            }
            Self::TooMany { path, what, max } => write!(f, "{path} has {max} {what}, the most there may be"),
        }
    }
}

impl std::error::Error for SendError {}

/// Why an asker got no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AskError {
    /// The question was not taken.
    Refused(SendError),
    /// The actor ended before it replied.
    Ended {
        /// The actor.
        path: Arc<str>,
    },
    /// The time was over; what was asked for may still happen.
    Timeout {
        /// The actor.
        path: Arc<str>,
        /// How long was waited.
        within: Duration,
    },
}

impl AskError {
    /// A stable name of the error.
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
                    "{path} ended before it answered; whether it acted is unknown. Check the result before you \
                     try again"
                )
            }
            Self::Timeout { path, within } => {
                write!(
                    f,
                    "{path} did not answer within {} ms; it may still act. Check the result before you try again",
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

/// A handle of an actor with the behavior `B` that replies with `R`. The handle that an actor's own handler gets is
/// valid only for the current incarnation. Handles from [`Handle::address`] and [`ActorRegistry::find`] stay valid
/// across restarts.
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
    /// The handle of the actor at `path`, whichever incarnation it is in; none if nobody of that behavior and those
    /// replies is there.
    #[must_use]
    pub fn find<B: Behavior, R: Send + 'static>(&self, path: &str) -> Option<Handle<B, R>> {
        self.entry(path, TypeId::of::<(B, R)>()).map(Handle::to)
    }

    fn entry(&self, path: &str, actor_type: TypeId) -> Option<Arc<ActorEntry>> {
        self.actor(path)?.as_any().downcast::<ActorEntry>().ok().filter(|entry| entry.has_type(actor_type))
    }
}

impl<B: Behavior, R: Send + 'static> Handle<B, R> {
    pub(crate) const fn to(entry: Arc<ActorEntry>) -> Self {
        Self { address: Address { entry, incarnation: None }, types: PhantomData }
    }

    pub(crate) const fn bound(entry: Arc<ActorEntry>, incarnation: u64) -> Self {
        Self { address: Address { entry, incarnation: Some(incarnation) }, types: PhantomData }
    }

    pub(crate) const fn entry(&self) -> &Arc<ActorEntry> {
        &self.address.entry
    }

    /// A handle that follows the actor through its restarts.
    #[must_use]
    pub fn address(&self) -> Self {
        Self::to(self.address.entry.clone())
    }

    /// The actor's path.
    #[must_use]
    pub fn path(&self) -> &Arc<str> {
        &self.address.entry.path
    }

    /// The clock of its tree.
    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.address.entry.clock
    }

    /// The source of randomness of its tree.
    #[must_use]
    pub fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.address.entry.entropy
    }

    /// The present time.
    #[must_use]
    pub fn now(&self) -> MonotonicTime {
        self.address.entry.clock.now()
    }

    /// The actors of its tree; none once that is gone.
    #[must_use]
    pub fn registry(&self) -> Option<ActorRegistry> {
        ActorRegistry::upgrade(&self.address.entry.registry)
    }

    /// Whether the actor takes events.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.address.entry.is_up(self.address.incarnation)
    }

    /// Sends `event` without waiting. While the actor is down, only events of the class `Latest` are kept for it, and
    /// all others are refused.
    pub fn send(&self, event: B::Event) -> Result<(), SendError> {
        self.address.send(AnyEvent::new(event))
    }

    /// Sends the event that `event` makes of a reply id, and waits for the reply, at most for `within`. For callers
    /// outside of actors: an actor gets its answers as events.
    pub async fn ask(&self, within: Duration, event: impl FnOnce(ReplyId) -> B::Event) -> Result<R, AskError> {
        let asking = self.address.begin_ask(within)?;
        self.send(event(asking.id))?;
        asking.wait().await.map(typed_reply)
    }

    /// Gives `reply` to the asker `id`; false if it no longer waits.
    pub fn reply(&self, id: ReplyId, reply: R) -> bool {
        self.address.entry.reply(id, Box::new(reply))
    }

    /// Sends `event` to the actor itself at `moment`. It cancels an older timer with the same `key`, even one whose
    /// event is already in the mailbox. The timer ends with the incarnation. Its event begins a new trace, because the
    /// trace of a repeating timer would otherwise never end.
    ///
    /// An actor that exceeds its limit of timers or tasks has a defect, and fails. The same holds for the methods
    /// below, unless they say otherwise.
    pub fn set_timer(&self, moment: MonotonicTime, key: u64, event: B::Event) {
        self.address.set_timer(moment, key, AnyEvent::new(event));
    }

    /// The same, so long from now.
    pub fn set_timer_after(&self, wait: Duration, key: u64, event: B::Event) {
        self.set_timer(self.now().saturating_add(wait), key, event);
    }

    /// The timer `key` does not come, even if it has already fired and waits.
    pub fn cancel_timer(&self, key: u64) {
        if self.address.entry.check(self.address.incarnation).is_ok() {
            self.address.entry.cancel_timer(key);
        }
    }

    /// Runs `work` beside the actor, and sends it the resulting event, or `expired` if that took longer than `within`.
    /// Ends with the incarnation; if it panics, so does the actor. The work is part of the trace of the present turn.
    ///
    /// An actor at its limit of tasks gets `expired` at once and does not fail, because others may cause that load.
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

    /// Runs `work`, such as reading a stream of things, beside the actor for as long as its incarnation lives. If it
    /// panics, so does the actor. It is part of no trace; work that has an end is, by [`Handle::spawn_in_trace`].
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&runtime::Handle::current(), work);
    }

    /// The same on another runtime than the actor's.
    pub fn spawn_on(&self, runtime: &runtime::Handle, work: impl Future<Output = ()> + Send + 'static) {
        self.address.fail_on(self.try_spawn_on(runtime, work));
    }

    /// Like [`Handle::spawn_on`], for optional work: an actor with too many tasks gets an error and does not fail.
    ///
    /// # Errors
    /// If it has as many as it may have, or is not running.
    pub fn try_spawn_on(
        &self,
        runtime: &runtime::Handle,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), SendError> {
        self.address.spawn(runtime, None, Box::pin(work))
    }

    /// Runs `work` that ends soon, such as notifying somebody, beside the actor. It is part of the trace of the present
    /// turn. Ends with the incarnation; if it panics, so does the actor.
    pub fn spawn_in_trace(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.address.fail_on(self.try_spawn_in_trace(work));
    }

    /// Like [`Handle::spawn_in_trace`], but an actor with too many tasks gets an error and does not fail.
    ///
    /// # Errors
    /// If it has as many as it may have, or is not running.
    pub fn try_spawn_in_trace(&self, work: impl Future<Output = ()> + Send + 'static) -> Result<(), SendError> {
        self.address.spawn(&runtime::Handle::current(), context::trace_id(), Box::pin(work))
    }

    /// The actor counts as started from now on; see
    /// [`EffectHandler::signals_ready`](crate::actor::EffectHandler::signals_ready).
    pub fn ready(&self) {
        self.address.entry.ready(self.address.incarnation);
    }

    /// Lets the actor end normally after the present event.
    pub fn stop(&self) {
        self.address.entry.stop(self.address.incarnation);
    }

    /// Lets the actor fail with `reason` before its next event; its supervisor decides what follows.
    pub fn fail(&self, reason: String) {
        self.address.entry.fail(self.address.incarnation, reason);
    }

    /// The last published state and when it was published. It is there also while the actor is stuck or dead.
    #[must_use]
    pub fn published(&self) -> Option<(Arc<B>, MonotonicTime)> {
        self.address.entry.published().map(|(state, at)| (typed_state(state), at))
    }

    /// The state after event `to`, computed again from the journal.
    pub fn replay(&self, to: u64) -> Result<B, ReplayError> {
        self.address.entry.replay(to).map(|state| Arc::unwrap_or_clone(typed_state(state)))
    }

    /// The number of the last event.
    #[must_use]
    pub fn last_event(&self) -> u64 {
        self.address.entry.last_event()
    }
}
