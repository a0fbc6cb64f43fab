//! Counters over things that come and go. A sum of the present ones would fall, which Prometheus takes for a restart.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::{id::NodeId, limits::CIRCUITS_MAX};
use postroad_runtime::inspect::ActorRow;

use crate::model::node_stats::CircuitStats;

/// What the actors of one behavior have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ActorCounts {
    pub(super) turns: u64,
    pub(super) restarts: u64,
    pub(super) refused: u64,
}

/// One metric series that counts the moves of circuits to a peer. When its circuit ends, a later one continues it.
#[derive(Debug, Default)]
pub(super) struct Slot {
    /// The circuit that has it now, and its moves at the last scrape.
    holder: Option<(u64, u64)>,
    pub(super) moves: u64,
}

/// What all scrapes so far have seen.
#[derive(Debug, Default)]
pub struct Totals {
    /// The counts at the last scrape, by path and behavior.
    last: BTreeMap<(Arc<str>, String), ActorCounts>,
    pub(super) behaviors: BTreeMap<String, ActorCounts>,
    /// The series of each peer. A circuit's own number is no label, because it is random and would add series without
    /// end.
    pub(super) slots: BTreeMap<NodeId, Vec<Slot>>,
}

impl Totals {
    /// Adds what has happened since the last call, whose figures must not be newer than these.
    pub(super) fn add(&mut self, rows: &[ActorRow], circuits: &[CircuitStats]) {
        self.add_actors(rows);
        self.add_circuits(circuits);
    }

    fn add_actors(&mut self, rows: &[ActorRow]) {
        let last = std::mem::take(&mut self.last);
        for row in rows {
            let key = (Arc::clone(&row.path), row.kind.to_string());
            let now = ActorCounts { turns: row.handled, restarts: row.restarts, refused: row.refused };
            // One that has counted less is a new actor at the same path.
            let is_same = |counts: &ActorCounts| {
                counts.turns <= now.turns && counts.restarts <= now.restarts && counts.refused <= now.refused
            };
            let before = last.get(&key).copied().filter(is_same).unwrap_or_default();
            let total = self.behaviors.entry(key.1.clone()).or_default();
            total.turns += now.turns - before.turns;
            total.restarts += now.restarts - before.restarts;
            total.refused += now.refused - before.refused;
            self.last.insert(key, now);
        }
    }

    fn add_circuits(&mut self, circuits: &[CircuitStats]) {
        let mut open: BTreeMap<_, _> =
            circuits.iter().map(|circuit| ((circuit.peer, circuit.circuit), circuit.moves)).collect();
        for (peer, slots) in &mut self.slots {
            for slot in slots {
                let Some((circuit, before)) = slot.holder else { continue };
                slot.holder = open.remove(&(*peer, circuit)).map(|moves| (circuit, moves));
                slot.moves += slot.holder.map_or(0, |(_, moves)| moves.saturating_sub(before));
            }
        }
        for ((peer, circuit), moves) in open {
            let slots = self.slots.entry(peer).or_default();
            let holder = Some((circuit, moves));
            match slots.iter_mut().find(|slot| slot.holder.is_none()) {
                Some(free) => *free = Slot { holder, moves: free.moves + moves },
                None => slots.push(Slot { holder, moves }),
            }
        }
        // A node never has this many peers at once, so most have left the cluster. Those without a circuit are dropped.
        if self.slots.len() > CIRCUITS_MAX {
            self.slots.retain(|_, slots| slots.iter().any(|slot| slot.holder.is_some()));
        }
    }
}
