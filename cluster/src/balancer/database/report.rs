//! The balancer's status report, used by commands, scripts and metrics (DB-41).

use serde::{Deserialize, Serialize};

use super::{
    choice::{ChoiceInput, Target},
    evidence::Role,
};

/// A snapshot of the balancer's routing decisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The generation of the current primary selection.
    pub generation: u64,
    /// The destination of writes.
    pub primary: Option<Target>,
    /// Why there is no primary.
    pub no_primary: Option<String>,
    /// Nodes that claim the primary role in the same epoch, in which case none is chosen.
    pub ambiguous: Vec<String>,
    /// Each node of the list, by id.
    pub nodes: Vec<NodeReport>,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The database node's ID.
    pub node: String,
    /// Its listed address.
    pub address: String,
    /// The role that it reports, or `None` while its state is unknown.
    pub role: Option<Role>,
    /// Whether it accepts writes.
    pub writable: bool,
    pub epoch: u64,
    pub healthy: bool,
    /// Why it is excluded.
    pub aside: Option<String>,
    /// The number of open connections to it.
    pub connections: u64,
    pub connections_max: u64,
    /// The number of sessions that are running a command.
    pub active: u64,
    /// The lag in bytes, if the node is a secondary that reports its position.
    pub lag_bytes: Option<u64>,
    /// The lag in milliseconds.
    pub lag_ms: Option<u64>,
    /// Whether it gets reads.
    pub reads: bool,
    /// Why it gets no reads.
    pub no_reads: Option<String>,
    pub version: Option<String>,
    /// The number of consecutive failed probes.
    pub failures: u64,
    /// The last probe's error.
    pub probe_error: Option<String>,
    /// The stable code of that error.
    pub probe_error_code: Option<String>,
    /// Milliseconds since its last response.
    pub answered_ms_ago: Option<u64>,
}

impl NodeReport {
    /// Builds a node's status from `facts` and the chosen primary.
    #[must_use]
    pub fn new(facts: &ChoiceInput<'_>, node: &str, address: &str, primary: Option<&Target>) -> Self {
        let evidence = facts.nodes.get(node);
        let healthy = facts.healthy(node);
        let answered = evidence.and_then(|evidence| evidence.answer.as_ref());
        let answer = answered.map(|(_, answer)| answer);
        let lag = facts.lag(node, primary);
        let reads = facts.check_reads(node, primary);
        let failure = evidence.and_then(|evidence| evidence.failure.as_ref());
        Self {
            node: node.to_owned(),
            address: address.to_owned(),
            role: healthy.as_ref().ok().map(|answer| answer.role),
            writable: healthy.as_ref().is_ok_and(|answer| answer.writable),
            epoch: answer.map_or(0, |answer| answer.epoch),
            healthy: healthy.is_ok(),
            aside: healthy.as_ref().err().map(ToString::to_string),
            connections: answer.map_or(0, |answer| answer.connections),
            connections_max: answer.map_or(0, |answer| answer.connections_max),
            active: answer.map_or(0, |answer| answer.active),
            lag_bytes: lag.map(|lag| lag.bytes),
            lag_ms: lag.map(|lag| lag.duration.as_millis() as u64),
            reads: reads.is_ok(),
            no_reads: reads.err().map(|why| why.to_string()),
            version: answer.map(|answer| answer.version.clone()),
            failures: evidence.map_or(0, |evidence| evidence.failures),
            probe_error: failure.map(ToString::to_string),
            probe_error_code: failure.map(|failure| failure.cause.code().to_owned()),
            answered_ms_ago: answered.map(|(at, _)| facts.now.duration_since(*at).as_millis() as u64),
        }
    }

    /// Returns the error with which a healthy node rejects the monitoring account. While this lasts, a change of the
    /// node's role may go unnoticed.
    #[must_use]
    pub fn refusal(&self) -> Option<&str> {
        if self.healthy && self.failures == 0 { self.probe_error.as_deref() } else { None }
    }
}
