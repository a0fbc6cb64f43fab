//! The page for one host: its problems, its CPU, memory and disks, and its workloads.

use std::time::Duration;

use maud::{Markup, html};
use postroad_actors::{problem::Problem, workload::status::WorkloadStatus};
use postroad_cluster::{
    disks::{DiskRole, DiskUsage, Fullness},
    id::{Name, Role},
    printable::some,
    workload::view::Capacity,
};
use postroad_host::output::{errors::Failure, format};

use super::{
    alerts,
    operation::{button, primary_button},
    overview::{fleet, picture},
    table::{body, parts},
};
use crate::{
    console::{
        grid::{self, Grid, Layout, Target, cell},
        operate::catalog,
        page::Page,
    },
    model::{
        node_stats::NodeStats,
        overview::{NodeCard, Overview},
        query::Query,
    },
};

/// The page definition. The server renders it from the overview and the list of workloads.
pub(super) const PAGE: Page = Page { path: "/hosts/NAME", name: "Host", ..Page::EMPTY };

/// The CPU and memory gauges turn amber at this percentage, as a disk's gauge does.
const HIGH_PERCENT: u64 = 90;

/// Whether a problem is about the host, or about a workload that has a replica on it.
pub(in crate::console) fn is_affected_by(card: &NodeCard, problem: &Problem) -> bool {
    alerts::is_about_host(problem, &card.name)
        || card.workloads.iter().any(|workload| alerts::is_about_workload(problem, workload))
}

pub(in crate::console) fn render(
    card: &NodeCard,
    overview: &Overview,
    workloads: Result<&[WorkloadStatus], &Failure>,
) -> Markup {
    let query = Query::default();
    let incidents = alerts::select(overview, |problem| is_affected_by(card, problem));
    let node_query = query.with("node", &card.name);
    html! {
        section #summary {
            div.head {
                h1 { (card.name) small { (grid::overview::roles(card)) } }
                p.state {
                    (parts(&grid::overview::describe_node(card), &query))
                    @if card.leads { span.tag.lead { "leader" } }
                    @if card.drained { span.tag { "drained" } }
                }
                p.offered { (buttons(card)) }
            }
        }
        (alerts::render(&incidents, overview, workloads.unwrap_or_default()))
        section #resources {
            h2 { "Resources" }
            @if let Some(stats) = &card.heard.stats { (resources(card, stats)) }
            @else { p.empty { "Unknown, because " (card.name) " has not reported to this console." } }
        }
        section #host-workloads {
            h2 { "Workloads" }
            @match workloads {
                Ok(workloads) => { (body(&workload_table(card, overview, workloads), &query)) }
                Err(failure) => { p.empty { "Unknown: " (failure.message) } }
            }
        }
        section #host-node {
            h2 { "Node" }
            (facts(card, overview))
            p.actions {
                a href=(node_query.address("/actors")) { "Actors" }
                a href=(node_query.address("/tree")) { "Supervision tree" }
                a href=(query.with("q", &card.name).address("/links")) { "Links" }
            }
        }
    }
}

fn buttons(card: &NodeCard) -> Markup {
    let mut disks = card.current().into_iter().flat_map(|stats| &stats.disks);
    // A drain does not help if the disk only holds a workload's data, because that workload may have nowhere to go.
    let has_bad_disk = disks
        .any(|disk| disk.is_needed_by_all_replicas() && (disk.error.is_some() || disk.fullness() == Fullness::Full));
    html! {
        @if card.drained {
            (button("Allow workloads", &catalog::RESUME_NODE, &card.name))
        } @else if has_bad_disk && !card.workloads.is_empty() {
            (primary_button("Drain workloads", &catalog::DRAIN_NODE, &card.name))
        } @else if card.roles.contains(&Role::Node) {
            (button("Drain workloads", &catalog::DRAIN_NODE, &card.name))
        }
    }
}

fn resources(card: &NodeCard, stats: &NodeStats) -> Markup {
    let age = Duration::from_millis(card.heard.age_ms.unwrap_or_default());
    html! {
        @if card.silent() {
            p.warning { (card.name) " is unreachable. These figures are from " (format::duration(age)) " ago." }
        }
        div.gauges.stale[card.silent()] {
            @if let Some(capacity) = stats.capacity { (cpu(capacity)) (memory(capacity)) }
            @for usage in &stats.disks { (disk(usage)) }
        }
        @if stats.capacity.is_none() {
            p.empty { (card.name) " does not report its CPU and memory. It runs release " (stats.version) "." }
        }
    }
}

