//! Helpers that wait for time to pass or for flows to move, while traffic runs through the link.

use std::time::{Duration, Instant};

use postroad_host::output::errors::Failure;
use tokio::time::sleep;

use super::{
    fleet::Fleet,
    setup::CONSUMER,
    status::NodeStatus,
    timeouts::WAIT_TIMEOUT,
    traffic::{self, Traffic},
};

/// The time between two checks of the traffic.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Fails if a node has exited or a flow has broken.
pub(super) fn check_nodes_and_flows(fleet: &mut Fleet, traffic: &Traffic) -> Result<(), Failure> {
    fleet.check_alive()?;
    if let Some(fault) = traffic.faults().first() {
        let code = if matches!(fault, traffic::Fault::Bytes(_)) { "DEMO_BYTES_WRONG" } else { "DEMO_ENDINGS_WRONG" };
        return Err(fleet.with_log(Failure::failed(code, fault.message().to_owned()), CONSUMER));
    }
    Ok(())
}

/// Lets traffic run for `time`. Fails immediately if a flow breaks or a node exits.
pub(super) async fn let_traffic_run(fleet: &mut Fleet, traffic: &Traffic, time: Duration) -> Result<(), Failure> {
    let until = Instant::now() + time;
    loop {
        check_nodes_and_flows(fleet, traffic)?;
        if Instant::now() >= until {
            return Ok(());
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until a relay other than `former` carries the flows, and returns its name.
pub(super) async fn next_relay(fleet: &mut Fleet, former: &str) -> Result<String, Failure> {
    let has_moved = |seen: &NodeStatus| seen.in_use().is_some_and(|relay| relay != former);
    let observed = fleet.wait_until(CONSUMER, "another relay carries the flows", WAIT_TIMEOUT, has_moved).await?;
    Ok(observed.in_use().unwrap_or_default().to_owned())
}
