//! Detects two machines that run as the same node, and keeps the node's session with the machine that had it first.
//!
//! A server that is created from a disk snapshot has the node's key, and at first it looks like a restart. A restart
//! must not wait, so the higher generation wins as usual. However, one process never lowers its generation, so a hello
//! that is not newer than the current session can reveal a second process. Machines are told apart by their IP
//! addresses. If both have the same address, the relay reports them, but cannot prefer one.
//!
//! Only the address of a proven copy is ever rejected, so the first machine can change its address without waiting.

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;

use postroad_core::{collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{Connection, Relay};
use crate::{
    id::{Generation, NodeId},
    limits::{DUPLICATE_COPIES_MAX, DUPLICATE_HELLOS_MIN, DUPLICATE_MEMORY, DUPLICATE_WINDOW, RESTART_GRACE},
    relays::session::failure::RUNS_ELSEWHERE,
};

/// The addresses of two machines that run as the same node, as one relay sees them.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DuplicateNode {
    /// The machine that had the session first.
    pub first: SocketAddr,
    pub second: SocketAddr,
}

/// Where a connection comes from, and the evidence that its node also runs elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Origin {
    address: SocketAddr,
    /// The session from another IP address that this connection's session replaced, and when.
    replaced: Option<(Generation, MonotonicTime)>,
    /// The number of recent stale hellos from other addresses, and the time of the last one.
    stale_hellos: Option<(u32, MonotonicTime)>,
}

/// A node that was seen running on two machines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Conflict {
    machines: DuplicateNode,
    /// When both machines were last seen running.
    seen: MonotonicTime,
    /// The addresses of the copies, and when each was last seen running at the same time as the first machine.
    copies: BTreeMap<IpAddr, MonotonicTime>,
    /// Until when the session is reserved for the first machine after it disconnected, so that it can restart.
    reserved_until: MonotonicTime,
}

impl Conflict {
    fn is_copy(&self, address: SocketAddr) -> bool {
        self.copies.contains_key(&address.ip())
    }

    /// Records that both machines are running.
    fn record(&mut self, now: MonotonicTime, machines: DuplicateNode) {
        self.machines = machines;
        self.seen = now;
        let has_capacity = self.copies.len() < DUPLICATE_COPIES_MAX || self.is_copy(machines.second);
        if has_capacity && !is_same_machine(machines.first, machines.second) {
            self.copies.insert(machines.second.ip(), now);
        }
    }

    /// Forgets the copies that have not been seen for a long time. Returns whether the conflict still applies.
    fn expire(&mut self, now: MonotonicTime) -> bool {
        self.copies.retain(|_, seen| now.duration_since(*seen) < DUPLICATE_MEMORY);
        now.duration_since(self.seen) < DUPLICATE_MEMORY
    }
}

/// How a conflict overrides the order of generations. Each variant has the reason to give to the second machine.
pub(super) enum Precedence {
    /// The hello is from the first machine, and replaces the second machine's session.
    Regain(String),
    /// The hello is from the second machine.
    Reject(String),
}

fn is_same_machine(one: SocketAddr, other: SocketAddr) -> bool {
    one.ip() == other.ip()
}

/// Returns the node's boot count.
const fn boots(session: Generation) -> u64 {
    session.0 >> 32
}

impl Relay {
    pub(super) fn record_address(&mut self, connection: u64, address: SocketAddr) {
        if self.connections.contains_key(&connection) {
            let address = SocketAddr::new(address.ip().to_canonical(), address.port());
            self.origins.insert(connection, Origin { address, replaced: None, stale_hellos: None });
        }
    }

    fn session_address(&self, node: NodeId) -> Option<SocketAddr> {
        Some(self.origins.get(self.sessions.get(&node)?)?.address)
    }

    /// Judges the hello of a new connection. Returns `None` if the generation decides.
    pub(super) fn precedence(
        &mut self,
        now: MonotonicTime,
        node: NodeId,
        connection: u64,
        session: Generation,
    ) -> Option<Precedence> {
        let address = self.origins.get(&connection)?.address;
        self.conflicts.retain(|_, conflict| conflict.expire(now));
        if let Some(precedence) = self.resolve_conflict(now, node, address) {
            return Some(precedence);
        }
        let machines = self.detect_duplicate(now, node, connection, session)?;
        let new = Conflict { machines, seen: now, copies: BTreeMap::new(), reserved_until: now };
        self.conflicts.entry(node).or_insert(new).record(now, machines);
        self.resolve_conflict(now, node, address)
    }

