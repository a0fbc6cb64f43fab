//! The steps that compare tools: a transfer, exchanges, short connections and idle connections. Each step measures the
//! resource usage of every process.

use std::time::{Duration, Instant};

use postroad_test_support::bench::{
    cost,
    figures::{median, quantile},
    report::{Report, Table},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::{
    load,
    rounds::{self, ByPart, Case, Series, Work, in_turn, ratios},
    tools::{self, BETWEEN_RELAYS, HAPROXY, POSTROAD, Tool},
};

/// The size of each step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Bytes of a transfer.
    bytes: u64,
    /// How often each case is measured. The median is reported.
    pub(crate) rounds: u32,
    /// How long exchanges and connections are measured in a round.
    pub(crate) duration: Duration,
    /// Idle connections.
    idle: usize,
    /// Kills of a relay.
    pub(crate) kills: u32,
    /// Drains of a relay.
    pub(crate) moves: u32,
    /// The number of flows during a fleet update, and during a reload of their ends.
    pub(crate) upgraded: [usize; 2],
    /// How long idle nodes are observed.
    pub(crate) rest: Duration,
    /// The nodes and relays of each fleet.
    pub(crate) fleets: &'static [(usize, usize)],
}

impl Size {
    pub(crate) const FULL: Self = Self {
        bytes: 1_000_000_000,
        rounds: 15,
        duration: Duration::from_secs(2),
        idle: 10_000,
        kills: 100,
        moves: 100,
        upgraded: [1_000, 10_000],
        rest: Duration::from_mins(1),
        fleets: &[(10, 3), (50, 3), (100, 6), (200, 12)],
    };
    pub(crate) const QUICK: Self = Self {
        bytes: 300_000_000,
        rounds: 1,
        duration: Duration::from_secs(1),
        idle: 800,
        kills: 5,
        moves: 5,
        upgraded: [100, 1_000],
        rest: Duration::from_secs(20),
        fleets: &[(20, 3)],
    };
}

/// Idle connections are opened in this many batches. The first batch fills reusable buffers and is not counted.
const IDLE_BATCHES: usize = 4;

/// The time for round trips to return to normal after the first transfer, so that flows use their usual relays.
pub(crate) const REST: Duration = Duration::from_secs(3);

/// How many connections are opened in parallel.
pub(crate) const AT_A_TIME: usize = 8;

/// The transfer is also split into these numbers of sequential flows. The smallest flows do not get their own lane.
const SPLITS: [u64; 4] = [25, 125, 500, 1_000];

/// A link between two relays may cost this share of the CPU time of ssh.
const BETWEEN_RELAYS_GOAL: f64 = 0.9;

/// The tools of a run, which all stay up while one of them is under load.
pub(crate) struct Comparison<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) tools: &'a [Tool],
    pub(crate) size: Size,
}

