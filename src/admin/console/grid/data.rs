//! The table of workloads with replicated data: the owner, the standby, the age of the copy, and transfers in progress.

use std::time::Duration;

use postroad_api::status::workload::{DataStatus, WorkloadStatus};
use postroad_core::time::WallTime;
use postroad_host::output::format::{bytes, duration, relative_time};

use super::{Cell, CellStyle, Grid, cell, workload::linked_name};
use crate::api::types::WorkloadPage;

/// Builds the table, or returns `None` if no workload's data has an owner.
pub fn data(page: &WorkloadPage) -> Option<Grid> {
    let all = || page.workloads.iter().filter_map(|workload| Some((workload, workload.data.as_deref()?)));
    all().next()?;
    let grid = Grid::new("Data")
        .about("the owner runs the replica and sends copies to the standby")
        .lines(all().flat_map(|(workload, data)| notes(workload, data, page.now)))
        .of(all())
        .column("workload", |(workload, _)| linked_name(workload))
        .column("owner", |(_, data)| host(data, &data.owner))
        .column("standby", |(_, data)| match &data.standby {
            Some(standby) => host(data, standby),
            None => cell("none").style(CellStyle::Warn),
        })
        .column("copy age", |(_, data)| age(data))
        .column("size", |(_, data)| data.copy.map(|copy| bytes(copy.bytes)))
        .column("last pause", |(_, data)| pause(data))
        .column("sending", |(_, data)| {
            data.sending.as_ref().map(|sending| format!("to {}: {}", sending.to, sending.progress()))
        })
        .rows(|(workload, _), row| row.key = Some(format!("data {}", workload.name)))
        .done();
    Some(grid)
}

/// How long the last copy paused the replica.
pub(super) fn pause(data: &DataStatus) -> Option<String> {
    let ms = data.copy?.pause_ms;
    Some(if ms < 10_000 { format!("{ms} ms") } else { duration(Duration::from_millis(ms.into())) })
}

fn host(data: &DataStatus, node: &str) -> Cell {
    if data.is_unreachable(node) { cell(format!("{node}, unreachable")).style(CellStyle::Warn) } else { cell(node) }
}

fn age(data: &DataStatus) -> Cell {
    match (data.copy, &data.standby) {
        (Some(copy), _) => cell(copy.age()).style_if(data.is_stale, CellStyle::Warn),
        (None, Some(standby)) if data.is_unreachable(standby) => cell("unknown").style(CellStyle::Warn),
        (None, _) => cell("no copy").style(CellStyle::Warn),
    }
}

fn notes(workload: &WorkloadStatus, data: &DataStatus, now: WallTime) -> Vec<Cell> {
    let name = &workload.name;
    let change = data.change.iter().map(|change| cell(format!("{name}: {}", change.summary())));
    let failed = data.outcome.iter().filter(|outcome| outcome.failure.is_some() && data.change.is_none());
    let failed =
        failed.map(|outcome| cell(format!("{name}, {}: {}", relative_time(outcome.ended, now), outcome.summary())));
    let problems = data.troubles.iter().map(|trouble| cell(format!("{name} on {}: {}", trouble.node, trouble.reason)));
    let kept = data.replaced.iter().filter(|replaced| !data.discarding.contains(&replaced.node)).map(|replaced| {
        let node = &replaced.node;
        let since = relative_time(replaced.since, now);
        cell(format!(
            "{name}: {node} was replaced {since}, and keeps its old data until you run: postroad workload data {name} \
             --discard {node}"
        ))
    });
    change.chain(failed.chain(problems).map(|line| line.style(CellStyle::Warn))).chain(kept).collect()
}
