//! A relay's actor that votes on a workload's spares, and the functions that spares and consumers use to query those
//! voters.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, NodeId},
    limits::CALL_TIMEOUT,
    workload::{
        limits::{REPORT_PAUSE, SPARE_ROUND},
        spare::{
            SpareAnswer, SpareRequest, SparesView,
            voter::{Effect, Event, SpareVoter, SpareVotes},
        },
        view::WorkloadView,
        wire::{LeaseRequest, LeaseRequestKind},
    },
};
use postroad_core::{codec, collect::Collect};
use postroad_runtime::{actor::EffectHandler, handle::Handle, locks::lock};
use postroad_store::{KeyWrite, StoreError, Table};
use tokio::{sync::Notify, task::JoinSet};

use crate::{addresses, context::NodeContext, identity::are_leases_paused, ports::sleep, relay_call::RelayCaller};

type Me = Handle<SpareVoter, SpareAnswer>;

/// How much longer this node counts as in contact with a leader, if no further report is confirmed.
fn heard_for(node: &NodeContext) -> Duration {
    let confirmed = *lock(&node.connections.confirmed_report);
    confirmed.map_or(Duration::ZERO, |at| at.saturating_add(REPORT_PAUSE).duration_since(node.now()))
}

/// Whether a leader gets this node's reports.
pub(super) fn has_leader(node: &NodeContext) -> bool {
    !heard_for(node).is_zero()
}

/// Waits until a spare should next poll the voters. Spares do not poll while the node is in contact with a leader.
pub(super) async fn next_round(node: &NodeContext) {
    sleep(&*node.clock, SPARE_ROUND).await;
    while has_leader(node) {
        sleep(&*node.clock, heard_for(node)).await;
    }
}

/// Queries the voters, and returns the responses that arrive in time.
pub(super) async fn ask_voters(
    node: &NodeContext,
    relays: &dyn RelayCaller,
    workload: &Name,
    voters: &BTreeSet<NodeId>,
    request: SpareRequest,
) -> Vec<SpareAnswer> {
    let request = codec::encode(&LeaseRequest { workload: workload.clone(), kind: LeaseRequestKind::Spare(request) });
    let mut asked = JoinSet::new();
    let mut responses = Vec::new();
    for voter in voters {
        asked.spawn(relays.call(*voter, request.clone()));
    }
    let collecting = async {
        while let Some(responded) = asked.join_next().await {
            if let Ok(Ok(bytes)) = responded
                && let Ok(answer) = codec::decode::<SpareAnswer>(&bytes)
            {
                responses.push(answer);
            }
        }
    };
    tokio::select! {
        biased;
        () = collecting => {}
        () = sleep(&*node.clock, SPARE_ROUND) => {}
    }
    responses
}

/// Responds to a node's request, based on this relay's current sessions.
pub(super) async fn answer(
    node: &NodeContext,
    workload: &Name,
    from: NodeId,
    request: SpareRequest,
) -> Result<SpareAnswer, String> {
    let voter = addresses::spare_voter(&node.registry, workload);
    let (voter, absent) =
        voter.zip(absent(node, workload)).ok_or("this relay does not vote on the workload's spares")?;
    let has_leader = has_leader(node);
    let responded = voter.ask(CALL_TIMEOUT, |reply| Event::Asked { reply, from, request, absent, has_leader }).await;
    responded.map_err(|error| error.to_string())
}

fn absent(node: &NodeContext, workload: &Name) -> Option<BTreeSet<NodeId>> {
    let accepted = node.snapshot()?;
    let has_session = addresses::relay_sessions(&node.registry)?;
    let view = accepted.content.workloads.spares.get(workload)?;
    Some(view.replicas.iter().chain(&view.nodes).copied().filter(|node| !has_session(*node)).collect_set())
}

fn key(workload: &Name) -> Vec<u8> {
    format!("spares/{workload}").into_bytes()
}

/// Deletes the votes for a workload that no longer has spares, or has different voters.
pub(super) fn forget(node: &NodeContext, workload: &Name) {
    // The votes are kept if this release cannot read the snapshot's workloads, because the relay may still be a voter.
    if !node.current_signed_snapshot().is_some_and(|held| held.lacks::<WorkloadView>()) {
        let write = KeyWrite { table: Table::Promise, key: key(workload), value: None };
        // A failed deletion is harmless. With stale votes, proving that a spare is not running merely requires the
        // spare's own confirmation.
        let _ = node.store.write_then(vec![write], Box::new(|_| {}));
    }
}

/// Executes the voter's effects.
pub(super) struct SpareVoterHandler {
    node: Arc<NodeContext>,
    report_soon: Arc<Notify>,
    workload: Name,
    view: SparesView,
}

impl SpareVoterHandler {
    /// Creates a voter from its votes on disk. `first` is the view to use if the snapshot has none.
    pub(super) fn begin(
        node: &Arc<NodeContext>,
        report_soon: &Arc<Notify>,
        workload: &Name,
        first: &SparesView,
    ) -> Result<(SpareVoter, Self), String> {
        let newest = node.snapshot().and_then(|accepted| accepted.content.workloads.spares.get(workload).cloned());
        let view = newest.unwrap_or_else(|| first.clone());
        let votes = match node.store.get(Table::Promise, &key(workload)).map_err(|error| error.to_string())? {
            Some(bytes) => codec::decode(&bytes).map_err(|error| error.to_string())?,
            // A host that was re-enrolled with an empty disk has lost its votes, so assume that it voted for every
            // spare.
            None if are_leases_paused(&node.store, node.wall()) => {
                SpareVotes { revision: 0, voted: view.nodes.iter().chain(&view.leaving).copied().collect_set() }
            }
            None => SpareVotes::default(),
        };
        let node = Arc::clone(node);
        let report_soon = Arc::clone(report_soon);
        Ok((SpareVoter::new(votes), Self { node, report_soon, workload: workload.clone(), view }))
    }
}

impl EffectHandler<SpareVoter> for SpareVoterHandler {
    type Reply = SpareAnswer;

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Store { votes, answer } => {
                let value = Some(codec::encode(&votes));
                let write = KeyWrite { table: Table::Promise, key: key(&self.workload), value };
                let back = me.clone();
                let workload = self.workload.clone();
                let done = move |stored: Result<(), StoreError>| match stored {
                    Ok(()) => _ = back.send(Event::Stored { revision: votes.revision, answer }),
                    Err(error) => back.fail(format!("failed to store a spare vote for {workload}: {error}")),
                };
                // An error is also passed to `done`.
                let _ = self.node.store.write_when_possible(vec![write], Box::new(done));
            }
            Effect::Answer { reply, answer } => _ = me.reply(reply, answer),
            Effect::Report => self.report_soon.notify_waiters(),
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        Some(Event::Changed { view: Box::new(self.view.clone()) })
    }
}
