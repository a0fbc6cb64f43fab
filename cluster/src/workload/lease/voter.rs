//! The voter: the behavior of a relay that votes on a workload's lease.
//!
//! A voter promises to support only one node at a time, and never shortens a promise. It grants a request only after
//! the promise has been written to disk.

use core::time::Duration;
use std::collections::VecDeque;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, ReplyId, Turn},
    codec::Message,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{Answer, Ask, Ended, Epoch, LeasePolicy, Mark, Reply, Terms, VoterView, Wanted};
use crate::id::NodeId;

/// The maximum number of responses waiting for the disk. A candidate asks twice a second, and retries if it gets no
/// response.
const WAITING_MAX: usize = 64;

/// A voter's persistent state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The newest policy that the voter knows.
    pub policy: LeasePolicy,
    /// The highest epoch that the voter has ever voted for.
    pub highest: Epoch,
    /// The epoch of the last promise.
    pub epoch: Epoch,
    /// The node that got the last promise.
    pub holder: Option<NodeId>,
    /// An upper bound on the remaining duration of any promise given so far. After a restart, the voter honors its last
    /// promise for this long.
    pub span: Duration,
}

impl Message for VoteRecord {
    const NAME: &'static str = "record of a voter";
}

impl VoteRecord {
    /// The record of a voter that has promised nothing yet.
    #[must_use]
    pub const fn new(policy: LeasePolicy) -> Self {
        Self { policy, highest: Epoch(0), epoch: Epoch(0), holder: None, span: Duration::ZERO }
    }
}

/// The state of a voter for one workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Voter {
    /// A random number that distinguishes this start of the voter from earlier starts.
    pub start: u64,
    /// The record that is on disk or is being written.
    pub record: VoteRecord,
    /// When the promise ends.
    pub until: MonotonicTime,
    /// When the promise last changed to another node or epoch, or was released.
    pub changed: MonotonicTime,
    /// Whether the promised epoch is over, for example because its holder reported that the replica is gone.
    pub is_ended: bool,
    /// The sequence number of the record's latest write. Writes are numbered from 1.
    pub written: u64,
    /// The number of the newest write that has reached the disk.
    pub stored: u64,
    /// The number of the first write that has the newest policy.
    pub policy_written: u64,
    /// The revision of the policy on disk.
    pub stored_revision: u64,
    /// The responses that are waiting for the disk, each with the number of the write that it depends on.
    pub waiting: VecDeque<(u64, ReplyId, Answer)>,
}

/// An input to the voter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Event {
    /// A node asks for the promise.
    Asked {
        /// Identifies the pending request.
        reply: ReplyId,
        /// The request.
        ask: Ask,
    },
    /// A node polls the voter's state, which changes nothing.
    Viewed {
        /// Identifies the pending request.
        reply: ReplyId,
    },
    /// A node has reported that its replica has stopped.
    Ended {
        /// The node's statement, which arrived over that node's own session.
        ended: Ended,
    },
    /// The cluster has a newer policy.
    PolicyChanged { policy: Box<LeasePolicy> },
    /// A write has reached the disk.
    Stored { number: u64 },
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Write the record to disk, then send [`Event::Stored`].
    Store {
        /// The number of the write.
        number: u64,
        record: Box<VoteRecord>,
    },
    /// Respond to a request for the promise.
    Answer {
        /// Identifies the pending request.
        reply: ReplyId,
        answer: Answer,
    },
    /// Respond to a poll.
    Show {
        /// Identifies the pending request.
        reply: ReplyId,
        /// The response.
        view: VoterView,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Asked { .. } => "asked",
            Self::Viewed { .. } => "viewed",
            Self::Ended { .. } => "ended",
            Self::PolicyChanged { .. } => "policy-changed",
            Self::Stored { .. } => "stored",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Asked { .. } | Self::Viewed { .. } | Self::Ended { .. } => DeliveryClass::Request,
            Self::PolicyChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::Stored { .. } => DeliveryClass::Internal,
        }
    }
}

