//! Determines which database nodes receive reads and why the others do not. The result is a pure function of the probe
//! evidence.

use core::fmt;

use postroad_core::collect;
use serde::{Deserialize, Serialize};

use super::{
    choice::{ChoiceInput, NodeExclusion, Target},
    evidence::{ProbeAnswer, Role},
    lag::Lag,
};

/// Why a node receives no reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadExclusion {
    /// It is excluded.
    Aside(NodeExclusion),
    /// It is the primary, and `primary_in_ro` is false.
    Primary,
    /// It reports that it is a primary but is not the chosen one.
    NotChosen,
    /// The primary does not list it as connected.
    NotStreaming { primary: String },
    /// It is too far behind.
    Behind { lag: Lag },
    /// It does not report its position, so the lag limits cannot be checked.
    LagUnknown,
    /// It has too few connections left.
    Full {
        /// The number of open connections.
        connections: u64,
        /// The node's connection limit.
        connections_max: u64,
    },
    /// It is a standalone server, not part of the other nodes' cluster.
    Outside,
    /// It has no position, because MySQL's GTIDs are off.
    NoGtids,
    /// It has Patroni's `noloadbalance` tag.
    NoLoadBalance,
    /// It is a Galera node that is not synced.
    Unsynced { state: String },
}

impl fmt::Display for ReadExclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Aside(aside) => aside.fmt(f),
            Self::Primary => f.write_str("it is the primary, and [routing] primary_in_ro is false"),
            Self::NotChosen => f.write_str("it reports that it is a primary, but was not selected"),
            Self::NotStreaming { primary } => write!(f, "{primary} does not list it as connected"),
            Self::Behind { lag } => {
                write!(f, "it is {} bytes and {:.1} s behind", lag.bytes, lag.duration.as_secs_f64())
            }
            Self::LagUnknown => f.write_str("its lag is unknown, and a lag limit is set"),
            Self::Full { connections, connections_max } => {
                write!(f, "{connections} of its {connections_max} connections are in use")
            }
            Self::Outside => f.write_str("it is not part of the same cluster as the other nodes"),
            Self::NoGtids => f.write_str(
                "its lag is unknown without GTIDs: set gtid_mode = ON on all nodes, or [routing] max_lag_bytes = 0 and \
                 max_lag_seconds = 0",
            ),
            Self::NoLoadBalance => f.write_str("it has the Patroni tag noloadbalance"),
            Self::Unsynced { state } => write!(f, "it is not synced with its Galera cluster: {state}"),
        }
    }
}

impl<'a> ChoiceInput<'a> {
    /// Returns the highest position that counts toward lag. With a primary, the entire history counts. Without one, the
    /// limit is the position of the most advanced replica.
    fn highest_position(&self, primary: Option<&Target>) -> u64 {
        if primary.is_some() {
            return u64::MAX;
        }
        self.all_healthy()
            .filter(|(_, answer)| answer.role == Role::Secondary)
            .filter_map(|(_, answer)| answer.position)
            .map(|position| position.sequence)
            .max()
            .unwrap_or_default()
    }

    /// Returns the lag of `node`, or `None` if it is not a secondary or has no position in the primary's log.
    #[must_use]
    pub fn lag(&self, node: &str, primary: Option<&Target>) -> Option<Lag> {
        let answer = self.healthy(node).ok().filter(|answer| answer.role == Role::Secondary)?;
        if let Some(leads) = primary.and_then(|primary| self.valid_response(&primary.node).ok())
            && has_diverged(answer, leads)
        {
            return None;
        }
        Some(self.history.lag(self.now, answer.position?, self.highest_position(primary)))
    }

