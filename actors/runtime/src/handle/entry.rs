//! The per-actor data that survives restarts: mailbox, published state, journal, tasks, timers and restart history.

mod inspect;
mod publish;

use std::{
    any::TypeId,
    collections::{BTreeMap, VecDeque},
    future::Future,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, ReplyId},
    limits::{ACTOR_ASKS_MAX, ACTOR_TASKS_MAX, ACTOR_TIMERS_MAX},
    supervision::Exit,
    time::{Clock, Entropy, MonotonicTime, WallTime},
};
use ractor::ActorCell;
use tokio::{runtime, sync::oneshot};

use super::{
    SendError,
    work::{Task, TaskSet},
};
use crate::{
    erased::{AnyEvent, AnyJournal, AnyReply, AnyState},
    inspect::RestartView,
    journal::Journal,
    locks::lock,
    mailbox::{
        Classified as _, DequeuedEvent, Envelope, FinishedTurn, Mailbox, MailboxError, MailboxLimits, QueuedEvent,
        TimerFiring,
    },
    registry::{self, RuntimeContext},
};

/// The signals that the actor loop receives through ractor. Events themselves are queued in the mailbox.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Message {
    /// The mailbox has events.
    Wake,
    /// The published state is out of date.
    Publish,
    /// A child has exited, and ractor may have reported the exit before it was recorded.
    Children,
}

/// Child exits that the supervisor has not processed yet, as run numbers and reasons, in order of exit.
#[derive(Debug, Default)]
pub(crate) struct EndedRuns(Mutex<Vec<(u64, Exit)>>);

impl EndedRuns {
    pub(crate) fn take(&self) -> Vec<(u64, Exit)> {
        std::mem::take(&mut *lock(&self.0))
    }
}

/// Where an incarnation reports its exit, and under which run number. ractor only tells the supervisor that *some*
/// child has exited, because ractor's IDs are global to the process and cannot be used. This report identifies the
/// child.
#[derive(Debug)]
pub(crate) struct ExitReport {
    pub(crate) run: u64,
    pub(crate) ended: Arc<EndedRuns>,
}

/// The mailbox and the incarnation that is currently reading it.
struct Gate {
    mailbox: Mailbox<AnyEvent>,
    incarnation: u64,
    /// The running incarnation, or `None` while the actor is down.
    cell: Option<ActorCell>,
    /// Where the incarnation reports its exit.
    report: Option<ExitReport>,
    /// Whether a [`Message::Wake`] is already pending.
    woken: bool,
    /// Why the incarnation has to fail before its next event.
    failure: Option<String>,
    /// The last event of a graceful stop, if the behavior wants one.
    stop_event: Option<AnyEvent>,
    /// Notified when the incarnation is ready.
    ready: Option<oneshot::Sender<()>>,
}

/// Exits and restarts of the actor.
#[derive(Default)]
struct Lifecycle {
    exit: Option<Exit>,
    /// The failure of the last incarnation, until the restart is recorded.
    failure: Option<Failure>,
    restarting_at: Option<MonotonicTime>,
    restarts: u64,
    history: VecDeque<RestartView>,
}

#[derive(Default)]
struct Failure {
    event: Option<(u64, &'static str)>,
    state_before: Option<String>,
}

/// A dequeued event, with the wall time at which it was dequeued if the clock was read.
type Next = (DequeuedEvent<AnyEvent>, Option<WallTime>);

struct Published {
    state: Arc<dyn AnyState>,
    /// The last event reflected in this state, or `None` if the incarnation had not handled any.
    after: Option<u64>,
    stats: serde_json::Value,
    at: MonotonicTime,
}

/// The types of an actor's behavior and replies.
#[derive(Clone, Copy)]
pub(crate) struct ActorType {
    id: TypeId,
    behavior: &'static str,
    new_journal: fn() -> Box<dyn AnyJournal>,
}

impl ActorType {
    pub(crate) fn new<B: Behavior, R: 'static>() -> Self {
        Self { id: TypeId::of::<(B, R)>(), behavior: B::NAME, new_journal: || Box::new(Journal::<B>::default()) }
    }
}

