//! Demo step: both ends of the link replace their processes at the same time, under load.

use std::time::{Duration, Instant};

use postroad_host::output::{errors::Failure, progress::ProgressOutput};

use super::{
    fleet::Fleet,
    report::{Reloaded, milliseconds},
    setup::{CONSUMER, TARGET},
    status::NodeStatus,
    story,
    timeouts::WAIT_TIMEOUT,
    traffic::Traffic,
    waits::let_traffic_run,
};

/// How long traffic continues after the reload, so that a late stall is measured too.
const TRAFFIC_AFTER: Duration = Duration::from_millis(500);

/// Reloads the consumer and the target.
///
/// # Errors
/// Fails if a reload does not happen, a flow breaks or a node exits.
pub(super) async fn reload(
    fleet: &mut Fleet,
    progress: &ProgressOutput,
    traffic: &Traffic,
) -> Result<Reloaded, Failure> {
    let flows = traffic.flows();
    story::change(
        progress,
        &format!(
            "{CONSUMER} and {TARGET} are reloaded simultaneously: new processes take over both ends of {flows} flows"
        ),
    );
    traffic.begin_window();
    let began = Instant::now();
    let step = |node| fleet.step(node, &["node", "reload"], None);
    let responses: [_; 2] = tokio::try_join!(step(CONSUMER)?.run(), step(TARGET)?.run())?.into();
    let took = began.elapsed();
    let [kept, reset] =
        ["kept", "reset"].map(|key| responses.iter().filter_map(|response| response[key].as_u64()).sum());
    fleet.wait_until(CONSUMER, "the new circuit has a spare path", WAIT_TIMEOUT, NodeStatus::has_spares).await?;
    let_traffic_run(fleet, traffic, TRAFFIC_AFTER).await?;
    let gap = traffic.window();
    let gap_ms = milliseconds(gap);
    story::observed(progress, &format!("{kept} sockets were handed over and {reset} reset: longest gap {gap_ms} ms"));
    Ok(Reloaded { kept, reset, gap, took })
}
