//! The warning that `set` and `adopt` show before adding a standby for data that cannot be copied consistently.

use postroad_client::{Client, plan::draft::Draft};
use postroad_cluster::printable::printable;
use serde_json::json;

use super::Report;
use crate::cli::workload::data::{fencing::describe_tradeoff, measure::Subject};

/// The result field that holds the findings. If it is present, the result does not promise copies or promotion.
pub(in crate::cli::workload) const OBSTACLES: &str = "copy_obstacles";

/// Measures data that is about to get its first standby, and adds the findings to the draft's warnings. Returns a
/// confirmation prompt if anything prevents reliable copies.
pub(in crate::cli::workload) fn warn(client: &Client, data: &Subject<'_>, draft: &mut Draft) -> Option<String> {
    let mut report = Report::default();
    data.check(client, &mut report);
    // A failure to measure the data is reported as a note.
    draft.warnings.extend(report.notes.into_iter().map(|note| note.message));
    // The source of a mount that this same change adds does not exist yet.
    report.found.retain(|obstacle| obstacle.code != "AVAILABILITY_NODE_UNFIT");
    if report.found.is_empty() {
        return None;
    }
    let mut sentences = vec![format!("{} cannot rely on a standby if {} is lost", data.name, data.owner)];
    for obstacle in &report.found {
        sentences.push(format!("Cause: {} ({}). {}", obstacle.message, obstacle.code, obstacle.hint));
    }
    sentences.push(describe_tradeoff(data.name.as_str(), &[]));
    let warning = printable(&sentences.join(". ")).into_owned();
    draft.warnings.push(warning.clone());
    draft.done.fields.insert(OBSTACLES.to_owned(), json!(report.found));
    Some(warning)
}
