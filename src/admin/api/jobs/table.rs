//! Tracks the jobs running on this host, and keeps their results long enough for commands to fetch them.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_host::output::errors::Failure;
use postroad_runtime::locks::lock;
use serde_json::Value;
use tokio::{
    sync::SetOnce,
    time::{sleep, timeout},
};

/// The maximum number of concurrent jobs on a host. Each is an engine request or a command in a replica.
const RUNNING_MAX: usize = 16;

/// The maximum number of results kept. The oldest is evicted first, because it has most likely been fetched.
const RESULTS_MAX: usize = 64;

/// How long a result is kept. A command polls several times per second unless it cannot reach the host.
const RESULT_LIFETIME: Duration = Duration::from_mins(1);

type Outcome = Result<Value, Failure>;

/// A job's work, which does not start until the future is polled.
pub(super) type Work = Pin<Box<dyn Future<Output = Outcome> + Send>>;

#[derive(Default)]
pub(crate) struct Jobs(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    /// The jobs by ID, each with its sequence number.
    jobs: BTreeMap<String, (u64, Arc<SetOnce<Outcome>>)>,
    started_count: u64,
}

impl Jobs {
    /// Starts a job. Does nothing if a job with this ID exists.
    pub(super) fn begin(&self, id: &str, limit: Duration, work: Work) -> Result<(), Failure> {
        let mut table = lock(&self.0);
        if table.jobs.contains_key(id) {
            return Ok(());
        }
        let done = || table.jobs.iter().filter(|(_, (_, outcome))| outcome.initialized());
        if table.jobs.len() - done().count() >= RUNNING_MAX {
            let message = format!("the host is already running {RUNNING_MAX} jobs for commands");
            return Err(
                Failure::refused("HOST_BUSY", message).hint("Try again when one of those commands has finished")
            );
        }
        let oldest = done().min_by_key(|(_, (number, _))| *number).map(|(id, _)| id.clone());
        if let Some(oldest) = oldest
            && done().count() >= RESULTS_MAX
        {
            table.jobs.remove(&oldest);
        }
        let outcome = Arc::new(SetOnce::new());
        let number = table.started_count;
        table.started_count += 1;
        table.jobs.insert(id.to_owned(), (number, Arc::clone(&outcome)));
        drop(table);
        let table = Arc::downgrade(&self.0);
        let id = id.to_owned();
        tokio::spawn(async move {
            let late = |_| Err(Failure::timed_out(format!("the host did not finish within {} s", limit.as_secs())));
            // Only this task sets it.
            let _ = outcome.set(timeout(limit, work).await.unwrap_or_else(late));
            drop(outcome);
            sleep(RESULT_LIFETIME).await;
            if let Some(table) = table.upgrade() {
                lock(&table).jobs.remove(&id);
            }
        });
        Ok(())
    }

    /// Waits up to `wait` for a job's result. Returns `None` if the job is still running.
    pub(super) async fn result(&self, id: &str, wait: Duration) -> Result<Option<Value>, Failure> {
        let known = lock(&self.0).jobs.get(id).map(|(_, outcome)| Arc::clone(outcome));
        let outcome = known.ok_or_else(|| {
            Failure::failed("JOB_LOST", "the host has no record of the job, because it restarted or was unreachable")
                .hint("Try again; a command in a replica may or may not have run")
        })?;
        timeout(wait, outcome.wait()).await.ok().cloned().transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn after(seconds: u32) -> Work {
        Box::pin(async move {
            sleep(SECOND * seconds).await;
            Ok(seconds.into())
        })
    }

    #[tokio::test(start_paused = true)]
    async fn job_runs_once_and_its_result_expires() {
        let jobs = Jobs::default();
        jobs.begin("a", SECOND * 9, after(5)).unwrap();
        jobs.begin("a", SECOND * 9, after(0)).unwrap();
        assert_eq!(jobs.result("a", SECOND).await, Ok(None));
        assert_eq!(jobs.result("a", SECOND * 9).await, Ok(Some(5.into())));
        sleep(RESULT_LIFETIME + SECOND).await;
        assert_eq!(jobs.result("a", SECOND).await.unwrap_err().code, "JOB_LOST");
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_and_results_are_bounded() {
        let jobs = Jobs::default();
        for number in 0..RUNNING_MAX {
            jobs.begin(&format!("hung-{number}"), SECOND, Box::pin(pending())).unwrap();
        }
        assert_eq!(jobs.begin("more", SECOND, after(0)).unwrap_err().code, "HOST_BUSY");
        assert_eq!(jobs.result("hung-0", SECOND * 2).await.unwrap_err().code, "TIMED_OUT");
        sleep(SECOND).await;
        for id in (0..2 * RESULTS_MAX).map(|number| number.to_string()) {
            jobs.begin(&id, SECOND, after(0)).unwrap();
            assert_eq!(jobs.result(&id, SECOND).await, Ok(Some(0.into())));
        }
        assert_eq!(lock(&jobs.0).jobs.len(), RESULTS_MAX);
    }
}
