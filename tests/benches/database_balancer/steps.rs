//! Runs the steps. The tools take turns in each round, so that background load affects all of them equally.

use std::{collections::BTreeMap, io, path::PathBuf, time::Duration};

use postroad_test_support::{
    bench::{
        cost,
        figures::median,
        report::{Report, Table},
        steady::steady,
    },
    postgres::PostgresCluster,
    process::program,
};
use rustix::process::{Resource, getrlimit};
use serde_json::json;

use crate::{
    load,
    node::Node,
    tools::{self, Tool},
};

/// The size of each step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    rounds: u32,
    connections: u32,
    transactions: Duration,
    bytes: u64,
    idle: usize,
    /// The number of primary changes of each kind.
    pub(crate) failovers: u32,
}

impl Size {
    pub(crate) const FULL: Self = Self {
        rounds: 7,
        connections: 2_000,
        transactions: Duration::from_secs(3),
        bytes: 2_000_000_000,
        idle: 10_000,
        failovers: 100,
    };
    pub(crate) const QUICK: Self = Self {
        rounds: 3,
        connections: 500,
        transactions: Duration::from_secs(1),
        bytes: 500_000_000,
        idle: 1_000,
        failovers: 10,
    };
}

/// The metrics of each tool, in order. Each has a step, a name and a unit.
const FIGURES: [(&str, &str, &str); 6] = [
    ("connections", "new connection", " µs"),
    ("connections", "new connection, 16 clients", " µs"),
    ("transactions", "pgbench transaction", " µs"),
    ("bulk", "10⁹ bytes", " s"),
    ("bulk", "throughput", " MB/s"),
    ("idle", "idle connection", " bytes"),
];

