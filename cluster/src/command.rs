//! What may enter the log: commands, their actions and their outcomes.

pub mod evidence;
mod level;

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    codec::{Message, Since},
    level::Level,
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use crate::{
    balancer::{epochs::KnownEpochs, view::BalancerSpec},
    capabilities::CapabilityAction,
    failure_domain::FailureDomain,
    id::{Generation, LinkId, Name, NodeId, PublicKeyBytes, Role, TokenId, Version, hidden},
    refusal::Refusal,
    setting::Setting,
};

/// Verifies a join token's proof. It is as sensitive as the token's secret, so nothing that people read shows it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VerifierBytes(pub [u8; 32]);

hidden!(VerifierBytes as [u8; 32]);

/// An entry of the log. It carries its time and its author, because `apply` may read nothing else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The proposer's wall clock; `apply` never lets the state's time go back.
    pub at: WallTime,
    /// The node that proposed it, for the audit.
    pub proposer: NodeId,
    /// If set, the command applies only while the state is at this version. The proposer may have read an outdated
    /// state.
    pub expected: Option<Version>,
    /// What is to change.
    pub action: Action,
}

impl Message for Command {
    const NAME: &'static str = "command";

    fn level(&self) -> Level {
        self.action.needs_level().max(self.action.brings_level())
    }
}

