//! The event loop of every actor: it takes an event from the mailbox, runs the behavior and performs the effects.
//!
//! The loop also writes the journal, publishes the state, and turns a panic into a failure for the supervisor to
//! handle.

mod parts;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use postroad_core::{
    behavior::{Behavior, Turn},
    context::{self, ContextGuard, TraceContext},
    limits::{MAILBOX_BATCH, PUBLISH_BURST, PUBLISH_EVERY},
    supervision::Exit,
    time::{MonotonicTime, WallTime},
    trace::TraceId,
};
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::task::JoinHandle;

pub(crate) use self::parts::{AnyParts, erase};
use crate::{
    erased::{AnyEvent, AnyState},
    handle::{ActorEntry, ExitReport, Handle, Message},
    inspect::JournalEntryView,
    journal::{EventMetadata, panic_text},
    mailbox::{Classified as _, DequeuedEvent, Envelope, FinishedTurn, MailboxLimits, QueuedEvent},
    registry::ActorRegistry,
};

/// Performs the effects of an actor's behavior through the ports. The handler is synchronous and must not block. Slow
/// work runs in a task started with [`Handle::spawn_for_event`], and its result comes back as an event.
pub trait EffectHandler<B: Behavior>: Send + 'static {
    /// The type of the replies that the actor sends with [`Handle::reply`].
    type Reply: Send + 'static;

    /// Performs one effect. A panic here fails the actor, just like a panic in the behavior.
    fn handle_effect(&mut self, effect: B::Effect, me: &Handle<B, Self::Reply>);

    /// Returns a sampled trace for a turn whose effects are a rare decision, such as a takeover. The turn and
    /// everything that it causes then belong to that trace, which is kept after the journal has dropped the turn.
    #[doc(hidden)]
    fn decision_trace(&self, _effects: &[B::Effect]) -> Option<TraceId> {
        None
    }

    /// Returns the event that a new incarnation handles before any other.
    fn on_start(&mut self, _me: &Handle<B, Self::Reply>) -> Option<B::Event> {
        None
    }

    /// Whether the supervisor waits for this actor to call [`Handle::ready`] before it starts the next child.
    fn signals_ready(&self) -> bool {
        false
    }

    /// Returns the event that the behavior receives when the actor is asked to stop. If there is such an event, the
    /// actor must call [`Handle::stop`] within its stop timeout. Otherwise the actor stops after its current event.
    fn on_stop(&self) -> Option<B::Event> {
        None
    }

    /// The capacity of the actor's mailbox.
    fn mailbox_limits(&self) -> MailboxLimits {
        MailboxLimits::default()
    }

    /// Counters to show next to the behavior's state. This is called about every 100 ms under load, so keep it cheap.
    fn stats(&self) -> serde_json::Value {
        serde_json::Value::Null
    }

    /// Returns the events that tell the behavior which children have exited. Only supervisors have children.
    fn children_ended(&mut self) -> Vec<B::Event> {
        Vec::new()
    }

    /// Called when the actor fails, so that its children can be killed too.
    fn on_failure(&mut self) {}
}

/// Everything that is needed to start an incarnation.
pub(crate) struct ActorStart {
    pub(crate) entry: Arc<ActorEntry>,
    pub(crate) parts: Box<dyn AnyParts>,
    pub(crate) report: Option<ExitReport>,
    /// The trace that the start belongs to.
    pub(crate) trace: Option<TraceId>,
}

impl ActorStart {
    /// Starts the incarnation, links it to `supervisor` if there is one, and waits until it is ready. The actor has no
    /// name because ractor's names are global to the process.
    pub(crate) async fn start(self, supervisor: Option<ActorCell>) -> Result<JoinHandle<()>, String> {
        let ready = self.entry.expect_ready(self.parts.signals_ready());
        let arguments = (self, supervisor.clone());
        let started = match supervisor {
            Some(supervisor) => Actor::spawn_linked(None, ActorLoop, arguments, supervisor).await,
            None => Actor::spawn(None, ActorLoop, arguments).await,
        };
        let (_, task) = started.map_err(|error| error.to_string())?;
        if let Some(ready) = ready {
            // An error means that the actor exited before it was ready. Its exit reports why.
            let _ = ready.await;
        }
        Ok(task)
    }
}

