//! Picks the database node for a new connection, based on the latest routing decision and the open connections.

use core::fmt;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    choice::{NoPrimary, Target},
    settings::Port,
};

/// The latest routing decision. Connections read it, and the balancer replaces it atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// Incremented whenever the write target changes or writes stop (DB-22).
    pub generation: u64,
    /// The destination of writes.
    pub write: Result<Target, NoPrimary>,
    /// The nodes that take reads, by id.
    pub readers: Vec<ReadTarget>,
    /// The weight of an active session, relative to an open connection.
    pub active_weight: u64,
    /// The number of connection slots that reads must leave free on each node.
    pub connection_reserve: u64,
}

impl Default for Routing {
    fn default() -> Self {
        Self {
            generation: 0,
            write: Err(NoPrimary::NobodyHealthy),
            readers: Vec::new(),
            active_weight: 0,
            connection_reserve: 0,
        }
    }
}

/// A node that takes reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadTarget {
    /// The node to send reads to.
    pub target: Target,
    /// The number of active sessions in the node's last response.
    pub active: u64,
    /// The number of open connections in that response.
    pub connections: u64,
    pub connections_max: u64,
    /// The sequence number of that response. It separates the connections that the response counted from those opened
    /// later.
    pub answer: u64,
}

/// This balancer's open connections to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Connections through both ports.
    pub open: u64,
    /// How many of them were opened after the node's last response.
    pub since: u64,
}

/// Why a connection cannot be routed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoutingError {
    /// There is no primary.
    Write(NoPrimary),
    /// No node takes reads, and there is no primary to fall back to.
    Read(NoPrimary),
    /// Every eligible node has been tried.
    Tried(Port),
}

impl fmt::Display for RoutingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(reason) => reason.fmt(f),
            Self::Read(reason) => write!(f, "no node is available for reads, and there is no primary: {reason}"),
            Self::Tried(port) => {
                write!(f, "none of the nodes for {} accepted the connection", port.as_str())
            }
        }
    }
}

impl ReadTarget {
    /// Returns the node's load score for reads. The lowest score wins (DB-4, DB-7).
    #[must_use]
    pub const fn score(&self, load: Load, active_weight: u64) -> u64 {
        load.open.saturating_add(active_weight.saturating_mul(self.active))
    }

    fn has_capacity(&self, load: Load, reserve: u64) -> bool {
        let taken = self.connections.saturating_add(load.since);
        self.connections_max.saturating_sub(taken) > reserve
    }
}

impl Routing {
    /// Returns the node for a write connection, unless that node is in `tried`.
    ///
    /// # Errors
    /// Returns the reason why no node is available.
    pub fn choose_write(&self, tried: &BTreeSet<String>) -> Result<&Target, RoutingError> {
        let target = self.write.as_ref().map_err(|reason| RoutingError::Write(reason.clone()))?;
        if tried.contains(&target.node) { Err(RoutingError::Tried(Port::Rw)) } else { Ok(target) }
    }

    /// Returns the least loaded node for a read connection, skipping the nodes in `tried`. Ties are broken round-robin,
    /// starting after `last`. Falls back to the primary if no node takes reads (DB-5).
    ///
    /// # Errors
    /// Returns the reason why no node is available.
    pub fn choose_read(
        &self,
        load: impl Fn(&str) -> Load,
        last: Option<&str>,
        tried: &BTreeSet<String>,
    ) -> Result<&Target, RoutingError> {
        let open = self.readers.iter().filter(|reader| !tried.contains(&reader.target.node));
        let open = open.map(|reader| (reader, load(&reader.target.node)));
        let min = open.filter(|(reader, load)| reader.has_capacity(*load, self.connection_reserve)).min_by_key(
            |(reader, load)| {
                let node = reader.target.node.as_str();
                (reader.score(*load, self.active_weight), last.is_some_and(|last| node <= last), node)
            },
        );
        match (min, &self.write) {
            (Some((reader, _)), _) => Ok(&reader.target),
            (None, Ok(primary)) if !tried.contains(&primary.node) => Ok(primary),
            (None, Err(reason)) if tried.is_empty() => Err(RoutingError::Read(reason.clone())),
            (None, _) => Err(RoutingError::Tried(Port::Ro)),
        }
    }

