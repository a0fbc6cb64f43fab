//! The entries of the Raft log: commands, their actions and their outcomes.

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

/// Verifies a join token's proof. It is as sensitive as the token's secret, so all human-readable output hides it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VerifierBytes(pub [u8; 32]);

hidden!(VerifierBytes as [u8; 32]);

/// A log entry. It carries its time and its author because `apply` may not read anything else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The proposer's wall clock; `apply` never lets the state's time go back.
    pub at: WallTime,
    /// The node that proposed the command, for the audit log.
    pub proposer: NodeId,
    /// If set, the command applies only while the state is at this version. The proposer may have read an outdated
    /// state.
    pub expected: Option<Version>,
    /// The requested change.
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
    /// The first entry. Creates the cluster, its authority (the root CA) and its first node, which gets ID 1.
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
    /// Creates a one-time join token.
    TokenCreate {
        /// The token's public ID.
        token: TokenId,
        /// Verifies the joiner's proof that it has the token.
        verifier: VerifierBytes,
        /// The roles that the joiner gets.
        roles: BTreeSet<Role>,
        expires: WallTime,
    },
    /// Revokes an unused token.
    TokenRevoke { token: TokenId },
    /// Enrolls a node with a token. Repeating this with the same token and key returns the same node.
    Enrol {
        token: TokenId,
        /// The joining node.
        enrolment: Enrolment,
    },
    /// A node changed its own description: its advertised address or its failure domain.
    NodeUpdate {
        node: NodeId,
        /// The address at which other nodes reach it.
        advertised: Option<String>,
        domain: FailureDomain,
    },
    /// Permanently removes a node and revokes its certificates.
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
        /// A human-readable reason.
        reason: String,
    },
    /// Creates a link.
    LinkAdd {
        name: Name,
        /// The link's endpoints.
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
    /// Changes a cluster-wide setting.
    SettingSet {
        /// The setting with its value, already within bounds.
        setting: Setting,
    },
    /// Renews every policy's lease; proposed by the leader once a minute.
    PolicyLeaseRenew,
    /// Takes a relay out of service or returns it.
    RelayDrain {
        relay: NodeId,
        /// True to drain the relay, false to return it to service.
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
        /// The version that the proposer edited. If it is outdated, the change is rejected, because it could undo a
        /// concurrent change.
        changed: Version,
    },
    /// Removes a database balancer from the cluster; the nodes that run it stop it.
    BalancerRemove { name: Name },
    /// Records in the audit log what a user is about to do in the proposing node's console.
    AuditNote {
        /// The name of their console token.
        who: Name,
        /// What they are about to do.
        what: String,
        reason: String,
    },
    /// Records in the audit log that a drain timed out and the relay is dropping the remaining traffic. Proposed by the
    /// leader.
    AuditDrainEnded {
        relay: NodeId,
        /// The entry that started the drain.
        began: Version,
        /// The number of circuits that the relay still carried.
        circuits: u64,
        /// The number of flows on those circuits.
        flows: u64,
    },
    /// Sets the number of relays across which a link's new connections are spread (RP-10).
    LinkSpread { link: LinkId, spread: u8 },
    /// Records in the audit log that a drain timed out and no leader had a report of the relay's remaining traffic.
    AuditDrainUnreported {
        relay: NodeId,
        /// The entry that started the drain.
        began: Version,
    },
    /// Changes the part of the state that belongs to one capability.
    Capability(CapabilityAction),
    /// Sets the cluster's time back to the leader's, after a clock that ran ahead has been corrected.
    TimeReset,
    /// Creates a one-time join token that is valid only for this node name.
    TokenCreateFor {
        /// The token's public ID.
        token: TokenId,
        /// Verifies the joiner's proof that it has the token.
        verifier: VerifierBytes,
        /// The roles that the joiner gets.
        roles: BTreeSet<Role>,
        expires: WallTime,
        /// The joiner's name.
        name: Name,
    },
    /// Raises the highest known epochs of database nodes, as observed by a node that runs the balancer.
    DatabaseEpochs { balancer: Name, epochs: KnownEpochs },
    /// Raises the format level by one. It is the first entry that is written at the new level.
    LevelRaise {
        level: Level,
        /// The proposer has confirmed that every node up to this ID can read that level.
        last_node: NodeId,
    },
    /// Changes a link. Its route gets a new generation only if the target changes.
    LinkSet { link: LinkId, change: LinkChange },
    /// Records that a remote relay has stopped or resumed reporting to the leader.
    RelayOffline {
        relay: NodeId,
        /// When the relay's last policy expires, or `None` once the relay is back.
        policy_ends: Option<WallTime>,
    },
    /// Records in the audit log that a relay ran on a stale policy during this period (RP-29). Proposed by that relay.
    AuditStalePolicy { relay: NodeId, from: WallTime, to: WallTime },
    /// Removes a node even if something depends on it.
    NodeRemoveForced { node: NodeId },
    /// Creates a re-enrollment token, which lets one host take over a node's identity with a new key.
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
    /// An operator has acknowledged the restore report, which had this number of findings.
    RestoreAccept { findings: u64 },
    /// Records in the audit log that a control node rejected a snapshot that falsely revokes control nodes (RP-51).
    AuditKeysPinned { signer: Option<NodeId> },
    /// Records that most nodes cannot reach a relay although some can, or that they reach it again (RP-18).
    RelayVerdict { relay: NodeId, is_unreachable: bool },
    /// Changes a node's role, including the roles that it implies.
    #[doc(hidden)]
    NodeRole {
        node: NodeId,
        role: Role,
        /// The new address. `None` keeps the current address.
        advertised: Option<String>,
    },
    /// Records in the audit log what a control node is about to do for a deploy key.
    #[doc(hidden)]
    AuditKeyUse { key: Name, what: String },
    /// Records in the audit log who sent a control node a request over ssh. The name is the one that the sender gave.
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
    /// The unique, human-readable name.
    pub name: Name,
    /// The public key of its certificate.
    pub public: PublicKeyBytes,
    /// The `host:port` at which other nodes reach it. Required for the control and relay roles.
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

/// The endpoints and spread of a link.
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

/// A partial update of a link. It lists only what changes, so that two operators do not undo each other's edits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkChange {
    /// Nodes that start listening, or move to another address.
    pub add: BTreeMap<NodeId, String>,
    /// Nodes that lose their access.
    pub remove: BTreeSet<NodeId>,
    pub target: Option<NodeId>,
    pub target_address: Option<String>,
    pub spread: Option<u8>,
    /// Whether an overloaded relay rejects this link last (RP-20).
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
        /// The node's ID.
        node: NodeId,
        /// The roles of its certificate.
        roles: BTreeSet<Role>,
    },
    /// A link was created.
    LinkAdded {
        /// The link's ID.
        link: LinkId,
        /// The generation of its route.
        generation: Generation,
    },
    /// The command was rejected and changed nothing.
    Refused(Refusal),
}

impl Message for Outcome {
    const NAME: &'static str = "outcome";
}

impl Outcome {
    /// The error, if the command was rejected.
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
    fn implied_roles_are_included() {
        let implied = |roles: &[Role]| implied_roles(&roles.iter().copied().collect()).into_iter().collect::<Vec<_>>();
        assert_eq!(implied(&[Role::Control]), [Role::Control, Role::Relay, Role::Node]);
        assert_eq!(implied(&[Role::Relay]), [Role::Relay, Role::Node]);
        assert_eq!(implied(&[Role::Node]), [Role::Node]);
        assert_eq!(implied(&[Role::Operator]), [Role::Operator]);
    }

    #[test]
    fn verifier_is_redacted_in_debug_output() {
        let action = Action::TokenCreate {
            token: TokenId(1),
            verifier: VerifierBytes([77; 32]),
            roles: BTreeSet::from([Role::Node]),
            expires: WallTime(1),
        };
        // The secret appears neither in logs nor in the JSON of journals and states.
        assert!(!format!("{action:?}").contains("77"));
    }
}
