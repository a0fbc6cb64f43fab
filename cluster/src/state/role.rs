//! Changes a node's role in place. The node keeps its ID, name and key, so all references to it stay valid.

use std::collections::BTreeSet;

use postroad_core::{collect, level::Level};

use super::{Change, ClusterState, NodeRecord, former_control};
use crate::{
    command::implied_roles,
    id::{Name, NodeId, Role},
    limits::CONTROLS_MAX,
    printable::some,
    refusal::{Refusal, code},
    workload::{lease::VoterId, limits::VOTERS_MIN},
};

impl ClusterState {
    /// Validates a role change and returns the resulting roles. It does not check whether the node still votes on
    /// leases.
    ///
    /// # Errors
    /// The reason why the node cannot have the role.
    #[doc(hidden)]
    pub fn check_new_role(
        &self,
        node: NodeId,
        role: Role,
        advertised: Option<&str>,
    ) -> Result<BTreeSet<Role>, Refusal> {
        self.require_level(Level(3))?;
        let known = self.node(node)?;
        if role == Role::Operator || known.roles.contains(&Role::Operator) {
            let message =
                "the operator role belongs to a person's certificate and cannot be added to or removed from a node";
            return Err(Refusal::new(code::ROLES_INVALID, message, "Choose node, relay or control"));
        }
        let controls =
            self.nodes.iter().filter(|(other, record)| **other != node && record.roles.contains(&Role::Control));
        if role != Role::Control {
            self.check_not_last(node)?;
        } else if controls.count() >= CONTROLS_MAX {
            let message = format!("the cluster has reached its limit of {CONTROLS_MAX} control nodes");
            return Err(Refusal::new(
                code::TOO_MANY,
                message,
                "Demote a control node to a relay first: postroad node role NAME relay",
            ));
        }
        let roles = implied_roles(&collect::set([role]));
        self.check_place(Some(node), &roles, advertised.or(known.advertised.as_deref()), &known.domain)?;
        if role == Role::Node && known.roles.contains(&Role::Relay) {
            self.check_enough_voters_without(node, &known.name)?;
        }
        Ok(roles)
    }

    /// The workloads on whose leases a relay votes.
    #[doc(hidden)]
    #[must_use]
    pub fn leases_of(&self, relay: NodeId) -> Vec<&str> {
        let workloads = self.workloads.workloads.iter();
        workloads
            .filter(|(_, record)| record.lease.voters.contains(&VoterId::of(relay)))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    fn check_enough_voters_without(&self, relay: NodeId, name: &Name) -> Result<(), Refusal> {
        let may_vote = |record: &NodeRecord| record.ready && record.drain.is_none();
        let left = self.nodes.iter().filter(|(other, record)| **other != relay && may_vote(record)).count();
        let leases = self.leases_of(relay);
        if leases.is_empty() || left >= VOTERS_MIN {
            return Ok(());
        }
        let message = format!(
            "{name} votes on the lease of {}, which requires {VOTERS_MIN} relays, but only {left} would remain in \
             service",
            some(leases)
        );
        let hint = "Make another node a relay first: postroad node role NAME relay --advertise HOST:9443";
        Err(Refusal::new(code::AVAILABILITY_FEW_RELAYS, message, hint))
    }

    pub(super) fn node_role(
        &mut self,
        node: NodeId,
        role: Role,
        advertised: Option<String>,
    ) -> Result<Change, Refusal> {
        let roles = self.check_new_role(node, role, advertised.as_deref())?;
        let known = self.node(node)?;
        let advertised = advertised.or_else(|| known.advertised.clone());
        if (&known.roles, &known.advertised) == (&roles, &advertised) {
            return Ok(Change::None(None));
        }
        let name = known.name.clone();
        let leases = self.leases_of(node);
        if role == Role::Node && !leases.is_empty() {
            let message = format!("{name} still votes on the lease of {}", some(leases));
            let hint = format!("First drain it, so that other relays take over its votes: postroad relay drain {name}");
            return Err(Refusal::new(code::RELAY_NOT_DRAINED, message, hint));
        }
        let is_demoted = role != Role::Control && self.level >= former_control::LEVEL && self.counts_as_control(node);
        if role != Role::Control {
            self.issuers.remove(&node);
        }
        let record = self.node_mut(node)?;
        if role == Role::Node {
            record.ready = false;
            record.drain = None;
            record.is_unreachable = false;
            record.ready_reason.clear();
        } else if !record.roles.contains(&Role::Relay) || record.advertised != advertised {
            record.make_pending();
        }
        // Nothing records whether the node previously had the right to sign.
        record.awaits_promotion &= role == Role::Control;
        record.policy_ends = record.policy_ends.filter(|_| role == Role::Relay);
        record.was_demoted |= is_demoted;
        record.roles = roles;
        record.advertised = advertised;
        Ok(Change::made(format!("{name} has the role {role} now")))
    }
}
