//! Demo step: deploys a version of the web server that cannot start, while a client sends ten requests per second.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::status::workload::{RolloutStatus, WorkloadState};
use postroad_cluster::workload::rollout::RolloutState;
use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::{
    deadline::Deadline,
    fleet::Fleet,
    report::milliseconds,
    setup::FIRST,
    story,
    takeover::{BROKEN, REQUEST_INTERVAL, SERVICE, describe_requests, request_epoch, status},
};

/// Stops the client when dropped, including on Ctrl-C.
struct ClientGuard(Arc<AtomicBool>);

impl Drop for ClientGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Deploys the broken version and returns the results as JSON. Clients reach the workload on the port `ingress`.
///
/// # Errors
/// Fails if a command fails or the workload is not rolled back.
pub(super) async fn show(fleet: &mut Fleet, progress: &ProgressOutput, ingress: u16) -> Result<Value, Failure> {
    let asking = ClientGuard(Arc::new(AtomicBool::new(true)));
    let keep_running = Arc::clone(&asking.0);
    let client = spawn_blocking(move || client(ingress, &keep_running));
    story::injected_failure(progress, &format!("deploying a version of {SERVICE} that cannot start"));
    let began = Instant::now();
    let broken = format!("{BROKEN}=1");
    fleet.step(FIRST, &["workload", "set", SERVICE, "--env", &broken, "--detach"], None)?.run().await?;
    let rollout = rolled_back(fleet).await?;
    let took = began.elapsed();
    drop(asking);
    let (longest, responses, lost) = client.await.unwrap_or_default();
    let failed = rollout.revision;
    let restored = rollout.target();
    let requests = describe_requests(longest, responses, lost);
    story::observed(
        progress,
        &format!("rolled back to revision {restored} after {}: {requests}", story::seconds(took)),
    );
    Ok(json!({
        "failed": failed,
        "restored": restored,
        "took_ms": milliseconds(took),
        "longest_answer_ms": milliseconds(longest),
        "answers": responses,
        "lost": lost,
    }))
}

/// Sends requests until told to stop. Returns the longest response time, and the numbers of successes and failures.
fn client(port: u16, keep_running: &AtomicBool) -> (Duration, u64, u64) {
    let mut longest = Duration::ZERO;
    let mut responses = 0;
    let mut lost = 0;
    while keep_running.load(Ordering::Relaxed) {
        let asked = Instant::now();
        *if request_epoch(port).is_some() { &mut responses } else { &mut lost } += 1;
        longest = longest.max(asked.elapsed());
        sleep(REQUEST_INTERVAL);
    }
    (longest, responses, lost)
}

async fn rolled_back(fleet: &mut Fleet) -> Result<RolloutStatus, Failure> {
    let deadline = Deadline::new("the workload is rolled back", FIRST);
    loop {
        let shown = status(&fleet.step(FIRST, &["workload", "show", SERVICE], None)?.run().await?)?;
        let serves = shown.state == WorkloadState::Running;
        if let Some(rollout) = shown.rollout.filter(|rollout| serves && rollout.state == RolloutState::RolledBack) {
            return Ok(rollout);
        }
        deadline.pause(fleet).await?;
    }
}
