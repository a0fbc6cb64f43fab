//! The grid of what can be restored of each workload: its last backup, its earlier copies, and a restore under way.

use postroad_api::status::workload::{WorkloadStatus, restore::MomentKind};
use postroad_host::output::format::{bytes, nonzero};

use super::{Cell, CellStyle, Grid, cell};
use crate::api::types::WorkloadPage;

/// Nothing if no workload has data or backups.
pub(in crate::console) fn backups(page: &WorkloadPage) -> Option<Grid> {
    let has_moments = |workload: &&WorkloadStatus| workload.has_data || workload.backup.is_some();
    let listed: Vec<&WorkloadStatus> = page.workloads.iter().filter(has_moments).collect();
    if listed.is_empty() {
        return None;
    }
    let grid = Grid::new("Backups")
        .about("the moments to which the data can return")
        .lines(listed.iter().copied().flat_map(remarks))
        .of(listed.iter().copied())
        .column("workload", |workload| workload.name.as_str())
        .column("last backup", last_backup)
        .column(">earlier copies", |workload| {
            let earlier = workload.kept_copies.iter().filter(|copy| copy.kind == MomentKind::EarlierCopy);
            nonzero(earlier.count() as u64)
        })
        .column(">held copies", |workload| nonzero(workload.held_copies().count() as u64))
        .column("their room", |workload| bytes(workload.earlier_bytes))
        .rows(|workload, row| row.key = Some(format!("backups {}", workload.name)))
        .done();
    Some(grid)
}

fn last_backup(workload: &WorkloadStatus) -> Cell {
    let Some(backup) = &workload.backup else { return cell("backups are off").dim() };
    let age = backup.last.as_ref().map_or_else(|| "none yet".to_owned(), |last| format!("{} ago", last.age()));
    cell(age).style_if(backup.is_stale, CellStyle::Warn)
}

fn remarks(workload: &WorkloadStatus) -> Vec<Cell> {
    let name = &workload.name;
    let mut lines = Vec::new();
    if let Some(restore) = &workload.restore {
        lines.push(cell(format!("{name}: {}", restore.summary())));
    }
    if let Some(failure) = workload.backup.as_ref().and_then(|backup| backup.failure.as_ref()) {
        let line = format!("{name}: its backup has failed on {}: {}", failure.node, failure.reason);
        lines.push(cell(line).style(CellStyle::Warn));
    }
    for copy in workload.held_copies() {
        let line = format!("{name}: a {} is held until: postroad workload data {name} --release", copy.summary());
        lines.push(cell(line).style_if(copy.kind == MomentKind::BeforeDeletion, CellStyle::Warn));
    }
    lines
}
