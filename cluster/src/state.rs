//! The replicated cluster state. It is the Raft state machine, and only `apply` changes it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    codec::{Since, part},
    level::Level,
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use crate::{
    balancer::{BalancerAction, epochs::KnownEpochs},
    capabilities::{CapabilityAction, capabilities},
    capability::{Capability, Entry},
    command::{Action, Command, IssuerRecord, LinkSpec, Outcome, VerifierBytes, implied_roles},
    failure_domain::FailureDomain,
    id::{Generation, LinkId, Name, NodeId, PublicKeyBytes, Role, TokenId, Version},
    refusal::{Refusal, code},
    relays::{drain::Drain, grant, revocation::Revocations},
    setting::{self, Setting},
};

mod audit;
mod capability;
pub mod changes;
mod epochs;
pub mod forced;
mod former_control;
mod hooks;
mod level;
mod link;
mod node;
mod reenrol;
mod relay;
pub mod restore;
mod role;
pub mod snapshot;
mod switched_off;
mod token;
mod update;

pub use node::PROMOTE_ANOTHER;

macro_rules! cluster_state {
    ($first:ident: $first_module:ident::$first_name:ident, $($field:ident: $module:ident::$name:ident,)*) => {
        /// The replicated state. Every map is ordered, so that equal states encode to equal bytes.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct ClusterState {
            /// The format level at which everything is written. It never decreases.
            #[serde(default, with = "Since::<2>")]
            pub level: Level,
            /// The latest restore from a backup.
            #[serde(default, with = "Since::<2>")]
            pub restore: Option<Box<restore::Restore>>,
            /// The cluster's name, once it was created.
            pub cluster: Option<Name>,
            /// The trusted authorities' certificates, DER.
            pub authorities: Vec<Vec<u8>>,
            /// The index of the last entry that changed the state or renewed the leases.
            pub version: Version,
            /// The time of that entry. It never decreases.
            pub time: WallTime,
            /// When the grants were last reissued: by a lease renewal, a lifetime change, a time reset or a restore.
            pub grants_issued: WallTime,
            /// Nodes by ID.
            pub nodes: BTreeMap<NodeId, NodeRecord>,
            /// The highest node ID ever assigned.
            pub last_node: NodeId,
            /// Nodes that were removed; their certificates are revoked.
            pub revoked_nodes: BTreeSet<NodeId>,
            /// Join tokens that are unused or have not been pruned yet.
            pub tokens: BTreeMap<TokenId, TokenRecord>,
            /// The signing rights of control nodes.
            pub issuers: BTreeMap<NodeId, IssuerRecord>,
            /// Links by ID.
            pub links: BTreeMap<LinkId, LinkRecord>,
            /// The highest link ID ever assigned.
            pub last_link: LinkId,
            #[doc = concat!("The records of the capability `", stringify!($first_module), "`.")]
            pub $first: <crate::$first_module::$first_name as Capability>::Records,
            /// Routes that were revoked.
            pub revocations: Revocations,
            /// Settings that differ from their default, by name.
            pub settings: BTreeMap<String, Setting>,
            /// The bounded audit log, oldest first.
            pub audit: Vec<AuditEntry>,
            /// The highest epochs that database nodes have had, by balancer.
            pub database_epochs: BTreeMap<Name, KnownEpochs>,
            $(#[doc = concat!("The records of the capability `", stringify!($module), "`.")]
            #[serde(default, with = "part")]
            pub $field: <crate::$module::$name as Capability>::Records,)*
        }
    };
}

