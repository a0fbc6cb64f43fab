//! The leader's view of the fleet during an update, and the rules for whether a node can safely be taken out of
//! service.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, collect::StableSort};
use serde::{Deserialize, Serialize};

use super::{
    record::Target,
    view::{Program, Progress, UpdateReport},
};
use crate::{
    archive::{ReleaseVersion, unknown_key},
    id::{Name, NodeId, Version},
    printable::{cleaned, some},
    refusal::{Refusal, code},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    pub members: BTreeMap<NodeId, Member>,
    pub leader: Option<NodeId>,
    /// The voting control nodes, each with whether it responds to the leader and is caught up with the log.
    pub control_voters: BTreeMap<NodeId, bool>,
    /// The leases of the workloads that should be running.
    pub leases: BTreeMap<Name, Lease>,
}

/// The kinds of nodes, in update order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A relay that is not a control node.
    Relay,
    Node,
    /// A control node with its local relay.
    Control,
}

impl Kind {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Relay => "relay",
            Self::Node => "node",
            Self::Control => "control",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub name: Name,
    pub kind: Kind,
    /// Whether it is a relay that counts as capacity.
    pub is_ready: bool,
    pub drain: Option<DrainState>,
    /// Whether it accepts HTTP requests for a workload.
    pub has_ingress: bool,
    /// Its last report, unless that report is stale.
    pub seen: Option<Seen>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainState {
    Moving,
    /// Nothing is left on the relay.
    Over,
    /// The drain timed out. The audit log lists what the relay disconnected.
    Cut,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The version of the node's snapshot.
    pub snapshot: Version,
    pub update: UpdateReport,
    /// The relays that the node has dialed, each with whether it is connected.
    pub reaches: BTreeMap<NodeId, bool>,
    /// The relays that carry its flows.
    pub uses: BTreeSet<NodeId>,
    pub has_media_balancer: bool,
    pub is_protected: bool,
    /// How long ago the report arrived.
    #[serde(default, with = "Since::<3>")]
    pub age: Duration,
    /// Pairs of a relay that carries this node's flows and the peer at the other end of those flows.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub peers: BTreeSet<(NodeId, NodeId)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Each voter, with whether it is currently voting.
    pub voters: BTreeMap<NodeId, bool>,
    pub candidates: Vec<NodeId>,
    pub holder: Option<NodeId>,
}

impl Member {
    #[must_use]
    pub fn program(&self) -> Option<&Program> {
        self.seen.as_ref()?.update.program.as_ref()
    }

    pub(super) fn runs(&self, version: &str) -> bool {
        self.program().is_some_and(|program| program.version == version)
    }

    pub(super) fn progress(&self, attempt: Version) -> Option<&Progress> {
        let (reported, progress) = self.seen.as_ref()?.update.progress.as_ref()?;
        (*reported == attempt).then_some(progress)
    }

    /// Returns why its worker was restarted, if that happened less than `within` ago.
    pub(super) fn restart(&self, within: Duration) -> Option<&str> {
        let seen = self.seen.as_ref()?;
        let restarts = seen.update.restarts.as_ref()?;
        (restarts.age.saturating_add(seen.age) < within).then_some(&restarts.reason)
    }

    fn reaches(&self, relay: NodeId) -> Option<bool> {
        self.seen.as_ref()?.reaches.get(&relay).copied()
    }

    fn has_reported_after(&self, entry: Version) -> bool {
        self.seen.as_ref().is_some_and(|seen| seen.snapshot >= entry)
    }