    fn resolve_conflict(&mut self, now: MonotonicTime, node: NodeId, address: SocketAddr) -> Option<Precedence> {
        let current = self.session_address(node);
        let conflict = self.conflicts.get_mut(&node)?;
        let reason = |first: SocketAddr| format!("{RUNS_ELSEWHERE} at {}", first.ip());
        if !conflict.is_copy(address) {
            return current.filter(|current| conflict.is_copy(*current)).map(|_| Precedence::Regain(reason(address)));
        }
        match current {
            Some(current) if conflict.is_copy(current) => None,
            Some(current) => {
                conflict.record(now, DuplicateNode { first: current, second: address });
                Some(Precedence::Reject(reason(current)))
            }
            None => (now < conflict.reserved_until).then(|| Precedence::Reject(reason(conflict.machines.first))),
        }
    }

    /// Returns both machines if this hello proves that the node's session belongs to another running process.
    fn detect_duplicate(
        &mut self,
        now: MonotonicTime,
        node: NodeId,
        connection: u64,
        session: Generation,
    ) -> Option<DuplicateNode> {
        let address = self.origins.get(&connection)?.address;
        let current_id = *self.sessions.get(&node)?;
        let current = self.connections.get(&current_id)?;
        let origin = self.origins.get_mut(&current_id)?;
        // A connection that was accepted before the current one may be from a process that has since died.
        if current.session < Some(session) || connection < current_id || address == origin.address {
            return None;
        }
        let is_recent = |at: MonotonicTime| now.duration_since(at) < DUPLICATE_WINDOW;
        let has_returned = origin
            .replaced
            .is_some_and(|(replaced, at)| is_recent(at) && boots(session) == boots(replaced) && session > replaced);
        if has_returned && !is_same_machine(address, origin.address) {
            return Some(DuplicateNode { first: address, second: origin.address });
        }
        // A machine that was rolled back to a snapshot also sends stale hellos, but its old session stays inactive.
        let count = match origin.stale_hellos.filter(|(_, at)| is_recent(*at)) {
            Some((count, at)) if current.last_activity > at => count.saturating_add(1),
            Some(_) => return None,
            None => 1,
        };
        origin.stale_hellos = Some((count, now));
        (count >= DUPLICATE_HELLOS_MIN).then_some(DuplicateNode { first: origin.address, second: address })
    }

    /// Records that a higher generation is about to replace a session.
    pub(super) fn record_replacement(&mut self, now: MonotonicTime, old_id: u64, new_id: u64) {
        let Some(old) = self.origins.get(&old_id).copied() else { return };
        let Some(new) = self.origins.get_mut(&new_id) else { return };
        new.stale_hellos = old.stale_hellos;
        if !is_same_machine(old.address, new.address) {
            let session = self.connections.get(&old_id).and_then(|known| known.session);
            new.replaced = session.map(|session| (session, now));
        }
    }

    /// Forgets the origin of a connection that has ended.
    pub(super) fn remove_origin(&mut self, connection: u64, known: &Connection) {
        let Some(origin) = self.origins.remove(&connection) else { return };
        if let Some(conflict) = self.conflicts.get_mut(&known.node)
            && known.session.is_some()
            && !conflict.is_copy(origin.address)
        {
            conflict.reserved_until = known.last_activity.saturating_add(RESTART_GRACE);
        }
    }

    /// Returns the nodes that are running on two machines.
    #[doc(hidden)]
    #[must_use]
    pub fn duplicate_nodes(&self, now: MonotonicTime) -> BTreeMap<NodeId, DuplicateNode> {
        let current =
            self.conflicts.iter().filter(|(_, conflict)| now.duration_since(conflict.seen) < DUPLICATE_WINDOW);
        current.map(|(node, conflict)| (*node, conflict.machines)).collect_map()
    }
}
