//! The result of a check, and its text.

use std::collections::BTreeSet;

use postroad_api::types::Obstacle;
use postroad_cluster::{id::Name, printable::printable, refusal::Kind, workload::data::DataRoot};
use postroad_host::output::result::{Output, Style};
use serde::Serialize;
use serde_json::json;

/// The risks that no policy covers (AV-55).
pub(super) const NOT_COVERED: &str =
    "not checked: the contents of its data, the databases that it uses, and your DNS records";

/// The result of a check.
#[derive(Default, Serialize)]
pub(in crate::cli::workload) struct Report {
    pub(in crate::cli::workload) promises: Vec<String>,
    /// The obstacles. If there are any, the exit status is non-zero.
    pub(in crate::cli::workload) found: Vec<Obstacle>,
    /// Things that the operator should know about, but may have chosen deliberately.
    pub(in crate::cli::workload) notes: Vec<Obstacle>,
    /// Whether `promises` lists a failure that the workload would not survive. This alone is not an obstacle.
    #[serde(skip)]
    pub(in crate::cli::workload) has_outage: bool,
    /// The data that a previewed change would create.
    #[serde(skip)]
    pub(in crate::cli::workload) to_create: BTreeSet<DataRoot>,
}

pub(in crate::cli::workload) fn finding(code: &str, message: String, hint: impl Into<String>) -> Obstacle {
    Obstacle { code: code.to_owned(), message, hint: hint.into() }
}

impl Report {
    pub(in crate::cli::workload) fn output(&self, name: &Name, style: Style) -> Output {
        let mut lines = vec![style.heading(name)];
        lines.extend(self.promises.iter().map(|promise| format!("  {}", printable(promise))));
        lines.push(format!("  {NOT_COVERED}"));
        for (sign, all) in [(style.dim("note:"), &self.notes), (style.warning("!"), &self.found)] {
            for Obstacle { code, message, hint } in all {
                lines.push(format!("  {sign} {} ({code})\n    {hint}", printable(message)));
            }
        }
        if self.found.is_empty() && self.has_outage {
            lines.push("  no current problems, but it would not survive some of the failures above".to_owned());
        } else if self.found.is_empty() && !self.notes.is_empty() {
            lines.push("  no current problems, but see the notes above".to_owned());
        } else if self.found.is_empty() {
            lines.push(format!("  {} no problems found", style.good("✓")));
        }
        let exit = (!self.found.is_empty()).then_some(Kind::Failed);
        Output { exit, ..Output::new(json!(self), lines.join("\n")) }
    }
}
