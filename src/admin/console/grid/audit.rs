//! The tables for the cluster's audit log and for a console's own actions.

use postroad_core::time::WallTime;
use postroad_host::output::format::{count, relative_time};

use super::{CellStyle, Grid, Layout, Target, cell};
use crate::{api::types::Audit, console::actions::ConsoleAuditEntry};

/// The newest `limit` entries of the cluster's audit log.
pub fn cluster(audit: &Audit, limit: usize) -> Grid {
    Grid::new("Audit")
        .about("cluster-wide")
        .empty("Nothing has been changed yet.")
        .of(audit.lines.iter().take(limit))
        .column(">entry", |entry| count(entry.version))
        .column("when", |entry| relative_time(entry.at, audit.now))
        .column("by", |entry| &entry.by)
        .column("action", |entry| cell(&entry.action).layout(Layout::Wrap))
        .rows(|entry, row| row.key = Some(entry.version.to_string()))
        .done()
}

/// The actions performed through the console of `node`.
pub fn console(node: &str, entries: &[ConsoleAuditEntry], now: WallTime) -> Grid {
    Grid::new("Actions")
        .about(format!("performed in the console of {node}, with their results"))
        .empty("No actions have been performed in this console yet.")
        .of(entries)
        .column("when", |entry| relative_time(entry.at, now))
        .column("who", |entry| &entry.by)
        .column("action", |entry| &entry.action)
        .column("reason", |entry| cell(&entry.reason).layout(Layout::Wrap))
        .column("result", |entry| {
            let style = if entry.outcome == "done" { CellStyle::Good } else { CellStyle::Bad };
            cell(&entry.outcome).style(style).to(entry.trace.map(Target::Trace))
        })
        .done()
}