capabilities!(cluster_state);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its unique name.
    pub name: Name,
    /// Its public key.
    pub public: PublicKeyBytes,
    pub roles: BTreeSet<Role>,
    /// The `host:port` at which other nodes reach it.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
    pub joined: WallTime,
    /// For a relay: whether it counts as capacity.
    pub ready: bool,
    /// The human-readable reason for `ready`.
    pub ready_reason: String,
    /// For a relay: its drain, while it is out of service.
    pub drain: Option<Drain>,
    /// For an offline remote relay: when its last policy expires.
    #[serde(default, with = "Since::<2>")]
    pub policy_ends: Option<WallTime>,
    /// For a relay: whether most nodes cannot reach it, although some still can.
    #[serde(default, with = "Since::<3>")]
    pub is_unreachable: bool,
    /// For a control node: whether it is known to have never had the right to sign.
    #[serde(default, with = "Since::<3>")]
    pub awaits_promotion: bool,
    /// Whether it was demoted from a control node. Its host may still have every secret.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub was_demoted: bool,
}

/// A one-time token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// Verifies the joiner's proof.
    pub verifier: VerifierBytes,
    /// The roles that it grants.
    pub roles: BTreeSet<Role>,
    /// When it expires.
    pub expires: WallTime,
    /// Who may use the token, or who used it.
    pub holder: TokenHolder,
    pub revoked: Option<WallTime>,
}

