//! The node-side behavior for a workload without a lease, such as a workload with several replicas.
//!
//! The node runs its replica for as long as the cluster wants it to, even while no control node is reachable. Multiple
//! replicas are normal here, so nothing stops a replica on a node that is cut off. A spare also has a placement (see
//! `stand_in`).

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

pub use self::slots::Former;
use super::{
    health::restart::STEADY_AFTER,
    lease::Epoch,
    spare::{SpareAnswer, SpareRequest, watch::Watch},
    view::{PlacementReport, PlacementView, ReplicaView},
};
use crate::id::{NodeId, Version};

mod slots;
mod stand_in;

/// A node's state for one workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Placement {
    /// The desired state on this node.
    pub view: PlacementView,
    /// The current phase.
    pub phase: Phase,
    /// The highest epoch of any replica on this node, as stored on disk.
    pub last: Epoch,
    /// The number of consecutive replicas that failed soon after starting.
    pub failures: u32,
    /// The number of the newest timer. Earlier timers are ignored.
    pub timer: u64,
    /// The version whose containers the host could start now.
    #[serde(default, with = "Since::<2>")]
    pub prepared: Option<Version>,
    /// The replica in a deployment's other slot.
    #[serde(default, with = "Since::<2>")]
    pub former: Option<Former>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub watch: Watch,
    /// Whether the state of the workload's data forbids a start.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub is_barred: bool,
}

/// A placement's current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Nothing is running.
    Idle,
    /// A replica has failed, and the restart backoff is in effect.
    Waiting,
    /// The node writes the epoch and the version of the next replica to disk.
    Writing {
        /// The epoch of the next replica.
        epoch: Epoch,
        /// Log index of the program that the replica will run.
        version: Version,
    },
    /// A replica is running.
    Running(Running),
    /// The replica receives no new connections, and will stop soon.
    Draining {
        /// The epoch of the draining replica.
        epoch: Epoch,
    },
    /// The replica was told to stop.
    Ending {
        /// The epoch of the stopping replica.
        epoch: Epoch,
    },
}

/// A running replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    pub epoch: Epoch,
    /// Log index of the program that this replica runs.
    pub version: Version,
    /// When this node's process started the replica, or found it running.
    pub since: MonotonicTime,
    /// Whether the replica receives connections.
    pub serves: bool,
    /// Unused. Recordings from release 0.1.0 store a count of failed checks here.
    misses: u32,
}

