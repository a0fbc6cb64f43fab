//! Demo step: drains the active relay under load, and then resumes it.

use std::time::{Duration, Instant};

use postroad_host::output::{errors::Failure, progress::ProgressOutput};

use super::{
    fleet::Fleet,
    report::{Drained, milliseconds},
    setup::CONSUMER,
    status::NodeStatus,
    story,
    timeouts::WAIT_TIMEOUT,
    traffic::Traffic,
    waits::{let_traffic_run, next_relay},
};

/// The control node that receives the commands.
const CONTROL_NODE: &str = "control-1";

/// How long traffic continues after the drain, so that a late stall is measured too.
const TRAFFIC_AFTER: Duration = Duration::from_millis(500);

/// Drains the relay that carries the flows, and resumes it.
///
/// # Errors
/// Fails if a command fails, a flow breaks or a node exits.
pub(super) async fn drain(fleet: &mut Fleet, progress: &ProgressOutput, traffic: &Traffic) -> Result<Drained, Failure> {
    let what = "a relay carries the flows and a spare relay is ready";
    let carried = |seen: &NodeStatus| seen.in_use().is_some() && seen.has_spares();
    let observed = fleet.wait_until(CONSUMER, what, WAIT_TIMEOUT, carried).await?;
    let relay = observed.in_use().unwrap_or_default().to_owned();
    let flows = observed.flows_of(&relay);
    story::change(progress, &format!("{relay} is drained for maintenance while it carries {flows} flows"));
    traffic.begin_window();
    let began = Instant::now();
    fleet.step(CONTROL_NODE, &["relay", "drain", &relay], None)?.run().await?;
    let took = began.elapsed();
    let_traffic_run(fleet, traffic, TRAFFIC_AFTER).await?;
    let gap = traffic.window();
    let moved_to = next_relay(fleet, &relay).await?;
    fleet.step(CONTROL_NODE, &["relay", "resume", &relay], None)?.run().await?;
    let gap_ms = milliseconds(gap);
    story::observed(
        progress,
        &format!("the flows moved to {moved_to}: longest gap {gap_ms} ms; {relay} is back in service"),
    );
    Ok(Drained { relay, flows, moved_to: Some(moved_to), gap, took })
}