impl Comparison<'_> {
    /// Measures and reports the chosen steps.
    pub(crate) fn run(&self, chosen: &[&str], report: &mut Report) -> Result<(), String> {
        self.warm_up()?;
        let checks: Vec<String> = self.tools.iter().map(|tool| format!("{}: {}", tool.name, tool.verifies)).collect();
        println!("Peer verification: {}\n", checks.join("; "));
        // Measure memory first, because the heap retains memory from other steps.
        for step in ["idle", "bulk", "exchange", "connections"].into_iter().filter(|step| chosen.contains(step)) {
            eprintln!("{step} …");
            match step {
                "idle" => self.idle(report)?,
                "bulk" => self.bulk(report)?,
                "exchange" => self.exchange(report)?,
                _ => self.connections(report)?,
            }
            println!();
        }
        Ok(())
    }

    fn warm_up(&self) -> Result<(), String> {
        for tool in self.tools {
            let warm = async {
                load::bulk(tool.address, 20_000_000).await?;
                load::exchange(tool.address, 4, Duration::from_millis(200)).await
            };
            self.runtime.block_on(warm).map_err(|error| format!("{} is not forwarding data: {error}", tool.name))?;
        }
        std::thread::sleep(REST);
        Ok(())
    }

    /// A case with `at_a_time` concurrent transfers, each split into `count` sequential flows.
    fn transfer<'a>(&'a self, name: String, tool: &'a Tool, (count, at_a_time): (u64, u64)) -> Case<'a> {
        let load = move || {
            let took = self.runtime.block_on(load::transfers(tool.address, self.size.bytes, (count, at_a_time)))?;
            let gigabytes = (self.size.bytes * at_a_time) as f64 / 1e9;
            Ok(Work { units: gigabytes, figures: vec![gigabytes * 1e3 / took.as_secs_f64()] })
        };
        Case { name, tool, load: Box::new(load) }
    }

    /// The name of a tool's case in which the transfer is split into `count` flows.
    fn split_name(&self, tool: &str, count: u64) -> String {
        format!("{tool}, flows of {} MB", (self.size.bytes / count) as f64 / 1e6)
    }

    fn bulk(&self, report: &mut Report) -> Result<(), String> {
        let eight_flows = |name: &str| format!("{name}, 8 flows at a time");
        let one = self.tools.iter().map(|tool| self.transfer(tool.name.to_owned(), tool, (1, 1)));
        let both = self.tools.iter().rev().filter(|tool| [POSTROAD, HAPROXY].contains(&tool.name));
        let eight = both.map(|tool| self.transfer(eight_flows(tool.name), tool, (1, 8)));
        let mut all = in_turn(&one.chain(eight).collect::<Vec<_>>(), self.size.rounds)?;
        for count in SPLITS {
            let name = |tool: &Tool| self.split_name(tool.name, count);
            let compared = self.tools.iter().filter(|tool| [POSTROAD, BETWEEN_RELAYS, tools::SSH].contains(&tool.name));
            let split: Vec<_> = compared.map(|tool| self.transfer(name(tool), tool, (count, 1))).collect();
            // No goal depends on the split cases, so a few rounds are enough.
            all.extend(in_turn(&split, self.size.rounds.min(3))?);
        }

        let mut table = Table::new(["", "MB/s", "CPU s/GB", "of which"]);
        let mut json = Vec::new();
        for series in &all {
            let rate = series.figure(0);
            let cpu = series.cpu();
            let parts = series.cpu_by_part();
            table.row([series.name.clone(), format!("{rate:.0}"), format!("{:.2}", median(&cpu)), parts.text(2)]);
            json.push(json!({
                "tool": series.name,
                "megabytes_per_second": rate,
                "cpu_seconds_per_gigabyte": cpu,
                "parts": parts.json(),
            }));
        }
        report.part("bulk", "A transfer", &table, json!(json));
        goals(&all, |series| Some(series.cpu()), "CPU per byte transferred", 2.1, report);
        let eight_to_one = |name| Some(ratios(&find(&all, &eight_flows(name))?.cpu(), &find(&all, name)?.cpu()));
        if let Some(ratios) = eight_to_one(POSTROAD) {
            rounds::goal(report, "CPU per byte with 8 flows, relative to a single flow", &ratios, 1.0);
        }
        if let Some(ratios) = eight_to_one(HAPROXY) {
            println!("    HAProxy with 8 flows: {:.2} × a single flow", median(&ratios));
        }
        goals(&all, Series::relay_cpu, "relay CPU per byte", 0.45, report);
        for count in SPLITS {
            let name = self.split_name(BETWEEN_RELAYS, count);
            if let (Some(link), Some(ssh)) = (find(&all, &name), find(&all, &self.split_name(tools::SSH, count))) {
                println!("  {name}: {:.2} × the CPU of ssh -L", median(&ratios(&link.cpu(), &ssh.cpu())));
            }
        }
        Ok(())
    }

    /// The same load on every tool.
    fn each_tool(&self, load: &dyn Fn(&Tool) -> std::io::Result<Work>) -> Result<Vec<Series>, String> {
        let cases =
            self.tools.iter().map(|tool| Case { name: tool.name.to_owned(), tool, load: Box::new(|| load(tool)) });
        in_turn(&cases.collect::<Vec<_>>(), self.size.rounds)
    }

    fn exchange(&self, report: &mut Report) -> Result<(), String> {
        let measure = |flows| {
            self.each_tool(&|tool| {
                let round_trips = self.runtime.block_on(load::exchange(tool.address, flows, self.size.duration))?;
                let figures = [0.5, 0.99].map(|share| quantile(&round_trips, share)).into();
                Ok(Work { units: round_trips.len().max(1) as f64 / 1e6, figures })
            })
        };
        let one = measure(1)?;
        let many = measure(64)?;
        let mut table = Table::new(["100-byte messages", "flows", "p50 µs", "p99 µs", "CPU µs", "of which"]);
        let mut json = Vec::new();
        for (flows, series) in one.iter().map(|series| (1, series)).chain(many.iter().map(|series| (64, series))) {
            let p50 = series.figure(0);
            let p99 = series.figure(1);
            let cpu = series.cpu();
            let parts = series.cpu_by_part();
            table.row([
                series.name.clone(),
                flows.to_string(),
                format!("{p50:.0}"),
                format!("{p99:.0}"),
                format!("{:.1}", median(&cpu)),
                parts.text(1),
            ]);
            json.push(json!({
                "tool": series.name,
                "flows": flows,
                "p50_us": p50,
                "p99_us": p99,
                "cpu_us": cpu,
                "parts": parts.json(),
            }));
        }
        report.part("exchange", "Echoed messages", &table, json!(json));
        goals(&many, |series| Some(series.cpu()), "CPU per exchange with 64 flows", 2.3, report);
        Ok(())
    }

    fn connections(&self, report: &mut Report) -> Result<(), String> {
        let all = self.each_tool(&|tool| {
            let began = Instant::now();
            let count = self.runtime.block_on(load::connections(tool.address, AT_A_TIME, self.size.duration))? as f64;
            Ok(Work { units: count.max(1.0) / 1e6, figures: vec![count / began.elapsed().as_secs_f64()] })
        })?;
        let mut table = Table::new(["new connections", "a second", "CPU µs", "of which"]);
        let mut json = Vec::new();
        for series in &all {
            let rate = series.figure(0);
            let cpu = series.cpu();
            let parts = series.cpu_by_part();
            table.row([series.name.clone(), format!("{rate:.0}"), format!("{:.0}", median(&cpu)), parts.text(0)]);
            json.push(json!({ "tool": series.name, "per_second": rate, "cpu_us": cpu, "parts": parts.json() }));
        }
        report.part("connections", "Connections opened, used once and closed", &table, json!(json));
        goals(&all, |series| Some(series.cpu()), "CPU per connection", 2.5, report);
        Ok(())
    }

    fn idle(&self, report: &mut Report) -> Result<(), String> {
        let mut table = Table::new(["idle connections", "count", "KiB each", "of which"]);
        let mut json = Vec::new();
        let mut ours = Vec::new();
        for tool in self.tools.iter().filter(|tool| !tool.parts.is_empty() && tool.name != BETWEEN_RELAYS) {
            // Other tools get fewer connections, because they use a thread for each or have their own limit.
            let wanted = if tool.name == POSTROAD { self.size.idle } else { self.size.idle * 2 / 5 };
            let count = wanted.min(connections_max());
            let parts = self.idle_kib(tool, count).map_err(|error| format!("{}: {error}", tool.name))?;
            let all: f64 = parts.0.iter().map(|(_, kib)| kib).sum();
            table.row([tool.name.to_owned(), count.to_string(), format!("{all:.1}"), parts.text(1)]);
            json.push(json!({ "tool": tool.name, "count": count, "kib": all, "parts": parts.json() }));
            if tool.name == POSTROAD {
                ours = parts.0;
            }
        }
        report.part("idle", "Memory per additional idle connection", &table, json!(json));
        for (part, kib) in ours {
            report.goal(&format!("memory of an idle flow, {part}"), kib, 8.0, " KiB");
        }
        Ok(())
    }

    /// The memory that each additional idle connection uses.
    fn idle_kib(&self, tool: &Tool, count: usize) -> std::io::Result<ByPart> {
        let batch = count / IDLE_BATCHES;
        let mut open = Vec::new();
        let mut resident = Vec::<Vec<u64>>::new();
        for _ in 0..IDLE_BATCHES {
            open.extend(self.runtime.block_on(load::idle(tool.address, batch))?);
            std::thread::sleep(Duration::from_secs(1));
            resident.push(tool.parts.iter().map(|(_, pids)| cost::resident_bytes(pids)).collect());
        }
        drop(open);
        // Wait until every process has seen all these connections close.
        std::thread::sleep(REST);
        let grown = |index: usize| resident[IDLE_BATCHES - 1][index] as f64 - resident[0][index] as f64;
        let each = |index| grown(index) / 1024.0 / (batch * (IDLE_BATCHES - 1)) as f64;
        Ok(ByPart(tool.parts.iter().enumerate().map(|(index, (part, _))| (*part, each(index))).collect()))
    }
}

