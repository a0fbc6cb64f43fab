//! The health of servers, and each checker's observations of them.

use std::{collections::BTreeMap, net::IpAddr};

use postroad_cluster::{
    health::{server::Protocol, view::HostFigures},
    printable::some,
    vote::{Opinion, Verdict},
};
use postroad_core::{collect::StableSort, time::WallTime};
use serde::{Deserialize, Serialize};

/// A probe is slow if it takes more than this multiple of its usual time.
const SLOW_FACTOR: u32 = 5;

/// A probe that takes no longer than this is never slow, regardless of its usual time, because nobody would notice.
const SLOW_MS_MIN: u32 = 150;

/// The state of a server, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerState {
    /// The server's own node reports that the service is down.
    Unavailable,
    /// A quorum of probers cannot reach the server.
    Unreachable,
    /// A checker cannot reach the server.
    Blocked,
    /// Other servers are preferred, because not every prober reaches this one reliably.
    Marked,
    /// The server receives connections.
    Ok,
}

impl ServerState {
    /// Returns the display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Unreachable => "unreachable",
            Self::Blocked => "blocked",
            Self::Marked => "marked",
            Self::Ok => "ok",
        }
    }
}

/// The full health information for a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHealth {
    pub name: String,
    /// The `host:port` that clients connect to.
    pub address: Option<String>,
    /// The protocol that clients use to start a connection.
    pub protocol: Protocol,
    /// The node that runs on the server.
    pub node: Option<String>,
    pub zone: Option<String>,
    /// The routes that it serves.
    pub routes: Vec<String>,
    /// Whether its node is a checker.
    pub checker: bool,
    pub state: ServerState,
    /// When the server entered its state. `None` if it has always been ok.
    pub since: Option<WallTime>,
    /// A sentence that explains the state, including the votes.
    pub evidence: Option<String>,
    /// A sentence that describes what would clear the state.
    pub clears: Option<String>,
    /// Whether the server's node does not respond. It is either powered off or partitioned, and the cluster cannot tell
    /// which (MH-26).
    pub no_data: bool,
    /// The number of independent probers. `None` if the leader did not report it.
    pub independent: Option<usize>,
    /// The observations of each prober, by name. Empty if the leader did not report them.
    #[serde(rename = "witnesses")]
    pub probers: BTreeMap<String, Sight>,
    /// The host metrics from the last report of the server's own node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostReport>,
}

/// The metrics of a server's host, and their age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    pub figures: HostFigures,
    pub age_ms: u64,
    /// Whether newer metrics are overdue.
    pub stale: bool,
}

impl ServerHealth {
    /// Describes the current probe failures. In contrast, `evidence` dates from the last state change and may be hours
    /// old.
    #[must_use]
    pub fn failures_now(&self) -> Option<String> {
        let is_own = |prober: &str| self.node.as_deref() == Some(prober);
        if self.state == ServerState::Unavailable {
            let (_, own) = self.probers.iter().find(|(prober, _)| is_own(prober))?;
            return own.error.as_deref().map(own_failure);
        }
        let recent = self.probers.iter().filter(|(prober, sight)| sight.opinion.is_some() && !is_own(prober));
        describe_failures(recent.map(|(prober, sight)| (prober.clone(), sight.error.clone())))
    }
}

/// One prober's observations of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sight {
    /// The prober's zone.
    pub zone: Option<String>,
    /// The prober's assessment. `None` if its probes are too old to count.
    pub opinion: Option<Opinion>,
    /// Whether its probes often fail.
    pub lossy: bool,
    /// Why the prober's results are ignored, if they are.
    pub doubt: Option<String>,
    /// How long its last successful probe took, in milliseconds.
    pub took_ms: Option<u32>,
    /// How long its probes usually take.
    pub usual_ms: Option<u32>,
    /// Why the last probe failed.
    pub error: Option<String>,
    /// When the current run of failed probes started.
    pub failing_since: Option<WallTime>,
    /// The time since the last probe was reported, in milliseconds.
    pub age_ms: u64,
    /// When the server's certificate expires.
    pub certificate_ends: Option<WallTime>,
}

impl Sight {
    /// Returns whether the last probe took much longer than usual, for example because of packet loss.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        let Some(took) = self.took_ms else { return false };
        let Some(usual) = self.usual_ms else { return false };
        took > SLOW_MS_MIN && took > usual.saturating_mul(SLOW_FACTOR)
    }
}

/// A DNS name of the ingress.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressName {
    pub name: String,
    /// The addresses that its DNS records should contain. Empty if none of its nodes has a known public address.
    pub addresses: Vec<IpAddr>,
    /// The other addresses of its nodes, by node.
    pub left_out: BTreeMap<String, Vec<IpAddr>>,
    /// Its drained nodes that are not in `left_out`, because they have no known public address or because no other node
    /// can replace them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drained: Vec<String>,
    /// Whether `health.dns_command` has published these addresses. `None` if the leader has no such command or did not
    /// report it.
    pub is_published: Option<bool>,
}

/// The problems at an earlier point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub at: WallTime,
    /// The probers' assessments of servers that they could not reach reliably, by server and prober.
    pub opinions: BTreeMap<String, BTreeMap<String, Opinion>>,
    /// Servers that received no new connections.
    pub verdicts: BTreeMap<String, Verdict>,
}

/// The number of servers in each state, according to the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthSummary {
    pub servers: usize,
    /// The number of servers that receive no new connections.
    pub hidden: usize,
    /// The hidden servers, counted by verdict.
    pub by_verdict: BTreeMap<Verdict, usize>,
    /// The number of servers over which other servers are preferred.
    pub marked: usize,
}

/// Describes a server whose own node gets `error` when it checks the service.
#[doc(hidden)]
pub fn own_failure(error: &str) -> String {
    format!("its own node reports that the service is down: {error}")
}

/// Describes how many probers are failing and lists each cause once, most frequent first. Returns `None` if no prober
/// is failing. `probes` yields each prober's name and the error of its last probe.
#[doc(hidden)]
pub fn describe_failures(probes: impl Iterator<Item = (String, Option<String>)>) -> Option<String> {
    let mut all = 0;
    let mut failing = Vec::new();
    let mut causes = BTreeMap::<String, usize>::new();
    for (prober, error) in probes {
        all += 1;
        if let Some(error) = error {
            failing.push(prober);
            *causes.entry(error).or_default() += 1;
        }
    }
    let mut causes = Vec::from_iter(causes);
    causes.stable_sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let causes = match &causes[..] {
        [] => return None,
        [(only, _)] => only.clone(),
        several => some(several.iter().map(|(cause, count)| format!("{cause} ({count})"))),
    };
    let probers = if all == 1 { "prober" } else { "probers" };
    let fail = if failing.len() == 1 { "fails" } else { "fail" };
    Some(format!("{} of {all} {probers} currently {fail} ({}): {causes}", failing.len(), some(&failing)))
}
