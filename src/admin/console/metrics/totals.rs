//! Monotonic counters for actors and circuits, which come and go. A sum over the live ones could decrease, which
//! Prometheus would interpret as a counter reset.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::{id::NodeId, limits::CIRCUITS_MAX};
use postroad_runtime::inspect::ActorRow;

use crate::model::node_stats::CircuitStats;

/// The totals for all actors of one behavior.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ActorCounts {
    pub(super) turns: u64,
    pub(super) restarts: u64,
    pub(super) refused: u64,
}

/// One series that counts the moves of circuits to a peer. When its circuit closes, a later circuit reuses it.
#[derive(Debug, Default)]
pub(super) struct Slot {
    /// The circuit that currently uses the slot, and its move count at the last scrape.
    holder: Option<(u64, u64)>,
    pub(super) moves: u64,
}

/// The totals accumulated over all scrapes.
#[derive(Debug, Default)]
pub struct Totals {
    /// The counts at the last scrape, by path and behavior.
    last: BTreeMap<(Arc<str>, String), ActorCounts>,
    pub(super) behaviors: BTreeMap<String, ActorCounts>,
    /// The series of each peer. Circuit IDs are not used as labels, because they are random and would create an
    /// unbounded number of series.
    pub(super) slots: BTreeMap<NodeId, Vec<Slot>>,
}

impl Totals {
    /// Adds the changes since the last call. The values must be at least as recent as those in the last call.
    pub(super) fn add(&mut self, rows: &[ActorRow], circuits: &[CircuitStats]) {
        self.add_actors(rows);
        self.add_circuits(circuits);
    }

    fn add_actors(&mut self, rows: &[ActorRow]) {
        let last = std::mem::take(&mut self.last);
        for row in rows {
            let key = (Arc::clone(&row.path), row.kind.to_string());
            let now = ActorCounts { turns: row.handled, restarts: row.restarts, refused: row.refused };
            // A lower count means that this is a new actor at the same path.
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
        // A node never has this many peers at a time, so most have left the cluster. Drop the peers without a circuit.
        if self.slots.len() > CIRCUITS_MAX {
            self.slots.retain(|_, slots| slots.iter().any(|slot| slot.holder.is_some()));
        }
    }
}
