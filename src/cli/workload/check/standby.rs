//! What `set` and `adopt` say before they give a standby to data that cannot be copied soundly.

use postroad_client::{Client, plan::draft::Draft};
use postroad_cluster::printable::printable;
use serde_json::json;

use super::Report;
use crate::cli::workload::data::{fencing::describe_price, measure::Subject};

/// The field of a command's result that has the findings. A result with it promises no copy and no promotion.
pub(in crate::cli::workload) const OBSTACLES: &str = "copy_obstacles";

/// Measures data that is to get its first standby, and adds what is found to the draft's warnings. If anything stands
/// against copies, this returns the question for the operator.
pub(in crate::cli::workload) fn warn(client: &Client, data: &Subject<'_>, draft: &mut Draft) -> Option<String> {
    let mut report = Report::default();
    data.check(client, &mut report);
    // Data that could not be measured is a note.
    draft.warnings.extend(report.notes.into_iter().map(|note| note.message));
    // The source of a mount that the same change adds is not made yet.
    report.found.retain(|obstacle| obstacle.code != "AVAILABILITY_NODE_UNFIT");
    if report.found.is_empty() {
        return None;
    }
    let mut sentences = vec![format!("{} cannot rely on a standby if {} is lost", data.name, data.owner)];
    for obstacle in &report.found {
        sentences.push(format!("Found: {} ({}). {}", obstacle.message, obstacle.code, obstacle.hint));
    }
    sentences.push(describe_price(data.name.as_str(), &[]));
    let warning = printable(&sentences.join(". ")).into_owned();
    draft.warnings.push(warning.clone());
    draft.done.fields.insert(OBSTACLES.to_owned(), json!(report.found));
    Some(warning)
}