    /// Returns why a reporting node would reject a release, as a clause about the node. The node repeats these checks
    /// itself.
    pub(super) fn rejection_reason(&self, target: &Target) -> Option<Refusal> {
        let manual_upgrade_error =
            |found| Some(Refusal::new(code::UPDATE_INVALID, found, "Upgrade it on its own host"));
        if self.seen.as_ref().is_some_and(|seen| seen.is_protected) {
            return manual_upgrade_error("it is protected, so only the owner of its host installs releases");
        }
        let Some(Program { version, architecture, keys }) = self.program() else {
            return manual_upgrade_error("it cannot install releases");
        };
        let Some(archive) = target.archive_for(architecture) else {
            let found = format!("it needs an archive for {architecture}");
            return Some(Refusal::new(code::RELEASE_ARCHITECTURE, found, "Give one archive for each architecture"));
        };
        if !keys.contains(&archive.key) {
            let trusted = keys.iter().map(|key| cleaned(key, archive.key.len()));
            return Some(unknown_key(&archive.key, trusted));
        }
        (ReleaseVersion::parse(version) > ReleaseVersion::parse(&target.version)).then(|| {
            let hint = "Use a later release; to undo the last update: postroad update restore";
            Refusal::new(code::RELEASE_OLDER, format!("it runs {version}, which is newer"), hint)
        })
    }
}

impl Fleet {
    fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let name =
            |node: NodeId| self.members.get(&node).map_or_else(|| node.to_string(), |member| member.name.to_string());
        some(nodes.into_iter().map(name))
    }

    fn present(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().filter(|(_, member)| member.seen.is_some()).map(|(node, member)| (*node, member))
    }

    /// Returns the members in update order. The leader is last, so that leadership changes only once.
    pub(super) fn in_update_order(&self) -> Vec<(NodeId, &Member)> {
        let mut members: Vec<_> = self.members.iter().map(|(node, member)| (*node, member)).collect();
        members.stable_sort_by_key(|(node, member)| (member.kind, self.leader == Some(*node)));
        members
    }

    /// Whether the control nodes keep quorum without this node, assuming that all others respond.
    pub(super) fn keeps_quorum_without(&self, node: NodeId) -> bool {
        !self.control_voters.contains_key(&node) || self.control_voters.len() > 2
    }

    /// Whether a node is the leader and another voter can take over.
    pub(super) fn must_step_down(&self, node: NodeId) -> bool {
        self.leader == Some(node) && self.control_voters.len() > 1
    }

    /// Returns why a relay or control node must not be taken out of service now (RP-45). The run does not wait for an
    /// absent lease candidate for which `is_skipped` is true, but it always waits for voters.
    pub(super) fn reason_to_hold(&self, node: NodeId, is_skipped: impl Fn(NodeId) -> bool) -> Option<String> {
        let others_missing = |voters: &BTreeMap<NodeId, bool>| -> Vec<NodeId> {
            voters.iter().filter(|(other, votes)| **other != node && !**votes).map(|(other, _)| *other).collect()
        };
        let voters = self.control_voters.len();
        let missing = others_missing(&self.control_voters);
        // A cluster with one or two control nodes loses quorum regardless, but only during the handover.
        if self.control_voters.contains_key(&node) && !missing.is_empty() && voters - 1 - missing.len() <= voters / 2 {
            let missing = self.names(missing);
            return Some(format!("the control nodes would lose their majority; waiting for {missing} to answer"));
        }
        self.leases.iter().filter(|(_, lease)| lease.voters.contains_key(&node)).find_map(|(workload, lease)| {
            let missing = others_missing(&lease.voters);
            if !missing.is_empty() {
                let missing = self.names(missing);
                return Some(format!(
                    "the lease of {workload} would lose a second vote; waiting for {missing} to vote"
                ));
            }
            let is_unreachable = |other: &NodeId| self.members.get(other).is_some_and(|member| member.seen.is_none());
            let away =
                self.names(lease.candidates.iter().copied().filter(|node| is_unreachable(node) && !is_skipped(*node)));
            (!away.is_empty())
                .then(|| format!("the lease of {workload} lacks a candidate; waiting for {away} to report"))
        })
    }

