//! Holds the flows that currently have no stream, so that a handover can deposit them or an attach can find them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::{NodeId, TunnelId},
    relays::handover::{FlowIdentity, FlowRecord, Position, Stage},
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use postroad_transport::flow::{FlowCounters, LocalEnd};
use tokio::sync::oneshot;

use super::stream::Stream;
use crate::{ports::handover::Parcel, relays::circuits::StreamGuard};

/// One end of a flow, independent of the stream that carries it.
#[derive(Clone)]
pub(super) struct FlowPlace {
    /// Its number in the node's list of flows.
    pub(super) number: u64,
    pub(super) identity: FlowIdentity,
    pub(super) counters: Arc<FlowCounters>,
    /// Whether its application has a socket, which another worker could take.
    pub(super) has_socket: bool,
}

struct ResumableFlow {
    place: FlowPlace,
    stage: Stage,
    end: LocalEnd,
}

/// A new stream for a detached flow.
pub(super) type Attachment = (Stream, StreamGuard);

/// The peer, whether this node is the consumer, and the tunnel.
pub(super) type Key = (NodeId, bool, TunnelId);

/// A detached flow that the other end can ask to reattach.
struct Awaited {
    number: u64,
    position: Position,
    attach: oneshot::Sender<Attachment>,
}

#[derive(Default)]
struct Tables {
    flows: BTreeMap<u64, ResumableFlow>,
    awaited: BTreeMap<Key, Awaited>,
}

/// The flows without a stream. All clones share the same tables.
#[derive(Clone, Default)]
pub(super) struct ResumableFlows(Arc<Mutex<Tables>>);

/// A flow's entry. Dropping it resets the connection, unless that was taken back or deposited.
pub(super) struct ResumableGuard {
    flows: ResumableFlows,
    number: u64,
    key: Option<Key>,
}

impl ResumableFlows {
    pub(super) fn keep(&self, place: &FlowPlace, stage: Stage, end: LocalEnd) -> ResumableGuard {
        lock(&self.0).flows.insert(place.number, ResumableFlow { place: place.clone(), stage, end });
        ResumableGuard { flows: self.clone(), number: place.number, key: None }
    }

    /// Stores a detached flow where the other end's attach can find it. Returns `None` if the flow has no tunnel, or if
    /// the other end used the same tunnel for another flow.
    pub(super) fn keep_detached(
        &self,
        place: &FlowPlace,
        end: LocalEnd,
    ) -> Option<(ResumableGuard, oneshot::Receiver<Attachment>)> {
        let FlowIdentity { peer, consumer, tunnel, .. } = place.identity;
        let number = place.number;
        let key = (peer, consumer, tunnel?);
        let (attach, attached) = oneshot::channel();
        let mut tables = lock(&self.0);
        let Entry::Vacant(free) = tables.awaited.entry(key) else { return None };
        free.insert(Awaited { number, position: place.counters.position(), attach });
        tables.flows.insert(number, ResumableFlow { place: place.clone(), stage: Stage::Detached, end });
        Some((ResumableGuard { flows: self.clone(), number, key: Some(key) }, attached))
    }

    pub(super) fn awaits(&self, key: Key) -> bool {
        lock(&self.0).awaited.contains_key(&key)
    }

    /// Takes the position of a detached flow, and the sender for its new stream. Dropping the sender ends the flow.
    pub(super) fn claim(&self, key: Key) -> Option<(Position, oneshot::Sender<Attachment>)> {
        lock(&self.0).awaited.remove(&key).map(|awaited| (awaited.position, awaited.attach))
    }

    /// How many detached flows this node has with a peer, as their consumer or as their target.
    pub(super) fn awaited_with(&self, peer: NodeId, consumer: bool) -> u64 {
        lock(&self.0).awaited.range((peer, consumer, TunnelId(0))..=(peer, consumer, TunnelId(u64::MAX))).count() as u64
    }

    pub(super) fn has(&self, number: u64) -> bool {
        lock(&self.0).flows.contains_key(&number)
    }

    /// The number of flows that a handover would pass on.
    pub(super) fn sockets(&self) -> u64 {
        lock(&self.0).flows.values().filter(|kept| kept.place.has_socket).count() as u64
    }

    /// Removes all flows, and packs those that have a socket into parcels.
    pub(super) fn pack(&self, now: MonotonicTime) -> Vec<Parcel> {
        let flows = std::mem::take(&mut lock(&self.0).flows);
        let pack = |ResumableFlow { place, stage, end }: ResumableFlow| {
            let Position { sent, received } = place.counters.position();
            let record = FlowRecord {
                flow: place.identity,
                stage,
                age_ms: now.duration_since(place.counters.began()).as_millis() as u64,
                sent,
                delivered: received.saturating_sub(end.pending().len() as u64),
                received,
                is_shut: end.is_shut(),
            };
            Parcel { bytes: record.pack(end.pending()), connections: vec![end.into_tcp()] }
        };
        flows.into_values().filter(|kept| kept.place.has_socket).map(pack).collect()
    }
}

impl ResumableGuard {
    /// Takes back the flow's connection, or returns `None` if it was deposited.
    pub(super) fn take(&self) -> Option<LocalEnd> {
        let mut tables = lock(&self.flows.0);
        // After a claim, a peer may have used the key again.
        if let Some(key) = self.key
            && tables.awaited.get(&key).is_some_and(|awaited| awaited.number == self.number)
        {
            tables.awaited.remove(&key);
        }
        tables.flows.remove(&self.number).map(|kept| kept.end)
    }
}

impl Drop for ResumableGuard {
    fn drop(&mut self) {
        drop(self.take());
    }
}