    /// Whether `chosen` is still a valid target for a connection on `port` (DB-22).
    #[must_use]
    pub fn is_current(&self, port: Port, chosen: &Target) -> bool {
        let same = |target: &Target| target.node == chosen.node && target.address == chosen.address;
        let writes = self.write.as_ref().is_ok_and(same);
        writes || (port == Port::Ro && self.readers.iter().any(|reader| same(&reader.target)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn target(node: &str) -> Target {
        Target { node: node.into(), address: "10.0.0.1:5432".parse().unwrap(), epoch: 1 }
    }

    fn reader(node: &str, active: u64, connections: u64, connections_max: u64) -> ReadTarget {
        ReadTarget { target: target(node), active, connections, connections_max, answer: 1 }
    }

    fn routing(readers: Vec<ReadTarget>) -> Routing {
        let write = Ok(target("primary"));
        Routing { generation: 1, write, readers, active_weight: 4, connection_reserve: 5 }
    }

    fn chosen(
        routing: &Routing,
        open: &[(&str, u64)],
        last: Option<&str>,
        tried: &[&str],
    ) -> Result<String, RoutingError> {
        let open: BTreeMap<&str, u64> = open.iter().copied().collect();
        let load = |node: &str| Load { open: open.get(node).copied().unwrap_or(0), since: 0 };
        let tried = tried.iter().map(|node| (*node).to_owned()).collect();
        routing.choose_read(load, last, &tried).map(|target| target.node.clone())
    }

    // 38 open + 4 × 3 active = 50.
    // DB-7 is covered by three tests: the sum (here); both ports; direct and sleeping sessions.
    #[test]
    fn score_is_open_connections_plus_four_times_active() {
        assert_eq!(reader("a", 3, 60, 100).score(Load { open: 38, since: 0 }, 4), 50);
    }

    // DB-1
    // DB-4 is covered by two tests: the load and ties (here); a burst.
    #[test]
    fn reads_go_to_the_least_loaded_node_with_round_robin_on_ties() {
        let routing = routing(vec![reader("a", 0, 0, 100), reader("b", 0, 0, 100), reader("c", 2, 0, 100)]);
        type Case = (&'static [(&'static str, u64)], Option<&'static str>, &'static str);
        let table: &[Case] = &[
            (&[], None, "a"),
            (&[], Some("a"), "b"),
            (&[], Some("b"), "a"),
            (&[("a", 3), ("b", 4)], Some("a"), "a"),
            (&[("a", 9), ("b", 9)], Some("a"), "c"),
            (&[("a", 8), ("b", 8)], Some("b"), "c"),
            (&[("a", 8), ("b", 8)], Some("c"), "a"),
        ];
        for (open, last, expected) in table {
            assert_eq!(chosen(&routing, open, *last, &[]).as_deref(), Ok(*expected), "{open:?} after {last:?}");
        }
    }

    // DB-5
    #[test]
    fn full_and_tried_nodes_are_skipped_and_the_primary_is_the_last_resort() {
        let both = routing(vec![reader("a", 0, 95, 100), reader("b", 9, 94, 100)]);
        assert_eq!(chosen(&both, &[], None, &[]).as_deref(), Ok("b"), "a has only reserved connections left");
        assert_eq!(chosen(&both, &[], None, &["b"]).as_deref(), Ok("primary"));
        assert_eq!(chosen(&both, &[], None, &["b", "primary"]), Err(RoutingError::Tried(Port::Ro)));
        let nobody = Routing { write: Err(NoPrimary::NobodyHealthy), ..routing(vec![]) };
        assert_eq!(chosen(&nobody, &[], None, &[]), Err(RoutingError::Read(NoPrimary::NobodyHealthy)));
        let since = |_: &str| Load { open: 1, since: 1 };
        assert_eq!(both.choose_read(since, None, &BTreeSet::new()).map(|target| &*target.node), Ok("primary"));
    }

    // DB-22
    #[test]
    fn chosen_target_is_current_only_while_routing_still_allows_it() {
        let before = routing(vec![reader("a", 0, 0, 100)]);
        assert!(before.is_current(Port::Rw, &target("primary")) && before.is_current(Port::Ro, &target("primary")));
        assert!(!before.is_current(Port::Rw, &target("a")) && before.is_current(Port::Ro, &target("a")));
        let elsewhere = Target { address: "10.0.0.9:5432".parse().unwrap(), ..target("primary") };
        assert!(!before.is_current(Port::Rw, &elsewhere));
        let nobody = Routing { write: Err(NoPrimary::NobodyHealthy), ..before };
        assert!(!nobody.is_current(Port::Rw, &target("primary")));
    }
}
