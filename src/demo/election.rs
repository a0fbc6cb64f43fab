//! Demo step: kills the leader, and waits for the other control nodes to elect a new leader.

use std::time::Instant;

use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use serde_json::{Value, json};

use super::{
    fleet::{Fleet, Role},
    report::milliseconds,
    setup::FIRST,
    status::NodeStatus,
    story,
    timeouts::WAIT_TIMEOUT,
};

/// Kills the leader, waits for a new leader, and restarts the killed node. Returns the results as JSON.
///
/// # Errors
/// Fails if no leader is elected or the killed node does not rejoin.
pub(super) async fn show(fleet: &mut Fleet, progress: &ProgressOutput) -> Result<Value, Failure> {
    let before = fleet.wait_until(FIRST, "a leader is elected", WAIT_TIMEOUT, |seen| seen.leader().is_some()).await?;
    let killed = before.leader().unwrap_or_default();
    let controls = fleet.names(Role::Control);
    let survivor = controls.iter().find(|name| **name != killed).expect("the demo has three control nodes");

    let began = Instant::now();
    let pid = fleet.kill(killed)?;
    story::injected_failure(progress, &format!("the leader {killed} is killed (SIGKILL to process {pid})"));
    let has_new_leader = |seen: &NodeStatus| seen.leader().is_some_and(|leader| leader != killed);
    let after = fleet.wait_until(survivor, "another control node is elected", WAIT_TIMEOUT, has_new_leader).await?;
    let took = began.elapsed();
    let leader = after.leader().unwrap_or_default();
    let term = after.term();

    fleet.start(killed)?;
    let what = format!("{killed} is back in the Raft group");
    fleet.wait_until(killed, &what, WAIT_TIMEOUT, |seen| seen.agrees_with(controls.len())).await?;
    story::observed(
        progress,
        &format!("{leader} is elected after {}, in Raft term {term}; {killed} has rejoined", story::seconds(took)),
    );
    Ok(json!({ "killed": killed, "leader": leader, "term": term, "took_ms": milliseconds(took) }))
}
