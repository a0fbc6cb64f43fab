//! The behavior of a relay that votes on a workload's spares.
//!
//! The relay votes for one spare per replica whose node is missing, and only while it cannot reach a leader. It stores
//! every spare that it has ever voted for on disk. This lets it prove to a leader that an unreachable spare never took
//! over, so a stop does not have to wait for that spare.

use std::collections::BTreeSet;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, ReplyId, Turn},
    codec::Message,
    collect::Collect,
};
use serde::{Deserialize, Serialize};

use super::{SpareAnswer, SpareRequest, SparesView};
use crate::id::NodeId;

/// The state that a voter stores on disk and reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareVotes {
    /// The voter never again votes based on a view older than this revision.
    pub revision: u64,
    /// The spares that the voter has voted for.
    pub voted: BTreeSet<NodeId>,
}

impl Message for SpareVotes {
    const NAME: &'static str = "votes for spares";
}

/// The state of a voter for one workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareVoter {
    pub view: SparesView,
    /// The votes that are on disk or are being written.
    pub votes: SpareVotes,
    /// The revision that has reached the disk.
    pub stored_revision: u64,
    /// The spares that currently have this voter's vote. After a restart, each stand-in sends a reminder.
    pub stand_ins: BTreeSet<NodeId>,
}

/// An input to the voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Asked {
        reply: ReplyId,
        /// The requesting node, as authenticated by its session.
        from: NodeId,
        request: SpareRequest,
        /// The replicas and spares that have no session with this relay.
        absent: BTreeSet<NodeId>,
        /// Whether this relay is in contact with a leader, which can then replace a replica itself.
        has_leader: bool,
    },
    /// The cluster has changed the workload.
    Changed { view: Box<SparesView> },
    /// A write has reached the disk. Includes the response that was waiting for it, if any.
    Stored { revision: u64, answer: Option<(ReplyId, SpareAnswer)> },
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Write the votes to disk, then send [`Event::Stored`].
    Store {
        votes: SpareVotes,
        answer: Option<(ReplyId, SpareAnswer)>,
    },
    Answer {
        reply: ReplyId,
        answer: SpareAnswer,
    },
    /// Report to the control nodes now, before the next report is due.
    Report,
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Asked { .. } => "asked",
            Self::Changed { .. } => "changed",
            Self::Stored { .. } => "stored",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Asked { .. } => DeliveryClass::Request,
            Self::Changed { .. } => DeliveryClass::Latest { key: 0 },
            Self::Stored { .. } => DeliveryClass::Internal,
        }
    }
}

impl SpareVoter {
    /// Creates a voter from its stored state. It starts voting once it has a view.
    #[must_use]
    pub fn new(votes: SpareVotes) -> Self {
        Self { view: SparesView::default(), stored_revision: votes.revision, votes, stand_ins: BTreeSet::new() }
    }

    /// The voter's report to the leader.
    #[must_use]
    pub fn report(&self) -> SpareVotes {
        SpareVotes { revision: self.stored_revision, voted: self.votes.voted.clone() }
    }

    /// Returns whether the spare gets a vote. The vote must be on disk before the spare learns of it.
    fn decide(&mut self, from: NodeId, request: SpareRequest, absent: &BTreeSet<NodeId>, has_leader: bool) -> bool {
        if !self.view.nodes.contains(&from) {
            return false;
        }
        let lost = match request {
            SpareRequest::Look => return false,
            SpareRequest::Keep if self.votes.voted.contains(&from) => {
                self.stand_ins.insert(from);
                return false;
            }
            SpareRequest::Wait => BTreeSet::new(),
            SpareRequest::Keep => absent.clone(),
            SpareRequest::Claim { lost } => lost.intersection(absent).copied().collect_set(),
        };
        self.stand_ins.remove(&from);
        let is_granted = !has_leader && self.view.has_vacancy(from, &self.stand_ins, &lost);
        if is_granted {
            self.stand_ins.insert(from);
            self.votes.voted.insert(from);
        }
        is_granted
    }

    fn follow(&mut self, view: SparesView, effects: &mut Vec<Effect>) {
        if view.revision < self.votes.revision {
            return;
        }
        let is_known = |node: &NodeId| view.nodes.contains(node) || view.leaving.contains(node);
        let voted = self.votes.voted.iter().copied().filter(is_known).collect_set();
        let votes = SpareVotes { revision: view.revision, voted };
        self.stand_ins.retain(|node| view.nodes.contains(node));
        self.view = view;
        if votes != self.votes {
            self.votes.clone_from(&votes);
            effects.push(Effect::Store { votes, answer: None });
        }
    }
}

impl Behavior for SpareVoter {
    const NAME: &'static str = "spare-voter";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, _turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Asked { reply, from, request, absent, has_leader } => {
                let is_granted = self.decide(from, request, &absent, has_leader);
                let answer = SpareAnswer { absent, stand_ins: self.stand_ins.clone() };
                effects.push(if is_granted {
                    Effect::Store { votes: self.votes.clone(), answer: Some((reply, answer)) }
                } else {
                    Effect::Answer { reply, answer }
                });
            }
            Event::Changed { view } => self.follow(*view, effects),
            Event::Stored { revision, answer } => {
                effects.extend(answer.map(|(reply, answer)| Effect::Answer { reply, answer }));
                self.stored_revision = self.stored_revision.max(revision);
                // The leader is waiting for this report before it removes a spare.
                if !self.view.leaving.is_empty() {
                    effects.push(Effect::Report);
                }
            }
        }
    }
}
