//! The result of a successful request or command.

use postroad_cluster::refusal::Kind;
use postroad_core::trace::TraceId;
use serde_json::{Value, json};

/// The envelope version. It is incremented when a field changes its meaning, but not when a field is added.
const ENVELOPE_VERSION: u32 = 1;

/// The result of a command that succeeded.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// The machine-readable result.
    pub data: Value,
    /// The human-readable result. If it is empty, nothing is printed.
    pub human: String,
    /// Non-fatal warnings.
    pub warnings: Vec<String>,
    /// The trace of a change, for `postroad trace`.
    pub trace: Option<TraceId>,
    /// The exit status of a command that reports its result that way, such as a check. `None` means success.
    pub exit: Option<Kind>,
}

impl Output {
    /// Creates an output from its data and its text.
    pub fn new(data: Value, human: impl Into<String>) -> Self {
        Self { data, human: human.into(), ..Self::default() }
    }

    /// Adds warnings to the output.
    #[must_use]
    pub fn warn(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    /// Returns the envelope used by `--json` and the API.
    pub fn envelope(&self) -> Value {
        let mut envelope = json!({ "version": ENVELOPE_VERSION, "data": self.data, "warnings": self.warnings });
        if let Some(trace) = self.trace {
            envelope["trace"] = Value::from(trace.to_string());
        }
        envelope
    }
}
