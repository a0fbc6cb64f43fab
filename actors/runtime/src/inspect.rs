//! Serializable views for inspecting actors: list rows, and the details, state and journal of a single actor.

use std::{
    borrow::Cow,
    fmt::{self, Debug},
    sync::Arc,
};

use postroad_core::{
    behavior::{Behavior, Turn},
    limits::RESTART_STATE_BYTES_MAX,
    trace::TraceId,
};
use serde::{Deserialize, Serialize};

use crate::journal::{Entry, EventMetadata};

/// The window of the rates in views of actors, in seconds.
pub const ROWS_SECONDS: usize = 20;

/// The status of an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// Not started yet.
    Starting,
    /// Waiting for events.
    Alive,
    /// Handling an event. [`ActorView::busy_for_ms`] shows for how long.
    Busy,
    /// Failed and waiting to be restarted.
    Restarting,
    /// Stopped normally.
    Stopped,
    Killed,
    /// Failed and will not be restarted automatically.
    Failed,
}

/// The details of one actor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActorView {
    /// The actor's path.
    pub path: String,
    /// The name of its behavior.
    pub kind: String,
    pub status: Status,
    /// The path of its supervisor, or `None` for the root.
    pub supervisor: Option<String>,
    /// The paths of its children, in start order.
    pub children: Vec<String>,
    /// The number of queued events.
    pub depth: usize,
    /// The highest queue depth so far.
    pub depth_max: usize,
    /// The median time in the mailbox over the last 20 s, in microseconds, rounded up to a power of two.
    pub wait_p50_us: u64,
    /// The p99 time in the mailbox over the last 20 s, in microseconds, rounded up to a power of two.
    pub wait_p99_us: u64,
    /// Events per second over the last 20 s.
    pub events_per_second: f64,
    /// The total number of events handled.
    pub handled: u64,
    /// Events rejected because the mailbox was full.
    pub refused: u64,
    /// `Latest` events that were replaced by a newer event before they were handled.
    pub replaced: u64,
    /// The kind of the last handled event.
    pub last_kind: Option<String>,
    /// The kind of the event that is being handled.
    pub busy_kind: Option<String>,
    /// The sender of that event.
    pub busy_from: Option<String>,
    /// How long it has been handling it, in milliseconds.
    pub busy_for_ms: Option<u64>,
    /// The fraction of the last 59 s spent handling events, from 0 to 1.
    pub busy_share: f64,
    /// Turns in each of the last 59 s, oldest first.
    pub seconds: Vec<u32>,
    /// The number of the last event in its journal.
    pub events: u64,
    /// The number of running tasks.
    pub tasks: usize,
    /// The number of pending timers.
    pub timers: usize,
    /// The number of callers waiting for a reply.
    pub askers: usize,
    /// The age of its published state, in milliseconds.
    pub state_age_ms: Option<u64>,
    /// The number of restarts.
    pub restarts: u64,
    /// How long until its restart, in milliseconds.
    pub restart_in_ms: Option<u64>,
    /// Why it is down.
    pub error: Option<String>,
    /// Its last restarts, oldest first.
    pub history: Vec<RestartView>,
}

/// A summary of one actor, with the fields that lists sort and filter by. It is cheap enough to build for 10,000
/// actors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActorRow {
    /// The actor's path.
    #[serde(with = "shared")]
    pub path: Arc<str>,
    /// The name of its behavior.
    pub kind: Cow<'static, str>,
    pub status: Status,
    /// The path of its supervisor, or `None` for the root.
    #[serde(with = "shared_option")]
    pub supervisor: Option<Arc<str>>,
    /// How many children it has.
    pub children: usize,
    /// The number of queued events.
    pub depth: usize,
    /// The p99 time in the mailbox over the requested window, in microseconds.
    pub wait_p99_us: u64,
    /// Turns per second over that window.
    pub rate: f64,
    /// The fraction of that window spent handling events, from 0 to 1.
    pub busy_share: f64,
    /// How long the current turn has been running, in milliseconds.
    pub busy_for_ms: Option<u64>,
    /// The number of restarts.
    pub restarts: u64,
    /// Events rejected because the mailbox was full.
    pub refused: u64,
    /// The total number of events handled.
    pub handled: u64,
}

/// Serializes an `Arc<str>` as a plain string.
mod shared {
    use super::{Arc, Deserialize, Serialize};

    pub(super) fn serialize<S: serde::Serializer>(text: &Arc<str>, serializer: S) -> Result<S::Ok, S::Error> {
        (**text).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Arc<str>, D::Error> {
        String::deserialize(deserializer).map(Into::into)
    }
}

/// Serializes an `Option<Arc<str>>` as an optional string.
mod shared_option {
    use super::{Arc, Deserialize, Serialize};

