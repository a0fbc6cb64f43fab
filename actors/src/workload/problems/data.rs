//! Detects data that exists only once, and data that other containers can write to.

use postroad_api::status::workload::WorkloadStatus;
use postroad_cluster::{
    id::Name,
    printable::{cleaned, some},
    workload::view::OtherWriter,
};

use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate, persistent},
};

/// A problem's kind, message and hint.
type Finding = (Kind, String, String);

pub(in crate::workload) fn find(
    workloads: &[WorkloadStatus],
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    for workload in workloads {
        let name = &workload.name;
        for (kind, message, hint) in [single_copy(workload), shared(name, input)].into_iter().flatten() {
            collector.add(kind, format!("workload {name}"), message, hint);
        }
    }
}

/// Reports data that has neither a standby nor a backup.
fn single_copy(workload: &WorkloadStatus) -> Option<Finding> {
    let has_standby = workload.data.as_ref().is_some_and(|data| data.standby.is_some() || data.next_standby.is_some());
    // A workload that lists other nodes and has lost its standby is reported as `WORKLOAD_NO_SPARE`.
    if !workload.has_data || has_standby || workload.way_to_standby().is_some() {
        return None;
    }
    let name = &workload.name;
    let (kind, hint) = match workload.backup.as_deref() {
        None => (
            immediate(Severity::AtRisk, "WORKLOAD_DATA_SINGLE_COPY"),
            format!(
                "Turn backups on: postroad backups set LOCATION --key-file FILE; or add a standby: postroad workload \
                 set {name} --on NODE"
            ),
        ),
        Some(backup) if backup.last.is_some() || backup.running.is_some() || backup.is_requested => return None,
        Some(_) => (
            persistent(Severity::AtRisk, "WORKLOAD_DATA_SINGLE_COPY"),
            "See why backups are waiting or failing: postroad backups list".to_owned(),
        ),
    };
    Some((kind, format!("the data of workload {name} exists only once: it has no standby and no backup"), hint))
}

fn shared(name: &Name, input: &StatusInput<'_>) -> Option<Finding> {
    let record = input.agreed.as_ref()?.workloads.workloads.get(name)?;
    // Only the nodes that may run the workload are trusted.
    record.targets().find_map(|node| {
        let writers = input.reports.get(&node)?.workloads.other_writers.get(name)?;
        describe_writers(name, &input.name(node), writers)
    })
}

fn describe_writers(name: &Name, node: &str, writers: &[OtherWriter]) -> Option<Finding> {
    let names = |is_duplicate: bool| -> Vec<String> {
        let chosen = writers.iter().filter(|writer| writer.is_duplicate == is_duplicate);
        chosen.map(|writer| cleaned(&writer.container, OtherWriter::NAME_BYTES_MAX)).collect()
    };
    let duplicates = names(true);
    let others = names(false);
    let mut messages = Vec::new();
    let mut hints = Vec::new();
    if !duplicates.is_empty() {
        messages.push(format!(
            "{node} keeps {} from running, because it would be a second instance on the data of workload {name}",
            some(&duplicates)
        ));
        hints.push("Save any files that exist only inside the stopped container, then remove it with docker rm");
    }
    if !others.is_empty() {
        messages
            .push(format!("another container on {node} can write to the data of workload {name}: {}", some(&others)));
        hints.push("If the container only reads the data, as a backup does, mount the data read-only there");
    }
    if messages.is_empty() {
        return None;
    }
    let kind = immediate(Severity::AtRisk, "WORKLOAD_DATA_SHARED");
    Some((kind, messages.join("; "), hints.join(". ")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn data_exists_only_once_without_a_standby_or_a_backup() {
        let standby = json!({ "owner": "a", "standby": "b" });
        for (has_data, data, backup, is_reported) in [
            (false, Value::Null, Value::Null, false),
            (true, Value::Null, Value::Null, true),
            (true, json!({ "owner": "a" }), Value::Null, true),
            (true, standby, Value::Null, false),
            (true, Value::Null, json!({}), true),
            (true, Value::Null, json!({ "failure": {} }), true),
            (true, Value::Null, json!({ "is_requested": true }), false),
            (true, Value::Null, json!({ "last": {} }), false),
        ] {
            let status = json!({
                "name": "db", "state": "running", "copies": [], "wanted": 1, "failover": "fast",
                "candidates": [{ "node": "a" }], "voters": [], "has_data": has_data, "data": data, "backup": backup,
            });
            let found = single_copy(&serde_json::from_value(status.clone()).unwrap());
            assert_eq!(found.is_some(), is_reported, "{status}");
        }
    }
}
