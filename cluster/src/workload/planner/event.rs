//! The events and effects of the planner.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use super::knowledge::Agreed;
use crate::{
    id::{Name, NodeId},
    workload::{change::Step, timeline::Observation, view::WorkloadReport},
};

/// An input to the planner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly every event is a report")]
pub enum Event {
    /// This node has become the leader in a term, or is not the leader if the term is `None`.
    LeadershipChanged { term: Option<u64> },
    /// The part of the cluster state that the planner uses has changed.
    StateChanged { agreed: Box<Agreed> },
    /// A node has reported.
    Reported {
        /// The node that sent the report.
        from: NodeId,
        report: WorkloadReport,
    },
    /// It is time to plan.
    PlanTimer,
    /// A proposal has completed, with or without a response.
    ProposalDone,
    /// The proposal of an [`Effect::Record`] has completed, with or without a response.
    #[doc(hidden)]
    Recorded,
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Propose changes to workloads.
    Propose {
        /// The next step for each workload.
        steps: BTreeMap<Name, Step>,
    },
    /// Send [`Event::PlanTimer`] later.
    PlanAfter { after: Duration },
    /// Propose additions to the workloads' timelines.
    #[doc(hidden)]
    Record { observations: BTreeMap<Name, Vec<Observation>> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Reported { .. } => "reported",
            Self::PlanTimer => "plan-timer",
            Self::ProposalDone => "proposal-done",
            Self::Recorded => "recorded",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            Self::PlanTimer | Self::ProposalDone | Self::Recorded => DeliveryClass::Internal,
        }
    }
}
