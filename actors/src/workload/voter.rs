//! A relay's actor that votes on one workload's lease. It persists the promises of [`Voter`], and sends its responses.

use std::sync::Arc;

use postroad_cluster::{
    id::{Name, NodeId},
    limits::CALL_TIMEOUT,
    workload::{
        lease::{
            LeasePolicy,
            voter::{Effect, Event, VoteRecord, Voter},
        },
        view::WorkloadView,
        wire::{LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::{
    codec,
    context::{ContextGuard, context},
};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_store::{KeyWrite, StoreError, Table};

use crate::context::NodeContext;

type Me = Handle<Voter, LeaseResponse>;

/// Executes the voter's effects.
pub(super) struct VoterHandler {
    node: Arc<NodeContext>,
    workload: Name,
    /// The policy from the replicated state.
    policy: LeasePolicy,
}

/// The key of a workload's [`VoteRecord`] in the store.
fn record_key(workload: &Name) -> Vec<u8> {
    format!("voted/{workload}").into_bytes()
}

fn policy_in_snapshot(node: &NodeContext, workload: &Name) -> Option<LeasePolicy> {
    let accepted = node.snapshot()?;
    let item = accepted.content.workloads.workloads.get(workload)?;
    Some(item.lease.clone())
}

impl VoterHandler {
    /// Creates the voter from its record on disk, and its handler. `first` is the policy to use if the snapshot does
    /// not have the workload.
    pub(super) fn begin(
        node: &Arc<NodeContext>,
        workload: &Name,
        first: &LeasePolicy,
    ) -> Result<(Voter, Self), String> {
        let policy = policy_in_snapshot(node, workload).unwrap_or_else(|| first.clone());
        let stored = node.store.get(Table::Promise, &record_key(workload)).map_err(|error| error.to_string())?;
        let record = match stored {
            Some(bytes) => codec::decode(&bytes).map_err(|error| error.to_string())?,
            // A new voter starts at revision 0, because a policy counts as known only once it is on disk. The first
            // event brings the real revision, which causes it to be written.
            None => VoteRecord::new(LeasePolicy { revision: 0, ..policy.clone() }),
        };
        let voter = Voter::new(record, node.entropy.next_u64(), node.now());
        let handler = Self { node: Arc::clone(node), workload: workload.clone(), policy };
        Ok((voter, handler))
    }

    /// Writes the record, and notifies the voter when it is on disk. A failed write makes the actor fail.
    fn store_record(&self, number: u64, record: &VoteRecord, me: &Me) {
        let value = Some(codec::encode(record));
        let write = KeyWrite { table: Table::Promise, key: record_key(&self.workload), value };
        let voter = me.clone();
        let workload = self.workload.clone();
        let origin = context();
        let done = move |stored: Result<(), StoreError>| match stored {
            Ok(()) => {
                // The vote is sent while this event is handled, so the event belongs to the request's trace.
                let _in_trace = ContextGuard::new(origin);
                let _ = voter.send(Event::Stored { number });
            }
            Err(error) => voter.fail(format!("failed to store a promise for {workload}: {error}")),
        };
        // The result is ignored here, because `done` gets every error too.
        let _ = self.node.store.write_when_possible(vec![write], Box::new(done));
    }
}

/// Deletes the promises for a workload on which this relay no longer votes.
pub(super) fn forget(node: &NodeContext, workload: &Name) {
    // The promises are kept if this release cannot read the snapshot's workloads, because the relay may still be a
    // voter.
    if node.current_signed_snapshot().is_some_and(|held| held.lacks::<WorkloadView>()) {
        return;
    }
    let write = KeyWrite { table: Table::Promise, key: record_key(workload), value: None };
    // A failed removal does no harm. The record is small, and its epochs are lower than those of any later workload.
    let _ = node.store.write_then(vec![write], Box::new(|_| {}));
}

/// Passes a node's request to the voter, and returns the response. A node may make requests only for itself, because it
/// could otherwise declare that another node's replica has stopped.
pub(super) async fn answer(voter: &Me, from: NodeId, kind: LeaseRequestKind) -> Result<LeaseResponse, String> {
    let responded = match kind {
        // Most requests are polls, which change nothing and prove nothing, so they are served without waking the actor.
        LeaseRequestKind::Look { .. } => {
            if !voter.is_up() {
                return Err("the voter is not running".to_owned());
            }
            let (state, _) = voter.published().ok_or("the voter has not started")?;
            return Ok(LeaseResponse::View(state.view(voter.now())));
        }
        LeaseRequestKind::Ask(ask) if ask.node == from => {
            voter.ask(CALL_TIMEOUT, |reply| Event::Asked { reply, ask: *ask }).await
        }
        LeaseRequestKind::Ended(ended) if ended.node == from => {
            let _ = voter.send(Event::Ended { ended });
            return Ok(LeaseResponse::Done);
        }
        LeaseRequestKind::Spare(_) => return Ok(LeaseResponse::NotNow),
        LeaseRequestKind::Ask(_) | LeaseRequestKind::Ended(_) => {
            return Err("a node may only send requests about its own replicas".to_owned());
        }
    };
    responded.map_err(|error| error.to_string())
}

impl EffectHandler<Voter> for VoterHandler {
    type Reply = LeaseResponse;

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Store { number, record } => self.store_record(number, &record, me),
            Effect::Answer { reply, answer } => {
                me.reply(reply, answer.into());
            }
            Effect::Show { reply, view } => {
                me.reply(reply, LeaseResponse::View(view));
            }
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        Some(Event::PolicyChanged { policy: Box::new(self.policy.clone()) })
    }
}