/// What a command changes. New variants go at the end, because the position of a variant is its number in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The first entry: the cluster, its authority and its first node, number 1.
    ClusterInit {
        cluster: Name,
        /// The authority's certificate, DER.
        authority: Vec<u8>,
        /// The first node.
        first: Enrolment,
        /// The first node's right to issue certificates and to sign snapshots.
        issuer: IssuerRecord,
        /// The format level at which the cluster starts.
        #[serde(default, with = "Since::<2>")]
        level: Level,
    },
    /// Allows one join.
    TokenCreate {
        /// The token's public number.
        token: TokenId,
        /// Verifies the joiner's proof that it has the token.
        verifier: VerifierBytes,
        /// The roles that the joiner gets.
        roles: BTreeSet<Role>,
        expires: WallTime,
    },
    /// Revokes an unused token.
    TokenRevoke { token: TokenId },
    /// Uses a token. The same token with the same key gets the same node again.
    Enrol {
        token: TokenId,
        /// Who joins.
        enrolment: Enrolment,
    },
    /// A node changed its own description: its advertised address or its failure domain.
    NodeUpdate {
        node: NodeId,
        /// The address that participants reach.
        advertised: Option<String>,
        domain: FailureDomain,
    },
    /// Removes a node for good and revokes its certificates.
    NodeRemove { node: NodeId },
    /// Gives a control node the right to issue certificates and to sign snapshots.
    IssuerAdd {
        node: NodeId,
        /// Its keys, signed by the authority.
        issuer: IssuerRecord,
    },
    /// Revokes a control node's right to issue certificates and to sign snapshots.
    IssuerRemove { node: NodeId },
    /// Records whether a relay could be reached at its advertised address (RP-7).
    RelayVerified {
        relay: NodeId,
        /// Whether the relay counts as capacity.
        ready: bool,
        /// The reason, for people.
        reason: String,
    },
    /// Creates a link.
    LinkAdd {
        name: Name,
        /// What it connects.
        link: LinkSpec,
    },
    /// Changes a link's target address; its route gets a new generation.
    LinkRetarget {
        link: LinkId,
        /// The new target address.
        target_address: String,
    },
    /// Deletes a link and revokes its route.
    LinkRemove { link: LinkId },
    /// Sets one setting of the whole cluster.
    SettingSet {
        /// The setting with its value, already within bounds.
        setting: Setting,
    },
    /// Renews every policy's lease; proposed by the leader once a minute.
    PolicyLeaseRenew,
    /// Takes a relay out of service or returns it.
    RelayDrain {
        relay: NodeId,
        /// Whether it is to drain.
        draining: bool,
    },
    /// Ends a drain early: the relay disconnects whatever it still carries.
    RelayDisconnect { relay: NodeId },
    /// Creates a database balancer.
    BalancerAdd {
        name: Name,
        /// The database nodes that it routes to, and the nodes that run it.
        spec: BalancerSpec,
    },
    /// Changes what a database balancer routes to, or which nodes run it.
    BalancerSet {
        name: Name,
        /// The complete new specification.
        spec: BalancerSpec,
        /// The version that the proposer edited. If it is outdated, the change is refused, since it could undo another.
        changed: Version,
    },
    /// Removes a database balancer from the cluster; the nodes that run it stop it.
    BalancerRemove { name: Name },
    /// An audit line: what somebody is about to do at the proposing node's console.
    AuditNote {
        /// The name of their console token.
        who: Name,
        /// What they are about to do.
        what: String,
        reason: String,
    },
    /// An audit line by the leader: a drain has timed out and the relay cuts what is left.
    AuditDrainEnded {
        relay: NodeId,
        /// The entry that began the drain.
        began: Version,
        /// Circuits that it still carried.
        circuits: u64,
        /// Flows on them.
        flows: u64,
    },
    /// Sets over how many relays a link's new connections are spread (RP-10).
    LinkSpread { link: LinkId, spread: u8 },
    /// An audit line: a drain has timed out, and no leader had a report of what its relay carried.
    AuditDrainUnreported {
        relay: NodeId,
        /// The entry that began the drain.
        began: Version,
    },
    /// Changes the part of the state that belongs to one capability.
    Capability(CapabilityAction),
    /// Sets the cluster's time back to the leader's, after a clock that ran ahead has been corrected.
    TimeReset,
    /// Allows one join, and only under this name.
    TokenCreateFor {
        /// The token's public number.
        token: TokenId,
        /// Verifies the joiner's proof that it has the token.
        verifier: VerifierBytes,
        /// The roles that the joiner gets.
        roles: BTreeSet<Role>,
        expires: WallTime,
        /// The joiner's name.
        name: Name,
    },
    /// Raises the highest epochs of database nodes, as a node that runs the balancer has seen them.
    DatabaseEpochs { balancer: Name, epochs: KnownEpochs },
    /// Raises the format level by one. It is the first entry that is written at the new level.
    LevelRaise {
        level: Level,
        /// The proposer knows that every node up to this number reads that level.
        last_node: NodeId,
    },
    /// Changes a link. Its route gets a new generation only if the target changes.
    LinkSet { link: LinkId, change: LinkChange },
    /// The leader has not heard a remote relay for a while, or hears it again.
    RelayOffline {
        relay: NodeId,
        /// When the relay's last policy ends, or `None` once the relay is back.
        policy_ends: Option<WallTime>,
    },
    /// An audit line by a relay: it has run on its last policy for this period (RP-29).
    AuditStalePolicy { relay: NodeId, from: WallTime, to: WallTime },
    /// Removes a node even if something depends on it.
    NodeRemoveForced { node: NodeId },
    /// Allows one host to take the place of a node, with a new key.
    TokenCreateAgain {
        token: TokenId,
        /// Verifies the joiner's proof that it has the token.
        verifier: VerifierBytes,
        expires: WallTime,
        node: NodeId,
        /// The name or address from which the token is accepted. `None` allows any host.
        host: Option<String>,
    },
    /// Adds to a restored state what a node's snapshot from before the restore proves.
    RestoreEvidence(Box<evidence::Evidence>),
    /// An operator has read the report of a restore, which had this number of findings.
    RestoreAccept { findings: u64 },
    /// An audit line by a control node: it has refused a snapshot that falsely revokes control nodes (RP-51).
    AuditKeysPinned { signer: Option<NodeId> },
    /// Records that most nodes cannot reach a relay although some can, or that they reach it again (RP-18).
    RelayVerdict { relay: NodeId, is_unreachable: bool },
    /// Gives a node another role, with those that it implies.
    #[doc(hidden)]
    NodeRole {
        node: NodeId,
        role: Role,
        /// Its new address; without one it keeps the present one.
        advertised: Option<String>,
    },
    /// An audit line by a control node: what it is about to do for a deploy key.
    #[doc(hidden)]
    AuditKeyUse { key: Name, what: String },
    /// An audit line by a control node: who has sent it a request over ssh. The name is the one that the sender gave.
    #[doc(hidden)]
    AuditSshUse { user: String, what: String },
    /// An operator declares that the hosts of these nodes are off, so that nothing waits for their replicas.
    #[doc(hidden)]
    NodesOff { nodes: BTreeSet<NodeId> },
}

