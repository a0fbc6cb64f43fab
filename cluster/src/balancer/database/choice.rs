//! Determines which database nodes are healthy and which one is the primary. These are pure functions of the probe
//! evidence, and every negative result includes a reason.

use core::{fmt, net::SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{
    evidence::{Evidence, ProbeAnswer, ProbeError, Role},
    lag::LogPositionHistory,
    settings::Settings,
};
pub use crate::deprecated::in_balancer_database_choice::*;

/// The complete input of a routing decision. Earlier decisions and the order of events play no part.
#[derive(Clone, Copy, Debug)]
pub struct ChoiceInput<'a> {
    /// The time of the decision.
    pub now: MonotonicTime,
    /// The balancer's settings.
    pub settings: &'a Settings,
    /// The database cluster that the nodes belong to, if it is configured or known.
    pub cluster: Option<&'a String>,
    /// The probe results for each node.
    pub nodes: &'a BTreeMap<String, Evidence>,
    /// The primary's log positions over time.
    pub history: &'a LogPositionHistory,
}

/// Why a node is excluded, regardless of its role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeExclusion {
    /// No probe has finished yet.
    NeverProbed,
    /// This many consecutive probes have failed.
    Unreachable {
        failures: u64,
        /// The last failure.
        failure: Option<ProbeError>,
    },
    /// The node's last response is too old.
    Stale {
        /// The age of the response in milliseconds.
        age_ms: u64,
    },
    /// A different node responds at this node's address.
    OtherIdentity {
        /// The identity that the responding node reports.
        announced: String,
    },
    /// The node's address points to the same server as another node's address.
    SameServer {
        /// The other node.
        node: String,
    },
    /// The node does not belong to the configured database cluster.
    OtherCluster {
        /// The cluster that the node reports.
        announced: String,
    },
}

impl NodeExclusion {
    /// Returns a stable code. Causes that mean the same to an operator share a code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NeverProbed => "NEVER_PROBED",
            Self::Unreachable { .. } | Self::Stale { .. } => "UNREACHABLE",
            Self::OtherIdentity { .. } => "OTHER_IDENTITY",
            Self::SameServer { .. } => "SAME_SERVER",
            Self::OtherCluster { .. } => "OTHER_CLUSTER",
        }
    }
}

impl fmt::Display for NodeExclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NeverProbed => f.write_str("its first probe has not finished yet"),
            Self::Unreachable { failures, failure } => {
                match failures {
                    1 => f.write_str("a probe failed")?,
                    _ => write!(f, "{failures} consecutive probes failed")?,
                }
                failure.iter().try_for_each(|failure| write!(f, ": {failure}"))
            }
            Self::Stale { age_ms } => write!(f, "its state is unknown because its last response is {age_ms} ms old"),
            Self::OtherIdentity { announced } => {
                write!(f, "the server at its address identifies as {announced:?}; the ID in [nodes] must match")
            }
            Self::SameServer { node } => write!(f, "its address points to the same server as {node}"),
            Self::OtherCluster { announced } => write!(
                f,
                "it belongs to a different database cluster, {announced}; if that is the intended cluster, set \
                 [monitor] cluster to that value"
            ),
        }
    }
}

/// Why there is no primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoPrimary {
    /// The first probe of some nodes has not finished. One of those nodes may have a newer epoch than the others.
    Starting { nodes: Vec<String> },
    /// No node is healthy.
    NobodyHealthy,
    /// No healthy node reports that it is the primary.
    NobodyAnnounces,
    /// The nodes that report the primary role do not accept writes.
    ReadOnly { nodes: Vec<String> },
    /// The writable nodes do not hold Patroni's leader lock.
    NoLock {
        /// The nodes, each with the reason.
        nodes: Vec<(String, String)>,
    },
    /// The nodes that report the primary role have an older epoch than another node once had. This indicates an
    /// isolated former primary.
    Older {
        nodes: Vec<String>,
        /// The highest epoch that any node has ever had.
        epoch: u64,
        /// The nodes that had that epoch.
        newest: Vec<String>,
    },
    /// Several nodes report the primary role in the same epoch.
    Ambiguous { nodes: Vec<String> },
    /// The nodes belong to several database clusters.
    Clusters {
        /// The cluster of each node.
        nodes: Vec<(String, String)>,
    },
    /// The writable nodes replicate from another server.
    Replicating { nodes: Vec<String> },
    /// The writable node is standalone, but the list has other nodes.
    Outside { node: String },
    /// The writable nodes are replicas, and some nodes are unreachable. An unreachable node may be the primary and may
    /// come back.
    SourceLost { lost: Vec<String>, nodes: Vec<String> },
}

