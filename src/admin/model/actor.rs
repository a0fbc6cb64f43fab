//! The model for one actor's page: its current activity, its state and what the last turn changed, its recent messages,
//! and its earlier states.

use postroad_core::time::WallTime;
use postroad_runtime::inspect::{ActorView, JournalEntryView, StateView};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::state::{self, Lines};

/// How many messages are shown by default.
pub const MESSAGES: usize = 40;

/// The maximum number of messages, which is everything that a journal keeps.
pub const MESSAGES_MAX: usize = postroad_core::limits::JOURNAL_ENTRIES_MAX;

/// An earlier state of the actor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Past {
    /// The number of the event that produced this state.
    pub number: u64,
    /// That event.
    pub message: Option<JournalEntryView>,
    /// Why the state cannot be shown.
    pub failure: Option<String>,
}

/// Which state is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shown {
    /// No state, because the actor has not started.
    #[default]
    Nothing,
    /// The currently published state.
    Published,
    /// The last state before the actor stopped.
    PostMortem,
    /// An earlier state.
    Past,
}

/// The inputs for the page, in addition to the actor's view.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub published: Option<StateView>,
    /// The last messages, oldest first.
    pub messages: Vec<JournalEntryView>,
    /// The first and last event whose states can be recomputed.
    pub known: Option<(u64, u64)>,
    /// The requested event, the state after it, and the state before it.
    pub past: Option<(u64, Result<Value, String>, Option<Value>)>,
    /// The state one event before the published state, for the diff.
    pub before: Option<Value>,
}

/// The model for an actor's page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Actor {
    pub node: String,
    /// When the page was built.
    pub now: WallTime,
    pub actor: ActorView,
    /// The name of the node or link that the path identifies by its ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Which state is shown.
    pub shown: Shown,
    /// The age of the published state, in milliseconds.
    pub age_ms: Option<u64>,
    /// The state, annotated with the changes from its turn.
    pub state: Lines,
    /// The raw state.
    pub raw: Value,
    /// The counters of its effect handler.
    pub stats: Value,
    /// The earlier state that is shown, if any.
    pub past: Option<Past>,
    /// The first and last event whose states can be shown.
    pub known: Option<(u64, u64)>,
    /// The last messages, newest first.
    pub messages: Vec<JournalEntryView>,
}

/// Builds the model for an actor's page.
pub fn actor(node: &str, now: WallTime, view: ActorView, facts: Facts) -> Actor {
    let stats = facts.published.as_ref().map_or_default(|state| state.stats.clone());
    let age_ms = facts.published.as_ref().map(|state| state.age_ms);
    let find = |number| facts.messages.iter().find(|message: &&JournalEntryView| message.number == number).cloned();
    let (shown, raw, before, past) = match (facts.past, facts.published) {
        (Some((number, Ok(state), before)), _) => {
            let past = Past { number, message: find(number), failure: None };
            (Shown::Past, state, before, Some(past))
        }
        (Some((number, Err(failure), before)), _) => {
            let past = Past { number, message: find(number), failure: Some(failure) };
            (Shown::Past, before.clone().unwrap_or_default(), before, Some(past))
        }
        (None, Some(published)) => {
            let dead = view.error.is_some();
            let shown = if dead { Shown::PostMortem } else { Shown::Published };
            (shown, published.state, facts.before, None)
        }
        (None, None) => (Shown::Nothing, Value::Null, None, None),
    };
    let mut messages = facts.messages;
    messages.reverse();
    let state = state::lines(before.as_ref(), &raw);
    Actor {
        node: node.to_owned(),
        now,
        actor: view,
        subject: None,
        shown,
        age_ms,
        state,
        raw,
        stats,
        past,
        known: facts.known,
        messages,
    }
}

/// The name of an effect or event, which is its enum variant.
pub fn name(value: &Value) -> String {
    match value {
        Value::String(name) => name.clone(),
        Value::Object(fields) if fields.len() == 1 => fields.keys().next().cloned().unwrap_or_default(),
        other => state::short(other),
    }
}

/// The content of an effect or event, without its name.
pub fn content(value: &Value) -> String {
    match value {
        Value::Object(fields) if fields.len() == 1 => fields.values().next().map_or_default(state::short),
        _ => String::new(),
    }
}
