//! Compares the cost and speed of the fabric with other tools for the same purpose, in one run on one machine.
//!
//! `cargo bench --bench fabric` measures everything; `cargo bench --bench fabric -- bulk exchange` only the named steps
//! of `bulk`, `exchange`, `connections`, `idle`, `stall`, `moves` and `lanes`; with `quick` each step is short. Results are the
//! CPU seconds of each tool's processes and ratios to HAProxy's in the same run: elapsed time depends on what else runs
//! on the machine.

#[path = "fabric/lanes.rs"]
mod lanes;
#[path = "fabric/load.rs"]
mod load;
#[path = "fabric/moves.rs"]
mod moves;
#[path = "fabric/stall.rs"]
mod stall;
#[path = "fabric/steps.rs"]
mod steps;
#[allow(dead_code, reason = "several benches share it, and none needs all of it")]
mod support;
#[path = "fabric/tools.rs"]
mod tools;

use std::{net::SocketAddr, process::ExitCode, sync::Arc};

use tokio::{net::TcpListener, runtime::Runtime};

use steps::{Measured, Size};
use support::report::Report;
use tools::{Starter, Tool};

/// Everything that can be measured.
const STEPS: [&str; 7] = ["bulk", "exchange", "connections", "idle", "stall", "moves", "lanes"];

fn main() -> ExitCode {
    support::arguments::run(&STEPS, |chosen, is_quick| run(chosen, if is_quick { Size::QUICK } else { Size::FULL }))
}

fn run(chosen: &[&str], size: Size) -> Result<(), String> {
    let mut report = Report::default();
    if chosen.iter().any(|step| !["stall", "moves", "lanes"].contains(step)) {
        compare(chosen, size, &mut report)?;
    }
    if chosen.contains(&"stall") {
        stall::measure(size.kills, &mut report)?;
    }
    if chosen.contains(&"moves") {
        let (runtime, target) = begin()?;
        let tool = runtime.block_on(tools::postroad(target))?;
        moves::measure(&runtime, tool, size.moves, &mut report)?;
    }
    if chosen.contains(&"lanes") {
        let (runtime, target) = begin()?;
        let tool = runtime.block_on(tools::postroad(target))?;
        lanes::measure(&runtime, tool, size.kills, &mut report)?;
    }
    report.finish();
    Ok(())
}

/// The runtime of the applications, and their target.
fn begin() -> Result<(Runtime, SocketAddr), String> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|error| format!("no runtime: {error}"))?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).map_err(|error| format!("no port: {error}"))?;
    let target = listener.local_addr().map_err(|error| error.to_string())?;
    runtime.spawn(load::serve(Arc::new(listener)));
    Ok((runtime, target))
}

/// Every tool by itself, one after the other: two at a time would share caches and the scheduler.
fn compare(chosen: &[&str], size: Size, report: &mut Report) -> Result<(), String> {
    let (runtime, target) = begin()?;
    let directory = tempfile::tempdir().map_err(|error| format!("no directory: {error}"))?;
    let mut measured = vec![steps::of(&runtime, tools::raw(target), chosen, size)?];
    let starters: [Starter; 5] = [tools::haproxy, tools::stunnel, tools::rathole, tools::ssh, tools::iroh];
    for start in starters {
        if let Some(tool) = start(directory.path(), target)? {
            measured.push(measure(&runtime, tool, chosen, size)?);
        }
    }
    let tool = runtime.block_on(tools::postroad(target))?;
    measured.push(measure(&runtime, tool, chosen, size)?);
    steps::tell(&measured, chosen, report);
    Ok(())
}

fn measure(runtime: &Runtime, tool: Tool, chosen: &[&str], size: Size) -> Result<Measured, String> {
    let name = tool.name;
    steps::of(runtime, tool, chosen, size).map_err(|reason| format!("{name}: {reason}"))
}
