//! The state that is tracked for each container and each service of a project.
//!
//! The [`Lifecycle`] of a container is its observed run state. `exits` makes these transitions:
//!
//! | from | when | to |
//! |---|---|---|
//! | `Unobserved`, `Ended` | it is started, or is seen running | `Running` |
//! | `Unobserved`, `Running` | it is seen to have exited | `Ended`, which restarts if its policy says so |
//! | `Running` | it stays unhealthy, or the workload's check fails | `Recovering` |
//! | `Recovering` | it is seen to have exited | `Ended`, which restarts |
//! | `Ended` | someone started it, and it exited before it was seen running | `Unobserved` |
//! | any | it did not exit on its own, and so counts as never started (`stops`) | `Unobserved` |
//!
//! Its [`Disposition`] is its desired state. A container that has left `Desired` never returns to it. An outdated
//! container therefore stays `Desired` for as long as a rollback may need it (see `overlap`):
//!
//! | from | transition | to |
//! |---|---|---|
//! | `Desired` | `discard`: it is outdated or surplus, or is an adopted container that must not restart | `Obsolete` |
//! | `Obsolete` | `seal`: it is an adopted container, which is sealed instead of being removed | `Sealed` |
//! | `Sealed` | `break_seal`: it is seen running again | `Obsolete` |
//!
//! The [`Progress`] of a service tracks its runs with its current settings:
//!
//! | from | when | to |
//! |---|---|---|
//! | any | a container is seen running, or exits and will restart | `Started` |
//! | any | a container exits and will not restart | `Done` |
//! | `Unstarted` | the service turns out to have finished before | `DoneEarlier` |

use std::{collections::BTreeMap, time::Duration};

use postroad_core::time::MonotonicTime;

/// A container that has run for this long restarts with its backoff reset, as in Docker. With a longer time, a program
/// that periodically exits on purpose would wait longer at each restart.
const STEADY_AFTER: Duration = Duration::from_secs(10);

/// The state of a container, kept for as long as the engine lists it.
#[derive(Debug, Default)]
pub(super) struct ContainerRecord {
    /// The digest of the settings that it runs with.
    pub(super) settings: String,
    pub(super) lifecycle: Lifecycle,
    pub(super) disposition: Disposition,
    /// Whether it is an adopted container that had already exited when this worker first saw it. Its dependents were
    /// replaced when it exited, and must not be replaced again.
    pub(super) had_ended: bool,
    /// Whether the engine reports it as unhealthy, but it is still in its start period.
    pub(super) is_result_deferred: bool,
    /// Its stop timeout. It is kept here because an update may remove its service from the plan.
    pub(super) grace: Option<Duration>,
    /// Identifies its run (by start time) at the latest inspection.
    pub(super) run: String,
    /// When to retry renaming it, because another container had its desired name at the last attempt.
    pub(super) rename_at: Option<MonotonicTime>,
    /// Whether it listens on any port or Unix socket. This is tracked only while its service is being replaced.
    pub(super) is_listening: bool,
    /// Its Unix sockets by ID. These are also tracked only while its service is being replaced.
    pub(super) sockets: BTreeMap<u64, SocketFile>,
    /// The run on which the workload's health check was last tried, and whether it passed. Only the containers of a
    /// scaled service are checked individually.
    pub(super) checked: Option<(String, bool)>,
}

/// The file through which clients reach a Unix socket.
#[derive(Clone, Debug)]
pub(super) struct SocketFile {
    pub(super) path: String,
    /// The file's inode when the socket was first seen.
    pub(super) inode: Option<u64>,
    /// Whether the file has been deleted or replaced.
    pub(super) is_lost: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Lifecycle {
    /// It has not been seen to run or to exit.
    #[default]
    Unobserved,
    Running(Uptime),
    /// It must be stopped and then started again.
    Recovering,
    Ended {
        restarts: bool,
    },
}

/// One run of a container, from a start to the next exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Uptime {
    pub(super) since: MonotonicTime,
    /// Whether it has passed its own health check during this run.
    pub(super) was_healthy: bool,
    pub(super) unhealthy_since: Option<MonotonicTime>,
}

impl Uptime {
    pub(super) const fn new(since: MonotonicTime) -> Self {
        Self { since, was_healthy: false, unhealthy_since: None }
    }

