//! The health of servers, and what each checker sees of them.

use std::{collections::BTreeMap, net::IpAddr};

use postroad_cluster::{
    health::{server::Protocol, view::HostFigures},
    printable::some,
    vote::{Opinion, Verdict},
};
use postroad_core::{collect::StableSort, time::WallTime};
use serde::{Deserialize, Serialize};

/// A probe that takes so many times longer than usual is slow.
const SLOW_FACTOR: u32 = 5;

/// One that takes no longer than this is not, whatever is usual: nobody notices.
const SLOW_MS_MIN: u32 = 150;

/// The state of a server, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerState {
    /// Its own node finds its service down.
    Unavailable,
    /// A quorum does not reach it.
    Unreachable,
    /// A checker does not reach it.
    Blocked,
    /// Others are preferred to it, since not every prober always reaches it.
    Marked,
    /// It gets connections.
    Ok,
}

impl ServerState {
    /// The name that people read.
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

/// A server with all that is known of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHealth {
    pub name: String,
    /// `host:port` as clients dial it.
    pub address: Option<String>,
    /// How clients begin.
    pub protocol: Protocol,
    /// The node that runs there.
    pub node: Option<String>,
    pub zone: Option<String>,
    /// The routes that it serves.
    pub routes: Vec<String>,
    /// Whether its node is a checker.
    pub checker: bool,
    pub state: ServerState,
    /// Since when it has it; nothing for one that always was ok.
    pub since: Option<WallTime>,
    /// Why, as a sentence with the votes.
    pub evidence: Option<String>,
    /// What would end it, as a sentence.
    pub clears: Option<String>,
    /// Its node does not answer: it is powered off or cut off, and nobody here can tell which (MH-26).
    pub no_data: bool,
    /// How many independent probers it has; nothing where the leader did not say.
    pub independent: Option<usize>,
    /// What each prober has found, by its name; nothing where the leader did not say.
    #[serde(rename = "witnesses")]
    pub probers: BTreeMap<String, Sight>,
    /// The figures in the last report of its own node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostReport>,
}

/// The figures of a server's host, with their age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    pub figures: HostFigures,
    pub age_ms: u64,
    /// Whether newer ones are overdue.
    pub stale: bool,
}

impl ServerHealth {
    /// What its probes find now. `evidence` dates from the last change of its state, so it may be hours old.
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

/// What a prober has found of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sight {
    /// The prober's zone.
    pub zone: Option<String>,
    /// What it thinks; nothing while its probes are too old to count.
    pub opinion: Option<Opinion>,
    /// Whether its probes often fail.
    pub lossy: bool,
    /// Why its claims do not count, if so.
    pub doubt: Option<String>,
    /// How long its last successful probe took, in milliseconds.
    pub took_ms: Option<u32>,
    /// How long they usually take.
    pub usual_ms: Option<u32>,
    /// Why the last one failed.
    pub error: Option<String>,
    /// Since when all have failed.
    pub failing_since: Option<WallTime>,
    /// How long ago the last one was reported, in milliseconds.
    pub age_ms: u64,
    /// When the server's certificate ends.
    pub certificate_ends: Option<WallTime>,
}

impl Sight {
    /// Whether its last probe took far longer than they usually do, as where packets are lost.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        let Some(took) = self.took_ms else { return false };
        let Some(usual) = self.usual_ms else { return false };
        took > SLOW_MS_MIN && took > usual.saturating_mul(SLOW_FACTOR)
    }
}

/// A host name of the ingress in DNS.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressName {
    pub name: String,
    /// What its records should have. There are none if no node of it knows a public address.
    pub addresses: Vec<IpAddr>,
    /// The other addresses of its nodes, by node.
    pub left_out: BTreeMap<String, Vec<IpAddr>>,
    /// Whether `health.dns_command` has set these addresses; nothing if the leader has no command, or did not say.
    pub is_published: Option<bool>,
}

/// What was wrong at an earlier moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub at: WallTime,
    /// What probers thought of servers that they did not steadily reach, by server and prober.
    pub opinions: BTreeMap<String, BTreeMap<String, Opinion>>,
    /// Servers that got no new connections.
    pub verdicts: BTreeMap<String, Verdict>,
}

/// How many servers there are in which state, as the cluster has agreed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthSummary {
    pub servers: usize,
    /// Those that get no new connections.
    pub hidden: usize,
    /// The same by their verdicts.
    pub by_verdict: BTreeMap<Verdict, usize>,
    /// Those that others are preferred to.
    pub marked: usize,
}

/// The sentence for a server whose own node gets this error.
#[doc(hidden)]
pub fn own_failure(error: &str) -> String {
    format!("its own node finds the service down: {error}")
}

/// How many probers fail, with each cause once, the most frequent first; `None` if none fails. `probes` has each
/// prober's name and the error of its last probe.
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
    Some(format!("{} of {all} {probers} {fail} now ({}): {causes}", failing.len(), some(&failing)))
}
