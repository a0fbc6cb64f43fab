//! Records trace spans for the request handling that happens outside of a node's actors.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_core::{limits::TRACE_STEPS_MAX, time::MonotonicTime, trace::TraceId};
use postroad_runtime::locks::lock;

/// A span of work outside of actors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSpan {
    /// The trace that it is part of.
    pub trace: TraceId,
    /// Where it was done: `api`, `group`.
    pub place: &'static str,
    /// What was done.
    pub kind: String,
    /// Who caused it: an actor's path, or a name for another source.
    pub by: Arc<str>,
    /// When it started.
    pub at: MonotonicTime,
    /// How long it took.
    pub took: Duration,
    pub outcome: String,
    pub failed: bool,
}

/// A bounded buffer of the latest spans of all traces, oldest first.
#[derive(Debug, Default)]
pub struct TraceSpans(Mutex<VecDeque<TraceSpan>>);

impl TraceSpans {
    /// Records a span.
    pub fn note(&self, span: TraceSpan) {
        let mut spans = lock(&self.0);
        if spans.len() >= TRACE_STEPS_MAX {
            spans.pop_front();
        }
        spans.push_back(span);
    }

    /// The spans of one trace.
    #[must_use]
    pub fn of(&self, trace: TraceId) -> Vec<TraceSpan> {
        lock(&self.0).iter().filter(|span| span.trace == trace).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_bounded_and_found_by_their_trace() {
        let spans = TraceSpans::default();
        for number in 0..TRACE_STEPS_MAX as u64 + 10 {
            spans.note(TraceSpan {
                trace: TraceId::unsampled(number % 2),
                place: "api",
                kind: number.to_string(),
                by: "outside".into(),
                at: MonotonicTime(number),
                took: Duration::ZERO,
                outcome: String::new(),
                failed: false,
            });
        }
        let found = spans.of(TraceId::unsampled(1));
        assert_eq!((found.len(), found[0].kind.as_str()), (TRACE_STEPS_MAX / 2, "11"));
        assert_eq!(spans.of(TraceId::unsampled(7)), []);
    }
}