    /// The time from which the container counts as running steadily.
    pub(super) const fn steady_from(&self) -> MonotonicTime {
        self.since.saturating_add(STEADY_AFTER)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Disposition {
    #[default]
    Desired,
    /// It must stop permanently. It is then removed if Postroad created it, and sealed if it was adopted.
    Obsolete,
    /// It is an adopted container that has exited, and that the engine can no longer start.
    Sealed,
}

impl Disposition {
    pub(super) fn discard(&mut self) {
        if *self == Self::Desired {
            *self = Self::Obsolete;
        }
    }

    pub(super) fn seal(&mut self) {
        if *self == Self::Obsolete {
            *self = Self::Sealed;
        }
    }

    pub(super) fn break_seal(&mut self) {
        if *self == Self::Sealed {
            *self = Self::Obsolete;
        }
    }
}

/// The state of a service, kept until its settings change.
#[derive(Debug, Default)]
pub(super) struct ServiceRecord {
    pub(super) progress: Progress,
    /// Whether the replica's current version started this service. If so, the version is not proven until the service
    /// works.
    pub(super) is_on_trial: bool,
    /// Whether it was already unhealthy before the update that restarted it. If so, the update is not blamed.
    pub(super) is_exempt: bool,
    /// Whether a container is created for it even if it has finished, so that `docker start` can run it again. This is
    /// done only once, when a new replica starts, because the images are known to be present then.
    pub(super) may_get_idle_container: bool,
    /// The number of consecutive starts that were rejected or quickly followed by an exit.
    pub(super) failures: u32,
    pub(super) restarts: u32,
    /// The end of its backoff after an exit or a rejected start.
    pub(super) not_before: MonotonicTime,
    /// The current fault. It is cleared when the service is healthy again.
    pub(super) fault: Option<String>,
    /// What its report says about a container that someone else created for it. This is not a fault.
    pub(super) foreign_warning: Option<String>,
    /// When it was last seen running in its start period without being ready.
    pub(super) last_seen_starting: Option<MonotonicTime>,
    /// Whether its new containers have passed the workload's health check.
    pub(super) has_passed: bool,
    /// When the start period of its new containers began during the overlap.
    pub(super) unready_since: Option<MonotonicTime>,
    /// Whether the project failed while this service's new containers had the traffic. If so, those containers get no
    /// more connections until the next update.
    pub(super) is_rejected: bool,
    /// Whether it is a server that an update has taken down, and that is not listening again yet.
    pub(super) awaits_listener: bool,
    /// The number of connections that were spread over its containers.
    pub(super) connections: usize,
}

impl ServiceRecord {
    /// Whether a fault of this service is blamed on the replica's current version.
    pub(super) const fn counts_against_version(&self) -> bool {
        self.is_on_trial && !self.is_exempt
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has not started yet. Its first start waits for its dependencies.
    #[default]
    Unstarted,
    /// It is running or will restart. As in Docker, a restart does not wait for other services.
    Started,
    /// It has exited and will not restart.
    Done,
    /// It had finished before this record was created.
    DoneEarlier,
}

impl Progress {
    /// Whether one of its containers has been seen to run or to exit.
    pub(super) const fn has_started(self) -> bool {
        matches!(self, Self::Started | Self::Done)
    }

    pub(super) const fn is_done(self) -> bool {
        matches!(self, Self::Done | Self::DoneEarlier)
    }

    /// Marks the service as finished, although no exit was seen.
    pub(super) const fn assume_done(&mut self) {
        *self = if self.has_started() { Self::Done } else { Self::DoneEarlier };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unwanted_containers_are_sealed_and_none_becomes_wanted_again() {
        use Disposition::{Desired, Obsolete, Sealed};
        let after = |mut disposition: Disposition, transition: fn(&mut Disposition)| {
            transition(&mut disposition);
            disposition
        };
        for (before, discarded, sealed, seen_running) in [
            (Desired, Obsolete, Desired, Desired),
            (Obsolete, Obsolete, Sealed, Obsolete),
            (Sealed, Sealed, Sealed, Obsolete),
        ] {
            assert_eq!(after(before, Disposition::discard), discarded, "{before:?}");
            assert_eq!(after(before, Disposition::seal), sealed, "{before:?}");
            assert_eq!(after(before, Disposition::break_seal), seen_running, "{before:?}");
        }
    }

    #[test]
    fn assume_done_records_whether_the_start_was_observed() {
        for (mut progress, expected) in [
            (Progress::Unstarted, Progress::DoneEarlier),
            (Progress::Started, Progress::Done),
            (Progress::Done, Progress::Done),
            (Progress::DoneEarlier, Progress::DoneEarlier),
        ] {
            progress.assume_done();
            assert_eq!(progress, expected);
        }
    }
}
