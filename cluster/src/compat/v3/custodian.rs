//! The state of a custodian in the recordings of level 3, which has flags in place of the enum.

use serde::{Deserialize, Serialize};

use crate::workload::data::{
    DataRoot,
    custodian::{self, Job, RunningJob},
};

/// Two adjacent fields of the custodian. A struct has the same bytes as its fields in a row.
#[derive(Serialize, Deserialize)]
pub(crate) struct State {
    running: Option<Running>,
    is_stale: bool,
}

#[derive(Serialize, Deserialize)]
struct Running {
    job: Job,
    roots: Vec<DataRoot>,
    is_cancelled: bool,
    awaits_stop: bool,
    may_finish: bool,
}

impl From<State> for custodian::State {
    fn from(old: State) -> Self {
        let Some(Running { job, roots, is_cancelled, awaits_stop, may_finish }) = old.running else {
            return if old.is_stale { Self::Unread } else { Self::Idle };
        };
        let running = RunningJob { job, roots };
        if is_cancelled {
            Self::Cancelling(running)
        } else if may_finish {
            Self::SendingRest(running)
        } else if awaits_stop {
            Self::AwaitingStop(running)
        } else {
            Self::Running(running)
        }
    }
}

impl From<custodian::State> for State {
    fn from(state: custodian::State) -> Self {
        let is_stale = !state.knows_record();
        let running = match state {
            custodian::State::Unread | custodian::State::Idle => None,
            custodian::State::Running(running) => Some(without_flags(running)),
            custodian::State::AwaitingStop(running) => Some(Running { awaits_stop: true, ..without_flags(running) }),
            custodian::State::SendingRest(running) => {
                Some(Running { awaits_stop: true, may_finish: true, ..without_flags(running) })
            }
            custodian::State::Cancelling(running) => Some(Running { is_cancelled: true, ..without_flags(running) }),
        };
        Self { running, is_stale }
    }
}

fn without_flags(RunningJob { job, roots }: RunningJob) -> Running {
    Running { job, roots, is_cancelled: false, awaits_stop: false, may_finish: false }
}
