//! The workload tables: where each replica runs, which nodes could take it over, and which relays vote on that.

pub(in crate::console) mod placements;

use postroad_actors::workload::status::{Outcome, ReplicaStatus, WorkloadState, WorkloadStatus};
use postroad_api::status::{
    problem::{Problem, Severity},
    workload::{DataStatus, verdict::Reason},
};
use postroad_cluster::{alert::outage, printable::some};
use postroad_core::collect::StableSort;
use postroad_host::output::format::relative_time;

use super::{Cell, CellStyle, Form, Grid, Layout, State, Target, cell, data, rollout};
use crate::{
    api::types::WorkloadPage,
    model::{query::Query, survival},
};

/// How many of a workload's addresses the browser shows. The workload's own page has all of them.
const ADDRESSES_SHOWN: usize = 3;

pub(in crate::console) const fn state(state: WorkloadState) -> State {
    match state {
        WorkloadState::Running => State::Good,
        WorkloadState::Down => State::Bad,
        WorkloadState::Degraded | WorkloadState::Stopping | WorkloadState::Unknown => State::Warn,
        WorkloadState::Stopped => State::Quiet,
    }
}

fn own_page(workload: &WorkloadStatus) -> Target {
    Target::Page(format!("/workloads/{}", workload.name), Query::default())
}

/// The workload's name, linked to its page.
pub(super) fn linked_name(workload: &WorkloadStatus) -> Cell {
    cell(workload.name.as_str()).to(own_page(workload))
}

pub fn workloads(page: &WorkloadPage) -> Grid {
    // In text, put reasons on their own lines, because a cell would truncate them.
    let reasons = page.workloads.iter().filter_map(|workload| {
        let word = cell(workload.state.as_str()).style(state(workload.state).style());
        Some(cell(format!("{} is ", workload.name)).and(word).and(format!(": {}", workload.reason.as_ref()?)).narrow())
    });
    let rollouts = page.workloads.iter().filter_map(|workload| {
        let open = workload.open_rollout()?;
        Some(cell(format!("{}: {}", workload.name, open.summary())).style(rollout::state(open).style()))
    });
    let originals = page.workloads.iter().filter_map(|workload| {
        let original = workload.original.as_ref()?;
        let name = &workload.name;
        let problem = original.problem.as_ref()?;
        Some(
            cell(format!("{name}: its original {} on {}: {problem}", original.name, original.node))
                .style(CellStyle::Warn),
        )
    });
    let add = cell("postroad workload add NAME --run COMMAND --user USER").form(&Form::Code);
    Grid::new("Workloads")
        .about("programs that fail over when their node goes down")
        .class("traffic")
        .empty(cell("No workloads yet. Add one: ").and(add))
        .lines(reasons)
        .lines(rollouts)
        .lines(originals)
        .of(&page.workloads)
        .column("workload", linked_name)
        .column("state", |workload| state(workload.state).named(workload.state.as_str()))
        .wide("address", addresses)
        .column("replicas", |workload| format!("{} of {}", workload.serving().count(), workload.wanted))
        .column("revision", revision)
        .column("nodes", |workload| Cell::list(workload.replicas.iter().map(node_cell)))
        .narrow("since", |workload| {
            workload.replicas.iter().map(|replica| replica.since).max().map(|since| relative_time(since, page.now))
        })
        .column("could take over", successors)
        .narrow("voting relays", votes)
        .wide("reason", |workload| cell(workload.reason.as_ref()).layout(Layout::Wrap))
        .rows(|workload, row| {
            row.key = Some(format!("workload {}", workload.name));
            row.target = workload.replicas.first().map(|replica| Target::Node(replica.node.clone()));
        })
        .done()
}

