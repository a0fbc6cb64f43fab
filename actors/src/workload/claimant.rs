//! The actor that wants the lease of one workload, or holds it. It has the replica started, and tells its keeper how
//! long the replica may run.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Ended, Epoch, LeasePolicy, VoterId,
            claimant::{Cause, Claimant, Effect, Event},
            keeper::{Deadline, Order},
        },
        wire::{LeaseRequest, LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::{codec, time::MonotonicTime};
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::{Workloads, lifecycle::Ending, replicas::Asked};
use crate::ports::sleep;

type Me = Handle<Claimant>;

/// For how long after a replica was found a request waits for its session, and how often it is tried meanwhile. The
/// replica gets no new connection before a majority has answered, and the node has only begun to dial its relays.
const SESSIONS_WAIT: Duration = Duration::from_secs(1);
const SESSIONS_LOOK: Duration = Duration::from_millis(20);

/// Carries out the effects of a claimant.
pub(super) struct ClaimantHandler {
    workloads: Arc<Workloads>,
    workload: Name,
    /// Until when a request that finds no session is tried again.
    insists_until: MonotonicTime,
}

impl ClaimantHandler {
    /// A claimant that goes on from the node's disk. `first` is the policy that it begins with.
    pub(super) fn begin(
        workloads: &Arc<Workloads>,
        workload: &Name,
        first: &LeasePolicy,
    ) -> Result<(Claimant, Self), String> {
        let node = &workloads.node;
        let item = workloads.item(workload);
        // Containers wait for the preparer's word, and data for the custodian's.
        let is_unprepared = workloads.replicas.is_barred(workload)
            || item
                .as_ref()
                .and_then(|it| it.replica.as_ref())
                .is_some_and(|it| it.program.workload_kind().needs_preparation());
        let policy = item.map_or_else(|| first.clone(), |item| item.lease);
        let asked = Asked::load(&node.store, workload)?.epoch;
        let claimant = Claimant { is_unprepared, ..Claimant::new(node.me, policy, asked, node.entropy.next_u64()) };
        let wait = if workloads.replicas.runs(workload) { SESSIONS_WAIT } else { Duration::ZERO };
        let insists_until = node.now().saturating_add(wait);
        Ok((claimant, Self { workloads: Arc::clone(workloads), workload: workload.clone(), insists_until }))
    }

    fn write(&self, epoch: Epoch, me: &Me) {
        let replica = self.workloads.item(&self.workload).and_then(|item| item.replica);
        let version = replica.map(|replica| replica.version).unwrap_or_default();
        self.workloads.write_epoch(&self.workload, epoch, version, me, Event::Written { epoch });
    }

    /// Sends a voter something. No answer is an answer too: the claimant asks again soon.
    fn tell(&self, to: VoterId, kind: LeaseRequestKind, me: &Me) {
        let request = LeaseRequest { workload: self.workload.clone(), kind };
        let (relays, back) = (Arc::clone(&self.workloads.relays), me.clone());
        let (node, insists_until) = (Arc::clone(&self.workloads.node), self.insists_until);
        let work = async move {
            let bytes = loop {
                match relays.call(to.relay(), codec::encode(&request)).await {
                    Ok(bytes) => break bytes,
                    Err(_) if node.now() < insists_until => sleep(&*node.clock, SESSIONS_LOOK).await,
                    Err(_) => return,
                }
            };
            if let Some(event) =
                codec::decode::<LeaseResponse>(&bytes).ok().and_then(|response| response.into_event(to))
            {
                let _ = back.send(event);
            }
        };
        let _ = me.try_spawn_in_trace(work);
    }

    fn start(&self, epoch: Epoch, deadline: Deadline, me: &Me) {
        let item = self.workloads.item(&self.workload);
        let replica = item.and_then(|item| item.replica);
        if replica.is_some_and(|replica| self.workloads.replicas.start(&self.workload, epoch, replica, deadline)) {
            self.watch(me);
        } else {
            // The node may not run it any more, or not on this data.
            let _ = me.send(Event::Gone { epoch, cause: Cause::Kept });
        }
    }

    fn watch(&self, me: &Me) -> Option<Epoch> {
        self.workloads.watch(&self.workload, me, |epoch, ending| match ending {
            Ending::Stopped(cause) => Event::Gone { epoch, cause },
            Ending::Failed { wait, moves } => Event::Failed { epoch, wait, moves },
        })
    }

    fn order(&self, order: Order) {
        self.workloads.replicas.order(&self.workload, order);
    }
}

impl EffectHandler<Claimant> for ClaimantHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Write { epoch } => self.write(epoch, me),
            Effect::Look { to, revision } => self.tell(to, LeaseRequestKind::Look { revision }, me),
            Effect::Ask { to, ask } => self.tell(to, LeaseRequestKind::Ask(ask), me),
            Effect::Start { epoch, deadline } => self.start(epoch, deadline, me),
            Effect::Extend { deadline } => self.order(Order::Extend(deadline)),
            Effect::Stop => {
                if let Some(replica) = self.workloads.replicas.get(&self.workload) {
                    self.workloads.replicas.stop_when_quiet(&self.workload, &replica);
                }
            }
            Effect::Kill => self.order(Order::Kill),
            Effect::SayEnded { epoch } => {
                let ended = Ended { node: self.workloads.node.me, epoch };
                // A node that may not run the workload any more does not see it either, and still owes its voters this.
                let voters = self.workloads.item(&self.workload).map(|item| item.lease.voters);
                let voters = voters.or_else(|| me.published().map(|(state, _)| state.policy.voters.clone()));
                for voter in voters.unwrap_or_default() {
                    self.tell(voter, LeaseRequestKind::Ended(ended), me);
                }
            }
            Effect::TimerAfter { number, after } => me.set_timer_after(after, 0, Event::Timer { number }),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        self.workloads.replicas.inform_starter(&self.workload);
        // The replica may be of an earlier incarnation of this actor, or of the node.
        Some(self.watch(me).map_or(Event::Timer { number: 0 }, |epoch| Event::Found { epoch }))
    }
}
