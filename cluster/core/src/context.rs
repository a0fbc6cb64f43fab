//! The thread-local trace and actor. Messages sent from the thread inherit them, so callers do not have to pass them
//! along.

use std::{
    cell::RefCell,
    future::{Future, poll_fn},
    pin::pin,
    sync::Arc,
};

use crate::trace::TraceId;

/// The trace and the actor that a thread is working for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceContext {
    /// The current trace, if known.
    pub trace: Option<TraceId>,
    /// The path of the current actor, or a name if the caller is not an actor.
    pub by: Option<Arc<str>>,
}

thread_local! {
    static CONTEXT: RefCell<TraceContext> = const { RefCell::new(TraceContext { trace: None, by: None }) };
}

/// The context of this thread.
#[must_use]
pub fn context() -> TraceContext {
    CONTEXT.with_borrow(Clone::clone)
}

/// The current trace of this thread.
#[must_use]
pub fn trace_id() -> Option<TraceId> {
    CONTEXT.with_borrow(|context| context.trace)
}

/// Sets the current trace of this thread and leaves the actor unchanged.
pub fn set_trace(trace: Option<TraceId>) {
    CONTEXT.with_borrow_mut(|context| context.trace = trace);
}

/// Overrides this thread's context until the guard is dropped.
#[derive(Debug)]
pub struct ContextGuard(TraceContext);

impl ContextGuard {
    /// Sets the context of this thread.
    #[must_use]
    pub fn new(context: TraceContext) -> Self {
        Self(CONTEXT.replace(context))
    }
}

impl Drop for ContextGuard {
    fn drop(&mut self) {
        CONTEXT.set(std::mem::take(&mut self.0));
    }
}

/// Runs `work` with `context` set, on whichever thread polls it.
pub async fn in_context<T>(context: TraceContext, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|task| {
        let _guard = ContextGuard::new(context.clone());
        work.as_mut().poll(task)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(number: u64) -> TraceContext {
        TraceContext { trace: Some(TraceId::unsampled(number)), by: Some("somebody".into()) }
    }

    #[tokio::test]
    async fn context_persists_across_awaits_and_does_not_leak_to_other_futures() {
        let inner = in_context(of(1), async {
            tokio::task::yield_now().await;
            let nested = in_context(of(2), async { trace_id() }).await;
            tokio::task::yield_now().await;
            (nested, context())
        });
        let (inside, outside) = tokio::join!(inner, async {
            tokio::task::yield_now().await;
            context()
        });
        assert_eq!(inside, (of(2).trace, of(1)));
        assert_eq!(outside, TraceContext::default());
        assert_eq!(context(), TraceContext::default());
    }

    #[test]
    fn dropping_a_guard_restores_the_previous_context() {
        let outer = ContextGuard::new(of(1));
        drop(ContextGuard::new(of(2)));
        assert_eq!(context(), of(1));
        drop(outer);
        assert_eq!(trace_id(), None);
    }
}
