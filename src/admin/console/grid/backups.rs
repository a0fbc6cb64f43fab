//! The tables that show what can be restored for each workload: its last backup, its earlier copies, and any restore in
//! progress.

use postroad_api::status::workload::{
    WorkloadStatus,
    backup::BackupStatus,
    restore::{Moment, MomentKind},
};
use postroad_core::time::WallTime;
use postroad_host::output::format::{bytes, nonzero, relative_time};

use super::{Cell, CellStyle, Form, Grid, button_with, cell, workload::linked_name};
use crate::{api::types::WorkloadPage, console::operate::catalog};

/// Builds the table of backups, or returns `None` if no workload has data or backups.
pub(in crate::console) fn backups(page: &WorkloadPage) -> Option<Grid> {
    let has_data_or_backup = |workload: &&WorkloadStatus| workload.has_data || workload.backup.is_some();
    let listed: Vec<&WorkloadStatus> = page.workloads.iter().filter(has_data_or_backup).collect();
    if listed.is_empty() {
        return None;
    }
    let grid = Grid::new("Backups")
        .about("available restore points")
        .lines(listed.iter().copied().flat_map(notes))
        .of(listed.iter().copied())
        .column("workload", linked_name)
        .column("last backup", last_backup)
        .column(">earlier copies", |workload| {
            let earlier = workload.kept_copies.iter().filter(|copy| copy.kind == MomentKind::EarlierCopy);
            nonzero(earlier.count() as u64)
        })
        .column(">held copies", |workload| nonzero(workload.held_copies().count() as u64))
        .column("disk usage", |workload| bytes(workload.earlier_bytes))
        .rows(|workload, row| row.key = Some(format!("backups {}", workload.name)))
        .done();
    Some(grid)
}

/// Whether a move, a promotion or a restore of the workload's data is in progress. Only one can run at a time.
pub(in crate::console) fn is_data_busy(workload: &WorkloadStatus) -> bool {
    workload.restore.is_some() || workload.data.as_ref().is_some_and(|data| data.change.is_some())
}

/// Builds the table of the restore points in a workload's status: the copies and the last backup. Older backups are
/// omitted, because only restic can list them.
pub(in crate::console) fn restore_points(workload: &WorkloadStatus, now: WallTime) -> Grid {
    let last = workload.backup.as_ref().and_then(|backup| backup.last.as_ref());
    let backup = last.map(|last| Moment {
        id: Moment::id_of_backup(&last.snapshot),
        age_seconds: last.age_seconds,
        kind: MomentKind::Backup,
        bytes: Some(last.bytes),
        is_damaged: workload.backup.as_ref().is_some_and(|backup| backup.is_damaged(&last.snapshot)),
        ..Moment::default()
    });
    let restore = |point: &Moment| {
        if is_data_busy(workload) {
            return None;
        }
        Some(button_with("Restore", &catalog::RESTORE, workload.name.as_str(), &[("at", point.id.as_str())]))
    };
    let mut lines = vec![schedule(workload.backup.as_deref(), now)];
    lines.extend(notes(workload));
    if let Some(last) = &workload.last_restore {
        let line = cell(format!("{}: {}", relative_time(last.ended, now), last.summary()));
        lines.push(line.style_if(last.failure.is_some(), CellStyle::Warn));
    }
    Grid::default()
        .class("traffic")
        .empty("There is nothing to restore yet.")
        .lines(lines)
        .of(workload.kept_copies.iter().chain(&backup))
        .column("restore point", |point| format!("{} ago", point.age()))
        .column("type", Moment::summary)
        .column("size", |point| point.bytes.map(bytes))
        .column("id", |point| cell(&point.id).form(&Form::Code))
        .wide("", restore)
        .rows(|point, row| row.key = Some(format!("moment {}", point.id)))
        .done()
}

/// Describes the last backup, and when the next backup is due.
fn schedule(backup: Option<&BackupStatus>, now: WallTime) -> Cell {
    let Some(backup) = backup else {
        let command = cell("postroad backups set LOCATION --key-file FILE").form(&Form::Code);
        return cell("Backups are off. To turn them on: ").and(command);
    };
    let next = match (&backup.running, &backup.obstacle, backup.next) {
        (Some(running), ..) => format!("; a backup is in progress: {}", running.waits_for),
        (None, Some(obstacle), _) => format!("; the next backup is waiting because {obstacle}"),
        (None, None, Some(next)) => format!("; the next backup is due {}", relative_time(next, now)),
        (None, None, None) => String::new(),
    };
    cell(format!("It was {}{next}.", backup.summary())).style_if(backup.is_stale, CellStyle::Warn)
}

fn last_backup(workload: &WorkloadStatus) -> Cell {
    let Some(backup) = &workload.backup else { return cell("backups are off").dim() };
    let age = backup.last.as_ref().map_or_else(|| "none yet".to_owned(), |last| format!("{} ago", last.age()));
    cell(age).style_if(backup.is_stale, CellStyle::Warn)
}

fn notes(workload: &WorkloadStatus) -> Vec<Cell> {
    let name = &workload.name;
    let mut lines = Vec::new();
    if let Some(restore) = &workload.restore {
        lines.push(cell(format!("{name}: {}", restore.summary())));
    }
    if let Some(failure) = workload.backup.as_ref().and_then(|backup| backup.failure.as_ref()) {
        let line = format!("{name}: its backup failed on {}: {}", failure.node, failure.reason);
        lines.push(cell(line).style(CellStyle::Warn));
    }
    if let Some(damage) = workload.backup.as_ref().and_then(|backup| backup.damage.as_ref()) {
        lines.push(cell(damage.summary(name.as_str())).style(CellStyle::Warn));
    }
    if let Some(held) = workload.backup.as_ref().and_then(|backup| backup.held.as_ref()) {
        lines.push(cell(held.summary(name)).style(CellStyle::Warn));
    }
    for copy in workload.held_copies() {
        let line =
            format!("{name}: a {} is kept until you run: postroad workload data {name} --release", copy.summary());
        lines.push(cell(line).style_if(copy.kind == MomentKind::BeforeDeletion, CellStyle::Warn));
    }
    lines
}
