//! Builds a node's stats, which are small enough to be polled from every node every few seconds.

use postroad_actors::{
    relays::status::{Circuit, Session},
    status::Status,
};
use postroad_api::page::node_stats::{ALERTS_MAX, MemberStatus, SHOWN_MAX, TURNS_MAX};
pub use postroad_api::page::node_stats::{CircuitStats, NodeStats, SessionStats, TopActor};
use postroad_core::time::WallTime;
use postroad_runtime::inspect::{self, ActorRow, ROWS_SECONDS};

/// An actor counts as stuck if a turn takes this many milliseconds. Turns only compute, and never wait.
pub const STUCK_MS: u64 = 1_000;

/// A mailbox counts as deep if it has at least this many waiting events.
pub const DEEP: usize = 64;

fn outstanding(row: &ActorRow) -> TopActor {
    TopActor { path: row.path.to_string(), depth: row.depth, busy_share: row.busy_share }
}

fn session_stats(session: &Session) -> SessionStats {
    SessionStats {
        relay: session.relay,
        up: session.up,
        over_tcp: session.over_tcp_seconds.is_some(),
        round_trip_us: session.round_trip_us,
        last_error: if session.up { None } else { session.last_error.clone() },
    }
}

fn circuit_stats(circuit: &Circuit) -> CircuitStats {
    CircuitStats {
        peer: circuit.peer,
        circuit: circuit.circuit,
        relay: circuit.relay,
        choice: circuit.choice.clone(),
        moves: circuit.moves,
        move_reason: circuit.move_reason.clone(),
        stranded: circuit.stranded,
        bytes: circuit.sent_bytes + circuit.received_bytes,
        flows: circuit.flows,
        channels: circuit.channels.clone(),
    }
}

/// Builds a node's stats from its status, actors and turns. `clock` is the node's wall clock time.
pub fn node_stats(
    status: &Status,
    clock: WallTime,
    rows: &[ActorRow],
    turns: Vec<u32>,
    member: Option<MemberStatus>,
) -> NodeStats {
    let is_down = |row: &&ActorRow| matches!(row.status, inspect::Status::Restarting | inspect::Status::Failed);
    let deepest = rows.iter().filter(|row| row.depth > 0).max_by_key(|row| row.depth);
    let busiest = rows.iter().filter(|row| row.busy_share > 0.0);
    NodeStats {
        id: status.node.id,
        name: status.node.name.to_string(),
        roles: status.node.roles.clone(),
        now: status.now,
        clock: Some(clock),
        version: status.node.release.clone(),
        level: status.level,
        severity: status.severity,
        problems: status.problems.len(),
        actors: rows.len(),
        down: rows.iter().filter(is_down).count(),
        restarts: rows.iter().map(|row| row.restarts).sum(),
        depth: rows.iter().map(|row| row.depth).sum(),
        deepest: deepest.map(outstanding),
        busiest: busiest.max_by(|one, other| one.busy_share.total_cmp(&other.busy_share)).map(outstanding),
        turns,
        flows: status.flows.clone(),
        ways: status.sessions.iter().take(SHOWN_MAX).map(session_stats).collect(),
        circuits: status.circuits.iter().take(SHOWN_MAX).map(circuit_stats).collect(),
        relay: status.relay_service.clone(),
        watch: status.renewals.clone(),
        member,
        alerts: status.problems.iter().filter(|problem| problem.local).take(ALERTS_MAX).cloned().collect(),
        failing_relays: Vec::new(),
        capacity: None,
        disks: status.disks.clone(),
    }
}

// A node reports its actors' entire time window, and readers of the report must keep all of it.
const _: () = assert!(TURNS_MAX == ROWS_SECONDS);

#[cfg(test)]
mod tests {
    use postroad_cluster::id::NodeId;

    use super::*;
    use crate::model::fleet_checks::tests::card;

    #[test]
    fn node_stats_use_sender_id_and_are_bounded() {
        let mut stats = card("bad", 0).heard.stats.unwrap();
        let session =
            SessionStats { relay: NodeId(1), up: true, over_tcp: false, round_trip_us: None, last_error: None };
        stats.id = NodeId(1);
        stats.ways = vec![session; 80_000];
        stats.turns = vec![1; 80_000];
        let stats = stats.checked(NodeId(7));
        assert_eq!((stats.id, stats.ways.len(), stats.turns.len()), (NodeId(7), SHOWN_MAX, ROWS_SECONDS));
    }
}