/// An input to the placement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The desired state has changed.
    Changed { view: Box<PlacementView> },
    /// A timer has fired.
    Timer { number: u64 },
    /// The epoch of the next replica is on disk.
    Written { epoch: Epoch },
    /// A replica that the node's previous process started is still running.
    Found {
        epoch: Epoch,
        /// Log index of the program that this replica runs.
        version: Version,
    },
    /// The health checker has reported a result.
    Checked {
        /// The epoch of the replica that was checked.
        epoch: Epoch,
        /// Whether the replica may receive connections.
        accepts: bool,
    },
    /// A replica has stopped completely.
    Gone {
        /// The epoch of the replica that stopped.
        epoch: Epoch,
    },
    /// The version whose containers the host can start now, if any.
    Prepared { version: Option<Version> },
    /// A replica has finished draining.
    Drained { epoch: Epoch },
    /// The host has prepared this version, and the running Compose project has been updated to it in place.
    Renewed { epoch: Epoch, version: Version },
    /// This spare cannot reach a leader, and it is time to query the voters.
    #[doc(hidden)]
    RoundDue,
    #[doc(hidden)]
    VotersAnswered { answers: Vec<SpareAnswer> },
    #[doc(hidden)]
    Barred { is_barred: bool },
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Persist which replica is started next.
    Write {
        epoch: Epoch,
        /// Log index of the program that the replica will run.
        version: Version,
    },
    /// Start the replica.
    Start {
        epoch: Epoch,
        /// The program and settings that the replica runs with.
        #[serde(rename = "copy")]
        replica: Box<ReplicaView>,
    },
    /// Appears only in recordings from release 0.1.0.
    Check { epoch: Epoch, port: u16 },
    /// Stop the replica.
    Stop,
    /// Report to the control nodes now, before the next report is due.
    Report,
    /// Send [`Event::Timer`] later.
    TimerAfter { number: u64, after: Duration },
    /// Move the replica to the other slot, where it receives connections whenever its successor does not.
    SetAside { epoch: Epoch },
    /// Stop sending new connections to the replica in one of two slots.
    Close { epoch: Epoch },
    /// Send [`Event::Drained`] when no connection to the replica is open, or after this time.
    DrainedAfter { epoch: Epoch, after: Duration },
    /// Stop the former replica.
    StopFormer,
    /// Send [`Event::RoundDue`] after a pause, once this node cannot reach a leader.
    #[doc(hidden)]
    AwaitRound,
    /// Ask each voter, and send [`Event::VotersAnswered`].
    #[doc(hidden)]
    AskVoters { voters: BTreeSet<NodeId>, request: SpareRequest },
    /// Log that this spare is taking over because these nodes are lost.
    #[doc(hidden)]
    SteppedIn { lost: BTreeSet<NodeId> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Changed { .. } => "changed",
            Self::Timer { .. } => "timer",
            Self::Written { .. } => "written",
            Self::Found { .. } => "found",
            Self::Checked { .. } => "checked",
            Self::Gone { .. } => "gone",
            Self::Prepared { .. } => "prepared",
            Self::Drained { .. } => "drained",
            Self::Renewed { .. } => "renewed",
            Self::RoundDue => "round-due",
            Self::VotersAnswered { .. } => "voters-answered",
            Self::Barred { .. } => "barred",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Changed { .. } => DeliveryClass::Latest { key: 0 },
            Self::Prepared { .. } => DeliveryClass::Latest { key: 1 },
            Self::Barred { .. } => DeliveryClass::Latest { key: 2 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Placement {
    /// A node on which nothing runs yet. `last` is the epoch on its disk.
    #[must_use]
    pub const fn new(view: PlacementView, last: Epoch) -> Self {
        Self {
            view,
            phase: Phase::Idle,
            last,
            failures: 0,
            timer: 0,
            prepared: None,
            former: None,
            watch: Watch::NEW,
            is_barred: false,
        }
    }

    /// Whether one of its replicas gets connections.
    #[must_use]
    pub const fn serves(&self) -> bool {
        matches!(self.phase, Phase::Running(running) if running.serves)
            || matches!(self.former, Some(former) if former.stands_by)
    }

    /// The node's report on this placement. If there are two replicas, it describes the replica that receives
    /// connections.
    #[must_use]
    pub const fn report(&self) -> PlacementReport {
        let version = match (self.phase, self.former) {
            (Phase::Running(running), _) if running.serves => running.version,
            (_, Some(former)) if former.stands_by => former.version,
            (Phase::Running(running), _) => running.version,
            _ => Version(0),
        };
        let is_vacated = matches!(self.phase, Phase::Idle | Phase::Waiting) && !self.is_wanted();
        PlacementReport {
            revision: self.view.revision,
            version,
            serves: self.serves(),
            drains: matches!(self.phase, Phase::Draining { .. } | Phase::Ending { .. })
                || is_vacated && self.former.is_some(),
            is_empty: is_vacated && self.former.is_none(),
        }
    }

    /// Whether a replica of the view could start now. A process needs no preparation.
    fn is_prepared(&self) -> bool {
        !self.is_barred
            && (self.view.replica.program.containers.is_none() || self.prepared == Some(self.view.replica.version))
    }

    fn wake_after(&mut self, after: Duration, effects: &mut Vec<Effect>) {
        self.timer += 1;
        effects.push(Effect::TimerAfter { number: self.timer, after });
    }

    /// Starts or stops the replica so that it matches what the cluster wants.
    fn follow(&mut self, effects: &mut Vec<Effect>) {
        match self.phase {
            Phase::Idle if self.is_wanted() && self.is_prepared() => self.begin(effects),
            Phase::Idle | Phase::Waiting if !self.is_wanted() => {
                self.phase = Phase::Idle;
                self.failures = 0;
                effects.push(Effect::Report);
            }
            Phase::Running(running) if !self.is_wanted() => self.drain(running, effects),
            Phase::Running(running) if running.version < self.view.oldest && self.is_prepared() => {
                self.replace(running, effects);
            }
            _ => {}
        }
    }

    fn begin(&mut self, effects: &mut Vec<Effect>) {
        // Revisions increase with each change, even when a workload is removed and added again under the same name. A
        // node that gets a replica after another node therefore has a higher epoch.
        let version = self.view.replica.version;
        let lowest = Epoch::of_voters(self.view.revision.max(version.0).try_into().unwrap_or(u32::MAX));
        let epoch = self.last.max(self.raised_epoch(lowest)).next();
        self.phase = Phase::Writing { epoch, version };
        self.last = epoch;
        effects.push(Effect::Write { epoch, version });
    }

    fn written(&mut self, now: MonotonicTime, written: Epoch, effects: &mut Vec<Effect>) {
        let Phase::Writing { epoch, version } = self.phase else { return };
        if epoch != written {
            return;
        }
        // The program may have changed meanwhile, and the disk must record the program that the replica runs.
        if !self.is_wanted() || version != self.view.replica.version || !self.is_prepared() {
            self.phase = Phase::Idle;
            return self.follow(effects);
        }
        effects.push(Effect::Start { epoch, replica: Box::new(self.view.replica.clone()) });
        let has_check = self.view.port.is_some() || self.view.replica.check.is_some();
        self.run(now, epoch, version, !has_check, effects);
    }

    fn run(&mut self, now: MonotonicTime, epoch: Epoch, version: Version, serves: bool, effects: &mut Vec<Effect>) {
        self.phase = Phase::Running(Running { epoch, version, since: now, serves, misses: 0 });
        effects.push(Effect::Report);
    }

    fn checked(&mut self, epoch: Epoch, serves: bool, effects: &mut Vec<Effect>) {
        let Phase::Running(running) = &mut self.phase else { return };
        if running.epoch == epoch && running.serves != serves {
            running.serves = serves;
            effects.push(Effect::Report);
            // An outdated replica may have been waiting for the other slot to become free. If it has stopped serving,
            // it can be replaced without waiting.
            if self.former.is_some() {
                self.follow(effects);
            }
        }
    }

    /// Stops accepting new connections, and gives open connections time to finish.
    fn drain(&mut self, Running { epoch, serves, .. }: Running, effects: &mut Vec<Effect>) {
        let after = self.view.drain_time();
        let waits = serves && !after.is_zero();
        if waits || self.former.is_some() {
            effects.push(Effect::Close { epoch });
        }
        if !waits {
            return self.end(epoch, effects);
        }
        self.phase = Phase::Draining { epoch };
        effects.extend([Effect::Report, Effect::DrainedAfter { epoch, after }]);
    }

    fn end(&mut self, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.phase = Phase::Ending { epoch };
        effects.push(Effect::Stop);
    }

    fn gone(&mut self, now: MonotonicTime, epoch: Epoch, effects: &mut Vec<Effect>) {
        if self.former.take_if(|former| former.epoch == epoch).is_some() {
            effects.push(Effect::Report);
            return self.follow(effects);
        }
        self.phase = match self.phase {
            Phase::Running(running) if running.epoch == epoch => {
                let was_steady = now.duration_since(running.since) >= STEADY_AFTER;
                self.failures = if was_steady { 0 } else { self.failures.saturating_add(1) };
                let after = self.view.replica.restart.wait(self.failures);
                if !after.is_zero() && self.is_wanted() {
                    self.wake_after(after, effects);
                    Phase::Waiting
                } else {
                    Phase::Idle
                }
            }
            Phase::Draining { epoch: own } | Phase::Ending { epoch: own } if own == epoch => Phase::Idle,
            _ => return,
        };
        self.follow(effects);
    }

    fn wake(&mut self, effects: &mut Vec<Effect>) {
        if self.phase == Phase::Waiting {
            self.phase = Phase::Idle;
            self.follow(effects);
        }
    }
}

impl Behavior for Placement {
    const NAME: &'static str = "placement";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Changed { view } => {
                let had = core::mem::replace(&mut self.view, *view);
                // Skip the backoff if the failures belong to a different program, or if the delay settings have
                // changed.
                if (had.replica.version, had.replica.restart) != (self.view.replica.version, self.view.replica.restart)
                {
                    self.failures = 0;
                    if self.phase == Phase::Waiting {
                        self.phase = Phase::Idle;
                    }
                }
                if had != self.view || self.phase == Phase::Idle && self.is_wanted() {
                    self.follow(effects);
                }
            }
            Event::Timer { number } if number == self.timer => self.wake(effects),
            Event::Written { epoch } => self.written(turn.now, epoch, effects),
            Event::Found { epoch, version } => {
                self.last = self.last.max(epoch);
                // Assume that the replica was serving, unless the other slot also has a replica, which may have been
                // serving instead.
                self.run(turn.now, epoch, version, self.former.is_none(), effects);
                self.follow(effects);
            }
            Event::Checked { epoch, accepts } => self.checked(epoch, accepts, effects),
            Event::Gone { epoch } => self.gone(turn.now, epoch, effects),
            Event::Prepared { version } => {
                if core::mem::replace(&mut self.prepared, version) != version {
                    self.follow(effects);
                }
            }
            Event::Barred { is_barred } => {
                if core::mem::replace(&mut self.is_barred, is_barred) != is_barred {
                    self.follow(effects);
                }
            }
            Event::Renewed { epoch, version } => {
                self.prepared = Some(version);
                if matches!(self.phase, Phase::Running(running) if running.epoch == epoch && running.version < version)
                {
                    self.run(turn.now, epoch, version, false, effects);
                }
                self.follow(effects);
            }
            Event::Drained { epoch } if self.former.is_some_and(|former| former.epoch == epoch) => {
                effects.push(Effect::StopFormer);
            }
            Event::Drained { epoch } if self.phase == (Phase::Draining { epoch }) => self.end(epoch, effects),
            Event::RoundDue => self.begin_round(turn.now, effects),
            Event::VotersAnswered { answers } => self.end_round(turn.now, &answers, effects),
            Event::Timer { .. } | Event::Drained { .. } => {}
        }
        self.retire_former(effects);
        self.await_round(effects);
    }
}

#[cfg(test)]
mod tests;