/// Raises the limit of open files, and returns how many connections this process can hold, with both ends of each.
pub(crate) fn connections_max() -> usize {
    const OTHER_DESCRIPTORS: u64 = 100;
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If this fails, the limit stays unchanged.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    (getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).saturating_sub(OTHER_DESCRIPTORS) / 2) as usize
}

fn find<'a>(all: &'a [Series], name: &str) -> Option<&'a Series> {
    all.iter().find(|series| series.name == name)
}

/// Checks that Postroad's result is at most `factor` times HAProxy's, and below that of the other tools that encrypt,
/// if they were measured.
fn goals(all: &[Series], figure: impl Fn(&Series) -> Option<Vec<f64>>, what: &str, factor: f64, report: &mut Report) {
    let figure_for = |name: &str| find(all, name).and_then(&figure);
    let against = |other: &str| Some(ratios(&figure_for(POSTROAD)?, &figure_for(other)?));
    if let Some(ratios) = against(HAPROXY) {
        rounds::goal(report, &format!("{what}, relative to HAProxy"), &ratios, factor);
    }
    if let Some(ratios) = against(tools::STUNNEL) {
        println!("  {what}: {:.2} × stunnel's", median(&ratios));
    }
    for other in tools::MUST_OUTPERFORM {
        if let Some(ratios) = against(other) {
            rounds::goal(report, &format!("{what}, relative to {other}"), &ratios, 1.0);
        }
    }
    if let (Some(link), Some(ssh)) = (figure_for(BETWEEN_RELAYS), figure_for(tools::SSH)) {
        goal_between_relays(report, what, &ratios(&link, &ssh));
    }
}

/// Checks the goal for a link between two relays, relative to ssh.
pub(crate) fn goal_between_relays(report: &mut Report, what: &str, ratios: &[f64]) {
    let what = format!("{what} between relays, relative to ssh -L");
    rounds::goal(report, &what, ratios, BETWEEN_RELAYS_GOAL);
}