fn percent(part: u64, total: u64) -> u64 {
    part.saturating_mul(100) / total.max(1)
}

const fn load_class(percent: u64) -> &'static str {
    if percent >= HIGH_PERCENT { "warn" } else { "" }
}

fn cpu(capacity: Capacity) -> Markup {
    let used = percent(capacity.taken.cpu_percent, capacity.total.cpu_percent);
    let load = capacity.taken.cpu_percent as f64 / 100.0;
    let cores = capacity.total.cpu_percent as f64 / 100.0;
    let noun = if capacity.total.cpu_percent == 100 { "core" } else { "cores" };
    let mut lines = vec![format!("5-minute load average on {cores} {noun}")];
    if used > 100 {
        lines.push("Overloaded: processes are waiting for the CPU or a disk".to_owned());
    }
    // The load average counts waiting processes too, so it is not a percentage of anything.
    gauge_with_value("CPU load", &format!("{load:.2}"), used, load_class(used), &lines)
}

fn memory(capacity: Capacity) -> Markup {
    let total = capacity.total.memory_bytes;
    let used = percent(capacity.taken.memory_bytes, total);
    let free = format!("{} available of {}", format::bytes(capacity.free().memory_bytes), format::bytes(total));
    gauge("Memory", used, load_class(used), &[free])
}

fn disk(usage: &DiskUsage) -> Markup {
    let content = |role: &DiskRole| match role {
        DiskRole::Node => "the node's state".to_owned(),
        DiskRole::Engine => "containers and images".to_owned(),
        DiskRole::Data if usage.workloads.is_empty() => "workload data".to_owned(),
        DiskRole::Data => format!("the data of {}", some(usage.workloads.iter().map(Name::as_str))),
    };
    let holds = format!("Holds {}", usage.roles.iter().map(content).collect::<Vec<_>>().join("; "));
    if let Some(error) = &usage.error {
        return html! {
            div.gauge.bad {
                p { span { "Disk" } b { "unavailable" } } small { (usage.path) ": " (error) } small { (holds) }
            }
        };
    }
    let class = match usage.fullness() {
        Fullness::Ok => "",
        Fullness::Low => "warn",
        Fullness::Full => "bad",
    };
    let mut free = format!("{} free of {}", format::bytes(usage.free_bytes), format::bytes(usage.total_bytes));
    if usage.inodes_used_percent() > usage.used_percent() {
        free = format!("{free}, and {} % of inodes used", usage.inodes_used_percent());
    }
    gauge("Disk", usage.used_percent().max(usage.inodes_used_percent()), class, &[free, usage.path.clone(), holds])
}

fn gauge(name: &str, percent: u64, class: &str, lines: &[String]) -> Markup {
    gauge_with_value(name, &format!("{percent} %"), percent, class, lines)
}

fn gauge_with_value(name: &str, value: &str, percent: u64, class: &str, lines: &[String]) -> Markup {
    html! {
        div.gauge.(class) {
            p { span { (name) } b { (value) } }
            progress max="100" value=(percent.min(100)) aria-label=(name) {}
            @for line in lines { small { (line) } }
        }
    }
}

/// The workloads that the host runs, ran until it was lost, or keeps a standby for. Those with problems come first.
fn workload_table(card: &NodeCard, overview: &Overview, workloads: &[WorkloadStatus]) -> Grid {
    let rows = fleet::on_host(card, workloads, overview.now).into_iter().map(|(presence, workload)| {
        (presence, workload, workload.replicas.iter().find(|replica| replica.node == card.name))
    });
    Grid::default()
        .class("traffic")
        .empty("No workloads are on this host.")
        .of(rows)
        .column("workload", |(_, workload, _)| {
            cell(workload.name.as_str()).to(Target::Page(format!("/workloads/{}", workload.name), Query::default()))
        })
        .column("state", |(presence, ..)| picture::state(presence))
        .column("started", |(.., replica)| replica.map(|replica| format::relative_time(replica.since, overview.now)))
        .column("CPU", |(.., replica)| Some(format!("{} % of a core", replica?.usage.cpu_percent?)))
        .column("memory", |(.., replica)| replica?.usage.memory_bytes.map(format::bytes))
        .column("reason", |(_, workload, _)| cell(workload.reason.as_ref()).layout(Layout::Wrap))
        .rows(|(_, workload, _), row| row.key = Some(format!("workload {}", workload.name)))
        .done()
}

