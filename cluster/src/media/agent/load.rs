//! Enforces the load limit of media relays by moving namespaces off overloaded relays (CA-10).

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::Collect;

use crate::{
    id::Name,
    media::{
        limits::{LOAD_MIN, OVERFLOW_MAX, OVERFLOW_MOVES_MAX},
        namespace::Namespace,
        placement::{Findings, Rule, hash_order},
        table::Table,
        view::NamespaceLoad,
    },
};

/// The subscription counts of the active relays.
struct Loads {
    relays: BTreeMap<Name, u64>,
    /// The relay and subscription count of each unpinned hash key.
    movable: BTreeMap<Namespace, (Name, u64)>,
    capacity: u64,
}

/// Moves namespaces from full relays to the next relay in their hash order that has capacity. A moved namespace stays
/// there for as long as it is in use, so that it does not flap between relays.
pub(super) fn bound<'a>(table: &Table, findings: &mut Findings, reported: impl Iterator<Item = &'a NamespaceLoad>) {
    let mut subscriptions: BTreeMap<&Namespace, u64> = BTreeMap::new();
    for load in reported {
        *subscriptions.entry(&load.namespace).or_default() += u64::from(load.subscriptions);
    }
    let in_use: BTreeSet<_> = subscriptions.keys().map(|namespace| table.hash_key(namespace)).collect_set();
    let active = findings.active(table);
    findings.overflow.retain(|key, relay| in_use.contains(key) && active.contains(&*relay));
    let mut loads = Loads::new(table, findings, &subscriptions);
    let remaining_moves = OVERFLOW_MAX.saturating_sub(findings.overflow.len()).min(OVERFLOW_MOVES_MAX);
    findings.overflow.extend(core::iter::from_fn(|| loads.move_one(table)).take(remaining_moves));
}

impl Loads {
    fn new(table: &Table, findings: &Findings, subscriptions: &BTreeMap<&Namespace, u64>) -> Self {
        let mut relays: BTreeMap<_, _> =
            findings.active(table).into_iter().map(|relay| (relay.clone(), 0)).collect_map();
        let mut movable = BTreeMap::new();
        for (namespace, count) in subscriptions.iter().filter(|(_, count)| **count > 0) {
            let Some(placed) = findings.place(table, namespace) else { continue };
            *relays.entry(placed.relay.clone()).or_default() += count;
            if !matches!(placed.rule, Rule::Pin | Rule::PrefixPin(_)) {
                movable.entry(table.hash_key(namespace)).or_insert((placed.relay, 0)).1 += count;
            }
        }
        let allowed = relays.values().sum::<u64>() * u64::from(table.load_max_percent);
        let capacity = allowed.div_ceil(100 * relays.len().max(1) as u64).max(LOAD_MIN);
        Self { relays, movable, capacity }
    }

    /// Moves the namespace whose size is closest to its relay's excess.
    fn move_one(&mut self, table: &Table) -> Option<(Namespace, Name)> {
        let moves = self.movable.iter().filter_map(|(key, (from, count))| {
            let excess = self.relays.get(from)?.checked_sub(self.capacity).filter(|excess| *excess > 0)?;
            let has_capacity = |to: &&Name| self.relays.get(to).is_some_and(|load| load + count <= self.capacity);
            Some((count.abs_diff(excess), key, hash_order(table, key).into_iter().find(has_capacity)?))
        });
        let (key, to) = moves.min().map(|(_, key, to)| (key.clone(), to.clone()))?;
        let (from, count) = self.movable.remove(&key)?;
        *self.relays.get_mut(&from)? -= count;
        *self.relays.get_mut(&to)? += count;
        Some((key, to))
    }
}