impl Voter {
    /// Creates a voter from its stored record. The expiry time of the last promise is not stored, so the promise runs
    /// for its full duration again.
    #[must_use]
    pub fn new(record: VoteRecord, start: u64, now: MonotonicTime) -> Self {
        let revision = record.policy.revision;
        Self {
            start,
            until: now.saturating_add(record.span),
            changed: now,
            // If the workload is stopped, treat the epoch as ended so that it cannot be renewed. Before it restarted,
            // the voter may have reported that the promise had expired, and the leader relies on that report as proof
            // of the stop.
            is_ended: record.holder.is_some() && record.policy.wanted == Wanted::Stopped,
            written: 0,
            stored: 0,
            policy_written: 0,
            stored_revision: revision,
            waiting: VecDeque::new(),
            record,
        }
    }

    /// Decides on a node's request, and makes the promise if the reply is yes.
    fn vote(&mut self, now: MonotonicTime, ask: &Ask) -> Reply {
        let revision = self.record.policy.revision;
        if ask.revision < revision && !self.may_renew_with_old_policy(ask) {
            return Reply::Outdated;
        }
        if ask.revision > revision {
            return Reply::Behind;
        }
        if !self.policy_allows(now, ask) {
            return Reply::Closed;
        }
        if now < self.until && self.record.holder != Some(ask.node) {
            return Reply::Held { left: self.until.duration_since(now) };
        }
        if self.is_epoch_too_low(ask) {
            return Reply::Lower { highest: self.record.highest };
        }
        self.promise(now, ask);
        Reply::Yes
    }

    /// Whether the last promise went to this node and this epoch, and that epoch is not over.
    fn has_promised(&self, ask: &Ask) -> bool {
        self.record.holder == Some(ask.node) && self.record.epoch == ask.epoch && !self.is_ended
    }

    /// Whether a node may renew its promise although it has missed a policy change, perhaps because it cannot reach a
    /// control node. The node must always know the current voters, or two majorities might not overlap.
    fn may_renew_with_old_policy(&self, ask: &Ask) -> bool {
        if ask.is_first || !self.has_promised(ask) {
            return false;
        }
        let policy = &self.record.policy;
        if ask.is_stopping() {
            // A node that was removed from the candidates receives no later policy, but may finish its stop.
            ask.revision >= u64::from(policy.voters_version)
        } else {
            policy.admits(ask.node) && ask.epoch.voters_version() == policy.voters_version
        }
    }

    /// Whether the policy lets this voter give the promise that the node asks for.
    fn policy_allows(&self, now: MonotonicTime, ask: &Ask) -> bool {
        let policy = &self.record.policy;
        // Reject impossible requests: a promise that is longer than the slowest terms allow, or an epoch from a later
        // voter set than the policy's.
        if ask.span > Terms::SLOW.duration || ask.epoch.voters_version() > policy.voters_version {
            return false;
        }
        if policy.admits(ask.node) {
            return true;
        }
        // Any other node may only renew its existing promise while it stops its replica. An expired promise for a
        // stopped workload is never renewed, because its expiry proves the stop.
        let has_proved_stop = policy.wanted == Wanted::Stopped && now >= self.until;
        !ask.is_first && self.has_promised(ask) && !has_proved_stop
    }

    /// Whether to reject a request because of its epoch. An election needs a higher epoch than any that this voter has
    /// voted for. A renewal is exempt if it already has this voter's promise, or if a majority has since confirmed the
    /// holder.
    fn is_epoch_too_low(&self, ask: &Ask) -> bool {
        if ask.epoch > self.record.highest {
            return false;
        }
        if ask.is_first {
            return true;
        }
        !self.has_promised(ask) && !self.is_covered(ask)
    }

