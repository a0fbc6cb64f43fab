//! The actor that acquires and holds a workload's lease.
//!
//! It executes the decisions of [`Claimant`]: it sends requests to the voters, starts the replica, and tells the
//! replica's keeper how long the replica may run.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Ended, Epoch, LeasePolicy, Terms, VoterId,
            claimant::{Cause, Claimant, Effect, Event},
            keeper::{Deadline, Order},
        },
        timeline::takeover_trace,
        wire::{LeaseRequest, LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::{codec, level::Level, time::MonotonicTime, trace::TraceId};
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::{Workloads, lifecycle::Ending, replicas::RequestedEpoch};
use crate::ports::sleep;

type Me = Handle<Claimant>;

/// If a replica is already running when the actor starts, failed requests are retried for this long. The node may have
/// only just started dialing its relays, and the replica gets no new connections until a quorum has responded.
const RETRY_FOR: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A node polls and renews at multiples of this interval on its clock, so that the requests for all its leases are
/// batched. Every lease's interval is a multiple of it.
const TICK: Duration = Terms::FAST.interval;

/// The format level from which lease requests are aligned to [`TICK`]. Older relays delay all responses in a batch
/// while any one of them waits for the disk.
const TICK_ALIGNMENT_MIN: Level = Level(4);

/// Rounds the end of a wait down to a multiple of [`TICK`], unless the wait is shorter than that. The wait never gets
/// longer, and an early poll or renewal is harmless.
fn align_to_tick(now: MonotonicTime, wait: Duration) -> MonotonicTime {
    let end = now.saturating_add(wait);
    if wait < TICK {
        return end;
    }
    MonotonicTime(end.0 - end.0 % TICK.as_nanos() as u64)
}

/// Executes the claimant's effects.
pub(super) struct ClaimantHandler {
    workloads: Arc<Workloads>,
    workload: Name,
    /// The deadline for retrying a request that fails, for example because there is no session.
    retries_until: MonotonicTime,
    /// Whether the current effect is a poll or renewal that is aligned to [`TICK`]. A timer that is set right after it
    /// is aligned too.
    is_tick_aligned: bool,
}

impl ClaimantHandler {
    /// Creates the claimant from the epoch on the node's disk, and its handler. `first` is the policy to use if the
    /// snapshot does not have the workload.
    pub(super) fn begin(
        workloads: &Arc<Workloads>,
        workload: &Name,
        first: &LeasePolicy,
    ) -> Result<(Claimant, Self), String> {
        let node = &workloads.node;
        let item = workloads.item(workload);
        let replica = item.as_ref().and_then(|item| item.replica.as_ref());
        let needs_preparation = replica.is_some_and(|replica| replica.program.workload_kind().needs_preparation());
        // The claimant does not request the lease until the preparer has the workload's images and the custodian allows
        // a start on its data. `Event::Prepared` signals that.
        let is_unprepared = workloads.replicas.is_barred(workload) || needs_preparation;
        let policy = match item {
            Some(item) => item.lease,
            None => first.clone(),
        };
        let asked = RequestedEpoch::load(&node.store, workload).map_err(|error| error.to_string())?.epoch;
        let claimant = Claimant { is_unprepared, ..Claimant::new(node.me, policy, asked, node.entropy.next_u64()) };
        let retry_for = if workloads.replicas.runs(workload) { RETRY_FOR } else { Duration::ZERO };
        let retries_until = node.now().saturating_add(retry_for);
        let handler = Self {
            workloads: Arc::clone(workloads),
            workload: workload.clone(),
            retries_until,
            is_tick_aligned: false,
        };
        Ok((claimant, handler))
    }

    fn write_epoch(&self, epoch: Epoch, me: &Me) {
        let replica = self.workloads.item(&self.workload).and_then(|item| item.replica);
        let version = replica.map_or_default(|replica| replica.version);
        self.workloads.write_epoch(&self.workload, epoch, version, me, Event::Written { epoch });
    }

    /// Sends a request to a voter, and passes the response to the claimant as an event. Failures are not reported,
    /// because the claimant retries soon.
    fn send_to_voter(&self, voter: VoterId, kind: LeaseRequestKind, me: &Me) {
        let request = LeaseRequest { workload: self.workload.clone(), kind };
        let relays = Arc::clone(&self.workloads.relays);
        let claimant = me.clone();
        let node = Arc::clone(&self.workloads.node);
        let retries_until = self.retries_until;
        let is_tick_aligned = self.is_tick_aligned;
        let call = async move {
            let bytes = loop {
                let encoded = codec::encode(&request);
                let response = if is_tick_aligned {
                    relays.call_batched(voter.relay(), encoded)
                } else {
                    relays.call(voter.relay(), encoded)
                };
                match response.await {
                    Ok(bytes) => break bytes,
                    Err(_) if node.now() < retries_until => sleep(&*node.clock, RETRY_PAUSE).await,
                    Err(_) => return,
                }
            };
            let Ok(response) = codec::decode::<LeaseResponse>(&bytes) else { return };
            if let Some(event) = response.into_event(voter) {
                let _ = claimant.send(event);
            }
        };
        let _ = me.try_spawn_in_trace(call);
    }

    /// Tells all voters that the replica of this epoch is not running and will never run again.
    fn announce_end(&self, epoch: Epoch, me: &Me) {
        let ended = Ended { node: self.workloads.node.me, epoch };
        for voter in self.voters(me) {
            self.send_to_voter(voter, LeaseRequestKind::Ended(ended), me);
        }
    }

    /// The voters of the lease. A node that may no longer run the workload does not have it in its snapshot, so the
    /// voters then come from the claimant's last policy.
    fn voters(&self, me: &Me) -> BTreeSet<VoterId> {
        if let Some(item) = self.workloads.item(&self.workload) {
            return item.lease.voters;
        }
        match me.published() {
            Some((claimant, _)) => claimant.policy.voters.clone(),
            None => BTreeSet::new(),
        }
    }

    fn start_replica(&self, epoch: Epoch, deadline: Deadline, me: &Me) {
        let replica = self.workloads.item(&self.workload).and_then(|item| item.replica);
        let is_started = match replica {
            Some(replica) => self.workloads.replicas.start(&self.workload, epoch, replica, deadline),
            None => false,
        };
        if is_started {
            self.watch_replica(me);
        } else {
            // The node may no longer run the workload, or the state of its data forbids a start.
            let _ = me.send(Event::Gone { epoch, cause: Cause::Kept });
        }
    }

    /// Sends the claimant an event when the current replica is gone. Returns that replica's epoch, or `None` if no
    /// replica is running.
    fn watch_replica(&self, me: &Me) -> Option<Epoch> {
        self.workloads.watch(&self.workload, me, |epoch, ending| match ending {
            Ending::Stopped(cause) => Event::Gone { epoch, cause },
            Ending::Failed { wait, moves } => Event::Failed { epoch, wait, moves },
        })
    }

    fn order_keeper(&self, order: Order) {
        self.workloads.replicas.order(&self.workload, order);
    }
}

impl EffectHandler<Claimant> for ClaimantHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        let was_tick_aligned = self.is_tick_aligned;
        let is_repeated = match &effect {
            Effect::Look { .. } => true,
            Effect::Ask { ask, .. } => !ask.is_first,
            _ => false,
        };
        self.is_tick_aligned = is_repeated
            && self.workloads.node.snapshot().is_some_and(|accepted| accepted.content.level >= TICK_ALIGNMENT_MIN);
        match effect {
            Effect::Write { epoch } => self.write_epoch(epoch, me),
            Effect::Look { to, revision } => self.send_to_voter(to, LeaseRequestKind::Look { revision }, me),
            Effect::Ask { to, ask } => self.send_to_voter(to, LeaseRequestKind::Ask(ask), me),
            Effect::Start { epoch, deadline } => self.start_replica(epoch, deadline, me),
            Effect::Extend { deadline } => {
                self.order_keeper(Order::Extend(deadline));
                self.workloads.shorten_deadlines(&self.workload);
            }
            Effect::Stop => {
                if let Some(replica) = self.workloads.replicas.get(&self.workload) {
                    self.workloads.replicas.stop_when_quiet(&self.workload, &replica);
                }
            }
            Effect::Kill => self.order_keeper(Order::Kill),
            Effect::SayEnded { epoch } => self.announce_end(epoch, me),
            Effect::TimerAfter { number, after } if was_tick_aligned => {
                me.set_timer(align_to_tick(me.now(), after), 0, Event::Timer { number });
            }
            Effect::TimerAfter { number, after } => me.set_timer_after(after, 0, Event::Timer { number }),
        }
    }

    fn decision_trace(&self, effects: &[Effect]) -> Option<TraceId> {
        let epoch = effects.iter().find_map(|effect| match effect {
            Effect::Write { epoch } | Effect::Start { epoch, .. } => Some(*epoch),
            Effect::Ask { ask, .. } if ask.is_first => Some(ask.epoch),
            _ => None,
        })?;
        Some(takeover_trace(&self.workload, self.workloads.node.me, epoch))
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        self.workloads.replicas.notify_starter(&self.workload);
        // A replica may still run from before a restart of this actor, or of the node.
        let event = match self.watch_replica(me) {
            Some(epoch) => Event::Found { epoch },
            None => Event::Timer { number: 0 },
        };
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_is_aligned_to_its_interval_and_never_late() {
        let at = |ms| MonotonicTime::ZERO.saturating_add(Duration::from_millis(ms));
        for (now, wait, due) in
            [(1_000, 500, 1_500), (1_003, 500, 1_500), (1_499, 500, 1_500), (1_203, 2_000, 3_000), (1_400, 200, 1_600)]
        {
            assert_eq!(align_to_tick(at(now), Duration::from_millis(wait)), at(due), "{wait} ms after {now}");
        }
    }
}
