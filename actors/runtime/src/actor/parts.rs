//! Pairs a behavior with its effect handler. This is the only part of the actor loop that is compiled once per
//! behavior.

use std::sync::Arc;

use postroad_core::{
    behavior::{Behavior, Turn},
    trace::TraceId,
};

use super::EffectHandler;
use crate::{
    erased::{AnyEvent, AnyState, typed_journal},
    handle::Handle,
    inspect::variant_name,
    journal::EventMetadata,
    mailbox::{FinishedTurn, MailboxLimits},
};

/// The type-erased interface through which the loop drives a behavior and its handler.
pub(crate) trait AnyParts: Send {
    /// Binds the handler's handle to this incarnation.
    fn bind(&mut self, incarnation: u64);
    /// Runs the behavior and buffers its effects until [`AnyParts::perform`]. If `is_recorded` is set, the event is
    /// kept for the journal. Returns the [`EffectHandler::decision_trace`] of the effects.
    fn decide(&mut self, turn: Turn, event: AnyEvent, is_recorded: bool) -> Option<TraceId>;
    /// Writes the turn to the journal. Returns the event's number, and a checkpoint if one was due.
    fn record(
        &mut self,
        before: Option<FinishedTurn>,
        turn: Turn,
        metadata: EventMetadata,
    ) -> (u64, Option<Arc<dyn AnyState>>);
    /// Writes a failed turn to the journal and returns the state before that turn.
    fn record_failure(
        &mut self,
        before: Option<FinishedTurn>,
        turn: Turn,
        metadata: EventMetadata,
        error: &str,
    ) -> Option<Arc<dyn AnyState>>;
    fn effect_names(&self) -> Vec<serde_json::Value>;
    fn perform(&mut self, incarnation: u64);
    fn copy_state(&self) -> Arc<dyn AnyState>;

    // The methods of `EffectHandler`.
    fn on_start(&mut self) -> Option<AnyEvent>;
    fn signals_ready(&self) -> bool;
    fn on_stop(&self) -> Option<AnyEvent>;
    fn mailbox_limits(&self) -> MailboxLimits;
    fn stats(&self) -> serde_json::Value;
    fn children_ended(&mut self) -> Vec<AnyEvent>;
    fn on_failure(&mut self);
}

struct Parts<B: Behavior, P: EffectHandler<B>> {
    behavior: B,
    handler: P,
    me: Handle<B, P::Reply>,
    /// The event of the current turn, until it is moved to the journal.
    event: Option<B::Event>,
    effects: Vec<B::Effect>,
}

const DECIDED: &str = "a turn is recorded after it was decided";

pub(crate) fn erase<B: Behavior, P: EffectHandler<B>>(
    behavior: B,
    handler: P,
    me: Handle<B, P::Reply>,
) -> Box<dyn AnyParts> {
    Box::new(Parts { behavior, handler, me, event: None, effects: Vec::new() })
}

impl<B: Behavior, P: EffectHandler<B>> AnyParts for Parts<B, P> {
    fn bind(&mut self, incarnation: u64) {
        self.me = Handle::bound(self.me.entry().clone(), incarnation);
    }

    fn decide(&mut self, turn: Turn, event: AnyEvent, is_recorded: bool) -> Option<TraceId> {
        let event: B::Event = event.into_event();
        if is_recorded {
            self.event = Some(event.clone());
        }
        self.behavior.on(turn, event, &mut self.effects);
        self.handler.decision_trace(&self.effects)
    }

    fn record(
        &mut self,
        before: Option<FinishedTurn>,
        turn: Turn,
        metadata: EventMetadata,
    ) -> (u64, Option<Arc<dyn AnyState>>) {
        let event = self.event.take().expect(DECIDED);
        let mut journal = self.me.entry().lock_journal();
        let journal = typed_journal(&mut **journal);
        journal.finished(before);
        let checkpoint = journal.record(turn, metadata, event, &self.effects, &self.behavior);
        (journal.last(), checkpoint.map(|state| state as Arc<dyn AnyState>))
    }

    fn record_failure(
        &mut self,
        before: Option<FinishedTurn>,
        turn: Turn,
        metadata: EventMetadata,
        error: &str,
    ) -> Option<Arc<dyn AnyState>> {
        let event = self.event.take().expect(DECIDED);
        let mut journal = self.me.entry().lock_journal();
        let journal = typed_journal::<B>(&mut **journal);
        journal.finished(before);
        journal.record_failure(turn, metadata, event, error).map(|state| state as Arc<dyn AnyState>)
    }

    fn effect_names(&self) -> Vec<serde_json::Value> {
        let mut names = Vec::new();
        for effect in &self.effects {
            names.push(variant_name(effect).into());
        }
        names
    }

    fn perform(&mut self, incarnation: u64) {
        // Draining keeps the vector's capacity for the next turn.
        for effect in self.effects.drain(..) {
            // An effect may kill the whole tree, in which case the remaining effects are skipped.
            if self.me.entry().may_act(incarnation) {
                self.handler.handle_effect(effect, &self.me);
            }
        }
    }

    fn copy_state(&self) -> Arc<dyn AnyState> {
        Arc::new(self.behavior.clone())
    }

    fn on_start(&mut self) -> Option<AnyEvent> {
        self.handler.on_start(&self.me).map(AnyEvent::new)
    }

    fn signals_ready(&self) -> bool {
        self.handler.signals_ready()
    }

    fn on_stop(&self) -> Option<AnyEvent> {
        self.handler.on_stop().map(AnyEvent::new)
    }

    fn mailbox_limits(&self) -> MailboxLimits {
        self.handler.mailbox_limits()
    }

    fn stats(&self) -> serde_json::Value {
        self.handler.stats()
    }

    fn children_ended(&mut self) -> Vec<AnyEvent> {
        let mut events = Vec::new();
        for event in self.handler.children_ended() {
            events.push(AnyEvent::new(event));
        }
        events
    }

    fn on_failure(&mut self) {
        self.handler.on_failure();
    }
}
