//! The events and effects of the planner.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::behavior::DeliveryClass;
use serde::{Deserialize, Serialize};

use super::knowledge::Agreed;
use crate::{
    id::{Name, NodeId},
    workload::{change::Step, view::WorkloadReport},
};

/// What happens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "nearly every event is a report")]
pub enum Event {
    /// This node leads in a term, or does not lead.
    LeadershipChanged { term: Option<u64> },
    /// Something that concerns the planning has changed in the agreed state.
    StateChanged { agreed: Box<Agreed> },
    /// A node has reported.
    Reported {
        /// The node.
        from: NodeId,
        report: WorkloadReport,
    },
    /// It is time to plan.
    PlanTimer,
    /// A proposal has ended, with or without an answer.
    ProposalDone,
}

/// What the actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Propose what workloads need.
    Propose {
        /// The next step of each.
        steps: BTreeMap<Name, Step>,
    },
    /// Send [`Event::PlanTimer`] later.
    PlanAfter { after: Duration },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Reported { .. } => "reported",
            Self::PlanTimer => "plan-timer",
            Self::ProposalDone => "proposal-done",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            Self::PlanTimer | Self::ProposalDone => DeliveryClass::Internal,
        }
    }
}