impl fmt::Display for NoPrimary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting { nodes } => {
                write!(f, "the balancer has just started, and {} has not been probed yet", nodes.join(", "))
            }
            Self::NobodyHealthy => f.write_str("no node is healthy"),
            Self::NobodyAnnounces => f.write_str("no healthy node reports that it is the primary"),
            Self::ReadOnly { nodes } => write!(f, "{} does not accept writes", nodes.join(", ")),
            Self::NoLock { nodes } => {
                let each = nodes.iter().map(|(node, why)| format!("{node} accepts writes, but {why}"));
                f.write_str(&each.collect::<Vec<_>>().join("; "))
            }
            Self::Older { nodes, epoch, newest } => write!(
                f,
                "{} may be a former primary: its database epoch is older than epoch {epoch}, which was seen on {}. If \
                 the newer node was lost or rebuilt, remove it: postroad balancer set NAME{} (without a cluster, \
                 remove it from [nodes] and reload); then add it again",
                nodes.join(", "),
                newest.join(", "),
                newest.iter().flat_map(|node| [" --without ", node]).collect::<String>()
            ),
            Self::Ambiguous { nodes } => write!(
                f,
                "{} are all primaries with the same database epoch, so none was selected: stop or demote all but one",
                nodes.join(" and ")
            ),
            Self::Clusters { nodes } => {
                f.write_str("no primary was selected because the nodes belong to different database clusters:")?;
                nodes.iter().try_for_each(|(node, cluster)| write!(f, " {node} in {cluster}"))
            }
            Self::Replicating { nodes } => write!(
                f,
                "{} accepts writes but replicates from another server: stop its replication to make it the primary; \
                 if two nodes replicate from each other, set [monitor] circular_replication = true",
                nodes.join(", ")
            ),
            Self::SourceLost { lost, nodes } => write!(
                f,
                "{} is not responding, and no other node is the primary: {} accepts writes but replicates from another \
                 server",
                lost.join(", "),
                nodes.join(", ")
            ),
            Self::Outside { node } => write!(
                f,
                "{node} accepts writes but has no replication log: enable it (log_bin, max_wal_senders), or remove the \
                 other nodes from the balancer"
            ),
        }
    }
}

/// The destination of connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub node: String,
    /// The address at which the node responded.
    pub address: SocketAddr,
    pub epoch: u64,
}

