//! The tables for the control plane: its members, its Raft terms, and each node's policy.

use std::time::Duration;

use postroad_actors::control::status::ControlView;
use postroad_core::time::WallTime;
use postroad_host::output::format::{count, duration, nonzero, plural, relative_time};

use super::{Cell, CellStyle, Grid, Layout, Mark, State, Target, cell};
use crate::model::{
    causes::by_cause,
    control::{Group, MemberStatus, Voter},
};

/// Leases and certificates that expire within this time are highlighted.
const NEAR_END: Duration = Duration::from_hours(1);

/// Clock skew above this many milliseconds is highlighted.
const SKEW_MS: u64 = 500;

/// Members that lag by more than this many log entries are highlighted.
const LAG_ENTRIES: u64 = 100;

fn node(name: &str) -> Cell {
    cell(name).to(Target::Node(name.to_owned()))
}

fn role(leads: bool, live: Option<bool>, votes: bool) -> Cell {
    match (leads, live, votes) {
        (true, _, _) => State::Leads.named("leader"),
        (_, Some(false), _) => State::Bad.named("unreachable"),
        (_, _, false) => State::Quiet.named("non-voting"),
        (_, Some(true), _) => State::Good.named("follower"),
        (_, None, _) => State::Quiet.named("unknown"),
    }
}

fn lag_cell(entries: Option<u64>) -> Cell {
    cell(entries.map(nonzero)).style_if(entries > Some(LAG_ENTRIES), CellStyle::Warn)
}

fn last_response_cell(silent_ms: Option<u64>) -> Option<Cell> {
    silent_ms.map(|ms| {
        cell(if ms < 1_000 { format!("{ms} ms") } else { duration(Duration::from_millis(ms)) }).and(cell(" ago").wide())
    })
}

/// The overview's summary: the leader, and how far the other members lag.
pub fn summary(view: &ControlView, now: WallTime) -> Grid {
    let since = duration(now.since(view.leads_since));
    let cause = view.cause.as_ref().map_or_else(String::new, |cause| format!(", because {cause}"));
    let head = match view.members.iter().find(|member| Some(member.id) == view.leader) {
        Some(leader) => cell(format!("{} has been the leader in term {} for {since}{cause}", leader.name, view.term)),
        None => cell(format!("there is no leader; the latest term is {}", view.term))
            .style(CellStyle::Bad)
            .and(cell(format!(", for {since}{cause}")).wide()),
    };
    Grid::new("Control")
        .about(format!("term {}", view.term))
        .lines([head])
        .line(format!("log {}, committed {}", count(view.log), count(view.committed)), CellStyle::Dim)
        .of(&view.members)
        .column("node", |member| node(&member.name))
        .column("role", |member| role(view.leader == Some(member.id), member.live, member.votes))
        .column(">behind", |member| lag_cell(member.lag_entries))
        .column(">last reply", |member| last_response_cell(member.silent_ms))
        .rows(|member, row| {
            row.key = Some(format!("member {}", member.name));
            row.target = Some(Target::Node(member.name.clone()));
        })
        .done()
}

/// The text version of the page.
pub fn control(page: &Group) -> Vec<Grid> {
    let mut suspicions = Grid::new("Unreachable relays");
    for suspicion in &page.suspicions {
        let style = if suspicion.believed { CellStyle::Bad } else { CellStyle::Warn };
        suspicions = suspicions.line(
            format!(
                "{} is unreachable from {}",
                suspicion.relay,
                plural(suspicion.unreachable_from.len() as u64, "node")
            ),
            style,
        );
        for cause in by_cause(suspicion.unreachable_from.iter().map(|(node, why)| (node, why))) {
            suspicions = suspicions.line(format!("    {cause}"), CellStyle::Dim);
        }
    }
    let suspicions = (!page.suspicions.is_empty()).then_some(suspicions);
    [members(page), terms(page), policies(page)].into_iter().chain(suspicions).collect()
}

