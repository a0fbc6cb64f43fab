//! Chooses the media relay for a namespace and records the reason (CA-10). Balancers of different releases must agree,
//! so the hash function must never change.

use core::{cmp::Reverse, fmt};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::{Collect, StableSort};
use serde::{Deserialize, Serialize};

use super::{namespace::Namespace, table::Table};
use crate::id::Name;

/// The state of a relay, ordered from best to worst. Only the relays in the best available state get namespaces, and a
/// relay that is down never does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelayState {
    /// The relay is responding.
    #[default]
    Up,
    /// The relay started responding again a few seconds ago.
    Returning,
    /// It has sent GOAWAY, or the table drains it.
    Draining,
    /// The relay is unreachable.
    Down,
}

impl fmt::Display for RelayState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Returning => "returning",
            Self::Draining => "draining",
            Self::Down => "down",
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayHealth {
    pub state: RelayState,
    /// A human-readable reason why the relay is not up.
    pub reason: String,
    /// The successor that the relay named in its GOAWAY.
    pub successor: Option<Name>,
}

/// The health and load information that the agent adds to the table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The relays that are not up.
    pub health: BTreeMap<Name, RelayHealth>,
    /// For each relay that is up, the balancers that cannot reach it.
    pub lost_by: BTreeMap<Name, BTreeSet<Name>>,
    /// The relay to which the load limit has moved each hash key.
    pub overflow: BTreeMap<Namespace, Name>,
}

/// The rule that selected a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// A pin of the namespace.
    Pin,
    PrefixPin(Namespace),
    /// The load limit.
    Overflow,
    /// The hash of these fields.
    Hash(Namespace),
    /// The successor named in the first choice's GOAWAY.
    Successor,
}

/// The relay for a namespace. Its `Display` output is the reason for the choice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub relay: Name,
    /// The rule that selected the relay.
    pub rule: Rule,
    /// The first choice and its state, if a different relay was selected.
    pub instead_of: Option<(Name, RelayState)>,
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((first, state)) = &self.instead_of {
            write!(f, "{first} is {state}; next ")?;
        }
        match &self.rule {
            Rule::Pin => f.write_str("by its pin"),
            Rule::PrefixPin(prefix) => write!(f, "by the pin of the prefix {prefix}"),
            Rule::Overflow => f.write_str("by the bound on load"),
            Rule::Hash(key) => write!(f, "by the hash of {key}"),
            Rule::Successor => f.write_str("by the address in its GOAWAY"),
        }
    }
}

impl Findings {
    /// Returns a relay's state, taking the table's `drain` flag into account. A relay that is not in the table is down.
    #[must_use]
    pub fn state(&self, table: &Table, relay: &Name) -> RelayState {
        let Some(spec) = table.relays.get(relay) else { return RelayState::Down };
        let found = self.health.get(relay).map_or(RelayState::Up, |health| health.state);
        if spec.drain { found.max(RelayState::Draining) } else { found }
    }

    /// The relays that get namespaces.
    #[must_use]
    pub fn active<'a>(&self, table: &'a Table) -> BTreeSet<&'a Name> {
        let states = table.relays.keys().map(|relay| self.state(table, relay));
        let best = states.min().filter(|best| *best != RelayState::Down);
        table.relays.keys().filter(|relay| Some(self.state(table, relay)) == best).collect_set()
    }

    /// Places a namespace. Returns `None` if all relays are down.
    #[must_use]
    pub fn place(&self, table: &Table, namespace: &Namespace) -> Option<Placement> {
        let key = table.hash_key(namespace);
        let pinned = table.pins.get(namespace).map(|relay| (relay, Rule::Pin));
        // A prefix sorts before everything that starts with it, so the last match is the longest.
        let prefix = table.prefix_pins.iter().rfind(|(prefix, _)| namespace.starts_with(prefix));
        let prefix = prefix.map(|(prefix, relay)| (relay, Rule::PrefixPin(prefix.clone())));
        let overflow = self.overflow.get(&key).map(|relay| (relay, Rule::Overflow));
        let hashed = hash_order(table, &key).into_iter().map(|relay| (relay, Rule::Hash(key.clone())));
        let mut choices = [pinned, prefix, overflow].into_iter().flatten().chain(hashed).peekable();

        let first = choices.peek()?.0;
        let active = self.active(table);
        let (relay, rule) = choices.find_map(|(relay, rule)| {
            if active.contains(relay) {
                return Some((relay, rule));
            }
            let successor = self.health.get(relay)?.successor.as_ref()?;
            active.contains(successor).then_some((successor, Rule::Successor))
        })?;
        let instead_of = (relay != first).then(|| (first.clone(), self.state(table, first)));
        Some(Placement { relay: relay.clone(), rule, instead_of })
    }
}

/// All relays in the order in which a hash key prefers them (rendezvous hashing, Thaler and Ravishankar 1996).
pub(super) fn hash_order<'a>(table: &'a Table, key: &Namespace) -> Vec<&'a Name> {
    let key = fnv(0xcbf2_9ce4_8422_2325, key.as_str());
    let mut relays: Vec<_> = table.relays.keys().collect();
    relays.stable_sort_by_key(|relay| Reverse(mix(fnv(mix(key), relay.as_str()))));
    relays
}

/// FNV-1a.
fn fnv(start: u64, text: &str) -> u64 {
    text.bytes().fold(start, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// The `MurmurHash3` finalizer. With FNV alone, the last character of a name barely affects the upper bits.
const fn mix(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}