impl<'a> ChoiceInput<'a> {
    /// Returns the node's probe response if the node is healthy.
    ///
    /// # Errors
    /// Returns the reason why the node is excluded (DB-10, DB-11, DB-14).
    pub fn healthy(&self, node: &str) -> Result<&'a ProbeAnswer, NodeExclusion> {
        let answer = self.valid_response(node)?;
        let Some(server) = &answer.server else { return Ok(answer) };
        // If several ids point to one server, only the first id counts, so that a primary does not compete with itself.
        let same = |other: &String| self.valid_response(other).is_ok_and(|other| other.server.as_ref() == Some(server));
        match self.nodes.keys().take_while(|other| *other != node).find(|other| same(other)) {
            Some(other) => Err(NodeExclusion::SameServer { node: other.clone() }),
            None => Ok(answer),
        }
    }

    /// Returns the node's probe response if it is valid, without checking for duplicates of the server.
    pub(super) fn valid_response(&self, node: &str) -> Result<&'a ProbeAnswer, NodeExclusion> {
        let Some(evidence) = self.nodes.get(node) else { return Err(NodeExclusion::NeverProbed) };
        let Some((at, answer)) = &evidence.answer else {
            return Err(match &evidence.failure {
                Some(_) => {
                    NodeExclusion::Unreachable { failures: evidence.failures, failure: evidence.failure.clone() }
                }
                None => NodeExclusion::NeverProbed,
            });
        };
        if evidence.failures >= self.settings.unhealthy_after {
            return Err(NodeExclusion::Unreachable { failures: evidence.failures, failure: evidence.failure.clone() });
        }
        let age = self.now.duration_since(*at);
        if age >= self.settings.evidence_age_max() {
            return Err(NodeExclusion::Stale { age_ms: age.as_millis() as u64 });
        }
        self.check_identity(node, answer).map(|()| answer)
    }

    /// Checks that a response comes from `node` and from the expected database cluster.
    pub(super) fn check_identity(&self, node: &str, answer: &ProbeAnswer) -> Result<(), NodeExclusion> {
        if let Some(announced) = answer.identity.as_ref().filter(|identity| *identity != node) {
            return Err(NodeExclusion::OtherIdentity { announced: announced.clone() });
        }
        if self.cluster.is_some() && self.cluster != answer.cluster.as_ref() {
            return Err(NodeExclusion::OtherCluster { announced: answer.cluster.clone().unwrap_or_default() });
        }
        Ok(())
    }

    /// Whether the node's role is only an assumption based on an old response.
    pub(super) fn is_assumed(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|evidence| evidence.assumed)
    }

    /// Returns the highest epoch that the node has ever had. Reports from other balancers count only while the node
    /// does not respond to this balancer. The node is the best source for its own epoch, and a compromised balancer
    /// could otherwise exclude every primary forever.
    fn epoch_max(&self, node: &str) -> u64 {
        let Some(evidence) = self.nodes.get(node) else { return 0 };
        let is_responding = self.valid_response(node).is_ok() && !evidence.assumed;
        if is_responding { evidence.epoch_max } else { evidence.epoch_max.max(evidence.epoch_told) }
    }

    pub(super) fn all_healthy(&self) -> impl Iterator<Item = (&'a String, &'a ProbeAnswer)> {
        self.nodes.keys().filter_map(|node| Some((node, self.healthy(node).ok()?)))
    }

    /// Returns the primary (DB-2). This is the healthy node that reports the primary role, accepts writes, and has the
    /// highest epoch that any listed node has ever had.
    ///
    /// # Errors
    /// Returns the reason why there is no primary.
    pub fn primary(&self) -> Result<Target, NoPrimary> {
        let clusters: BTreeSet<&String> =
            self.all_healthy().filter_map(|(_, answer)| answer.cluster.as_ref()).collect_set();
        if clusters.len() > 1 {
            let node_cluster = |(node, answer): (&String, &ProbeAnswer)| Some((node.clone(), answer.cluster.clone()?));
            return Err(NoPrimary::Clusters { nodes: self.all_healthy().filter_map(node_cluster).collect() });
        }
        let with_role = |role| self.all_healthy().filter(move |(_, answer)| answer.role == role);
        let names =
            |nodes: &[(&String, &ProbeAnswer)]| nodes.iter().map(|(node, _)| (*node).clone()).collect::<Vec<_>>();
        let announcing: Vec<_> = with_role(Role::Primary).collect();
        if announcing.is_empty() {
            let writable = |role| with_role(role).filter(|(_, answer)| answer.writable).collect::<Vec<_>>();
            let single = writable(Role::None);
            let replicating = writable(Role::Secondary);
            let is_lost = |node: &&String| {
                matches!(
                    self.valid_response(node),
                    Err(NodeExclusion::Unreachable { .. } | NodeExclusion::Stale { .. })
                )
            };
            let lost: Vec<_> = self.nodes.keys().filter(is_lost).cloned().collect();
            return match single[..] {
                [] if self.all_healthy().next().is_none() => Err(NoPrimary::NobodyHealthy),
                [] if replicating.is_empty() => Err(NoPrimary::NobodyAnnounces),
                [] if !lost.is_empty() => Err(NoPrimary::SourceLost { lost, nodes: names(&replicating) }),
                [] => Err(NoPrimary::Replicating { nodes: names(&replicating) }),
                [(node, answer)] if self.nodes.len() == 1 => Ok(target(node, answer)),
                // The node may be a temporarily stopped replica, and writes would make its data diverge.
                [(node, _)] => Err(NoPrimary::Outside { node: node.clone() }),
                _ => Err(NoPrimary::Ambiguous { nodes: names(&single) }),
            };
        }
        let writable: Vec<_> = announcing.iter().copied().filter(|(_, answer)| answer.writable).collect();
        if writable.is_empty() {
            return Err(NoPrimary::ReadOnly { nodes: names(&announcing) });
        }
        let (writable, epoch) = if self.settings.leader_lock {
            // The lock takes precedence over the epochs that other nodes once had. Just after a failover, two nodes may
            // appear to hold it.
            let holders = self.lock_holders(&writable)?;
            let newest = holders.iter().map(|(_, answer)| answer.epoch).max();
            (holders, newest)
        } else {
            (self.with_running_patroni(&writable)?, self.nodes.keys().map(|node| self.epoch_max(node)).max())
        };
        let epoch = epoch.unwrap_or_default();
        let mut newest: Vec<_> = writable.iter().copied().filter(|(_, answer)| answer.epoch >= epoch).collect();
        // A role that a node currently reports takes precedence over an assumed role.
        if newest.iter().any(|(node, _)| !self.is_assumed(node)) {
            newest.retain(|(node, _)| !self.is_assumed(node));
        }
        match newest[..] {
            [] => {
                let newest = self.nodes.keys().filter(|node| self.epoch_max(node) == epoch).cloned().collect();
                Err(NoPrimary::Older { nodes: names(&writable), epoch, newest })
            }
            [(node, answer)] => Ok(target(node, answer)),
            _ => galera_writer(&newest).ok_or_else(|| NoPrimary::Ambiguous { nodes: names(&newest) }),
        }
    }

    /// Returns the writable nodes, without those whose Patroni has stopped.
    fn with_running_patroni(
        &self,
        writable: &[(&'a String, &'a ProbeAnswer)],
    ) -> Result<Vec<(&'a String, &'a ProbeAnswer)>, NoPrimary> {
        let mut running = Vec::new();
        let mut stopped = Vec::new();
        for (node, answer) in writable {
            match self.check_detected_patroni(node) {
                Ok(()) => running.push((*node, *answer)),
                Err(why) => stopped.push(((*node).clone(), why)),
            }
        }
        if running.is_empty() { Err(NoPrimary::NoLock { nodes: stopped }) } else { Ok(running) }
    }

    /// Returns the writable nodes that hold Patroni's leader lock.
    fn lock_holders(
        &self,
        writable: &[(&'a String, &'a ProbeAnswer)],
    ) -> Result<Vec<(&'a String, &'a ProbeAnswer)>, NoPrimary> {
        let mut holders = Vec::new();
        let mut others = Vec::new();
        for (node, answer) in writable {
            let lock = self.nodes.get(*node).map(|evidence| &evidence.lock);
            // A second writable node suggests that the lock has moved since the last query.
            let may_have_moved = writable.len() > 1 && lock.is_some_and(|lock| lock.is_outdated);
            match lock.map(|lock| lock.check(self.settings.unhealthy_after)) {
                _ if may_have_moved => {
                    let why = "this host has no free port or file descriptor to query its Patroni";
                    others.push(((*node).clone(), why.to_owned()));
                }
                Some(Err(why)) => others.push(((*node).clone(), why)),
                _ => holders.push((*node, *answer)),
            }
        }
        if holders.is_empty() { Err(NoPrimary::NoLock { nodes: others }) } else { Ok(holders) }
    }
}

/// Picks the node that receives writes if all nodes are connected members of one Galera cluster. Every balancer picks
/// the first id, so that transactions on different nodes cannot conflict. A donor may be blocked, so it is the last
/// choice.
fn galera_writer(nodes: &[(&String, &ProbeAnswer)]) -> Option<Target> {
    let members: Vec<_> = nodes.iter().map(|(_, answer)| answer.galera.as_ref()).collect::<Option<_>>()?;
    let first = members.iter().position(|member| member.unsynced.is_none()).unwrap_or(0);
    let (node, answer) = nodes.get(first)?;
    let count = nodes.len() as u64;
    // Partitions that were bootstrapped separately share the cluster id, so only their sizes distinguish them. An
    // arbitrator can make a partition look complete, so the writer itself must also see a majority. It need not see all
    // members, because its response may predate a join.
    let is_single_cluster = members.windows(2).all(|pair| pair[0].cluster == pair[1].cluster)
        && members.iter().any(|member| member.size >= count)
        && members[first].size > count / 2;
    is_single_cluster.then(|| target(node, answer))
}

fn target(node: &str, answer: &ProbeAnswer) -> Target {
    Target { node: node.to_owned(), address: answer.address, epoch: answer.epoch }
}