pub fn members(page: &Group) -> Grid {
    let own = |voter: &Voter, entry: fn(&MemberStatus) -> u64| voter.own.as_ref().map(entry).map(count);
    let if_any = |voter: &Voter, entry: fn(&MemberStatus) -> Option<u64>| {
        voter.own.as_ref().map(|own| entry(own).map_or_else(|| "·".to_owned(), count))
    };
    let note = "Each member reports its own vote, log and snapshot. The leader reports how far each log matches its \
                own, and when each member last responded.";
    Grid::new("Control plane")
        .about(page.view.as_ref().map(|view| format!("term {}", view.term)))
        .empty("The members are unknown, because no control node is reachable.")
        .lines((!page.voters.is_empty()).then(|| cell(note).wide()))
        .of(&page.voters)
        .column("node", |voter| node(&voter.name))
        .column("state", |voter| role(voter.leads, voter.live, voter.votes))
        .column("voted for", |voter| voter.voted_for.as_ref())
        .column(">term", |voter| own(voter, |own| own.term))
        .column(">log", |voter| own(voter, |own| own.log))
        .column(">matches", |voter| voter.matched.map(count))
        .wide(">behind", |voter| lag_cell(voter.lag_entries))
        .wide(">committed", |voter| own(voter, |own| own.committed))
        .column(">applied", |voter| own(voter, |own| own.applied))
        .wide(">snapshot", |voter| if_any(voter, |own| own.snapshot))
        .wide(">compacted up to", |voter| if_any(voter, |own| own.purged))
        .column(">last reply", |voter| last_response_cell(voter.silent_ms))
        .wide("certified", |voter| if voter.certified { cell("yes") } else { cell("no").style(CellStyle::Warn) })
        .rows(|voter, row| {
            row.key = Some(format!("member {}", voter.name));
            row.target = Some(Target::Node(voter.name.clone()));
            row.mark = (voter.live == Some(false)).then_some(Mark::Silent);
        })
        .done()
}

pub fn terms(page: &Group) -> Grid {
    Grid::new("Terms")
        .about("as seen by this node")
        .empty("This node has not seen a new term yet.")
        .of(&page.terms)
        .column(">term", |term| term.term.to_string())
        .column("leader", |term| term.leader.as_ref().map_or_else(|| cell("none").style(CellStyle::Bad), cell))
        .column("seen", |term| cell(relative_time(term.since, page.now)).dim())
        .column("cause", |term| {
            term.cause.as_ref().map_or_else(|| cell("before this node started").dim(), cell).layout(Layout::Wrap)
        })
        .done()
}

pub fn policies(page: &Group) -> Grid {
    let time = |at: WallTime| cell(relative_time(at, page.now));
    let ends = |at: WallTime| time(at).style_if(at.since(page.now) <= NEAR_END, CellStyle::Bad);
    Grid::new(cell("Policies").and(cell(", leases, certificates").wide()))
        .about(format!("{} nodes", page.policies.len()))
        .empty("No node has reported its policy yet.")
        .of(&page.policies)
        .column("node", |policy| node(&policy.node))
        .column(">policy", |policy| policy.version.map(count).map_or_else(|| cell("none").style(CellStyle::Warn), cell))
        .column(">behind", |policy| cell(policy.behind.map(nonzero)).style_if(policy.behind > Some(0), CellStyle::Warn))
        .wide(">issued", |policy| cell(policy.issued.map(time)).dim())
        .column(">lease expires", |policy| policy.lease_ends.map_or_else(|| cell("none").dim(), ends))
        .column(">certificate expires", |policy| ends(policy.certificate_expires))
        .wide(">certificate renews", |policy| {
            let failed = cell(policy.certificate_failure.as_ref().map(|_| " failed")).style(CellStyle::Bad);
            time(policy.certificate_renews).dim().and(failed).tooltip(policy.certificate_failure.clone())
        })
        .wide(">clock skew", |policy| match policy.clock_ms.unsigned_abs() {
            0..=SKEW_MS => cell("·").dim(),
            ms => {
                let sign = if policy.clock_ms < 0 { '−' } else { '+' };
                cell(format!("{sign}{}", duration(Duration::from_millis(ms)))).style(CellStyle::Warn)
            }
        })
        .rows(|policy, row| {
            row.key = Some(format!("node {}", policy.node));
            row.target = Some(Target::Node(policy.node.clone()));
            if policy.silent {
                row.style = CellStyle::Dim;
                row.mark = Some(Mark::Silent);
            }
        })
        .done()
}
