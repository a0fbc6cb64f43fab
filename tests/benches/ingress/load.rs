//! Measures the CPU time, rate and latency of requests, with `h2load` as the client.

use std::{fs, process::Command};

use postroad_test_support::bench::{
    cost::exact_cpu_seconds,
    figures::{median, quantile},
    report::{Report, Table},
};
use serde_json::{Map, json};

use crate::tools::{ComparedSite, FAR, NEAR, NGINX, Tool};

/// The CPU time that the ingress may use for a small response, as a multiple of nginx's.
const GOALS: [(&str, f64); 2] = [(NEAR, 1.5), (FAR, 3.5)];

#[derive(Clone, Copy)]
struct Round {
    cpu_us: f64,
    per_second: f64,
    p99_ms: f64,
}

/// A step's description, URL and `h2load` flags. Steps with small responses have 64 concurrent requests.
fn plan(step: &str, Tool { path, ports, .. }: &Tool) -> (&'static str, String, &'static str) {
    let url = |scheme, port, rest| format!("{scheme}://127.0.0.1:{port}{path}{rest}");
    match step {
        "https" => ("HTTP/1.1 with TLS, 64 connections", url("https", ports.tls, ""), "--h1 -c 64"),
        "h2" => ("HTTP/2 with TLS, 16 connections with 4 streams", url("https", ports.tls, ""), "-c 16 -m 4"),
        "large" => ("16 MiB responses, 2 connections", url("http", ports.plain, "/large"), "--h1 -c 2"),
        "logged" => ("HTTP/1.1 with an access log, 64 connections", url("http", ports.logged, ""), "--h1 -c 64"),
        _ => ("HTTP/1.1, 64 connections", url("http", ports.plain, ""), "--h1 -c 64"),
    }
}

fn round(site: &ComparedSite, tool: &Tool, step: &str, seconds: u32) -> Result<Round, String> {
    let (_, url, flags) = plan(step, tool);
    let log = site.hosts.path("h2load.log");
    // Truncate the log, because `h2load` appends to it.
    fs::write(&log, "").map_err(|error| error.to_string())?;
    let mut command = Command::new(&site.h2load);
    command.args(flags.split(' ')).args(["--duration", &seconds.to_string(), "--log-file"]).arg(&log).arg(&url);
    let before = exact_cpu_seconds(&tool.pids);
    let output = command.output().map_err(|error| format!("cannot run h2load: {error}"))?;
    let cpu = exact_cpu_seconds(&tool.pids) - before;
    // Each line has the request's start time, its status, and its duration in microseconds.
    let lines = fs::read_to_string(&log).map_err(|error| error.to_string())?;
    let micros = |line: &str| line.split_once("\t200\t")?.1.parse::<f64>().ok();
    let printed = String::from_utf8_lossy(&output.stdout);
    let took = lines.lines().map(micros).collect::<Option<Vec<_>>>();
    let took = took.filter(|took| !took.is_empty() && printed.contains(" 0 failed, 0 errored"));
    let took = took.ok_or_else(|| format!("requests through {} failed: {printed}", tool.name))?;
    let count = took.len() as f64;
    Ok(Round { cpu_us: cpu * 1e6 / count, per_second: count / f64::from(seconds), p99_ms: quantile(&took, 0.99) / 1e3 })
}

pub(crate) fn measure(site: &ComparedSite, step: &str, is_quick: bool, report: &mut Report) -> Result<(), String> {
    if step == "logged" {
        site.log_requests()?;
    }
    let (rounds, seconds) = if is_quick { (3, 1) } else { (5, 4) };
    let mut results = vec![Vec::new(); site.tools.len()];
    for _ in 0..rounds {
        for (tool, rounds) in site.tools.iter().zip(&mut results) {
            rounds.push(round(site, tool, step, seconds)?);
        }
    }
    let median_for = |name: &str, figure: fn(&Round) -> f64| {
        let rounds = site.tools.iter().zip(&results).filter(|(tool, _)| tool.name == name);
        median(&rounds.flat_map(|(_, rounds)| rounds).map(figure).collect::<Vec<_>>())
    };
    let ratio = |name: &str| median_for(name, |round| round.cpu_us) / median_for(NGINX, |round| round.cpu_us);
    let mut table = Table::new(["", "CPU µs per request", "× nginx", "requests/s", "p99 ms"]);
    let mut figures = Map::new();
    for Tool { name, .. } in &site.tools {
        let cpu = median_for(name, |sample| sample.cpu_us);
        let rate = median_for(name, |sample| sample.per_second);
        let p99 = median_for(name, |sample| sample.p99_ms);
        let times = format!("{:.2}", ratio(name));
        table.row([(*name).to_owned(), format!("{cpu:.1}"), times, format!("{rate:.0}"), format!("{p99:.2}")]);
        figures.insert((*name).to_owned(), json!({ "cpu_us": cpu, "per_second": rate, "p99_ms": p99 }));
    }
    report.part(step, &format!("\n{}", plan(step, &site.tools[0]).0), &table, figures.into());
    for (name, goal) in GOALS.into_iter().filter(|_| step != "large") {
        report.goal(&format!("{step}: CPU of {name}"), ratio(name), goal, " × nginx");
    }
    Ok(())
}
