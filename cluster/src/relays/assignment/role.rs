//! Describes the role of each relay for a pair of nodes, and the reason for that role.

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{PairRelay, RelayExclusion, is_near, is_near_enough, pair::RelayAssignment};
use crate::id::NodeId;

/// The text is kept stable (RP-62).
const DEFERRED: &str = "deferred by a transient condition, retried by itself";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelayRole {
    /// It takes new connections.
    Primary,
    /// It is assigned and has a circuit, but is too distant to take new connections while a primary is working.
    Backup,
    /// It takes over a circuit whose relay fails.
    Spare,
    /// The pair has no path through it.
    Unused,
}

impl RelayRole {
    /// Returns the display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Backup => "backup",
            Self::Spare => "spare",
            Self::Unused => "unused",
        }
    }
}

/// One pair's rating of a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RatedRelay {
    pub relay: NodeId,
    /// The round-trip time to the peer through the relay, in microseconds.
    pub round_trip_us: Option<u64>,
    pub role: RelayRole,
    pub why: String,
}

impl RelayAssignment {
    /// Rates every relay through which the pair had a channel at the last check.
    #[must_use]
    pub fn ratings(&self, now: MonotonicTime) -> Vec<RatedRelay> {
        let rated = self.seen.paths.iter().map(|(relay, path)| {
            let (role, why) = self.rate(now, *relay, path);
            RatedRelay {
                relay: *relay,
                round_trip_us: path.round_trip.map(|round_trip| round_trip.as_micros() as u64),
                role,
                why,
            }
        });
        rated.collect()
    }

    fn rate(&self, now: MonotonicTime, relay: NodeId, path: &PairRelay) -> (RelayRole, String) {
        let seconds = |due: MonotonicTime| due.duration_since(now).as_secs();
        if let Some(due) = self.failures.get(&relay) {
            return (RelayRole::Unused, format!("a move to it failed and will be retried in {} s", seconds(*due)));
        }
        let Some(round_trip) = path.round_trip.filter(|_| path.is_up()) else {
            return (RelayRole::Unused, "probes through it get no response".to_owned());
        };
        let assigned = self.chosen.iter().filter_map(|relay| self.seen.paths.get(relay)?.usable());
        let closest = assigned.min().unwrap_or(round_trip);
        let is_chosen = self.chosen.contains(&relay) && path.away.is_none();
        let role = match (is_chosen, is_near_enough(round_trip, closest)) {
            (true, true) => RelayRole::Primary,
            (true, false) => RelayRole::Backup,
            (false, _) => RelayRole::Spare,
        };
        let left = self.probation_left(now, relay).as_secs();
        let plan = self.plan.as_ref().filter(|plan| plan.relays.contains(&relay) != is_chosen);
        let why = match (path.away, plan, role) {
            (Some(RelayExclusion::Refuses), ..) => "it recently rejected new connections".to_owned(),
            (Some(RelayExclusion::Unreachable), ..) => "most nodes cannot reach it".to_owned(),
            (Some(RelayExclusion::Pending), ..) => "it is pending".to_owned(),
            (Some(RelayExclusion::Drains), ..) => "it is draining".to_owned(),
            (Some(_), ..) => "it is stale for the link".to_owned(),
            _ if left > 0 && !is_chosen => format!("{DEFERRED} in {left} s"),
            (_, Some(plan), _) if plan.deferrals > 0 => format!("{DEFERRED} in {} s", seconds(plan.due)),
            (_, Some(plan), _) if is_chosen => format!("rebalancing unassigns it in {} s", seconds(plan.due)),
            (_, Some(plan), _) => format!("rebalancing assigns it in {} s", seconds(plan.due)),
            (.., RelayRole::Primary) if round_trip == closest => "it is the nearest assigned relay".to_owned(),
            (.., RelayRole::Primary) => "no assigned relay is at least 30 % and 5 ms faster".to_owned(),
            (.., RelayRole::Backup) if !path.is_local => "one relay must be outside the control nodes".to_owned(),
            (.., RelayRole::Backup) => "its latency is much higher than a primary's".to_owned(),
            _ if path.is_impaired => "it drops large packets or has dropped data".to_owned(),
            _ if !is_near(round_trip, closest) => "its latency is more than 20 % and 3 ms higher".to_owned(),
            _ if self.seen.is_paused => "rebalancing is paused during an update".to_owned(),
            _ if self.chosen.len() < self.seen.spread => "it is being measured".to_owned(),
            _ => format!("the link already has its spread of {}", self.seen.spread),
        };
        (role, why)
    }
}
