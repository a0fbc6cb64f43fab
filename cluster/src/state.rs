//! What the fleet agreed on: the state machine of the Raft group, changed by `apply` alone.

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
        /// The agreed state. Every map is ordered, so that equal states have equal bytes.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct ClusterState {
            /// The format level at which everything is written. It never falls.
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
            /// The time of that entry; never goes back.
            pub time: WallTime,
            /// The time from which the present grants count; moved by lease renewals only.
            pub grants_issued: WallTime,
            /// Nodes by number.
            pub nodes: BTreeMap<NodeId, NodeRecord>,
            /// The highest node number ever given.
            pub last_node: NodeId,
            /// Nodes that were removed; their certificates are revoked.
            pub revoked_nodes: BTreeSet<NodeId>,
            /// Tokens that were not used up or have not been forgotten yet.
            pub tokens: BTreeMap<TokenId, TokenRecord>,
            /// The rights of control nodes.
            pub issuers: BTreeMap<NodeId, IssuerRecord>,
            /// Links by number.
            pub links: BTreeMap<LinkId, LinkRecord>,
            /// The highest link number ever given.
            pub last_link: LinkId,
            #[doc = concat!("The records of the capability `", stringify!($first_module), "`.")]
            pub $first: <crate::$first_module::$first_name as Capability>::Records,
            /// Routes that were revoked.
            pub revocations: Revocations,
            /// Settings that differ from their default, by name.
            pub settings: BTreeMap<String, Setting>,
            /// The last audited commands, oldest first, bounded.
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
    /// Its key.
    pub public: PublicKeyBytes,
    pub roles: BTreeSet<Role>,
    /// `host:port` that participants reach.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
    pub joined: WallTime,
    /// Of a relay: whether it counts as capacity, with the reason.
    pub ready: bool,
    /// The reason for `ready`, for people.
    pub ready_reason: String,
    /// Of a relay: its drain, while it is out of service.
    pub drain: Option<Drain>,
    /// Of a remote relay that is offline: when its last policy ends.
    #[serde(default, with = "Since::<2>")]
    pub policy_ends: Option<WallTime>,
    /// Of a relay: whether most nodes miss it, while some still reach it.
    #[serde(default, with = "Since::<3>")]
    pub is_unreachable: bool,
    /// Of a control node: whether it is known never to have had the right to sign.
    #[serde(default, with = "Since::<3>")]
    pub awaits_promotion: bool,
    /// Whether it has been a control node and has taken another role. Its host may still have every secret.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub was_demoted: bool,
}

/// A one-time token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// What checks its proof.
    pub verifier: VerifierBytes,
    /// The roles that it gives.
    pub roles: BTreeSet<Role>,
    /// When it ends.
    pub expires: WallTime,
    /// Who may join with it, or has.
    pub holder: TokenHolder,
    pub revoked: Option<WallTime>,
}