    #[allow(clippy::ref_option, reason = "serde calls it so")]
    pub(super) fn serialize<S: serde::Serializer>(text: &Option<Arc<str>>, serializer: S) -> Result<S::Ok, S::Error> {
        text.as_deref().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Arc<str>>, D::Error> {
        Ok(Option::<String>::deserialize(deserializer)?.map(Into::into))
    }
}

/// One restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartView {
    /// When it failed, in milliseconds since 1970.
    pub wall_ms: u64,
    pub error: String,
    /// The number of the event on which it failed.
    pub event: Option<u64>,
    /// That event's kind.
    pub kind: Option<String>,
    /// The state before that event as JSON, truncated if it is long.
    pub state_before: Option<String>,
    /// The delay before the restart, in milliseconds.
    pub backoff_ms: u64,
}

/// A published state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StateView {
    /// The actor's path.
    pub path: String,
    /// How old it is, in milliseconds.
    pub age_ms: u64,
    /// The last event reflected in this state, or `None` if the incarnation had not handled any.
    #[serde(default)]
    pub after: Option<u64>,
    /// The behavior's state.
    pub state: serde_json::Value,
    /// The handler's counters, or null.
    pub stats: serde_json::Value,
}

/// An event in a journal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JournalEntryView {
    pub number: u64,
    /// The monotonic clock, in nanoseconds.
    pub now_ns: u64,
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Who sent it.
    pub sender: String,
    /// The trace that the event belongs to.
    pub trace: TraceId,
    /// How long it waited in the mailbox, in nanoseconds.
    pub waited_ns: u64,
    /// The duration of the turn including its effects, in nanoseconds. `None` if the turn is still running or failed.
    pub took_ns: Option<u64>,
    pub kind: String,
    pub event: serde_json::Value,
    pub effects: Vec<serde_json::Value>,
    /// The error, if the behavior failed on it.
    pub failure: Option<String>,
}

impl JournalEntryView {
    /// Describes a turn that is starting, without the event's payload.
    pub(crate) fn brief(kind: &str, turn: Turn, metadata: &EventMetadata) -> Self {
        Self {
            number: 0,
            now_ns: turn.now.0,
            wall_ms: turn.wall.0,
            sender: metadata.sender.to_string(),
            trace: metadata.trace,
            waited_ns: metadata.waited.as_nanos() as u64,
            took_ns: None,
            kind: kind.to_owned(),
            event: serde_json::Value::Null,
            effects: Vec::new(),
            failure: None,
        }
    }

    pub(crate) fn from_entry<B: Behavior>(entry: &Entry<B>) -> Self {
        Self {
            number: entry.number,
            now_ns: entry.turn.now.0,
            wall_ms: entry.turn.wall.0,
            sender: entry.metadata.sender.to_string(),
            trace: entry.metadata.trace,
            waited_ns: entry.metadata.waited.as_nanos() as u64,
            took_ns: entry.took.map(|took| took.as_nanos() as u64),
            kind: entry.kind().to_owned(),
            event: to_json(&entry.event),
            effects: entry.effects.iter().map(to_json).collect(),
            failure: entry.failure.clone(),
        }
    }
}

/// Returns the name of an enum value's variant without formatting its fields, which may be long.
pub(crate) fn variant_name(value: &dyn Debug) -> String {
    struct Head(String);
    impl fmt::Write for Head {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.find(|sign: char| !sign.is_alphanumeric()).unwrap_or(text.len());
            self.0.push_str(&text[..end]);
            // Returning an error stops the formatting early.
            if end < text.len() { Err(fmt::Error) } else { Ok(()) }
        }
    }
    let mut head = Head(String::new());
    let _ = fmt::write(&mut head, format_args!("{value:?}"));
    head.0
}

/// Converts `value` to JSON. Falls back to its `Debug` output if JSON cannot represent it, such as a map with
/// non-string keys.
pub(crate) fn to_json<T: Serialize + Debug>(value: &T) -> serde_json::Value {
    serde_json::to_value(value).unwrap_or_else(|_| serde_json::Value::String(format!("{value:?}")))
}

/// Formats the state before a failure for storage, as JSON that is truncated if it is long.
pub(crate) fn state_text(state: &serde_json::Value) -> String {
    let mut text = state.to_string();
    if text.len() > RESTART_STATE_BYTES_MAX {
        let end = (0..=RESTART_STATE_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn variant_name_omits_the_payload() {
        assert_eq!(variant_name(&Status::Alive), "Alive");
        assert_eq!(variant_name(&Some(vec![1; 1_000])), "Some");
        let view =
            StateView { path: "x".into(), age_ms: 1, after: None, state: serde_json::Value::Null, stats: 1.into() };
        assert_eq!(variant_name(&view), "StateView");
    }

    #[test]
    fn to_json_falls_back_to_debug_output() {
        assert_eq!(to_json(&BTreeMap::from([(1_u64, 2)])), serde_json::json!({ "1": 2 }));
        assert_eq!(to_json(&BTreeMap::from([((1, 2), 3)])), serde_json::json!("{(1, 2): 3}"));
    }
}