impl Action {
    /// The action's kind in one word, for counters and logs.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::ClusterInit { .. } => "cluster_init",
            Self::TokenCreate { .. } => "token_create",
            Self::TokenRevoke { .. } => "token_revoke",
            Self::Enrol { .. } => "enrol",
            Self::NodeUpdate { .. } => "node_update",
            Self::NodeRemove { .. } => "node_remove",
            Self::IssuerAdd { .. } => "issuer_add",
            Self::IssuerRemove { .. } => "issuer_remove",
            Self::RelayVerified { .. } => "relay_verified",
            Self::LinkAdd { .. } => "link_add",
            Self::LinkRetarget { .. } => "link_retarget",
            Self::LinkRemove { .. } => "link_remove",
            Self::SettingSet { .. } => "setting_set",
            Self::PolicyLeaseRenew => "policy_lease_renew",
            Self::RelayDrain { .. } => "relay_drain",
            Self::RelayDisconnect { .. } => "relay_disconnect",
            Self::BalancerAdd { .. } => "balancer_add",
            Self::BalancerSet { .. } => "balancer_set",
            Self::BalancerRemove { .. } => "balancer_remove",
            Self::AuditNote { .. } => "audit_note",
            Self::AuditDrainEnded { .. } => "audit_drain_ended",
            Self::LinkSpread { .. } => "link_spread",
            Self::AuditDrainUnreported { .. } => "audit_drain_unreported",
            Self::Capability(action) => action.kind(),
            Self::TimeReset => "time_reset",
            Self::TokenCreateFor { .. } => "token_create_for",
            Self::DatabaseEpochs { .. } => "database_epochs",
            Self::LevelRaise { .. } => "level_raise",
            Self::LinkSet { .. } => "link_set",
            Self::NodeRemoveForced { .. } => "node_remove_forced",
            Self::TokenCreateAgain { .. } => "token_create_again",
            Self::RestoreEvidence(_) => "restore_evidence",
            Self::RestoreAccept { .. } => "restore_accept",
            Self::AuditKeysPinned { .. } => "audit_keys_pinned",
            Self::RelayOffline { .. } => "relay_offline",
            Self::RelayVerdict { .. } => "relay_verdict",
            Self::NodeRole { .. } => "node_role",
            Self::NodesOff { .. } => "nodes_off",
            Self::AuditKeyUse { .. } => "audit_key_use",
            Self::AuditSshUse { .. } => "audit_ssh_use",
            Self::AuditStalePolicy { .. } => "audit_stale_policy",
        }
    }
}

/// The given roles and those that they imply. Every control node is also a relay (RP-59). Every relay is also a node,
/// because it dials the control nodes as one.
#[must_use]
pub fn implied_roles(given: &BTreeSet<Role>) -> BTreeSet<Role> {
    let mut roles = given.clone();
    if roles.contains(&Role::Control) {
        roles.insert(Role::Relay);
    }
    if roles.contains(&Role::Relay) {
        roles.insert(Role::Node);
    }
    roles
}