/// Who may use a token, or who used it. The first two variants are encoded like the `Option<TokenUse>` that earlier
/// releases stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenHolder {
    /// Whoever has it may join, under any name.
    Anyone,
    /// This node has joined with it.
    Used(TokenUse),
    /// Only a node of this name may join with it.
    Named(Name),
    /// Re-enrolls this node with a new key. If `host` is set, only a joiner from that host is accepted. Requires level
    /// 2.
    Again { node: NodeId, host: Option<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenUse {
    /// The node that joined with the token.
    pub node: NodeId,
    /// The node's key. A retry with the same token and key gets the same response.
    pub public: PublicKeyBytes,
    pub at: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRecord {
    /// Its unique name.
    pub name: Name,
    /// The link's endpoints.
    pub spec: LinkSpec,
    /// The generation of its route.
    pub generation: Generation,
    /// When it was created.
    pub made: WallTime,
    /// Whether an overloaded relay rejects this link last (RP-20).
    #[serde(default, with = "Since::<2>")]
    pub is_reserved: bool,
}

/// The author of audit lines about events that the cluster detected itself. No node has this ID.
pub const THE_CLUSTER: NodeId = NodeId(0);

/// One line of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The index of the log entry.
    pub version: Version,
    pub at: WallTime,
    /// The author, or [`THE_CLUSTER`] for events that the cluster detected itself.
    pub by: NodeId,
    /// A sentence that describes the change.
    pub what: String,
}

/// The result of an accepted action.
enum Change {
    /// The state already matches, so there is no new version and no audit line.
    None(Option<Outcome>),
    /// The state was changed.
    Made {
        /// The audit line, if there is one.
        what: Option<String>,
        /// The outcome, where it is not [`Outcome::Done`].
        outcome: Option<Outcome>,
    },
    /// The cluster detected the change itself.
    Found {
        /// The audit line.
        what: String,
    },
}

impl Change {
    fn made(what: impl Into<String>) -> Self {
        Self::Made { what: Some(what.into()), outcome: None }
    }
}

impl ClusterState {
    /// Applies the committed command at `index`. A command that is rejected, or whose result is already in place,
    /// changes nothing. The resulting state and outcome are deterministic.
    pub fn apply(&mut self, index: u64, command: Command) -> Outcome {
        match self.try_apply(index, command) {
            Ok(outcome) => outcome,
            Err(refusal) => Outcome::Refused(refusal),
        }
    }

    fn try_apply(&mut self, index: u64, command: Command) -> Result<Outcome, Refusal> {
        let Command { at, proposer, expected, action } = command;
        self.check_entry(index, expected)?;
        self.may_propose(proposer, &action)?;
        self.require_level(action.needs_level())?;
        let now = if action == Action::TimeReset { at } else { self.time.max(at) };
        // This is read before the change, which may remove the proposer.
        let bounded = !self.may_change_all(proposer);
        let (what, outcome, author) = match self.change(now, proposer, Version(index), action)? {
            Change::None(outcome) => return Ok(outcome.unwrap_or(Outcome::Done { version: self.version })),
            Change::Made { what, outcome } => (what, outcome, proposer),
            Change::Found { what } => (Some(what), None, THE_CLUSTER),
        };
        self.version = Version(index);
        self.time = now;
        if let Some(what) = what {
            self.add_to_audit(author, bounded, what);
        }
        Ok(outcome.unwrap_or(Outcome::Done { version: self.version }))
    }

    /// Whether a node may change more than itself.
    fn may_change_all(&self, node: NodeId) -> bool {
        let may = |record: &NodeRecord| self.issuers.contains_key(&node) || record.roles.contains(&Role::Operator);
        self.nodes.get(&node).is_some_and(may)
    }

    fn check_entry(&self, index: u64, expected: Option<Version>) -> Result<(), Refusal> {
        if index <= self.version.0 {
            return Err(Refusal::new(
                code::ENTRY_OLD,
                format!("the log entry is v{index}, but the state is already at {}", self.version),
                "Propose the command again",
            ));
        }
        match expected {
            Some(expected) if expected != self.version => Err(Refusal::new(
                code::VERSION_CHANGED,
                format!("the cluster state changed from {expected} to {} before the command ran", self.version),
                "Check the current state, then run the command again: postroad status",
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a node may propose this action. Certified control nodes and operators may propose anything, and
    /// other nodes only actions about themselves. `apply` checks again, because the node may have since been removed.
    ///
    /// # Errors
    /// Returns `NOT_FOUNDED`, `ALREADY_FOUNDED`, or `NOT_ALLOWED` with what is missing.
    pub fn may_propose(&self, by: NodeId, action: &Action) -> Result<(), Refusal> {
        match (&self.cluster, action) {
            (None, Action::ClusterInit { .. }) => return Ok(()),
            (None, _) => {
                return Err(Refusal::new(
                    code::NOT_FOUNDED,
                    "the cluster has not been created yet",
                    "Create it on its first control node: postroad init NAME --authority FILE",
                ));
            }
            (Some(cluster), Action::ClusterInit { .. }) => {
                return Err(Refusal::new(
                    code::ALREADY_FOUNDED,
                    format!("cluster {cluster} already exists"),
                    "Join it instead, using the command that postroad token create prints",
                ));
            }
            (Some(_), _) => {}
        }
        let Some(record) = self.nodes.get(&by) else {
            return Err(Refusal::new(
                code::NOT_ALLOWED,
                format!("the command came from {by}, which is not a node of the cluster"),
                "Run the command on a control node, or first join using the command that postroad token create prints",
            ));
        };
        let own = match action {
            // The authority's signatures in it were checked before it was proposed.
            Action::NodeUpdate { node, .. } | Action::NodeRemove { node } | Action::IssuerAdd { node, .. } => {
                *node == by
            }
            // This changes only the audit log, and the line records its author.
            Action::AuditNote { .. } => true,
            Action::AuditStalePolicy { relay, .. } => *relay == by,
            Action::DatabaseEpochs { balancer, .. } => self.runs_balancer(by, balancer),
            _ => false,
        };
        if own || self.may_change_all(by) {
            return Ok(());
        }
        Err(Refusal::new(
            code::NOT_ALLOWED,
            format!("{} can only change itself: it is not a certified control node or an operator", record.name),
            "Run the command on a control node",
        ))
    }

    fn change(&mut self, now: WallTime, by: NodeId, version: Version, action: Action) -> Result<Change, Refusal> {
        let entry = Entry { version, at: now };
        match action {
            Action::ClusterInit { cluster, authority, first, issuer, level } => {
                level::check_known(level)?;
                self.init(now, cluster, authority, first, issuer).inspect(|_| self.level = level)
            }
            Action::LevelRaise { level, last_node } => self.level_raise(now, level, last_node),
            Action::TokenCreate { token, verifier, roles, expires } => {
                let roles = implied_roles(&roles);
                let holder = TokenHolder::Anyone;
                self.token_create(now, token, TokenRecord { verifier, roles, expires, holder, revoked: None })
            }
            Action::TokenCreateFor { token, verifier, roles, expires, name } => {
                let roles = implied_roles(&roles);
                let holder = TokenHolder::Named(name);
                self.token_create(now, token, TokenRecord { verifier, roles, expires, holder, revoked: None })
            }
            Action::TokenRevoke { token } => self.token_revoke(now, token),
            Action::Enrol { token, enrolment } => self.enrol(entry, token, enrolment),
            Action::NodeUpdate { node, advertised, domain } => self.describe(node, advertised, domain),
            Action::NodeRole { node, role, advertised } => self.node_role(node, role, advertised),
            Action::NodeRemove { node } => self.node_remove(node),
            Action::NodeRemoveForced { node } => self.node_remove_forced(entry, node),
            Action::NodesOff { nodes } => self.nodes_off(entry, &nodes),
            Action::TokenCreateAgain { token, verifier, expires, node, host } => {
                self.token_create_again(now, (token, verifier), expires, node, host)
            }
            Action::RestoreEvidence(evidence) => Ok(self.adopt_evidence(entry, *evidence)),
            Action::RestoreAccept { findings } => Ok(self.restore_accept(findings)),
            Action::IssuerAdd { node, issuer } => self.certify(node, issuer),
            Action::IssuerRemove { node } => self.decertify(node),
            Action::RelayVerified { relay, ready, reason } => self.relay_verified(relay, ready, reason),
            Action::RelayDrain { relay, draining } => {
                self.relay_drain(relay, draining.then(|| Drain::new(version, now)))
            }
            Action::RelayDisconnect { relay } => self.relay_disconnect(now, relay),
            Action::RelayOffline { relay, policy_ends } => self.relay_offline(relay, policy_ends),
            Action::RelayVerdict { relay, is_unreachable } => self.relay_verdict(relay, is_unreachable),
            Action::AuditStalePolicy { relay, from, to } => self.stale_policy(relay, from, to),
            Action::AuditKeysPinned { signer } => self.keys_pinned(by, signer),
            Action::LinkAdd { name, link } => self.link_add(now, name, link),
            Action::LinkRetarget { link, target_address } => self.link_retarget(now, version, link, target_address),
            Action::LinkSpread { link, spread } => self.link_spread(link, spread),
            Action::LinkSet { link, change } => self.link_set(now, version, link, &change),
            Action::LinkRemove { link } => self.link_remove(now, version, link),
            Action::SettingSet { setting } => self.setting_set(now, setting),
            Action::PolicyLeaseRenew => Ok(self.lease_renew(now)),
            // These three are older than the list of capabilities and keep their numbers in the log.
            Action::BalancerAdd { name, spec } => self.change_balancers(entry, BalancerAction::Add { name, spec }),
            Action::BalancerSet { name, spec, changed } => {
                self.change_balancers(entry, BalancerAction::Set { name, spec, changed })
            }
            Action::BalancerRemove { name } => self.change_balancers(entry, BalancerAction::Remove { name }),
            Action::Capability(CapabilityAction::Update(action)) => self.change_update(entry, action),
            Action::Capability(action) => self.apply_capability(entry, action),
            Action::TimeReset => Ok(self.time_reset(now)),
            Action::DatabaseEpochs { balancer, epochs } => Ok(self.raise_epochs(balancer, epochs)),
            Action::AuditKeyUse { key, what } => self.audit_key_use(by, &key, &what),
            Action::AuditSshUse { user, what } => self.audit_ssh_use(by, &user, &what),
            Action::AuditNote { who, what, reason } => self.note(by, &who, &what, &reason),
            Action::AuditDrainEnded { relay, began, circuits, flows } => {
                self.drain_ended(now, relay, began, Some((circuits, flows)))
            }
            Action::AuditDrainUnreported { relay, began } => self.drain_ended(now, relay, began, None),
        }
    }

    fn setting_set(&mut self, now: WallTime, setting: Setting) -> Result<Change, Refusal> {
        let (known, value) = setting.describe();
        if !setting.is_valid() {
            return Err(Refusal::new(
                code::SETTING_OUT_OF_BOUNDS,
                format!("{} is {value}, but must be from {} to {}: {}", known.name, known.min, known.max, known.why),
                "See the allowed range of each setting: postroad setting list",
            ));
        }
        if setting::value(&self.settings, known) == value {
            return Ok(Change::None(None));
        }
        if value == known.default {
            self.settings.remove(known.name);
        } else {
            self.settings.insert(known.name.to_owned(), setting);
        }
        // A shorter lifetime must not expire grants that were issued with a longer one, so their issue time is reset.
        if matches!(setting, Setting::PolicyLeaseHours(_) | Setting::GrantHours(_)) {
            self.grants_issued = now;
        }
        Ok(Change::made(format!("setting {} set to {value}", known.name)))
    }

    fn time_reset(&mut self, now: WallTime) -> Change {
        if now >= self.time {
            return Change::None(None);
        }
        self.grants_issued = now;
        self.certificates.reset_time(now);
        let minutes = self.time.since(now).as_secs() / 60;
        Change::made(format!("the cluster's time was set back by {minutes} min, to the leader's clock"))
    }

    fn lease_renew(&mut self, now: WallTime) -> Change {
        if now.since(self.grants_issued) >= grant::renewal_age(self.grant_configured(), self.policy_lease()) {
            self.grants_issued = now;
        }
        self.revocations.forget(now);
        Change::Made { what: None, outcome: None }
    }

    /// How long a policy stays valid after it is issued (RP-25).
    #[must_use]
    pub fn policy_lease(&self) -> Duration {
        Duration::from_secs(3_600 * setting::value(&self.settings, &setting::POLICY_LEASE_HOURS))
    }

    /// The configured lifetime of grants (RP-26); [`grant::lifetime`] gives the actual one.
    #[must_use]
    pub fn grant_configured(&self) -> Duration {
        Duration::from_secs(3_600 * setting::value(&self.settings, &setting::GRANT_HOURS))
    }

    /// How long a flow waits for a path, in seconds (RP-1).
    #[must_use]
    pub fn flow_wait_seconds(&self) -> u64 {
        setting::value(&self.settings, &setting::FLOW_WAIT_SECONDS)
    }

    #[must_use]
    pub fn node_by_name(&self, name: &Name) -> Option<(NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, record)| record.name == *name).map(|(node, record)| (*node, record))
    }

    #[must_use]
    pub fn link_by_name(&self, name: &Name) -> Option<(LinkId, &LinkRecord)> {
        self.links.iter().find(|(_, record)| record.name == *name).map(|(link, record)| (*link, record))
    }

    /// Looks up a node by ID.
    ///
    /// # Errors
    /// Returns `NODE_UNKNOWN` if the node does not exist. The message says whether the node was removed.
    pub fn node(&self, node: NodeId) -> Result<&NodeRecord, Refusal> {
        self.nodes.get(&node).ok_or_else(|| {
            let found = if self.revoked_nodes.contains(&node) { "was removed" } else { "is not a node of the cluster" };
            Refusal::new(code::NODE_UNKNOWN, format!("{node} {found}"), "List the nodes: postroad node list")
        })
    }

    fn node_mut(&mut self, node: NodeId) -> Result<&mut NodeRecord, Refusal> {
        self.node(node)?;
        Ok(self.nodes.get_mut(&node).expect("the node was found above"))
    }

    fn node_with(&self, node: NodeId, role: Role) -> Result<&NodeRecord, Refusal> {
        let record = self.node(node)?;
        if record.roles.contains(&role) {
            return Ok(record);
        }
        Err(Refusal::new(
            code::ROLE_MISSING,
            format!("{} does not have the required role {role}", record.name),
            "See each node's roles: postroad node list",
        ))
    }
}

#[cfg(test)]
mod tests;
