//! The type-erased implementation of a handle: events, requests, timers and tasks.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, LazyLock},
    time::Duration,
};

use postroad_core::{
    behavior::ReplyId,
    context::{self, TraceContext, in_context},
    time::MonotonicTime,
    trace::TraceId,
};
use tokio::{runtime, sync::oneshot};

use super::{
    ActorEntry, AskError, SendError,
    work::{self, Task},
};
use crate::{
    erased::{AnyEvent, AnyReply},
    mailbox::{Envelope, TimerFiring},
};

/// The sender name for events that do not come from an actor.
static OUTSIDE: LazyLock<Arc<str>> = LazyLock::new(|| "outside".into());

/// Returns the sender and trace for an event sent from this thread.
fn envelope() -> Envelope {
    let TraceContext { trace, by } = context::context();
    Envelope { sender: by.unwrap_or_else(|| OUTSIDE.clone()), trace }
}

#[derive(Clone)]
pub(super) struct Address {
    pub(super) entry: Arc<ActorEntry>,
    /// The incarnation that this address is bound to, if any.
    pub(super) incarnation: Option<u64>,
}

impl Address {
    pub(super) fn send(&self, event: AnyEvent) -> Result<(), SendError> {
        self.entry.deliver(self.incarnation, event, (!self.entry.uninstrumented).then(envelope), None)
    }

    fn fire(&self, event: AnyEvent, fired: Option<TimerFiring>) {
        // The actor is the sender of its own timers and task results. Errors are ignored: an actor that has exited does
        // not need the event, and an overflow has already failed the actor.
        let envelope = Envelope { sender: self.entry.path.clone(), trace: context::trace_id() };
        let _ = self.entry.deliver(self.incarnation, event, Some(envelope), fired);
    }

    pub(super) fn begin_ask(&self, within: Duration) -> Result<PendingRequest<'_>, SendError> {
        let deadline = self.entry.clock.now().saturating_add(within);
        let (id, reply) = self.entry.wait_for_reply()?;
        Ok(PendingRequest { entry: &self.entry, id, reply, within, deadline })
    }

    pub(super) fn set_timer(&self, moment: MonotonicTime, key: u64, event: AnyEvent) {
        let set = self.entry.check(self.incarnation).and_then(|()| {
            self.entry.set_timer(key, |serial| {
                let me = self.clone();
                let sleep = self.entry.clock.sleep_until(moment);
                Box::pin(async move {
                    sleep.await;
                    me.fire(event, Some(TimerFiring { key, serial }));
                })
            })
        });
        self.fail_on(set);
    }

    /// Sends the actor the result of `work`, or `expired` after `within`. At the task limit, sends `crowded`
    /// immediately.
    pub(super) fn spawn_for_event(
        &self,
        within: Duration,
        expired: AnyEvent,
        crowded: AnyEvent,
        work: Pin<Box<dyn Future<Output = AnyEvent> + Send>>,
    ) {
        let me = self.clone();
        let limit = self.entry.clock.sleep_until(self.entry.clock.now().saturating_add(within));
        let work = async move {
            let event = tokio::select! {
                biased;
                event = work => event,
                () = limit => expired,
            };
            me.fire(event, None);
        };
        if self.spawn(&runtime::Handle::current(), context::trace_id(), Box::pin(work)).is_err() {
            self.fire(crowded, None);
        }
    }

    /// All tasks are boxed into one type, so that tokio's task code is compiled only once.
    pub(super) fn spawn(&self, runtime: &runtime::Handle, trace: Option<TraceId>, work: Task) -> Result<(), SendError> {
        self.entry.check(self.incarnation)?;
        let me = self.clone();
        let context = TraceContext { trace, by: Some(self.entry.path.clone()) };
        let watched = in_context(context, async move {
            if let Err(error) = work::catch_panic(work).await {
                me.entry.fail(me.incarnation, format!("one of its tasks failed: {error}"));
            }
        });
        self.entry.spawn(runtime, watched)
    }

    pub(super) fn fail_on(&self, result: Result<(), SendError>) {
        if let Err(error) = result {
            self.entry.fail(self.incarnation, error.to_string());
        }
    }
}

/// A pending request. Dropping it frees its slot, however the wait ended.
pub(super) struct PendingRequest<'a> {
    entry: &'a ActorEntry,
    pub(super) id: ReplyId,
    reply: oneshot::Receiver<AnyReply>,
    within: Duration,
    deadline: MonotonicTime,
}

impl PendingRequest<'_> {
    pub(super) async fn wait(mut self) -> Result<AnyReply, AskError> {
        let path = self.entry.path.clone();
        tokio::select! {
            biased;
            reply = &mut self.reply => reply.map_err(|_| AskError::Ended { path }),
            () = self.entry.clock.sleep_until(self.deadline) => Err(AskError::Timeout { path, within: self.within }),
        }
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.entry.cancel_request(self.id);
    }
}
