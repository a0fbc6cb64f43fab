//! The events and effects of a replica's health checker.

use core::time::Duration;

use postroad_core::{behavior::DeliveryClass, codec::Since};
use serde::{Deserialize, Serialize};

use crate::{
    id::Version,
    workload::{
        health::{
            check_plan::{CheckPlan, Probe},
            report::ReplicaHealth,
        },
        lease::Epoch,
    },
};

/// A running replica that has not been told to stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each of these facts is independent of the others")]
pub struct Watched {
    pub epoch: Epoch,
    /// The version of the view that it was started with.
    pub version: Version,
    pub check: Option<CheckPlan>,
    /// How long it must be healthy to prove its revision, while that is on trial.
    pub prove_after: Option<Duration>,
    /// Whether the replica was already running when the node's process started.
    pub is_found: bool,
    /// Whether it is a strict replica.
    pub has_lease: bool,
    /// Whether it is a strict replica that another node could take over.
    pub may_move: bool,
    /// Whether it is a strict replica that must be replaced by a newer version.
    pub is_outdated: bool,
    /// The latest reload order.
    pub reload: Version,
    /// The latest reload order that the replica has received or that predates its start.
    pub reloaded: Version,
    /// Incremented to restart a project's checks while its replica keeps running.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub run: u32,
    /// Whether the replica is still the adopted container or project, with no changes.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub is_adopted: bool,
}

/// The action to take when a replica fails its checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remedy {
    /// Keep the replica running, because it may still become healthy.
    Wait,
    /// Stop the replica, and start another on the same node.
    Restart,
    /// Stop the replica, and let another node try.
    Move,
}

/// An input to the checker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The current replica has changed. `None` means that there is no replica.
    Changed { replica: Option<Box<Watched>> },
    /// A check has ended.
    Checked {
        epoch: Epoch,
        /// Why it failed, if it did.
        failure: Option<String>,
    },
    /// A timer has fired.
    Timer { number: u64 },
    /// A check ended without a result, because the container engine is down or unresponsive.
    Unanswered {
        epoch: Epoch,
        reason: String,
        /// Whether the engine has started the replica, as far as the node knows.
        is_started: bool,
    },
    /// A check did not pass, but the project's own startup order and health settings allow more time.
    Waiting { epoch: Epoch, reason: String },
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Check the replica, and send [`Event::Checked`].
    Check { epoch: Epoch, probe: Probe, timeout: Duration },
    /// Enable or disable new traffic to the replica.
    Tell { epoch: Epoch, serves: bool },
    /// Record a failure together with the replica's output, report it, and apply the remedy.
    Fail { epoch: Epoch, reason: String, remedy: Remedy },
    /// Stop an outdated replica.
    Stop { epoch: Epoch },
    /// Send the replica its reload signal.
    Reload { epoch: Epoch, order: Version },
    /// Put the replica's health into the node's reports.
    Report {
        epoch: Epoch,
        health: Option<ReplicaHealth>,
        /// Whether to report now, before the next report is due.
        is_news: bool,
    },
    /// Send [`Event::Timer`] later.
    TimerAfter { number: u64, after: Duration },
    /// Stop a strict replica that the engine has not started, so that another node can try. This does not count as a
    /// failure.
    GiveWay { epoch: Epoch, reason: String },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Changed { .. } => "changed",
            Self::Checked { .. } => "checked",
            Self::Timer { .. } => "timer",
            Self::Unanswered { .. } => "unanswered",
            Self::Waiting { .. } => "waiting",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Changed { .. } => DeliveryClass::Latest { key: 0 },
            Self::Checked { .. } | Self::Timer { .. } | Self::Unanswered { .. } | Self::Waiting { .. } => {
                DeliveryClass::Internal
            }
        }
    }
}