/// Who may join with a token, or has joined. The first two variants are encoded like an `Option<TokenUse>`, which is
/// what earlier releases have stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenHolder {
    /// Whoever has it may join, under any name.
    Anyone,
    /// This node has joined with it.
    Used(TokenUse),
    /// Only a node of this name may join with it.
    Named(Name),
    /// It gives this node a new key, and only to a joiner at this host, if one is named. From level 2 on.
    Again { node: NodeId, host: Option<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenUse {
    /// The node that joined by it.
    pub node: NodeId,
    /// Its key: the same token with the same key gets the same answer again.
    pub public: PublicKeyBytes,
    pub at: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRecord {
    /// Its unique name.
    pub name: Name,
    /// What it connects.
    pub spec: LinkSpec,
    /// The generation of its route.
    pub generation: Generation,
    /// When it was created.
    pub made: WallTime,
    /// Whether an overloaded relay refuses it last (RP-20).
    #[serde(default, with = "Since::<2>")]
    pub is_reserved: bool,
}

/// The author of audit lines about what the cluster has found out itself; no node has this number.
pub const THE_CLUSTER: NodeId = NodeId(0);

/// One line of the audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The entry.
    pub version: Version,
    pub at: WallTime,
    /// Who; [`THE_CLUSTER`] for what it has found out itself.
    pub by: NodeId,
    /// What, as a sentence.
    pub what: String,
}

/// The result of an action that was not refused.
enum Change {
    /// The state is already as it should be: no new version, and no line in the audit.
    None(Option<Outcome>),
    /// The state was changed.
    Made {
        /// The audit line, if there is one.
        what: Option<String>,
        /// The outcome, where it is not [`Outcome::Done`].
        outcome: Option<Outcome>,
    },
    /// The cluster has found out something about itself.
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
    /// Applies the committed command at `index`. A refused command changes nothing, and neither does one whose result
    /// is already in place. Equal states and commands give equal states and outcomes.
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
                format!("the entry is v{index}, the state {}", self.version),
                "Propose the command again",
            ));
        }
        match expected {
            Some(expected) if expected != self.version => Err(Refusal::new(
                code::VERSION_CHANGED,
                format!("the command was meant for {expected}, the state is now {}", self.version),
                "Check the current state, then run the command again: postroad status",
            )),
            _ => Ok(()),
        }
    }

    /// Whether this node may propose this action: certified control nodes and operators any, others only what concerns
    /// themselves. `apply` checks again, since a node may have been removed meanwhile.
    ///
    /// # Errors
    /// `NOT_FOUNDED`, `ALREADY_FOUNDED`, or `NOT_ALLOWED` with what is missing.
    pub fn may_propose(&self, by: NodeId, action: &Action) -> Result<(), Refusal> {
        match (&self.cluster, action) {
            (None, Action::ClusterInit { .. }) => return Ok(()),
            (None, _) => {
                return Err(Refusal::new(
                    code::NOT_FOUNDED,
                    "the cluster was not created yet",
                    "Create it on its first control node: postroad init NAME --authority FILE",
                ));
            }
            (Some(cluster), Action::ClusterInit { .. }) => {
                return Err(Refusal::new(
                    code::ALREADY_FOUNDED,
                    format!("the cluster {cluster} exists already"),
                    "Join it instead, with the command that postroad token create prints",
                ));
            }
            (Some(_), _) => {}
        }
        let Some(record) = self.nodes.get(&by) else {
            return Err(Refusal::new(
                code::NOT_ALLOWED,
                format!("{by}, which proposed this, is not a node of the cluster"),
                "Run the command on a control node, or join first, with the command that postroad token create prints",
            ));
        };
        let own = match action {
            // The authority's signatures in it were checked before it was proposed.
            Action::NodeUpdate { node, .. } | Action::NodeRemove { node } | Action::IssuerAdd { node, .. } => {
                *node == by
            }
            // It changes nothing but the audit, in which it names its author.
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
            format!("{} is neither a certified control node nor an operator and may only change itself", record.name),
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
            Action::LevelRaise { level, last_node } => self.level_raise(level, last_node),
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
            Action::AuditKeyUse { key, what } => self.note_key_use(by, &key, &what),
            Action::AuditSshUse { user, what } => self.note_ssh_use(by, &user, &what),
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
                "See the bounds of all settings: postroad setting list",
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
        // A shorter lifetime must not end grants that were issued for a longer one, so their time starts again now.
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

    /// How long a policy may be acted on after its issue (RP-25).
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

    /// The node of this number.
    ///
    /// # Errors
    /// `NODE_UNKNOWN`, with whether it was removed.
    pub fn node(&self, node: NodeId) -> Result<&NodeRecord, Refusal> {
        self.nodes.get(&node).ok_or_else(|| {
            let found = if self.revoked_nodes.contains(&node) { "was removed" } else { "is not a node of the cluster" };
            Refusal::new(code::NODE_UNKNOWN, format!("{node} {found}"), "See all nodes: postroad node list")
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
            format!("{} does not have the role {role}, which this needs", record.name),
            "See the roles of every node: postroad node list",
        ))
    }
}

#[cfg(test)]
mod tests;
