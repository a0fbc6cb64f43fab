//! The addresses of a workload in the API.

use axum::http::Method;
use postroad_cluster::id::Name;
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::Value;

use crate::cli::Context;

/// Where a control node accepts changes of the workload.
pub(super) fn at(workload: &Name) -> String {
    format!("/api/workloads/{workload}")
}

/// Where every node describes the workload.
pub(super) fn page(workload: &Name) -> String {
    format!("/api/console/workloads/{workload}")
}

/// The workload as it is now.
pub(super) fn present(context: &Context, workload: &Name) -> Result<Output, Failure> {
    context.ask(Method::GET, &page(workload), None)
}

/// The workload's revisions and rollouts.
pub(super) fn history(context: &Context, workload: &Name) -> Result<Output, Failure> {
    let mut answer = context.ask(Method::GET, &format!("/api/console/rollouts/{workload}"), None)?;
    restore_lines(&mut answer.data);
    Ok(answer)
}

/// Gives each rollout's output its line ends back, which the client has replaced like every control character.
fn restore_lines(history: &mut Value) {
    for record in history.get_mut("rollouts").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(lines) = record["output_lines"].as_array() {
            let text = lines.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n");
            record["output"] = Value::String(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_output_of_a_failed_replica_keeps_its_lines() {
        let mut history = json!({ "rollouts": [{ "output": "a·b", "output_lines": ["a", "b"] }, { "output": null }] });
        restore_lines(&mut history);
        assert_eq!(history["rollouts"][0]["output"], "a\nb");
        assert!(history["rollouts"][1]["output"].is_null());
    }
}