/// How and when an event reached the actor.
struct Delivery {
    /// The sender and the trace; `None` if the actor is not instrumented.
    envelope: Option<Envelope>,
    /// When the event was enqueued and dequeued, if it went through the mailbox.
    waited: Option<(MonotonicTime, MonotonicTime)>,
    /// The wall time just before the event was dequeued, or `None` if the end of the previous turn was used instead.
    wall: Option<WallTime>,
}

impl Delivery {
    const fn immediate(envelope: Envelope) -> Self {
        Self { envelope: Some(envelope), waited: None, wall: None }
    }
}

/// Why an incarnation failed.
#[derive(Debug, thiserror::Error)]
enum ActorFailure {
    #[error("on its first event: {panic}")]
    StartPanicked { panic: String },
    #[error("on {kind}: {panic}")]
    BehaviorPanicked { kind: &'static str, panic: String },
    #[error("while applying the effects of {kind}: {panic}")]
    EffectPanicked { kind: &'static str, panic: String },
    /// The actor was marked as failed outside a turn, with this reason.
    #[error("{0}")]
    Marked(String),
}

/// The ractor actor that wraps every behavior.
pub(crate) struct ActorLoop;

/// One incarnation of an actor.
pub(crate) struct Running {
    parts: Box<dyn AnyParts>,
    entry: Arc<ActorEntry>,
    supervisor: Option<ActorCell>,
    incarnation: u64,
    /// The trace that the start belongs to, kept until the first event.
    start: Option<TraceId>,
    /// The last turn. `unreported` is set until the mailbox has been told that the turn ended.
    finished: Option<FinishedTurn>,
    unreported: bool,
    /// The earliest time at which the state may be published again.
    next_publish_at: MonotonicTime,
    /// Whether the behavior has handled events since its state was last published.
    unpublished: bool,
    is_publish_scheduled: bool,
}

impl Running {
    /// Handles events until the mailbox is empty or the batch is full. Returns true if more events may be waiting.
    fn batch(&mut self, myself: &ActorRef<Message>) -> Result<bool, ActorFailure> {
        let _context = self.enter_context(None);
        for _ in 0..MAILBOX_BATCH {
            let finished = self.finished.filter(|_| std::mem::take(&mut self.unreported));
            let next = self.entry.next(self.incarnation, finished).map_err(ActorFailure::Marked)?;
            let Some((DequeuedEvent { queued, at }, wall)) = next else {
                self.publish_later(myself);
                return Ok(false);
            };
            let QueuedEvent { event, envelope, since, .. } = queued;
            self.turn(event, Delivery { envelope, waited: at.map(|at| (since, at)), wall })?;
        }
        self.report_finished();
        Ok(true)
    }

    /// Makes this actor the sender of everything that this thread sends, until the guard is dropped.
    fn enter_context(&self, trace: Option<TraceId>) -> Option<ContextGuard> {
        (!self.entry.uninstrumented)
            .then(|| ContextGuard::new(TraceContext { trace, by: Some(self.entry.path.clone()) }))
    }

    /// Tells the mailbox that the last turn has ended. This is needed when no other event is dequeued right away.
    fn report_finished(&mut self) {
        if let Some(finished) = self.finished
            && std::mem::take(&mut self.unreported)
        {
            self.entry.end_turn(finished);
        }
    }

    /// Tells the behavior which children have exited. These events bypass the mailbox, because the number of children
    /// already bounds them.
    fn handle_ended_children(&mut self, myself: &ActorRef<Message>) -> Result<(), ActorFailure> {
        let _context = self.enter_context(None);
        for event in self.parts.children_ended() {
            if !self.entry.may_act(self.incarnation) {
                break;
            }
            self.turn(event, Delivery::immediate(Envelope { sender: "child".into(), trace: None }))?;
            self.report_finished();
        }
        self.publish_later(myself);
        Ok(())
    }

    /// Handles one event. The caller must first set the context with [`Running::enter_context`], and afterwards report
    /// the end of the turn.
    ///
    /// Instrumentation must add less than 100 ns per message here, so every lock, clock read and allocation matters.
    fn turn(&mut self, event: AnyEvent, delivery: Delivery) -> Result<(), ActorFailure> {
        let entry = self.entry.clone();
        let Delivery { envelope, waited, wall } = delivery;
        // The offset between the two clocks is computed from turns in which the wall clock was read first. See
        // `EventMetadata::at_once`.
        let at_once = waited.is_none() || wall.is_some();
        let wall = wall.unwrap_or_else(|| entry.clock.wall());
        let now = waited.map_or_else(|| entry.clock.now(), |(_, taken)| taken);
        let turn = Turn { now, wall, random: entry.entropy.next_u64() };
        let kind = event.kind();
        let Some(Envelope { sender, trace }) = envelope.filter(|_| !entry.uninstrumented) else {
            self.parts.decide(turn, event, false);
            return self.perform(kind);
        };
        // An event without a trace starts a new trace, whose ID comes from the turn's random bits.
        let trace = trace.unwrap_or_else(|| TraceId::unsampled(turn.random));
        let duration =
            tracing::debug_span!("turn", node = %entry.node, path = %entry.path, kind, sender = %sender, %trace);
        let _entered = duration.enter();
        context::set_trace(Some(trace));
        if waited.is_none() {
            entry.begin_turn(kind, sender.clone(), turn.now);
        }
        let waited = waited.map_or(Duration::ZERO, |(since, taken)| taken.duration_since(since));
        let mut metadata = EventMetadata { sender, waited, trace, at_once };

        let decided = catch_unwind(AssertUnwindSafe(|| self.parts.decide(turn, event, true)));
        if let Ok(Some(decision)) = decided {
            metadata.trace = decision;
            context::set_trace(Some(decision));
        }
        let sampled = metadata.trace.is_sampled().then(|| JournalEntryView::brief(kind, turn, &metadata));
        if let Err(panic) = decided {
            let error = panic_text(&*panic);
            let before = self.parts.record_failure(self.finished, turn, metadata, &error);
            self.unpublished = false;
            let number = entry.last_event();
            entry.record_failure(kind, before, number.checked_sub(1));
            if let Some(sampled) = sampled {
                self.keep_sampled(JournalEntryView { number, failure: Some(error.clone()), ..sampled });
            }
            return Err(ActorFailure::BehaviorPanicked { kind, panic: error });
        }
        let effects = || self.parts.effect_names();
        let sampled = sampled.map(|sampled| JournalEntryView { effects: effects(), ..sampled });
        let (number, checkpoint) = self.parts.record(self.finished, turn, metadata);
        tracing::trace!(number, "event handled");
        self.perform(kind)?;
        let at = entry.clock.now();
        let finished = FinishedTurn { number, at, took: at.duration_since(turn.now) };
        self.finished = Some(finished);
        self.unreported = true;
        if let Some(sampled) = sampled {
            self.keep_sampled(JournalEntryView { number, took_ns: Some(finished.took.as_nanos() as u64), ..sampled });
        }
        self.unpublished = true;
        self.publish_if_due(checkpoint, at);
        Ok(())
    }

    /// Stores a turn of a sampled trace in the registry, which keeps it longer than the journal does.
    fn keep_sampled(&self, turn: JournalEntryView) {
        if let Some(registry) = ActorRegistry::upgrade(&self.entry.registry) {
            registry.keep_sampled(&self.entry.path, turn);
        }
    }

    fn perform(&mut self, kind: &'static str) -> Result<(), ActorFailure> {
        let performed = catch_unwind(AssertUnwindSafe(|| self.parts.perform(self.incarnation)));
        performed.map_err(|panic| {
            let error = panic_text(&*panic);
            let number = self.entry.last_event();
            self.entry.record_failure(kind, Some(self.parts.copy_state()), Some(number));
            self.unpublished = false;
            ActorFailure::EffectPanicked { kind, panic: error }
        })
    }

    /// Publishes the state if the rate limit allows it. If the state was already cloned (`copy`), it is always
    /// published.
    fn publish_if_due(&mut self, copy: Option<Arc<dyn AnyState>>, now: MonotonicTime) {
        if self.next_publish_at <= now || copy.is_some() {
            self.publish(copy, now);
        }
    }

    fn publish(&mut self, copy: Option<Arc<dyn AnyState>>, now: MonotonicTime) {
        let state = copy.unwrap_or_else(|| self.parts.copy_state());
        let stats = catch_unwind(AssertUnwindSafe(|| self.parts.stats())).unwrap_or(serde_json::Value::Null);
        let at = self.entry.publish(state, self.finished.map(|finished| finished.number), stats);
        if let Some(finished) = &mut self.finished {
            // Do not count the time spent publishing toward the next turn.
            finished.at = at;
        }
        let earliest = MonotonicTime(now.0.saturating_sub((PUBLISH_EVERY * (PUBLISH_BURST - 1)).as_nanos() as u64));
        self.next_publish_at = self.next_publish_at.clamp(earliest, now).saturating_add(PUBLISH_EVERY);
        self.unpublished = false;
    }

    /// Schedules one more publication if the actor goes idle with unpublished state.
    fn publish_later(&mut self, myself: &ActorRef<Message>) {
        if !self.unpublished || self.is_publish_scheduled {
            return;
        }
        let sleep = self.entry.clock.sleep_until(self.next_publish_at);
        let myself = myself.clone();
        self.entry.publish_later(Box::pin(async move {
            sleep.await;
            // This fails only if the actor is exiting, and then it publishes its state anyway.
            let _ = myself.send_message(Message::Publish);
        }));
        self.is_publish_scheduled = true;
    }

    fn publish_now(&mut self) {
        self.is_publish_scheduled = false;
        if self.unpublished {
            let now = self.entry.clock.now();
            self.publish(None, now);
        }
    }

    /// Converts `result` to ractor's error type. An error ends the incarnation.
    fn finish(&mut self, result: Result<(), ActorFailure>) -> Result<(), ActorProcessingErr> {
        result.map_err(|failure| {
            let error = failure.to_string();
            if !self.entry.is_halted() {
                tracing::error!(node = %self.entry.node, path = %self.entry.path, error, "actor failed");
            }
            self.parts.on_failure();
            self.entry.close(self.incarnation, Exit::Failed(error.clone()));
            error.into()
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.unpublished {
            let after = self.finished.map(|finished| finished.number);
            self.entry.publish(self.parts.copy_state(), after, serde_json::Value::Null);
        }
        self.parts.on_failure();
        // An incarnation that stopped normally or failed is already closed, so this only affects one that was killed.
        let late = self.entry.close(self.incarnation, Exit::Killed);
        if let Some(supervisor) = self.supervisor.take()
            && late
        {
            // This fails only if the supervisor is exiting.
            let _ = supervisor.send_message(Message::Children);
        }
    }
}

impl Actor for ActorLoop {
    type Msg = Message;
    type State = Running;
    type Arguments = (ActorStart, Option<ActorCell>);

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        (launch, supervisor): (ActorStart, Option<ActorCell>),
    ) -> Result<Running, ActorProcessingErr> {
        let ActorStart { entry, mut parts, report, trace } = launch;
        if entry.is_halted() {
            return Err("its supervision tree was killed".into());
        }
        let incarnation =
            entry.open(myself.get_cell(), report, parts.mailbox_limits(), parts.on_stop(), parts.copy_state());
        parts.bind(incarnation);
        Ok(Running {
            parts,
            entry,
            supervisor,
            incarnation,
            start: trace,
            finished: None,
            unreported: false,
            next_publish_at: MonotonicTime::ZERO,
            unpublished: true,
            is_publish_scheduled: false,
        })
    }

    async fn post_start(&self, myself: ActorRef<Message>, running: &mut Running) -> Result<(), ActorProcessingErr> {
        if !running.entry.may_act(running.incarnation) {
            return Ok(());
        }
        let trace = running.start.take();
        let path = running.entry.path.clone();
        let _context = running.enter_context(trace);
        let first = catch_unwind(AssertUnwindSafe(|| running.parts.on_start()));
        let result = match first {
            Ok(Some(event)) => running.turn(event, Delivery::immediate(Envelope { sender: path, trace })),
            Ok(None) => Ok(()),
            Err(panic) => Err(ActorFailure::StartPanicked { panic: panic_text(&*panic) }),
        };
        running.report_finished();
        if result.is_ok() {
            let now = running.entry.clock.now();
            running.publish_if_due(None, now);
            running.publish_later(&myself);
        }
        running.finish(result)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Wake => {
                let more = running.batch(&myself);
                if matches!(more, Ok(true)) {
                    // Let other tasks run. ractor also checks for a stop or a kill, but only between two messages.
                    tokio::task::yield_now().await;
                    running.entry.wake_again();
                }
                running.finish(more.map(|_| ()))
            }
            Message::Publish => {
                running.publish_now();
                Ok(())
            }
            Message::Children => {
                let result = running.handle_ended_children(&myself);
                running.finish(result)
            }
        }
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Message>,
        event: SupervisionEvent,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        // Dropping the event drops the state of a killed child, which closes that child's incarnation.
        drop(event);
        let result = running.handle_ended_children(&myself);
        running.finish(result)
    }

    async fn post_stop(&self, _: ActorRef<Message>, running: &mut Running) -> Result<(), ActorProcessingErr> {
        running.publish_now();
        running.parts.on_failure();
        running.entry.close(running.incarnation, Exit::Normal);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