fn facts(card: &NodeCard, overview: &Overview) -> Markup {
    let relay = overview.relays.list.iter().find(|relay| relay.name == card.name);
    html! {
        dl.figures.small {
            @if let Some(stats) = &card.heard.stats { div { dt { "release" } dd { (stats.version) } } }
            @if let Some(relay) = relay { div { dt { "relay" } dd { (relay.state.as_str()) } } }
            @if let Some(stats) = card.current() {
                div { dt { "connections" } dd { (format::count(stats.flows.open)) } }
                div {
                    dt { "actors" } dd { (stats.actors) @if stats.down > 0 { small.bad { " " (stats.down) " down" } } }
                }
                div { dt { "actor restarts" } dd { (format::count(stats.restarts)) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::view::Amount;
    use serde_json::json;

    use super::{
        super::{
            alerts::tests::problem,
            overview::fleet::tests::{hosts, replica, workload},
        },
        *,
    };

    fn cluster() -> Overview {
        let mut overview = hosts(2);
        let total = Amount { memory_bytes: 4 << 30, cpu_percent: 200 };
        let taken = Amount { memory_bytes: 1 << 30, cpu_percent: 190 };
        overview.cards[0].heard.stats.as_mut().unwrap().capacity = Some(Capacity { total, taken });
        overview.cards[0].workloads = vec!["shop".to_owned()];
        overview
    }

    fn page(overview: &Overview, host: usize) -> String {
        let workloads = [workload(&json!({ "state": "running", "copies": [replica("n0", 900, None)] }))];
        render(&overview.cards[host], overview, Ok(&workloads)).into_string()
    }

    #[test]
    fn host_page_shows_only_its_own_resources_workloads_and_problems() {
        let mut overview = cluster();
        overview.problems = vec![problem("CLOCK_WRONG", "node n0"), problem("WORKLOAD_SERVICE", "workload shop")];
        let own = page(&overview, 0);
        let other = page(&overview, 1);
        for part in ["<b>1.90</b>", "25 %", "/workloads/shop", "CLOCK_WRONG", "WORKLOAD_SERVICE", "/actors?node=n0"] {
            assert!(own.contains(part), "{part} is not in {own}");
            assert!(!other.contains(part), "{part} is in {other}");
        }
        assert!(other.contains("does not report its CPU and memory"), "{other}");
    }

    #[test]
    fn cpu_shows_the_load_average_instead_of_a_percentage() {
        for (cpu_percent, shown, is_overloaded) in [(0, "0.00", false), (200, "2.00", false), (2_532, "25.32", true)] {
            let total = Amount { memory_bytes: 0, cpu_percent: 200 };
            let gauge = cpu(Capacity { total, taken: Amount { memory_bytes: 0, cpu_percent } }).into_string();
            assert!(gauge.contains(&format!("<b>{shown}</b>")) && !gauge.contains('%'), "{gauge}");
            assert_eq!(gauge.contains("Overloaded"), is_overloaded, "{gauge}");
        }
    }

    #[test]
    fn drain_stands_out_only_if_a_shared_disk_is_full_or_unavailable() {
        let disk = |role, free_bytes| DiskUsage {
            roles: [role].into(),
            total_bytes: 100 << 30,
            free_bytes,
            ..DiskUsage::default()
        };
        let broken = DiskUsage { error: Some("<i>".to_owned()), ..disk(DiskRole::Engine, 0) };
        for (usage, shown, stands_out) in [
            (disk(DiskRole::Node, 60 << 30), "40 %", false),
            (disk(DiskRole::Node, 0), "100 %", true),
            (disk(DiskRole::Data, 0), "100 %", false),
            (broken, "&lt;i&gt;", true),
        ] {
            let mut overview = cluster();
            overview.cards[0].heard.stats.as_mut().unwrap().disks = vec![usage];
            let page = page(&overview, 0);
            assert!(page.contains(shown), "{shown} is not in {page}");
            assert_eq!(page.contains("class=\"primary\""), stands_out, "{shown}");
        }
    }

    #[test]
    fn figures_of_unreachable_host_are_marked_as_stale() {
        let mut overview = cluster();
        assert!(!page(&overview, 0).contains("stale"));
        overview.cards[0].heard.silence = Some("no response".to_owned());
        assert!(page(&overview, 0).contains("gauges stale"));
    }
}