    /// Returns why a relay is updated without a drain (RP-37). A drain with no alternative relay rejects new
    /// connections and finally cuts the open ones, whereas a restart only pauses both.
    pub(super) fn reason_not_to_drain(&self, relay: NodeId) -> Option<String> {
        let is_local = self.members.get(&relay).is_some_and(|member| member.kind == Kind::Control);
        let serves = |(node, member): &(NodeId, &Member)| *node != relay && member.is_ready && member.drain.is_none();
        let mut others: Vec<(NodeId, &Member)> = self.present().filter(serves).collect();
        if others.is_empty() {
            return Some("no other relay is ready and connected".to_owned());
        }
        let disconnected = self.disconnected_pair(relay, &others);
        others.retain(|(_, member)| !is_local || member.kind == Kind::Relay);
        let is_stranded = |member: &Member| {
            member.seen.as_ref().is_some_and(|seen| seen.uses.contains(&relay))
                && !others.iter().any(|(other, _)| member.reaches(*other) == Some(true))
        };
        let stranded = self.names(self.present().filter(|(_, member)| is_stranded(member)).map(|(node, _)| node));
        let shortfall = if is_local { "no relay off the control nodes" } else { "no other relay" };
        (!stranded.is_empty()).then(|| format!("{shortfall} is reachable from {stranded}")).or(disconnected)
    }

    /// Describes two nodes that have flows on `relay` and cannot both reach any of the `others`.
    fn disconnected_pair(&self, relay: NodeId, others: &[(NodeId, &Member)]) -> Option<String> {
        self.members.values().find_map(|one| {
            let peers = one.seen.as_ref()?.peers.iter().filter(|(carrier, _)| *carrier == relay);
            let mut peers = peers.filter_map(|(_, peer)| self.members.get(peer).filter(|member| member.seen.is_some()));
            let is_shared = |peer: &Member, other| [one, peer].iter().all(|end| end.reaches(other) == Some(true));
            let peer = peers.find(|peer| !others.iter().any(|(other, _)| is_shared(peer, *other)))?;
            Some(format!("no other relay is reachable from both {} and {}", one.name, peer.name))
        })
    }

    /// Whether a node with flows on `relay` is still dialing another relay that is up.
    pub(super) fn has_dialling_user(&self, relay: NodeId) -> bool {
        let is_present = |other: &NodeId| self.members.get(other).is_some_and(|member| member.seen.is_some());
        let mut users = self.members.values().flat_map(|member| &member.seen).filter(|seen| seen.uses.contains(&relay));
        users.any(|seen| seen.reaches.iter().any(|(other, is_reached)| !is_reached && is_present(other)))
    }

    /// Whether some relay would skip its drain because a node is still dialing. That node's next report decides.
    #[must_use]
    pub fn awaits_sessions(&self) -> bool {
        let mut relays = self.members.iter().filter(|(_, member)| member.kind != Kind::Node);
        relays.any(|(relay, _)| self.has_dialling_user(*relay) && self.reason_not_to_drain(*relay).is_some())
    }

    /// Returns a clause that describes which duty an updated relay has not resumed yet. `entry` is the log entry that
    /// recorded its return. Only reports from after that entry prove that the relay is reachable and voting.
    pub(super) fn missing_role(&self, relay: NodeId, entry: Version) -> Option<String> {
        let Some(member) = self.members.get(&relay).filter(|member| member.seen.is_some()) else {
            return Some("it does not report".to_owned());
        };
        if self.control_voters.get(&relay) == Some(&false) {
            return Some("it does not follow the leader".to_owned());
        }
        let mut diallers =
            self.present().filter(|(node, member)| *node != relay && member.reaches(relay).is_some()).peekable();
        let is_dialled = member.is_ready && diallers.peek().is_some();
        if is_dialled
            && !diallers.any(|(_, member)| member.has_reported_after(entry) && member.reaches(relay) == Some(true))
        {
            return Some("no other node reaches its relay".to_owned());
        }
        let is_outdated =
            |holder: NodeId| self.members.get(&holder).is_some_and(|member| !member.has_reported_after(entry));
        let lacks_vote = |lease: &Lease| {
            lease.voters.get(&relay).is_some_and(|votes| !votes || lease.holder.is_some_and(is_outdated))
        };
        let (workload, _) = self.leases.iter().find(|(_, lease)| lacks_vote(lease))?;
        Some(format!("it does not vote on the lease of {workload}"))
    }

    /// Whether two nodes are both candidates for the single replica of one workload.
    pub(super) fn share_a_lease(&self, one: NodeId, other: NodeId) -> bool {
        self.leases.values().any(|lease| lease.candidates.contains(&one) && lease.candidates.contains(&other))
    }
}