/// The nodes that are first in line to replace a lost replica, according to the verdict.
fn successors(workload: &WorkloadStatus) -> Cell {
    if workload.lacks_majority_for_takeover() {
        return cell("none, no quorum").style(CellStyle::Warn);
    }
    let Some(verdict) = &workload.verdict else {
        let standby = workload.data.as_ref().and_then(|data| data.promotable());
        return match (standby, &workload.next) {
            (Some(standby), _) => cell(format!("{standby}, if promoted")),
            (None, Some(next)) => cell(next),
            (None, None) => cell("no other node"),
        };
    };
    let mut nodes: Vec<&str> = Vec::new();
    let mut is_tied = false;
    for forecast in &verdict.hosts {
        is_tied |= forecast.reasons.first().is_some_and(Reason::is_tie);
        for node in &forecast.successors {
            if matches!(forecast.outcome, Outcome::Promoted | Outcome::Stops) {
                return cell(format!("{node}, if promoted"));
            }
            if !nodes.contains(&node.as_str()) {
                nodes.push(node);
            }
        }
    }
    if !nodes.is_empty() {
        cell(some(nodes))
    } else if verdict.applies_to_a_host(&Reason::NotReadyYet) {
        cell("no other node yet").style(CellStyle::Warn)
    } else {
        cell("no other node").style_if(!is_tied, CellStyle::Warn)
    }
}

/// Up to `count` workloads, with those that need attention first and stopped workloads last.
#[doc(hidden)]
pub fn worst_first(workloads: &[WorkloadStatus], count: usize) -> Vec<&WorkloadStatus> {
    let mut all: Vec<&WorkloadStatus> = workloads.iter().collect();
    all.stable_sort_by_key(|workload| match workload.state {
        WorkloadState::Down => 0,
        WorkloadState::Degraded | WorkloadState::Unknown => 1,
        WorkloadState::Running if workload.open_rollout().is_some() => 2,
        // The verdict below the table refers to this workload's note.
        WorkloadState::Running if workload.weakness().is_some() => 3,
        WorkloadState::Running => 4,
        WorkloadState::Stopping | WorkloadState::Stopped => 5,
    });
    all.truncate(count);
    all
}

/// One line for each workload, for `status` and the overview: whether it runs, where, and at which address.
/// The note of a running workload mentions its open problems.
#[doc(hidden)]
pub fn summary_with_problems(workloads: &[&WorkloadStatus], problems: &[Problem]) -> Grid {
    let has_remarks = workloads.iter().any(|workload| notes_with_problems(workload, problems).is_some());
    let add = cell("postroad workload add NAME --compose compose.yml").form(&Form::Code);
    let grid = Grid::default()
        .class("traffic")
        .whole()
        .empty(cell("No workloads yet. Add one: ").and(add))
        .of(workloads.iter().copied())
        .column("workload", linked_name)
        .column("state", |workload| state(workload.state).named(workload.state.as_str()))
        .column("on", |workload| {
            Some(some(workload.serving().map(|replica| &replica.node))).filter(|nodes| !nodes.is_empty())
        })
        .column("address", addresses)
        .column("note", |workload| notes_with_problems(workload, problems))
        .wide("reason", |workload| cell(workload.reason.as_ref()).layout(Layout::Wrap))
        .rows(|workload, row| {
            row.key = Some(format!("workload {}", workload.name));
            row.target = Some(own_page(workload));
        })
        .done();
    if has_remarks { grid } else { grid.without(&["note"]) }
}

/// Whether this is an open problem of the workload with this name.
#[doc(hidden)]
pub fn is_about(problem: &Problem, workload: &str) -> bool {
    problem.severity > Severity::Ok && problem.noun() == "workload" && problem.name() == workload
}

/// A workload can be running while its requests fail, so an outage comes before the other notes.
fn notes_with_problems(workload: &WorkloadStatus, problems: &[Problem]) -> Option<Cell> {
    let notes = notes_cell(workload);
    let open: Vec<&Problem> = problems.iter().filter(|problem| is_about(problem, workload.name.as_str())).collect();
    if workload.state != WorkloadState::Running || open.is_empty() {
        return notes;
    }
    if !open.iter().any(|problem| outage::is_outage(&problem.code)) {
        return notes.or_else(|| Some(cell("has an open problem").style(CellStyle::Warn)));
    }
    let failing = cell("failing for clients").style(State::Bad.style());
    Some(match notes {
        Some(notes) => failing.and(cell("; ").dim()).and(notes),
        None => failing,
    })
}

