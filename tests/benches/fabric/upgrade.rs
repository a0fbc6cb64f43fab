//! Measures the disruption that applications see when the binary that carries their connections is replaced. It covers
//! a signed update of eight nodes and a reload of both ends of many flows, compared with a restart of `ssh -L` and a
//! reload of HAProxy.

use std::{
    env,
    fs::{self, Permissions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use postroad::{
    demo::{
        child::worker_of,
        fleet::{Fleet, Planned, Role},
        setup::{self, CONSUMER, FIRST, TARGET},
    },
    output::{progress::ProgressOutput, result::Style},
};
use postroad_test_support::{
    archives::{self, Key},
    bench::report::{Report, Table},
    paths,
    process::{Process, ports},
};
use serde_json::{Map, Value, json};
use tokio::{runtime::Runtime, time::sleep};

use crate::{
    applications::{Applications, Observations},
    steps::{Size, connections_max},
    tools::{self, Starter, failure_text},
};

/// Makes this binary act as the target, listening on the given address. Holding both ends of 10,000 flows would take
/// too many file descriptors for one process.
pub(crate) const TARGET_VARIABLE: &str = "POSTROAD_BENCH_TARGET";

const NODES: [Planned; 8] = [
    (FIRST, Role::Control, "1"),
    ("control-2", Role::Control, "2"),
    ("control-3", Role::Control, "3"),
    ("fra", Role::Relay, "fra"),
    ("ams", Role::Relay, "ams"),
    ("par", Role::Relay, "par"),
    (CONSUMER, Role::Node, ""),
    (TARGET, Role::Node, ""),
];

/// How long the load runs before a replacement and after it.
const AROUND: Duration = Duration::from_secs(2);

const UPDATE_WITHIN: Duration = Duration::from_mins(10);

/// The result of one replacement.
struct Row {
    name: &'static str,
    noticed: Observations,
    took: Duration,
    /// Processes of the old binary that are still running afterwards.
    old_processes: usize,
    /// Restarts of the strict workload's replica. Only Postroad has one.
    restarts: Option<usize>,
    pause_goal_ms: Option<f64>,
}

pub(crate) fn measure(runtime: &Runtime, size: Size, report: &mut Report) -> Result<(), String> {
    let directory = tempfile::tempdir().map_err(text)?;
    let target = SocketAddr::from(([127, 0, 0, 1], ports(1)?[0]));
    let capacity = connections_max() * 2;
    let mut serve = Command::new(env::current_exe().map_err(text)?);
    serve.env(TARGET_VARIABLE, target.to_string());
    let mut serving = Process::start("the target", &mut serve, &directory.path().join("target.log"))?;
    serving.listens(target, Duration::from_secs(10))?;
    let [usual, many] = size.upgraded.map(|flows| flows.min(capacity));
    let mut rows = runtime.block_on(postroad(directory.path(), target, usual, many))?;
    let others: [(&str, Starter); 2] =
        [("ssh -L, restarted", crate::ssh::forward), ("haproxy, reloaded", tools::haproxy_master)];
    for (name, start) in others {
        let Some(mut tool) = start(directory.path(), target)? else { continue };
        let address = tool.address;
        let old = tool.workers();
        rows.push(runtime.block_on(under_load(name, (address, usual), &old, async { tool.replace() }))?);
    }
    report_results(&rows, report);
    Ok(())
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn text(error: io::Error) -> String {
    error.to_string()
}

/// Replaces the processes in `old` while `flows` flows are using `address`.
async fn under_load(
    name: &'static str,
    (address, flows): (SocketAddr, usize),
    old: &[u32],
    replace: impl Future<Output = Result<(), String>>,
) -> Result<Row, String> {
    eprintln!("{name}, with {flows} flows …");
    let applications =
        Applications::start(address, flows).await.map_err(|error| format!("{name}: cannot open a flow: {error}"))?;
    sleep(AROUND).await;
    applications.begin();
    let began = Instant::now();
    replace.await?;
    let took = began.elapsed();
    sleep(AROUND).await;
    let old_processes = old.iter().filter(|pid| Path::new(&format!("/proc/{pid}")).exists()).count();
    let noticed = applications.end().await.map_err(text)?;
    Ok(Row { name, noticed, took, old_processes, restarts: None, pause_goal_ms: None })
}

async fn postroad(directory: &Path, target: SocketAddr, usual: usize, many: usize) -> Result<Vec<Row>, String> {
    let key = Key::generate(directory);
    let version = next_version()?;
    // A debug build is too large to distribute to the nodes.
    let archive = if cfg!(debug_assertions) {
        key.release(directory, &version)
    } else {
        key.pack(directory, &version, env::consts::ARCH, &archives::program_of(&version))
    };
    let mut fleet =
        Fleet::of(PathBuf::from(paths::program()), &NODES, false).map_err(|failure| failure_text(&failure))?;
    for (name, ..) in NODES {
        let file = fs::OpenOptions::new().append(true).open(fleet.directory.join(format!("{name}.toml")));
        writeln!(file.map_err(text)?, "\n[update]\nkeys = \"{}\"", key.public).map_err(text)?;
    }
    let story = ProgressOutput::new(Style { colour: false }, true);
    setup::set_up(&mut fleet, &story, target.port()).await.map_err(|failure| failure_text(&failure))?;
    let rows = replace_twice(&fleet, &archive, usual, many).await;
    // A replica outlives its node for some seconds.
    let stopped = ask(&fleet, FIRST, &["workload", "stop", "api"]).await;
    fleet.stop().await;
    fleet.keep = !rows.as_ref().is_ok_and(|rows| rows.iter().all(|row| row.noticed.first_error.is_none()));
    if fleet.keep {
        eprintln!("the nodes' logs are in {}", fleet.directory.display());
    }
    rows.and_then(|rows| stopped.map(|_| rows))
}

async fn replace_twice(fleet: &Fleet, archive: &Path, usual: usize, many: usize) -> Result<Vec<Row>, String> {
    let starts = add_workload(fleet).await?;
    let count_starts = || fs::read_to_string(&starts).unwrap_or_default().lines().count();
    let workers = |names: &[&str]| -> Vec<u32> {
        let members = fleet.members().iter().filter(|member| names.contains(&member.name));
        members.filter_map(|member| worker_of(member.pid()?)).collect()
    };
    let address = SocketAddr::from(([127, 0, 0, 1], fleet.link_port));

    let all = workers(&NODES.map(|(name, ..)| name));
    let before = count_starts();
    let updated = under_load("postroad, 8 nodes updated", (address, usual), &all, update(fleet, archive)).await?;
    let between = count_starts();
    let reload = async {
        for node in [CONSUMER, TARGET] {
            ask(fleet, node, &["node", "reload"]).await?;
        }
        Ok(())
    };
    let ends = workers(&[CONSUMER, TARGET]);
    let reloaded = under_load("postroad, each end reloaded", (address, many), &ends, reload).await?;
    Ok(vec![
        Row { restarts: Some(between - before), pause_goal_ms: Some(500.0), ..updated },
        Row { restarts: Some(count_starts() - between), pause_goal_ms: Some(2_000.0), ..reloaded },
    ])
}

/// The next patch release.
fn next_version() -> Result<String, String> {
    let patch: u64 = env!("CARGO_PKG_VERSION_PATCH").parse().map_err(|_| "the version has no patch number")?;
    Ok(format!("{}.{}.{}", env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"), patch + 1))
}

/// Runs a strict workload on one of two relays. Returns the file that gets a line at each start of a replica.
async fn add_workload(fleet: &Fleet) -> Result<PathBuf, String> {
    let program = fleet.directory.join("api");
    let starts = fleet.directory.join("starts");
    let port = ports(1)?[0];
    let postroad = paths::program();
    let script = format!("#!/bin/sh\necho $$ >>'{}'\nexec '{postroad}' demo --web-server {port}\n", starts.display());
    fs::write(&program, script).map_err(text)?;
    fs::set_permissions(&program, Permissions::from_mode(0o755)).map_err(text)?;
    let line = format!("workload add api --mode strict --on fra --on ams --port {port} --run");
    let program = program.display().to_string();
    let words: Vec<&str> = line.split(' ').chain([program.as_str()]).collect();
    let added = ask(fleet, FIRST, &postroad_test_support::own_user::added_to(&words)).await?;
    if starts.exists() { Ok(starts) } else { Err(format!("the workload is not running: {added}")) }
}

async fn update(fleet: &Fleet, archive: &Path) -> Result<(), String> {
    ask(fleet, FIRST, &["update", "start", &archive.display().to_string(), "--no-wait"]).await?;
    let until = Instant::now() + UPDATE_WITHIN;
    loop {
        // This query may fail while control nodes are being replaced.
        let run = ask(fleet, FIRST, &["update", "status"]).await.map(|mut status| status["run"].take());
        let run = run.unwrap_or_else(Value::String);
        let is_done = |node: &Value| node["phase"] == "done";
        match run["state"].as_str() {
            Some("finished") if run["nodes"].as_array().is_some_and(|all| all.iter().all(is_done)) => return Ok(()),
            Some("running") | None if Instant::now() < until => sleep(Duration::from_millis(500)).await,
            _ => return Err(format!("the update has not reached every node: {run}")),
        }
    }
}

async fn ask(fleet: &Fleet, node: &str, words: &[&str]) -> Result<Value, String> {
    let step = fleet.step(node, words, None).map_err(|failure| failure_text(&failure))?;
    step.run().await.map_err(|failure| failure_text(&failure))
}

fn report_results(rows: &[Row], report: &mut Report) {
    let mut table = Table::new([
        "",
        "flows lost",
        "connections refused",
        "longest pause ms",
        "slowest connection ms",
        "old processes left",
        "replica restarts",
        "took s",
    ]);
    let mut data = Map::new();
    for Row { name, noticed, took, old_processes, restarts, .. } in rows {
        let Observations { flows, lost, connections, refused, pause_ms, connection_ms, first_error } = noticed;
        table.row([
            (*name).to_owned(),
            format!("{lost} of {flows}"),
            format!("{refused} of {connections}"),
            if lost == flows { "-".to_owned() } else { format!("{pause_ms:.0}") },
            format!("{connection_ms:.0}"),
            old_processes.to_string(),
            restarts.map_or_else(|| "-".to_owned(), |restarts| restarts.to_string()),
            format!("{:.1}", took.as_secs_f64()),
        ]);
        let row = json!({
            "flows": flows, "lost": lost, "connections": connections, "refused": refused, "pause_ms": pause_ms,
            "connection_ms": connection_ms, "old_processes": old_processes, "replica_restarts": restarts,
            "seconds": took.as_secs_f64(), "first_error": first_error,
        });
        data.insert((*name).to_owned(), row);
    }
    report.part("upgrade", "Impact of an upgrade on applications", &table, data.into());
    for Row { name, noticed, restarts, pause_goal_ms, .. } in rows {
        let Some(goal_ms) = pause_goal_ms else { continue };
        report.goal(&format!("{name}, flows lost"), noticed.lost as f64, 0.0, "");
        report.goal(&format!("{name}, connections refused"), noticed.refused as f64, 0.0, "");
        report.goal(&format!("{name}, replica restarts"), restarts.unwrap_or_default() as f64, 0.0, "");
        report.goal(&format!("{name}, longest pause"), noticed.pause_ms, *goal_ms, " ms");
    }
    println!();
}
