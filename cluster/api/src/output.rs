//! The result of a request or a command that has succeeded.

use postroad_cluster::refusal::Kind;
use postroad_core::trace::TraceId;
use serde_json::{Value, json};

/// The version of the envelope. It grows when a field changes its meaning, not when one is added.
const ENVELOPE_VERSION: u32 = 1;

/// The result of a command that succeeded.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// The data, for scripts.
    pub data: Value,
    /// The same for people; nothing is printed if it is empty.
    pub human: String,
    /// Unusual findings that are no failure.
    pub warnings: Vec<String>,
    /// The trace of a change, for `postroad trace`.
    pub trace: Option<TraceId>,
    /// The exit status, for commands whose answer is a status, such as a check; nothing if all is well.
    pub exit: Option<Kind>,
}

impl Output {
    /// An output from its data and its text.
    pub fn new(data: Value, human: impl Into<String>) -> Self {
        Self { data, human: human.into(), ..Self::default() }
    }

    /// The same with warnings.
    #[must_use]
    pub fn warn(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    /// The envelope of `--json` and of the API.
    pub fn envelope(&self) -> Value {
        let mut envelope = json!({ "version": ENVELOPE_VERSION, "data": self.data, "warnings": self.warnings });
        if let Some(trace) = self.trace {
            envelope["trace"] = Value::from(trace.to_string());
        }
        envelope
    }
}
