//! The states of a custodian and the transitions between them. The parent module has the table.

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{event::Job, standing::ActiveTransfer};
use crate::workload::data::{DataRoot, DataTrouble};

/// What a custodian is doing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum State {
    /// No job runs, and the record on the disk may differ from the known one. The next job reads it.
    Unread,
    /// No job runs, and the record is known.
    Idle,
    Running(RunningJob),
    /// The copy of a move has sent what it can while the replica runs. It waits for the leader to stop the replica.
    AwaitingStop(RunningJob),
    /// The copy of a move sends the rest, as soon as nothing runs on the data.
    SendingRest(RunningJob),
    /// A copy was told to break off, and has not ended yet.
    Cancelling(RunningJob),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningJob {
    pub job: Job,
    /// The roots that the view had when the job started. The job works on these.
    pub roots: Vec<DataRoot>,
}

/// A job on the record that has failed. The schedule keeps the failures of copies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct FailedJob {
    pub(super) job: Job,
    pub(super) trouble: DataTrouble,
    /// How often it has failed in a row.
    pub(super) count: u32,
    pub(super) retry_at: MonotonicTime,
}

impl State {
    pub(super) fn start(&mut self, running: RunningJob) {
        *self = Self::Running(running);
    }

    /// A job that is being cancelled may still ask for the stop, which changes nothing.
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

    /// A job that succeeds returns the record.
    pub(super) fn complete(&mut self) {
        *self = Self::Idle;
    }

    /// A job that did not finish may have changed the record all the same.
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

    /// Whether the record was read since the last job that did not finish.
    pub(crate) fn knows_record(&self) -> bool {
        match self.running_job() {
            Some(running) => running.job != Job::ReadRecord,
            None => *self == Self::Idle,
        }
    }

    pub(super) const fn has_asked_for_stop(&self) -> bool {
        matches!(self, Self::AwaitingStop(_) | Self::SendingRest(_))
    }

    /// The copy that this host is sending, unless it is being cancelled.
    pub(super) fn active_transfer(&self) -> Option<ActiveTransfer> {
        if matches!(self, Self::Cancelling(_)) {
            return None;
        }
        let Job::Send(transfer) = self.running_job()?.job else { return None };
        Some(ActiveTransfer { transfer, awaits_stop: self.has_asked_for_stop() })
    }
}