/// The workload's notes, followed by the age of its last backup.
fn notes_cell(workload: &WorkloadStatus) -> Option<Cell> {
    let Some(backup) = &workload.backup else { return notes(workload) };
    let age = cell(backup.summary());
    let age = if backup.is_stale { age.style(CellStyle::Warn) } else { age.dim() };
    Some(match notes(workload) {
        Some(notes) => notes.and(cell("; ").dim()).and(age),
        None => age,
    })
}

/// Describes how losing a host would affect the workload, and any open rollout.
fn notes(workload: &WorkloadStatus) -> Option<Cell> {
    let rollout = workload
        .open_rollout()
        .filter(|_| workload.is_wanted())
        .map(|open| cell(workload.rollout_note()).style(rollout::state(open).style()));
    let weakness = workload.weakness();
    match (weakness, rollout) {
        // The verdict below the table refers to the weakness, so a rollout must not hide it.
        (Some(weakness), Some(rollout)) => Some(cell(format!("{weakness}; ")).dim().and(rollout)),
        (None, Some(rollout)) => Some(rollout),
        (weakness, None) => {
            let notes = workload.data.as_deref().map(|data| data_notes(data, weakness.as_deref()));
            Some(cell(notes.or(weakness)?).dim())
        }
    }
}

/// A workload's weakness and the state of its copy. The weakness comes first, since the verdict refers to it.
fn data_notes(data: &DataStatus, weakness: Option<&str>) -> String {
    if let Some(change) = &data.change {
        return format!("{} is becoming the owner", change.to);
    }
    let pause = data::pause(data).map_or_default(|pause| format!(", pause {pause}"));
    let copy = data.promotable().map(|_| data.copy_summary() + &pause);
    let weakness = weakness.map(str::to_owned).or_else(|| copy.is_none().then(|| data.copy_summary()));
    let kept = some(data.replaced.iter().map(|replaced| &replaced.node));
    let kept = (!kept.is_empty()).then(|| format!("old data is kept on {kept}"));
    [weakness, copy, kept].into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// The workload's addresses. A URL with a host name is self-explanatory, and other addresses also show their nodes.
fn addresses(workload: &WorkloadStatus) -> Cell {
    let address = |(address, nodes): &(String, Vec<String>)| {
        let place = match &nodes[..] {
            _ if survival::is_named(address) => None,
            [node] => Some(format!(" on {node}")),
            _ => Some(format!(" on {} nodes", nodes.len())),
        };
        cell(address).and(cell(place).dim())
    };
    let all = &workload.addresses;
    let more = |shown: usize| (all.len() > shown).then(|| cell(format!(" and {} more", all.len() - shown)));
    let wide = Cell::list(all.iter().take(ADDRESSES_SHOWN).map(address)).and(more(ADDRESSES_SHOWN)).wide();
    wide.and(cell(all.first().map(address)).and(more(1)).narrow())
}

/// The current revision, and the state of a rollout that is in progress or failed. Links to the history.
fn revision(workload: &WorkloadStatus) -> Cell {
    let Some(number) = workload.revision else { return Cell::default() };
    let open = workload.open_rollout().map(|open| format!(", {}", open.state.as_str()));
    cell(number.to_string()).and(open).to(Target::Page(format!("/rollouts/{}", workload.name), Query::default()))
}

/// A replica's node, marked if the replica is not receiving connections.
fn node_cell(replica: &ReplicaStatus) -> Cell {
    let node = &replica.node;
    if replica.obstacle.is_none() {
        return cell(node);
    }
    cell(format!("({node})")).narrow().and(cell(node).style(CellStyle::Warn).wide())
}

fn votes(workload: &WorkloadStatus) -> Cell {
    if workload.voters.is_empty() {
        return cell("none").dim();
    }
    cell(format!("{} of {}", workload.voting(), workload.voters.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn data_note_starts_with_failover_warning() {
        let data: DataStatus = serde_json::from_value(json!({ "standby": "b", "copy": { "age_seconds": 5 } })).unwrap();
        let note = data_notes(&data, Some("failover requires a manual promotion"));
        assert!(note.starts_with("failover requires a manual promotion; the copy on b is "), "{note}");
    }
}
