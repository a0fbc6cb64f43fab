//! Compares the overhead and speed of Postroad's links with similar tools, in one run on one machine.
//!
//! `cargo bench --bench fabric` measures everything, and `cargo bench --bench fabric -- bulk exchange` runs only the
//! named steps. The steps are `bulk`, `exchange`, `connections`, `idle`, `web`, `distance`, `scale`, `overload`,
//! `stall`, `moves`, `lanes`, `tcp` and `upgrade`. `tcp` repeats `stall`, `moves` and `lanes` in a network without UDP.
//! `quick` shortens each step.
//!
//! The results are the CPU seconds of each tool's processes, and their ratio to HAProxy or ssh in the same round.
//! Elapsed time would depend on what else is running on the machine.

mod applications;
mod cluster;
mod distance;
mod gaps;
mod lanes;
mod load;
mod meter;
mod moves;
mod overload;
mod rest;
mod rounds;
mod ssh;
mod stall;
mod steps;
mod tools;
mod upgrade;
mod usage;
mod wan;
mod web;

use std::{net::SocketAddr, process::ExitCode, sync::Arc};

use postroad_test_support::{
    bench::{arguments, report::Report},
    networks::Networks,
    process::program,
};
use tokio::{net::TcpListener, runtime::Runtime};

use gaps::Packets;
use rest::Rest;
use steps::{Comparison, Size};
use tools::Starter;

/// The steps that compare Postroad with other tools.
const COMPARISONS: [&str; 4] = ["bulk", "exchange", "connections", "idle"];

/// The steps that kill or drain relays.
const FAILOVERS: [&str; 3] = ["stall", "moves", "lanes"];

fn main() -> ExitCode {
    if let Ok(address) = std::env::var(upgrade::TARGET_VARIABLE) {
        let Ok((runtime, _)) = begin_at(&address) else { return ExitCode::FAILURE };
        runtime.block_on(std::future::pending::<()>());
    }
    let steps = [&COMPARISONS[..], &FAILOVERS, &["web", "distance", "scale", "overload", "tcp", "upgrade"]].concat();
    arguments::run(&steps, |chosen, is_quick| run(chosen, if is_quick { Size::QUICK } else { Size::FULL }))
}

fn run(chosen: &[&str], size: Size) -> Result<(), String> {
    let mut report = Report::default();
    if chosen.iter().any(|step| COMPARISONS.contains(step)) {
        compare(chosen, size, &mut report)?;
    }
    if chosen.contains(&"idle") {
        report = in_namespace(report, move |_, report| at_rest(size, |rest| rest.nodes(report)))?;
    }
    if chosen.contains(&"web") {
        report = in_namespace(report, move |_, report| {
            let (runtime, echo) = begin()?;
            web::measure(&runtime, echo, size, report)
        })?;
    }
    if chosen.contains(&"distance") {
        distance::measure(size, &mut report)?;
    }
    if chosen.contains(&"overload") {
        report = in_namespace(report, move |_, report| at_rest(size, |rest| overload::measure(rest, report)))?;
    }
    if chosen.contains(&"scale") {
        report = in_namespace(report, move |_, report| at_rest(size, |rest| rest.fleets(report)))?;
    }
    fail_over(chosen, size, Packets::OverUdp, &mut report)?;
    if chosen.contains(&"tcp") {
        report = in_namespace(report, move |networks, report| {
            networks.block_udp(0, true);
            fail_over(&FAILOVERS, size, Packets::OverTcp, report)
        })?;
    }
    if chosen.contains(&"upgrade") {
        upgrade::measure(&runtime()?, size, &mut report)?;
    }
    report.finish();
    Ok(())
}

fn fail_over(chosen: &[&str], size: Size, packets: Packets, report: &mut Report) -> Result<(), String> {
    if chosen.contains(&"stall") {
        stall::measure(size.kills, packets, report)?;
    }
    if chosen.contains(&"moves") {
        let (runtime, target) = begin()?;
        let tool = runtime.block_on(tools::postroad(target))?;
        moves::measure(&runtime, tool, size.moves, packets, report)?;
    }
    if chosen.contains(&"lanes") {
        let (runtime, target) = begin()?;
        let tool = runtime.block_on(tools::postroad(target))?;
        lanes::measure(&runtime, tool, size.kills, packets, report)?;
    }
    Ok(())
}

/// Runs a measurement in its own network namespace, where it may use the firewall.
fn in_namespace(
    mut report: Report,
    measure: impl FnOnce(Networks, &mut Report) -> Result<(), String> + Send + 'static,
) -> Result<Report, String> {
    let (Some(_), Some(_)) = (program("ip")?, program("nft")?) else { return Ok(report) };
    let Some(namespaces) = Networks::make(1) else { return Ok(report) };
    let networks = namespaces.networks;
    networks.on(0, move || measure(networks, &mut report).map(|()| report))
}

fn at_rest(size: Size, measure: impl FnOnce(&Rest<'_>) -> Result<(), String>) -> Result<(), String> {
    // Avoid 127.0.0.1, because the packets of ssh are counted on that address.
    let (runtime, target) = begin_at("127.2.0.1:0")?;
    measure(&Rest { runtime: &runtime, target, size })
}

/// Starts the runtime of the applications, and their target server.
fn begin() -> Result<(Runtime, SocketAddr), String> {
    begin_at("127.0.0.1:0")
}

fn runtime() -> Result<Runtime, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(|error| format!("cannot create the runtime: {error}"))
}

fn begin_at(address: &str) -> Result<(Runtime, SocketAddr), String> {
    let runtime = runtime()?;
    let listener =
        runtime.block_on(TcpListener::bind(address)).map_err(|error| format!("cannot bind a port: {error}"))?;
    let target = listener.local_addr().map_err(|error| error.to_string())?;
    runtime.spawn(load::serve(Arc::new(listener)));
    Ok((runtime, target))
}

/// Starts every tool that is installed, and compares them.
fn compare(chosen: &[&str], size: Size, report: &mut Report) -> Result<(), String> {
    let (runtime, target) = begin()?;
    let directory = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let mut tools = vec![tools::raw(target)];
    let starters: [Starter; 3] = [tools::stunnel, tools::rathole, tools::iroh];
    for start in starters {
        tools.extend(start(directory.path(), target)?);
    }
    // Tools that are compared run consecutively, so that the machine's speed drifts as little as possible between them.
    tools.push(runtime.block_on(tools::between_relays(target))?);
    tools.extend(ssh::forward(directory.path(), target)?);
    tools.extend(tools::haproxy(directory.path(), target)?);
    tools.push(runtime.block_on(tools::postroad(target))?);
    let compared = Comparison { runtime: &runtime, tools: &tools, size }.run(chosen, report);
    for tool in tools {
        runtime.block_on(tool.stop());
    }
    compared
}