    /// Whether a majority has confirmed the node after this voter voted for a higher epoch. If so, the higher epoch has
    /// never won and never will.
    fn is_covered(&self, ask: &Ask) -> bool {
        ask.covered.is_some_and(|mark| mark.start == self.start && mark.at > self.changed)
    }

    /// Grants the promise to the requesting node, or extends its existing promise.
    fn promise(&mut self, now: MonotonicTime, ask: &Ask) {
        if !self.has_promised(ask) {
            self.record.epoch = ask.epoch;
            self.record.holder = Some(ask.node);
            self.record.highest = self.record.highest.max(ask.epoch);
            self.changed = now;
            self.is_ended = false;
        }
        let until = now.saturating_add(ask.span);
        if until >= self.until {
            self.until = until;
            self.record.span = ask.span;
        } else {
            // An earlier promise, such as one for a reload, outlasts this promise, so its span stays on disk.
            self.record.span = self.record.span.max(ask.span);
        }
    }

    /// Releases the voter from its promise when the holder reports that the promised replica is gone.
    fn end_promise(&mut self, now: MonotonicTime, ended: Ended) {
        if self.record.holder == Some(ended.node) && self.record.epoch == ended.epoch {
            self.until = now;
            self.changed = now;
            self.is_ended = true;
        }
    }

    fn adopt_policy(&mut self, policy: &LeasePolicy) {
        if policy.revision > self.record.policy.revision {
            self.record.policy = policy.clone();
        }
    }

    /// The voter's response to a poll.
    #[doc(hidden)]
    #[must_use]
    pub fn view(&self, now: MonotonicTime) -> VoterView {
        VoterView {
            revision: self.stored_revision,
            holder: self.record.holder,
            left: self.until.duration_since(now),
            highest: self.record.highest,
        }
    }

    /// Writes the record if the event has changed it.
    fn store_if_changed(&mut self, before: &VoteRecord, effects: &mut Vec<Effect>) {
        if self.record == *before {
            return;
        }
        self.written += 1;
        if self.record.policy.revision > before.policy.revision {
            self.policy_written = self.written;
        }
        effects.push(Effect::Store { number: self.written, record: Box::new(self.record.clone()) });
    }

    /// Sends a response, but holds back a yes until the promise is on disk, because a restart would otherwise lose it.
    /// The in-memory state has already changed, so the vote cannot go to a second node in the meantime.
    fn send_or_hold(&mut self, reply: ReplyId, answer: Answer, effects: &mut Vec<Effect>) {
        let is_on_disk = self.stored == self.written;
        if answer.reply != Reply::Yes || is_on_disk {
            effects.push(Effect::Answer { reply, answer });
        } else if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((self.written, reply, answer));
        }
    }

    /// Records that a write has reached the disk, and sends the responses that were waiting for it.
    fn on_stored(&mut self, number: u64, effects: &mut Vec<Effect>) {
        self.stored = self.stored.max(number);
        if self.stored >= self.policy_written {
            self.stored_revision = self.record.policy.revision;
        }
        while let Some((_, reply, answer)) = self.waiting.pop_front_if(|(write, ..)| *write <= self.stored) {
            effects.push(Effect::Answer { reply, answer });
        }
    }
}

impl Behavior for Voter {
    const NAME: &'static str = "lease-voter";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let before = self.record.clone();
        match event {
            Event::Asked { reply, ask } => {
                let decision = self.vote(turn.now, &ask);
                self.store_if_changed(&before, effects);
                let mark = Mark { start: self.start, at: turn.now };
                let answer = Answer { epoch: ask.epoch, round: ask.round, mark, reply: decision };
                self.send_or_hold(reply, answer, effects);
            }
            Event::Viewed { reply } => effects.push(Effect::Show { reply, view: self.view(turn.now) }),
            Event::Ended { ended } => self.end_promise(turn.now, ended),
            Event::PolicyChanged { policy } => {
                self.adopt_policy(&policy);
                self.store_if_changed(&before, effects);
            }
            Event::Stored { number } => self.on_stored(number, effects),
        }
    }
}
