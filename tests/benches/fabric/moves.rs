//! Measures how long flows stall when their relay is drained, over many drains with real processes. The stall of a move
//! is the longest round trip of any message during the move, on a few continuously busy flows.

use std::time::Duration;

use postroad::demo::{
    fleet::Fleet,
    setup::{self, CONSUMER},
    status::NodeStatus,
};
use postroad_test_support::bench::report::Report;
use tokio::runtime::Runtime;

use crate::{
    gaps::{self, Packets, Row},
    load,
    meter::{Gaps, Meter},
    tools::{Tool, failure_text},
};

/// The number of busy flows. With more flows than CPUs, they would wait for each other.
const FLOWS: usize = 2;

/// How long the flows are observed before and after a drain, to measure their usual round trip and to include late
/// stalls.
pub(crate) const AROUND: Duration = Duration::from_millis(300);

/// How long until relays are probed again.
pub(crate) const READY_WITHIN: Duration = Duration::from_mins(1);

/// Drains the active relay `moves` times, and then stops the tool.
pub(crate) fn measure(
    runtime: &Runtime,
    mut tool: Tool,
    moves: u32,
    packets: Packets,
    report: &mut Report,
) -> Result<(), String> {
    eprintln!("{moves} planned moves …");
    let measured = runtime.block_on(samples(&mut tool, moves));
    runtime.block_on(tool.stop());
    let (usual, drained) = measured?;
    let rows = [
        Row("small flows, baseline", &usual.kept, None),
        Row("small flows during a drain", &drained.kept, Some((0.99, 20.0))),
        Row("drains during which the machine paused", &drained.left_out, None),
    ];
    gaps::report_results(report, packets, "moves", "The longest round trip of a message", &rows);
    Ok(())
}

/// The longest pauses in milliseconds: before each drain, and during the drain.
async fn samples(tool: &mut Tool, moves: u32) -> Result<(Gaps, Gaps), String> {
    let (mut flows, longest_us) = load::busy_flows(tool.address, FLOWS);
    let fleet = tool.fleet().ok_or("this tool has no relay to drain")?;
    let mut usual = Gaps::default();
    let mut gaps = Gaps::default();
    let meter = Meter::new(longest_us, moves as usize);
    while gaps.kept.len() < moves as usize {
        let what = "one relay carries the flows and another relay is available";
        let ready = |seen: &NodeStatus| seen.in_use().is_some() && seen.has_spares();
        let seen = fleet.wait_until(CONSUMER, what, READY_WITHIN, ready).await.map_err(|error| failure_text(&error))?;
        let relay = seen.in_use().unwrap_or_default().to_owned();
        meter.begin();
        meter.end_after(AROUND, &mut usual).await;
        command(fleet, &["relay", "drain", &relay]).await?;
        meter.end_after(AROUND, &mut gaps).await;
        let now = fleet.status(CONSUMER).await.map_err(|error| failure_text(&error))?;
        if now.in_use() == Some(&relay) {
            return Err(format!("{relay} was drained but still carries the flows"));
        }
        command(fleet, &["relay", "resume", &relay]).await?;
        if let Some(ended) = flows.try_join_next() {
            return Err(format!("a flow ended: {ended:?}"));
        }
    }
    flows.shutdown().await;
    Ok((usual, gaps))
}

pub(crate) async fn command(fleet: &Fleet, words: &[&str]) -> Result<(), String> {
    let step = fleet.step(setup::FIRST, words, None).map_err(|error| failure_text(&error))?;
    step.run().await.map(drop).map_err(|error| failure_text(&error))
}