    /// Checks whether `node` receives reads (DB-3).
    ///
    /// # Errors
    /// Returns the reason why the node is excluded from reads.
    pub fn check_reads(&self, node: &str, primary: Option<&Target>) -> Result<&'a ProbeAnswer, ReadExclusion> {
        let answer = self.healthy(node).map_err(ReadExclusion::Aside)?;
        let chosen = primary.is_some_and(|primary| primary.node == node);
        if let Some(state) = answer.galera.as_ref().and_then(|galera| galera.unsynced.clone()) {
            return Err(ReadExclusion::Unsynced { state });
        }
        match answer.role {
            _ if !chosen && self.is_galera_peer(answer, primary) => {}
            Role::Primary if !chosen => return Err(ReadExclusion::NotChosen),
            Role::Primary if !self.settings.primary_in_ro => return Err(ReadExclusion::Primary),
            Role::None if !chosen && self.nodes.len() > 1 => return Err(ReadExclusion::Outside),
            Role::Primary | Role::None => {}
            Role::Secondary => self.follows(node, answer, primary)?,
        }
        let places = answer.connections_max.saturating_sub(answer.connections);
        if places <= self.settings.connection_reserve {
            let connections = answer.connections;
            let connections_max = answer.connections_max;
            return Err(ReadExclusion::Full { connections, connections_max });
        }
        Ok(answer)
    }

    /// Whether the response comes from a member of the primary's Galera cluster. Without a primary, any cluster counts.
    fn is_galera_peer(&self, answer: &ProbeAnswer, primary: Option<&Target>) -> bool {
        let Some(galera) = &answer.galera else { return false };
        let Some(primary) = primary.filter(|primary| !self.is_assumed(&primary.node)) else { return true };
        let theirs = self.valid_response(&primary.node).ok().and_then(|leads| leads.galera.as_ref());
        theirs.is_some_and(|theirs| theirs.cluster == galera.cluster)
    }

    /// Whether `node` streams from the primary, directly or through other replicas (DB-8). `leads` is the primary's
    /// response. A replica list that the monitoring account cannot see excludes no node.
    fn streams(&self, node: &str, answer: &ProbeAnswer, leads: &'a ProbeAnswer) -> bool {
        let lists = |source: &ProbeAnswer, node: &str, answer: &ProbeAnswer| {
            source.gaps.streams || source.replicas.iter().any(|replica| replica.is(node, answer, leads.epoch))
        };
        let mut sources = vec![leads];
        let mut reached = collect::set([node]);
        while let Some(source) = sources.pop() {
            if lists(source, node, answer) {
                return true;
            }
            for other in self.nodes.keys() {
                if let Ok(between) = self.valid_response(other)
                    && between.role == Role::Secondary
                    && lists(source, other, between)
                    && reached.insert(other.as_str())
                {
                    sources.push(between);
                }
            }
        }
        false
    }

    fn follows(&self, node: &str, answer: &ProbeAnswer, primary: Option<&Target>) -> Result<(), ReadExclusion> {
        if self.nodes.get(node).is_some_and(|evidence| evidence.lock.no_load_balance) {
            return Err(ReadExclusion::NoLoadBalance);
        }
        self.check_streaming(node, answer, primary)?;
        self.check_lag(node, answer, primary)
    }

    /// Streaming cannot be checked without a responding primary, so the check then passes.
    fn check_streaming(&self, node: &str, answer: &ProbeAnswer, primary: Option<&Target>) -> Result<(), ReadExclusion> {
        if let Some(primary) = primary.filter(|primary| !self.is_assumed(&primary.node))
            && let Some((_, leads)) = self.nodes.get(&primary.node).and_then(|evidence| evidence.answer.as_ref())
            && !self.streams(node, answer, leads)
        {
            return Err(ReadExclusion::NotStreaming { primary: primary.node.clone() });
        }
        Ok(())
    }

    /// Whether both `node` and a primary respond to probes. Otherwise, nothing shows that the node is up to date.
    pub(crate) fn can_compare(&self, node: &str, primary: Option<&Target>) -> bool {
        let responds = |node: &str| self.healthy(node).is_ok() && !self.is_assumed(node);
        responds(node) && primary.is_some_and(|primary| responds(&primary.node))
    }

    /// Returns the evidence that a responding node serves outdated rows: it has stopped replicating, or its measured
    /// lag exceeds a limit. Unknown lag is no evidence.
    pub(crate) fn staleness(&self, node: &str, primary: Option<&Target>) -> Option<ReadExclusion> {
        let answer = self.healthy(node).ok()?;
        if answer.role == Role::Secondary && answer.galera.is_none() {
            return match self.check_lag(node, answer, primary) {
                Err(behind @ ReadExclusion::Behind { .. }) => Some(behind),
                _ => self.check_streaming(node, answer, primary).err(),
            };
        }
        primary.filter(|primary| primary.node != node)?;
        match self.check_reads(node, primary).err()? {
            // A Galera node in these states still replicates, and backups put it there.
            ReadExclusion::Unsynced { state } if matches!(state.as_str(), "Donor/Desynced" | "Joined") => None,
            why @ (ReadExclusion::NotChosen | ReadExclusion::Outside | ReadExclusion::Unsynced { .. }) => Some(why),
            _ => None,
        }
    }

    fn check_lag(&self, node: &str, answer: &ProbeAnswer, primary: Option<&Target>) -> Result<(), ReadExclusion> {
        let bytes_max = self.settings.max_lag_bytes;
        let seconds_max = self.settings.max_lag_seconds;
        match self.lag(node, primary) {
            None if bytes_max > 0 || seconds_max > 0 => {
                Err(if answer.gaps.gtids { ReadExclusion::NoGtids } else { ReadExclusion::LagUnknown })
            }
            Some(lag)
                if (bytes_max > 0 && lag.bytes > bytes_max)
                    || (seconds_max > 0 && lag.duration.as_millis() > u128::from(seconds_max) * 1_000) =>
            {
                Err(ReadExclusion::Behind { lag })
            }
            _ => Ok(()),
        }
    }
}

/// Whether a PostgreSQL standby has advanced further on an old timeline than the primary has on the new timeline. The
/// standby's position then includes changes that the primary never had. Without `pg_monitor`, a standby's timeline
/// becomes known too late for this check.
fn has_diverged(standby: &ProbeAnswer, primary: &ProbeAnswer) -> bool {
    let has_timeline = standby.cluster.is_some() && !standby.gaps.streams;
    has_timeline && standby.epoch < primary.epoch && standby.position > primary.position
}