pub(crate) struct ActorEntry {
    actor_type: ActorType,
    pub(crate) path: Arc<str>,
    pub(crate) node: Arc<str>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) registry: Weak<registry::Inner>,
    halted: Arc<AtomicBool>,
    /// Whether instrumentation is disabled, for benchmarks.
    pub(crate) uninstrumented: bool,
    gate: Mutex<Gate>,
    life: Mutex<Lifecycle>,
    work: Mutex<TaskSet>,
    asks: Mutex<(u64, BTreeMap<u64, oneshot::Sender<AnyReply>>)>,
    published: Mutex<Option<Published>>,
    journal: Mutex<Box<dyn AnyJournal>>,
}

impl ActorEntry {
    /// Registers an entry at `path`. The entry of an earlier actor of the same type is reused.
    pub(crate) fn register(
        context: &RuntimeContext,
        path: &Arc<str>,
        supervisor: Option<Arc<str>>,
        order: u64,
        actor_type: ActorType,
    ) -> Arc<Self> {
        let new = || Self::new(context, path.clone(), actor_type);
        context.registry.register(path, supervisor, order, |known: &Self| known.has_type(actor_type.id), new)
    }

    /// `id` is the type ID of the tuple of behavior and reply.
    pub(crate) fn has_type(&self, id: TypeId) -> bool {
        self.actor_type.id == id
    }

    fn new(context: &RuntimeContext, path: Arc<str>, actor_type: ActorType) -> Self {
        let uninstrumented = context.registry.is_uninstrumented();
        let gate = Gate {
            mailbox: Mailbox::new(MailboxLimits::default()).counting(!uninstrumented),
            incarnation: 0,
            cell: None,
            report: None,
            woken: false,
            failure: None,
            stop_event: None,
            ready: None,
        };
        Self {
            actor_type,
            path,
            node: context.node.clone(),
            clock: context.clock.clone(),
            entropy: context.entropy.clone(),
            registry: context.registry.downgrade(),
            halted: context.registry.halt_flag(),
            uninstrumented,
            gate: Mutex::new(gate),
            life: Mutex::default(),
            work: Mutex::default(),
            asks: Mutex::new((0, BTreeMap::new())),
            published: Mutex::new(None),
            journal: Mutex::new((actor_type.new_journal)()),
        }
    }

    /// Whether the tree was killed.
    pub(crate) fn is_halted(&self) -> bool {
        self.halted.load(Ordering::SeqCst)
    }

    /// Starts a new incarnation, which takes over the mailbox. Returns the incarnation's number.
    pub(crate) fn open(
        &self,
        cell: ActorCell,
        report: Option<ExitReport>,
        limits: MailboxLimits,
        stop_event: Option<AnyEvent>,
        state: Arc<dyn AnyState>,
    ) -> u64 {
        {
            let mut life = lock(&self.life);
            life.exit = None;
            life.restarting_at = None;
        }
        let last = lock(&self.gate).mailbox.last_turn();
        lock(&self.journal).begin_incarnation(last, state);
        let mut gate = lock(&self.gate);
        gate.mailbox.set_limits(limits);
        gate.incarnation += 1;
        gate.cell = Some(cell);
        gate.report = report;
        gate.stop_event = stop_event;
        gate.failure = None;
        gate.woken = false;
        if !gate.mailbox.is_empty() {
            gate.wake();
        }
        gate.incarnation
    }

    /// Ends the incarnation. It receives no more events, and its tasks, timers and pending requests are canceled.
    /// Returns false if it had already ended.
    pub(crate) fn close(&self, incarnation: u64, exit: Exit) -> bool {
        let report = {
            let mut gate = lock(&self.gate);
            if gate.incarnation != incarnation || gate.cell.take().is_none() {
                return false;
            }
            gate.mailbox.keep_states();
            gate.stop_event = None;
            gate.ready = None;
            gate.report.take()
        };
        lock(&self.life).exit = Some(exit.clone());
        if let Some(ExitReport { run, ended }) = report {
            lock(&ended.0).push((run, exit));
        }
        lock(&self.work).abort_all();
        // Dropping the senders tells waiting callers that the actor has exited.
        drop(std::mem::take(&mut lock(&self.asks).1));
        true
    }

