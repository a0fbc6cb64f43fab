//! Measures a continuous transfer: the round-trip time of concurrent messages, and the transfer's longest pause when
//! its lane's relay is drained or killed.

use std::time::Duration;

use postroad::demo::{
    fleet::Fleet,
    setup::{CONSUMER, TARGET},
    status::NodeStatus,
};
use postroad_test_support::bench::report::Report;
use tokio::runtime::Runtime;

use crate::{
    gaps::{self, Packets, Row},
    load,
    meter::{Gaps, Meter},
    moves::{AROUND, READY_WITHIN, command},
    tools::{Tool, failure_text},
};

/// How long messages are exchanged during the transfer.
const PINGS_FOR: Duration = Duration::from_secs(3);

/// All samples are in milliseconds.
#[derive(Default)]
struct Samples {
    pings: Vec<f64>,
    usual: Gaps,
    drained: Gaps,
    killed: Gaps,
}

/// Drains and kills a relay `count` times, and then stops the tool.
pub(crate) fn measure(
    runtime: &Runtime,
    mut tool: Tool,
    count: u32,
    packets: Packets,
    report: &mut Report,
) -> Result<(), String> {
    eprintln!("{count} drains and kills during a transfer …");
    let measured = runtime.block_on(samples(&mut tool, count));
    runtime.block_on(tool.stop());
    let Samples { pings, usual, drained, killed } = measured?;
    let rows = [
        Row("pings during a transfer", &pings, (packets == Packets::OverUdp).then_some((0.5, 5.0))),
        Row("transfer gap, baseline", &usual.kept, None),
        Row("transfer gap during a drain", &drained.kept, Some((0.99, 20.0))),
        Row("transfer gap after a kill", &killed.kept, Some((0.99, 40.0))),
        Row("drains during which the machine paused", &drained.left_out, None),
        Row("kills during which the machine paused", &killed.left_out, None),
    ];
    gaps::report_results(
        report,
        packets,
        "lanes",
        "A transfer at full speed, while its lane's relay is drained or killed",
        &rows,
    );
    Ok(())
}

async fn samples(tool: &mut Tool, count: u32) -> Result<Samples, String> {
    let (mut transfer, longest_us) = load::endless(tool.address);
    let pings = load::exchange(tool.address, 1, PINGS_FOR).await.map_err(|error| error.to_string())?;
    let mut samples = Samples { pings: pings.iter().map(|us| us / 1e3).collect(), ..Samples::default() };
    let fleet = tool.fleet().ok_or("this tool has no cluster, so it has no lanes")?;
    let meter = Meter::new(longest_us, count as usize);
    while samples.drained.kept.len() < count as usize {
        let relay = lane_relay(fleet).await?;
        meter.begin();
        meter.end_after(AROUND, &mut samples.usual).await;
        command(fleet, &["relay", "drain", &relay]).await?;
        meter.end_after(AROUND, &mut samples.drained).await;
        if lane_relay(fleet).await? == relay {
            return Err(format!("{relay} was drained but still carries the lane"));
        }
        command(fleet, &["relay", "resume", &relay]).await?;
    }
    while samples.killed.kept.len() < count as usize {
        let relay = lane_relay(fleet).await?;
        meter.begin();
        fleet.kill(&relay).map_err(|error| failure_text(&error))?;
        meter.end_after(AROUND * 2, &mut samples.killed).await;
        restart(fleet, &relay).await?;
    }
    transfer.try_join_next().map_or(Ok(samples), |ended| Err(format!("the transfer ended: {ended:?}")))
}

/// Restarts a killed relay once both ends have noticed that it is down. Until their next probe they list it as usable.
/// [`lane_relay`] would mistake that for its return, and the next kill would leave two relays dead.
async fn restart(fleet: &mut Fleet, relay: &str) -> Result<(), String> {
    both_ends(fleet, "both ends notice that the killed relay is down", |seen| !seen.can_use_all_relays()).await?;
    fleet.start(relay).map_err(|error| failure_text(&error))
}

/// The relay of the lane, once all relays are back.
async fn lane_relay(fleet: &mut Fleet) -> Result<String, String> {
    let ready = |seen: &NodeStatus| seen.lane_relay().is_some() && seen.can_use_all_relays();
    let seen = both_ends(fleet, "a lane carries the transfer", ready).await?;
    Ok(seen.lane_relay().unwrap_or_default().to_owned())
}

/// Waits for the receiving node and then for the sending node, and returns the sender's status.
async fn both_ends(fleet: &mut Fleet, what: &str, wanted: fn(&NodeStatus) -> bool) -> Result<NodeStatus, String> {
    fleet.wait_until(CONSUMER, what, READY_WITHIN, wanted).await.map_err(|error| failure_text(&error))?;
    fleet.wait_until(TARGET, what, READY_WITHIN, wanted).await.map_err(|error| failure_text(&error))
}
