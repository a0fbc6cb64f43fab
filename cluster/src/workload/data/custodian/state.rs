//! The custodian's state machine. See the parent module for the transition table.

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{event::Job, standing::ActiveTransfer};
use crate::workload::data::{DataRoot, DataTrouble};

/// What a custodian is doing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum State {
    /// No job is running, and the record on disk may differ from the cached record. The next job reads it.
    Unread,
    /// No job is running, and the cached record is current.
    Idle,
    Running(RunningJob),
    /// A move's copy has sent what it can while the replica runs, and is waiting for the leader to stop the replica.
    AwaitingStop(RunningJob),
    /// A move's copy sends the remaining data as soon as nothing is running on the data.
    SendingRest(RunningJob),
    /// A copy has been canceled, but has not ended yet.
    Cancelling(RunningJob),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningJob {
    pub job: Job,
    /// The roots that the job operates on, taken from the view when the job started.
    pub roots: Vec<DataRoot>,
}

/// A failed record job. Failed copies are tracked by the schedule instead.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct FailedJob {
    pub(super) job: Job,
    pub(super) trouble: DataTrouble,
    /// The number of consecutive failures.
    pub(super) count: u32,
    pub(super) retry_at: MonotonicTime,
}

impl State {
    pub(super) fn start(&mut self, running: RunningJob) {
        *self = Self::Running(running);
    }

    /// Enters `AwaitingStop` if a job is running. A job that is being canceled may still request the stop, and that
    /// request is ignored.
    pub(super) fn await_stop(&mut self) {
        if let Self::Running(running) = self {
            *self = Self::AwaitingStop(running.clone());
        }
    }

    pub(super) fn send_rest(&mut self) {
        if let Self::AwaitingStop(running) = self {
            *self = Self::SendingRest(running.clone());
        }
    }

    pub(super) fn cancel(&mut self) {
        if let Self::Running(running) | Self::AwaitingStop(running) | Self::SendingRest(running) = self {
            *self = Self::Cancelling(running.clone());
        }
    }

    /// Enters `Idle`. The cached record is current, because a job that succeeds returns the record.
    pub(super) fn complete(&mut self) {
        *self = Self::Idle;
    }

    /// Enters `Unread`, because an unfinished job may still have changed the record.
    pub(super) fn abandon(&mut self) {
        *self = Self::Unread;
    }

    pub(super) const fn running_job(&self) -> Option<&RunningJob> {
        match self {
            Self::Unread | Self::Idle => None,
            Self::Running(running)
            | Self::AwaitingStop(running)
            | Self::SendingRest(running)
            | Self::Cancelling(running) => Some(running),
        }
    }

    /// Whether the record has been read since the last unfinished job.
    pub(crate) fn knows_record(&self) -> bool {
        match self.running_job() {
            Some(running) => running.job != Job::ReadRecord,
            None => *self == Self::Idle,
        }
    }

    pub(super) const fn has_asked_for_stop(&self) -> bool {
        matches!(self, Self::AwaitingStop(_) | Self::SendingRest(_))
    }

    /// The copy that this host is sending, unless it is being canceled.
    pub(super) fn active_transfer(&self) -> Option<ActiveTransfer> {
        if matches!(self, Self::Cancelling(_)) {
            return None;
        }
        let Job::Send(transfer) = self.running_job()?.job else { return None };
        Some(ActiveTransfer { transfer, awaits_stop: self.has_asked_for_stop() })
    }
}