/// The role that implies all the others of a node.
#[doc(hidden)]
#[must_use]
pub fn highest_role(roles: &BTreeSet<Role>) -> Role {
    roles.first().copied().unwrap_or(Role::Node)
}

/// A joining node's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// The name that people use; unique.
    pub name: Name,
    /// The public key of its certificate.
    pub public: PublicKeyBytes,
    /// `host:port` that participants reach; needed for the roles control and relay.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
}

/// The right of a control node to issue certificates and sign snapshots, as the authority certified it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerRecord {
    /// The issuing certificate, DER, path length 0.
    pub certificate: Vec<u8>,
    /// The key that signs snapshots and grants.
    pub snapshot_key: PublicKeyBytes,
    /// The authority's signature over cluster, node and snapshot key.
    pub snapshot_key_signature: Vec<u8>,
}

/// What a link connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSpec {
    /// The nodes that listen, each with its local address.
    pub consumers: BTreeMap<NodeId, String>,
    /// The node that connects to the target.
    pub target: NodeId,
    /// `host:port` of the target, as the target node resolves it.
    pub target_address: String,
    /// How many ready relays receive its new connections, 1 to [`crate::limits::SPREAD_MAX`] (RP-10).
    pub spread: u8,
}

/// A change of a link. It names only what changes, so that two operators do not undo each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkChange {
    /// Nodes that begin to listen, or listen on another address.
    pub add: BTreeMap<NodeId, String>,
    /// Nodes that lose their access.
    pub remove: BTreeSet<NodeId>,
    pub target: Option<NodeId>,
    pub target_address: Option<String>,
    pub spread: Option<u8>,
    /// Whether an overloaded relay refuses the link last (RP-20).
    pub reserved: Option<bool>,
}

impl LinkChange {
    /// The link after the change.
    #[must_use]
    pub fn applied_to(&self, before: &LinkSpec) -> LinkSpec {
        let mut consumers = before.consumers.clone();
        consumers.extend(self.add.clone());
        consumers.retain(|node, _| !self.remove.contains(node));
        LinkSpec {
            consumers,
            target: self.target.unwrap_or(before.target),
            target_address: self.target_address.as_ref().unwrap_or(&before.target_address).clone(),
            spread: self.spread.unwrap_or(before.spread),
        }
    }
}

/// The outcome of an applied command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied, and the state is at this version.
    Done { version: Version },
    /// A node has joined.
    Enrolled {
        /// Its number.
        node: NodeId,
        /// The roles of its certificate.
        roles: BTreeSet<Role>,
    },
    /// A link was created.
    LinkAdded {
        /// Its number.
        link: LinkId,
        /// The generation of its route.
        generation: Generation,
    },
    /// The command was refused, and changed nothing.
    Refused(Refusal),
}

impl Message for Outcome {
    const NAME: &'static str = "outcome";
}

impl Outcome {
    /// The refusal, if the command was refused.
    #[must_use]
    pub const fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Every control node runs a local relay, and every relay's host is a node.
    #[test]
    fn roles_include_those_that_they_imply() {
        let implied = |roles: &[Role]| implied_roles(&roles.iter().copied().collect()).into_iter().collect::<Vec<_>>();
        assert_eq!(implied(&[Role::Control]), [Role::Control, Role::Relay, Role::Node]);
        assert_eq!(implied(&[Role::Relay]), [Role::Relay, Role::Node]);
        assert_eq!(implied(&[Role::Node]), [Role::Node]);
        assert_eq!(implied(&[Role::Operator]), [Role::Operator]);
    }

    #[test]
    fn a_verifier_is_never_shown() {
        let action = Action::TokenCreate {
            token: TokenId(1),
            verifier: VerifierBytes([77; 32]),
            roles: BTreeSet::from([Role::Node]),
            expires: WallTime(1),
        };
        // Neither in logs nor in the JSON of journals and states.
        assert!(!format!("{action:?}").contains("77"));
    }
}
