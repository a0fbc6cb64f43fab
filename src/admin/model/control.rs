//! The model for the Control page: the leader and why it was elected, each member's vote and log position, each node's
//! policy, and the relays that some nodes cannot reach.

use postroad_actors::control::status::ControlView;
pub use postroad_api::page::node_stats::{MemberStatus, Term};
use postroad_cluster::id::NodeId;
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::overview::{NodeCard, Overview};

/// A member of the Raft group, as reported by the leader and by the member itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    pub name: String,
    pub leads: bool,
    pub votes: bool,
    /// Whether the authority has certified it.
    pub certified: bool,
    /// Whether it responds to the leader.
    pub live: Option<bool>,
    /// The log index up to which it matches the leader, according to the leader.
    pub matched: Option<u64>,
    /// How many entries it lags behind.
    pub lag_entries: Option<u64>,
    /// The time since its last response, in milliseconds.
    pub silent_ms: Option<u64>,
    /// The member's own report.
    pub own: Option<MemberStatus>,
    /// The name of the node that it voted for.
    pub voted_for: Option<String>,
    /// The age of its own report, in milliseconds.
    pub age_ms: Option<u64>,
}

/// The policy that a node applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePolicyAge {
    pub node: String,
    /// The version of its snapshot.
    pub version: Option<u64>,
    /// How many versions it lags behind the newest on any node. Entries that do not affect the node do not count as
    /// lag.
    pub behind: Option<u64>,
    pub issued: Option<WallTime>,
    pub lease_ends: Option<WallTime>,
    pub certificate_expires: WallTime,
    pub certificate_renews: WallTime,
    /// Why the last renewal failed.
    pub certificate_failure: Option<String>,
    /// The offset of its clock from this node's, in milliseconds. The round-trip time limits the accuracy.
    pub clock_ms: i64,
    /// Whether it is unreachable.
    pub silent: bool,
}

/// A relay that at least one node cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayReachability {
    pub relay: String,
    /// The nodes that reach it, with their round-trip times in microseconds.
    pub reachable_from: Vec<(String, u64)>,
    /// The nodes that cannot reach it, with the reasons.
    pub unreachable_from: Vec<(String, String)>,
    /// Whether the control plane considers it unreachable.
    pub believed: bool,
}

/// The model for the Control page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub cluster: String,
    /// When the page was built.
    pub now: WallTime,
    /// The state of the Raft group, if known.
    pub view: Option<ControlView>,
    /// The group's members.
    pub voters: Vec<Voter>,
    /// Terms that this node has seen, newest first.
    pub terms: Vec<Term>,
    /// Each node's policy.
    pub policies: Vec<NodePolicyAge>,
    /// The relays that at least one node cannot reach.
    pub suspicions: Vec<RelayReachability>,
}

/// Builds the page from the overview.
pub fn group(overview: &Overview, terms: Vec<Term>) -> Group {
    let name = |id: NodeId| {
        overview.cards.iter().find(|card| card.id == id).map_or_else(|| id.to_string(), |card| card.name.clone())
    };
    let view = overview.control.clone();
    let leader_log = view.as_ref().map(|view| view.log);
    let voters = view.iter().flat_map(|view| &view.members).map(|member| {
        let card = overview.cards.iter().find(|card| card.id == member.id);
        let own = card.and_then(|card| card.heard.stats.as_ref()?.member.clone());
        Voter {
            name: member.name.clone(),
            leads: view.as_ref().and_then(|view| view.leader) == Some(member.id),
            votes: member.votes,
            certified: member.certified,
            live: member.live,
            matched: leader_log.zip(member.lag_entries).map(|(log, lag)| log.saturating_sub(lag)),
            lag_entries: member.lag_entries,
            silent_ms: member.silent_ms,
            voted_for: own.as_ref().map(|own| name(own.voted_for)),
            own,
            age_ms: card.and_then(|card| card.heard.age_ms),
        }
    });
    let voters = voters.collect();
    let newest = overview.cards.iter().filter_map(|card| card.heard.stats.as_ref()?.watch.snapshot).max();
    let policies = overview.cards.iter().filter_map(|card| policy(card, newest, overview)).collect();
    let suspicions =
        overview.relays.list.iter().filter(|relay| !relay.unreachable_from.is_empty()).map(|relay| RelayReachability {
            relay: relay.name.clone(),
            reachable_from: relay.reachable_from.iter().map(|(node, us)| (node.clone(), *us)).collect(),
            unreachable_from: relay.unreachable_from.iter().map(|(node, why)| (node.clone(), why.clone())).collect(),
            believed: relay.state == postroad_actors::relays::status::RelayState::Unreachable,
        });
    let suspicions = suspicions.collect();
    Group { cluster: overview.cluster.clone(), now: overview.now, view, voters, terms, policies, suspicions }
}

/// The problem codes of a node that is missing changes.
const BEHIND: [&str; 3] = ["NODE_SNAPSHOT_BEHIND", "NODE_LEVEL_BEHIND", "NODE_SILENT"];

fn policy(card: &NodeCard, newest: Option<u64>, overview: &Overview) -> Option<NodePolicyAge> {
    let stats = card.heard.stats.as_ref()?;
    let watch = &stats.watch;
    let subject = format!("node {}", card.name);
    let mut problems = overview.problems.iter().filter(|problem| problem.subject == subject);
    let is_behind = card.silent() || problems.any(|problem| BEHIND.contains(&problem.code.as_str()));
    Some(NodePolicyAge {
        node: card.name.clone(),
        version: watch.snapshot,
        behind: newest.zip(watch.snapshot).map(|(newest, own)| if is_behind { newest.saturating_sub(own) } else { 0 }),
        issued: watch.snapshot_issued,
        lease_ends: watch.lease_ends,
        certificate_expires: watch.certificate_expires,
        certificate_renews: watch.certificate_renews,
        certificate_failure: watch.certificate_failure.clone(),
        clock_ms: card.heard.clock_ahead_ms(overview.now).unwrap_or_default(),
        silent: card.silent(),
    })
}
