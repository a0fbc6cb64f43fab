//! Startup and shutdown of a demo: its runtime, the signals that stop it, and cleanup.

use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use serde_json::Value;
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{SignalKind, signal},
};

use super::fleet::Fleet;

/// Creates the runtime. It has two threads, so that checking nodes does not delay the flows whose stalls are measured.
pub(super) fn runtime() -> Result<Runtime, Failure> {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(|error| Failure::failed("NO_RUNTIME", format!("could not start the demo's runtime: {error}")))
}

/// Runs the steps, and then stops the fleet whether or not they succeeded.
pub(super) fn run(
    mut fleet: Fleet,
    progress: &ProgressOutput,
    steps: impl AsyncFnOnce(&mut Fleet) -> Result<Output, Failure>,
) -> Result<Output, Failure> {
    runtime()?.block_on(async move {
        let outcome = steps(&mut fleet).await;
        fleet.stop().await;
        // Keep the directory after a failure, because the error may refer to a log in it.
        let interrupted = outcome.as_ref().is_err_and(|failure| failure.code == "DEMO_INTERRUPTED");
        fleet.keep |= outcome.is_err() && !interrupted;
        if fleet.keep {
            progress.line(format!("All files are in {}", fleet.directory.display()));
        }
        outcome
    })
}

/// Returns a future that completes with the name of the first stop signal.
pub(super) fn signals() -> Result<impl Future<Output = &'static str>, Failure> {
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::failed("NO_SIGNALS", format!("could not wait for Ctrl-C: {error}")))
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hang_up = listen(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => "Ctrl-C",
            _ = terminate.recv() => "SIGTERM",
            _ = hang_up.recv() => "SIGHUP",
        }
    })
}

/// The error for a demo that a signal interrupted.
pub(super) fn interrupted(signal: &str) -> Failure {
    Failure::failed("DEMO_INTERRUPTED", format!("the demo was interrupted by {signal}"))
}

/// The output of a demo that was meant to run until a signal.
pub(super) fn stopped(data: Value, progress: &ProgressOutput) -> Output {
    progress.line("");
    progress.line("Stopped; nothing is left running.");
    Output::new(data, "")
}