/// Measurements by tool and by index into [`FIGURES`].
type Measurements = BTreeMap<(&'static str, usize), Vec<f64>>;

/// Caps the number of idle connections so that the benchmark and every tool stay within the file descriptor limit. Each
/// connection takes two descriptors, and the balancer reserves a tenth for its probes and pipes.
fn idle_connections(wanted: usize) -> usize {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    wanted.min((descriptors.saturating_sub(descriptors / 10) / 2) as usize)
}

/// Measures the selected steps for every tool, and compares the results.
pub(crate) fn compare(chosen: &[&str], size: Size, report: &mut Report) -> Result<(), String> {
    let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let node = Node::start("n1", true).map_err(|error| format!("cannot start the database node: {error}"))?;
    let pgbench = if chosen.contains(&"transactions") { program("pgbench")? } else { None };
    let cluster = pgbench.as_ref().and_then(|_| PostgresCluster::start(0, false));
    let postgres = cluster.as_ref().map(|cluster| ([127, 0, 0, 1], cluster.port(0)).into());
    if let (Some(pgbench), Some(cluster)) = (&pgbench, &cluster) {
        load::fill(pgbench, cluster.port(0))?;
    }
    let idle = idle_connections(size.idle);
    let mut all = Vec::new();
    all.extend(tools::haproxy(directory.path(), node.address, postgres, idle)?);
    all.extend(tools::nginx(directory.path(), node.address, postgres, idle)?);
    all.push(tools::postroad(&node, postgres));
    let mut found = Measurements::new();
    let mut stolen = Vec::new();
    for round in 1..=size.rounds {
        eprintln!("round {round} of {} …", size.rounds);
        for tool in &all {
            let step = steady(tool.name, || round_of(tool, chosen, size, pgbench.as_ref()))?;
            stolen.push(step.steal);
            for (metric_index, figure) in step.value {
                found.entry((tool.name, metric_index)).or_default().push(figure);
            }
        }
    }
    if chosen.contains(&"idle") {
        for tool in &all {
            let bytes = idle_memory(tool, idle).map_err(|error| format!("{}: {error}", tool.name))?;
            found.entry((tool.name, 5)).or_default().push(bytes);
        }
    }
    report_results(&all, &found, idle, median(&stolen), report);
    Ok(())
}

/// Warms up and measures one tool once.
fn round_of(tool: &Tool, chosen: &[&str], size: Size, pgbench: Option<&PathBuf>) -> Result<Vec<(usize, f64)>, String> {
    let output = |error: io::Error| error.to_string();
    let mut stats = Vec::new();
    if chosen.contains(&"connections") {
        load::connections(tool.plain, 1, size.connections / 10).map_err(output)?;
        // Measure sequentially, and then with as many parallel clients as pgbench uses.
        for (metric_index, clients) in [(0, 1), (1, 16)] {
            let each = size.connections / clients;
            let (cpu, ()) = measure_cpu(tool.pids[0], || load::connections(tool.plain, clients, each).map_err(output))?;
            stats.push((metric_index, cpu * 1e6 / f64::from(each * clients)));
        }
    }
    if let (Some(pgbench), Some(postgres)) = (pgbench, tool.postgres) {
        let (cpu, count) =
            measure_cpu(tool.pids[1], || load::transactions(pgbench, postgres.port(), size.transactions))?;
        stats.push((2, cpu * 1e6 / count));
    }
    if chosen.contains(&"bulk") {
        let (cpu, took) = measure_cpu(tool.pids[0], || load::bulk(tool.plain, size.bytes).map_err(output))?;
        stats.push((3, cpu * 1e9 / size.bytes as f64));
        stats.push((4, size.bytes as f64 / 1e6 / took.as_secs_f64()));
    }
    Ok(stats)
}

/// Runs `work`, and returns the CPU seconds that the process and its children used in that time, and the result.
fn measure_cpu<T>(pid: u32, work: impl FnOnce() -> Result<T, String>) -> Result<(f64, T), String> {
    let before = cost::exact_cpu_seconds(&[pid]);
    let value = work()?;
    Ok((cost::exact_cpu_seconds(&[pid]) - before, value))
}

/// The resident memory per idle connection, in bytes.
fn idle_memory(tool: &Tool, count: usize) -> io::Result<f64> {
    let before = cost::resident_bytes(&[tool.pids[0]]);
    let open = load::idle(tool.plain, count)?;
    let after = cost::resident_bytes(&[tool.pids[0]]);
    drop(open);
    Ok(after.saturating_sub(before) as f64 / count as f64)
}

fn report_results(all: &[Tool], found: &Measurements, idle: usize, stolen: f64, report: &mut Report) {
    let median_for =
        |tool: &'static str, metric_index: usize| found.get(&(tool, metric_index)).map(|stats| median(stats));
    let mut table = Table::new(["", "haproxy", "nginx", "postroad", "ratio to best alternative"]);
    let mut json = serde_json::Map::new();
    for (metric_index, (_, figure, unit)) in FIGURES.iter().enumerate() {
        let Some(ours) = median_for("postroad", metric_index) else { continue };
        let others: Vec<f64> = ["haproxy", "nginx"].iter().filter_map(|tool| median_for(tool, metric_index)).collect();
        let throughput = metric_index == 4;
        let better = others.iter().copied().reduce(if throughput { f64::max } else { f64::min });
        let cell = |value: Option<f64>| {
            value.map_or_else(
                || "-".to_owned(),
                |value| format!("{value:.*}{unit}", if metric_index == 3 { 3 } else { 1 }),
            )
        };
        let ratio = better.map(|better| ours / better);
        let cells = [median_for("haproxy", metric_index), median_for("nginx", metric_index), Some(ours)].map(cell);
        let [haproxy, nginx, postroad] = cells;
        let shown = ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
        table.row([(*figure).to_owned(), haproxy, nginx, postroad, shown]);
        let tools = all.iter().map(|tool| (tool.name, found.get(&(tool.name, metric_index))));
        json.insert((*figure).to_owned(), json!({ "unit": unit.trim(), "all": tools.collect::<BTreeMap<_, _>>() }));
        let goal = match metric_index {
            3 => 0.6,
            4 => continue,
            _ => 1.0,
        };
        if let Some(ratio) = ratio {
            report.goal(&format!("{figure}, relative to the better of HAProxy and nginx"), ratio, goal, "");
        }
    }
    json.insert("stolen".to_owned(), json!(stolen));
    json.insert("idle_connections".to_owned(), json!(idle));
    let title = format!("CPU time, throughput and memory ({} threads each, {idle} idle connections)", tools::threads());
    report.part("compare", &title, &table, json.into());
}
