//! What is kept of one actor: mailbox, published state, journal, work and history. It outlives incarnations.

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
    work::{Task, Work},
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

/// What the actor's loop gets through ractor: never an event itself, those wait in the mailbox.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Message {
    /// There are events.
    Wake,
    /// The published state has become too old.
    Publish,
    /// A child has ended in a way that ractor may have reported too early.
    Children,
}

/// The runs of children that have ended and that their supervisor does not know of yet, in the order of their ends.
#[derive(Debug, Default)]
pub(crate) struct EndedRuns(Mutex<Vec<(u64, Exit)>>);

impl EndedRuns {
    pub(crate) fn take(&self) -> Vec<(u64, Exit)> {
        std::mem::take(&mut *lock(&self.0))
    }
}

/// Where the end of an incarnation is reported, and under which number. ractor reports that *some* child has ended; its ids
/// are global to the process, so this is how the supervisor knows which.
#[derive(Debug)]
pub(crate) struct ExitReport {
    pub(crate) run: u64,
    pub(crate) ended: Arc<EndedRuns>,
}

/// The mailbox and whoever reads it now.
struct Gate {
    mailbox: Mailbox<AnyEvent>,
    incarnation: u64,
    /// The running incarnation; none while the actor is down.
    cell: Option<ActorCell>,
    /// Where its end is reported.
    report: Option<ExitReport>,
    /// A [`Message::Wake`] is on its way.
    woken: bool,
    /// Why the incarnation has to fail before its next event.
    failure: Option<String>,
    /// The last event of a graceful stop, if the behavior wants one.
    stop_event: Option<AnyEvent>,
    /// Who waits for the incarnation to be ready.
    ready: Option<oneshot::Sender<()>>,
}

/// Exits and restarts of the actor.
#[derive(Default)]
struct Life {
    exit: Option<Exit>,
    /// The failure of the last incarnation, until its restart is written down.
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

/// An event that was taken, with the wall time of that if it was read.
type Next = (DequeuedEvent<AnyEvent>, Option<WallTime>);

struct Published {
    state: Arc<dyn AnyState>,
    /// The event that it is the state after; none if the incarnation had taken none.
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
    /// Whether it has no instruments, for benchmarks.
    pub(crate) uninstrumented: bool,
    gate: Mutex<Gate>,
    life: Mutex<Life>,
    work: Mutex<Work>,
    asks: Mutex<(u64, BTreeMap<u64, oneshot::Sender<AnyReply>>)>,
    published: Mutex<Option<Published>>,
    journal: Mutex<Box<dyn AnyJournal>>,
}

impl ActorEntry {
    /// The entry at `path`. That of an earlier actor of the same type is taken over.
    pub(crate) fn settle(
        context: &RuntimeContext,
        path: &Arc<str>,
        supervisor: Option<Arc<str>>,
        order: u64,
        actor_type: ActorType,
    ) -> Arc<Self> {
        let new = || Self::new(context, path.clone(), actor_type);
        context.registry.settle(path, supervisor, order, |known: &Self| known.has_type(actor_type.id), new)
    }

    /// `id` is that of the pair of behavior and reply.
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

    /// Begins an incarnation, which reads the mailbox from now on; its number.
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

    /// Ends the incarnation: nothing reaches it any more, its tasks, timers and askers are ended with it. False if it had
    /// ended before.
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
        // Dropping the senders lets the askers know that the actor has ended.
        drop(std::mem::take(&mut lock(&self.asks).1));
        true
    }

    /// Completes when the next incarnation is ready, or has ended before; none if it is ready at once.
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
            // Whoever waited may be gone.
            let _ = ready.send(());
        }
    }

    pub(crate) fn is_up(&self, incarnation: Option<u64>) -> bool {
        self.check(incarnation).is_ok()
    }

    /// Whether the actor runs, and in that incarnation.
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

    /// Dequeues the incarnation's next event, or returns why the incarnation must fail. `finished` is the previous
    /// turn, if its end is not recorded yet. The next turn then begins at that end, which saves reading the clock.
    /// Without `finished`, the wall time at which the turn begins is returned too.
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
                // Never before the event was sent: a timer that has fired must be over for the turn that handles it.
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
                    if !lock(&self.work).spend(*fired) =>
                {
                    lock(&self.gate).mailbox.skip();
                }
                _ => return Ok(taken.map(|taken| (taken, wall))),
            }
        }
    }

    /// There may be more events: the actor's loop comes back to them after ractor has looked for a stop.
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

    /// Whether this incarnation may act.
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
        // Never used twice, so that an answer that comes after a restart finds nobody.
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

    pub(crate) fn forget_asker(&self, id: ReplyId) {
        lock(&self.asks).1.remove(&id.0);
    }

    /// Starts a task on `runtime` that ends with the incarnation.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), SendError> {
        // The lock is held until the task is listed, so that it cannot end before.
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
            // Fails only for an actor that is ending, which needs no waking.
            self.woken = cell.send_message(Message::Wake).is_ok();
        }
    }

    fn fail(&mut self, reason: String) {
        self.failure.get_or_insert(reason);
        self.wake();
    }
}