    /// Returns a receiver that completes when the next incarnation becomes ready or exits. Returns `None` if the actor
    /// does not signal readiness.
    pub(crate) fn expect_ready(&self, later: bool) -> Option<oneshot::Receiver<()>> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.gate).ready = later.then_some(sender);
        later.then_some(receiver)
    }

    pub(crate) fn ready(&self, incarnation: Option<u64>) {
        let mut gate = lock(&self.gate);
        if gate.check(self, incarnation).is_ok()
            && let Some(ready) = gate.ready.take()
        {
            // The receiver may have been dropped.
            let _ = ready.send(());
        }
    }

    pub(crate) fn is_up(&self, incarnation: Option<u64>) -> bool {
        self.check(incarnation).is_ok()
    }

    /// Checks that the actor is running and, if `incarnation` is given, that it is the current incarnation.
    pub(crate) fn check(&self, incarnation: Option<u64>) -> Result<(), SendError> {
        lock(&self.gate).check(self, incarnation)
    }

    pub(crate) fn deliver(
        &self,
        incarnation: Option<u64>,
        event: AnyEvent,
        envelope: Option<Envelope>,
        fired: Option<TimerFiring>,
    ) -> Result<(), SendError> {
        let since = if self.uninstrumented { MonotonicTime::ZERO } else { self.clock.now() };
        let mut gate = lock(&self.gate);
        let kept = incarnation.is_none() && matches!(event.class(), DeliveryClass::Latest { .. }) && !self.is_halted();
        if !kept {
            gate.check(self, incarnation)?;
        }
        match gate.mailbox.enqueue(QueuedEvent { event, envelope, since, sent: since, fired }) {
            Ok(()) => {
                gate.wake();
                Ok(())
            }
            Err(MailboxError::Busy(depth)) => Err(SendError::Busy { path: self.path.clone(), depth }),
            Err(MailboxError::Overflow(depth)) => {
                let error = SendError::Overflow { path: self.path.clone(), depth };
                gate.fail(error.to_string());
                Err(error)
            }
        }
    }

    /// Dequeues the incarnation's next event, or returns the reason why the incarnation must fail.
    ///
    /// `finished` is the previous turn, if its end has not been recorded yet. The next turn then uses that end as its
    /// start time, which saves a clock read. Without `finished`, the wall time at the start of the turn is also
    /// returned.
    pub(crate) fn next(&self, incarnation: u64, finished: Option<FinishedTurn>) -> Result<Option<Next>, String> {
        let mut ended = finished;
        let mut wall = None;
        loop {
            let taken = {
                let mut gate = lock(&self.gate);
                if let Some(finished) = ended.take()
                    && gate.incarnation == incarnation
                {
                    gate.mailbox.done(finished);
                }
                if gate.incarnation != incarnation || gate.cell.is_none() || self.is_halted() {
                    return Ok(None);
                }
                if let Some(failure) = gate.failure.take() {
                    return Err(failure);
                }
                // A turn must not start before its event was sent. Otherwise a timer could appear to fire before its
                // deadline.
                let now = |sent| {
                    if let Some(finished) = finished {
                        return finished.at.max(sent);
                    }
                    wall = Some(self.clock.wall());
                    self.clock.now()
                };
                let taken = gate.mailbox.dequeue(now);
                if taken.is_none() {
                    gate.woken = false;
                }
                taken
            };
            match &taken {
                Some(DequeuedEvent { queued: QueuedEvent { fired: Some(fired), .. }, .. })
                    if !lock(&self.work).consume_timer(*fired) =>
                {
                    lock(&self.gate).mailbox.skip();
                }
                _ => return Ok(taken.map(|taken| (taken, wall))),
            }
        }
    }

    /// Wakes the loop again because more events may be queued. In between, ractor checks for a stop request.
    pub(crate) fn wake_again(&self) {
        let mut gate = lock(&self.gate);
        gate.woken = false;
        gate.wake();
    }

    pub(crate) fn begin_turn(&self, kind: &'static str, sender: Arc<str>, now: MonotonicTime) {
        lock(&self.gate).mailbox.begin(kind, sender, now);
    }

    pub(crate) fn end_turn(&self, finished: FinishedTurn) {
        lock(&self.gate).mailbox.done(finished);
    }

    /// Whether this incarnation is still allowed to perform effects.
    pub(crate) fn may_act(&self, incarnation: u64) -> bool {
        let gate = lock(&self.gate);
        gate.incarnation == incarnation && gate.cell.is_some() && !self.is_halted()
    }

    pub(crate) fn cell(&self) -> Option<ActorCell> {
        lock(&self.gate).cell.clone()
    }

    pub(crate) fn stop(&self, incarnation: Option<u64>) {
        let gate = lock(&self.gate);
        if gate.check(self, incarnation).is_ok()
            && let Some(cell) = &gate.cell
        {
            cell.stop(None);
        }
    }

    pub(crate) fn fail(&self, incarnation: Option<u64>, reason: String) {
        let mut gate = lock(&self.gate);
        if gate.check(self, incarnation).is_ok() {
            gate.fail(reason);
        }
    }

    pub(crate) fn wait_for_reply(&self) -> Result<(ReplyId, oneshot::Receiver<AnyReply>), SendError> {
        let mut asks = lock(&self.asks);
        if asks.1.len() >= ACTOR_ASKS_MAX {
            return Err(SendError::TooMany { path: self.path.clone(), what: "askers", max: ACTOR_ASKS_MAX });
        }
        // IDs are never reused, so a late reply after a restart cannot reach the wrong caller.
        asks.0 += 1;
        let id = asks.0;
        let (sender, receiver) = oneshot::channel();
        asks.1.insert(id, sender);
        Ok((ReplyId(id), receiver))
    }

    pub(crate) fn reply(&self, id: ReplyId, reply: AnyReply) -> bool {
        let asker = lock(&self.asks).1.remove(&id.0);
        asker.is_some_and(|asker| asker.send(reply).is_ok())
    }

    pub(crate) fn cancel_request(&self, id: ReplyId) {
        lock(&self.asks).1.remove(&id.0);
    }

    /// Spawns a task on `runtime`. The task is aborted when the incarnation ends.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), SendError> {
        // Hold the lock until the task is in the map, so that it cannot try to remove itself first.
        let mut work = lock(&self.work);
        if work.tasks.len() >= ACTOR_TASKS_MAX {
            return Err(SendError::TooMany { path: self.path.clone(), what: "tasks", max: ACTOR_TASKS_MAX });
        }
        let number = work.number();
        let entry = Arc::downgrade(self);
        let task: Task = Box::pin(async move {
            task.await;
            if let Some(entry) = entry.upgrade() {
                lock(&entry.work).tasks.remove(&number);
            }
        });
        let task = runtime.spawn(task);
        work.tasks.insert(number, task.abort_handle());
        Ok(())
    }

    pub(crate) fn set_timer(&self, key: u64, timer: impl FnOnce(u64) -> Task) -> Result<(), SendError> {
        let mut work = lock(&self.work);
        if work.timers.len() >= ACTOR_TIMERS_MAX && !work.timers.contains_key(&key) {
            return Err(SendError::TooMany { path: self.path.clone(), what: "timers", max: ACTOR_TIMERS_MAX });
        }
        let serial = work.number();
        let timer = tokio::spawn(timer(serial)).abort_handle();
        if let Some((_, old)) = work.timers.insert(key, (serial, timer)) {
            old.abort();
        }
        Ok(())
    }

    pub(crate) fn cancel_timer(&self, key: u64) {
        if let Some((_, timer)) = lock(&self.work).timers.remove(&key) {
            timer.abort();
        }
    }
}

impl Gate {
    fn check(&self, entry: &ActorEntry, incarnation: Option<u64>) -> Result<(), SendError> {
        if incarnation.is_some_and(|bound| bound != self.incarnation) {
            Err(SendError::Stale { path: entry.path.clone() })
        } else if self.cell.is_none() || entry.halted.load(Ordering::SeqCst) {
            Err(SendError::Down { path: entry.path.clone() })
        } else {
            Ok(())
        }
    }

    fn wake(&mut self) {
        if let Some(cell) = &self.cell
            && !self.woken
        {
            // This fails only if the actor is exiting, and then it does not need to be woken.
            self.woken = cell.send_message(Message::Wake).is_ok();
        }
    }

    fn fail(&mut self, reason: String) {
        self.failure.get_or_insert(reason);
        self.wake();
    }
}
