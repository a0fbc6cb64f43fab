//! Applies the commands that create, update, certify, verify, drain and remove nodes.

use std::collections::BTreeSet;

use postroad_core::{collect, level::Level, time::WallTime};

use super::{Change, ClusterState, NodeRecord, audit::RemovalLine};
use crate::{
    address::host_and_port,
    command::{Enrolment, IssuerRecord, implied_roles},
    failure_domain::FailureDomain,
    id::{Name, NodeId, PublicKeyBytes, Role, Version},
    limits::{
        CERTIFICATE_BYTES_MAX, CLUSTER_NODES_MAX, CONTROLS_MAX, REASON_BYTES_MAX, REVOKED_NODES_MAX, SIGNATURE_BYTES,
    },
    refusal::{Refusal, code},
    relays::drain::Drain,
};

/// The hint for an attempt to remove or replace the only control node.
pub const PROMOTE_ANOTHER: &str = "First promote another control node, on its own host: postroad control promote NAME \
    --authority FILE; to add one: postroad node add root@HOST";

const NOT_REACHED_YET: &str = "no node has reached its address yet";

impl NodeRecord {
    pub(super) fn new(enrolment: Enrolment, roles: BTreeSet<Role>, joined: WallTime) -> Self {
        let relay = roles.contains(&Role::Relay);
        let Enrolment { name, public, advertised, domain } = enrolment;
        let ready_reason = if relay { NOT_REACHED_YET.to_owned() } else { String::new() };
        Self {
            name,
            public,
            roles,
            advertised,
            domain,
            joined,
            ready: false,
            ready_reason,
            drain: None,
            policy_ends: None,
            is_unreachable: false,
            awaits_promotion: false,
            was_demoted: false,
        }
    }

    /// Marks a relay as not ready until a node has reached it again (RP-7).
    pub(super) fn make_pending(&mut self) {
        self.ready = false;
        NOT_REACHED_YET.clone_into(&mut self.ready_reason);
    }
}

impl ClusterState {
    /// The nodes whose workloads or relay the operator has taken out of service.
    #[doc(hidden)]
    pub fn drained_nodes(&self) -> impl Iterator<Item = (NodeId, &Name)> {
        self.nodes.iter().filter_map(|(&node, record)| {
            let is_drained = self.workloads.drained.contains(&node) || record.drain.is_some();
            (is_drained && !self.awaits_host(node)).then_some((node, &record.name))
        })
    }

    pub(super) fn init(
        &mut self,
        now: WallTime,
        cluster: Name,
        authority: Vec<u8>,
        first: Enrolment,
        issuer: IssuerRecord,
    ) -> Result<Change, Refusal> {
        let roles = implied_roles(&collect::set([Role::Control]));
        check_certificate("the authority's certificate", &authority)?;
        check_issuer(&issuer)?;
        self.check_new_node(&first, &roles)?;
        let what = format!("cluster {cluster} created by {}", first.name);
        let node = NodeId(1);
        self.cluster = Some(cluster);
        self.authorities = vec![authority];
        self.grants_issued = now;
        self.last_node = node;
        self.nodes.insert(node, NodeRecord::new(first, roles, now));
        self.issuers.insert(node, issuer);
        Ok(Change::made(what))
    }

    /// Adds a node under an ID that has never had the right to sign.
    pub(super) fn insert_unpromoted(&mut self, node: NodeId, record: NodeRecord) {
        let awaits_promotion = self.level >= Level(3) && record.roles.contains(&Role::Control);
        self.nodes.insert(node, NodeRecord { awaits_promotion, ..record });
    }

    /// Checks that a new node conflicts with no existing one.
    ///
    /// A restore stores the messages of these checks in its findings, so they must be the same in every release.
    pub(super) fn check_new_node(&self, enrolment: &Enrolment, roles: &BTreeSet<Role>) -> Result<(), Refusal> {
        let controls = self.nodes.values().filter(|record| record.roles.contains(&Role::Control)).count();
        if self.nodes.len() >= CLUSTER_NODES_MAX || (roles.contains(&Role::Control) && controls >= CONTROLS_MAX) {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("a cluster has at most {CLUSTER_NODES_MAX} nodes, {CONTROLS_MAX} of them control nodes"),
                "Remove nodes that no longer exist: postroad node remove NAME",
            ));
        }
        self.check_name(&enrolment.name)?;
        self.check_key_free(&enrolment.public)?;
        self.check_place(None, roles, enrolment.advertised.as_deref(), &enrolment.domain)
    }

    pub(super) fn check_key_free(&self, public: &PublicKeyBytes) -> Result<(), Refusal> {
        if let Some(record) = self.nodes.values().find(|record| record.public == *public) {
            return Err(Refusal::new(
                code::KEY_TAKEN,
                format!("{} has joined with this key already", record.name),
                format!(
                    "Two hosts must not share a data directory. Move this host's copy away and join again, or remove \
                     that node if it no longer exists: postroad node remove {}",
                    record.name
                ),
            ));
        }
        Ok(())
    }

    /// Checks that no node has this name.
    pub(super) fn check_name(&self, name: &Name) -> Result<(), Refusal> {
        let Some((node, _)) = self.node_by_name(name) else { return Ok(()) };
        Err(Refusal::new(
            code::NAME_TAKEN,
            format!("{node} has the name {name} already"),
            format!(
                "Choose another name with --name. If that node no longer exists, remove it: postroad node remove \
                 {name}. If this host is a reinstall of that node: postroad node re-enroll {name}"
            ),
        ))
    }

    /// Checks that a node's address is well-formed, unique, and present if its roles require one. Also checks that its
    /// host has no second relay (RP-8).
    pub(super) fn check_place(
        &self,
        node: Option<NodeId>,
        roles: &BTreeSet<Role>,
        advertised: Option<&str>,
        domain: &FailureDomain,
    ) -> Result<(), Refusal> {
        let Some(advertised) = advertised else {
            if roles.contains(&Role::Relay) {
                return Err(Refusal::new(
                    code::ADDRESS_MISSING,
                    "a control node or relay needs the address that others reach, and none was given",
                    "Add it to the command: --advertise HOST:9443",
                ));
            }
            return Ok(());
        };
        let (host, port) = host_and_port("the advertised address", advertised)?;
        for (other, record) in self.nodes.iter().filter(|(other, _)| Some(**other) != node) {
            let Some(place) = record.advertised.as_deref().and_then(|text| host_and_port("", text).ok()) else {
                continue;
            };
            if place == (host.clone(), port) {
                return Err(Refusal::new(
                    code::ADDRESS_TAKEN,
                    format!("{} ({other}) advertises {advertised} already", record.name),
                    format!(
                        "Give each node its own address. If that node no longer exists, remove it: postroad node remove \
                         {0}. If this host is a reinstall of that node: postroad node re-enroll {0}",
                        record.name
                    ),
                ));
            }
            let both = roles.contains(&Role::Relay) && record.roles.contains(&Role::Relay);
            if both && same_host((&host, domain), (&place.0, &record.domain)) {
                return Err(Refusal::new(
                    code::RELAY_EXISTS,
                    format!("this host has the relay {} already, and a host has one relay", record.name),
                    format!(
                        "If that relay no longer exists, remove it first: postroad node remove {0}. To replace it with \
                         this host: postroad relay re-enroll {0}. If these are two hosts behind one address, set \
                         [domain] host in the configuration of both",
                        record.name
                    ),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn describe(
        &mut self,
        node: NodeId,
        advertised: Option<String>,
        domain: FailureDomain,
    ) -> Result<Change, Refusal> {
        let known = self.node(node)?;
        if known.advertised == advertised && known.domain == domain {
            return Ok(Change::None(None));
        }
        self.check_place(Some(node), &known.roles, advertised.as_deref(), &domain)?;
        let record = self.node_mut(node)?;
        let address = advertised.as_deref().unwrap_or("no address");
        let what = format!("{} described: {address}, {domain}", record.name);
        if record.advertised != advertised && record.roles.contains(&Role::Relay) {
            record.make_pending();
        }
        record.advertised = advertised;
        record.domain = domain;
        Ok(Change::made(what))
    }

    pub(super) fn node_remove(&mut self, node: NodeId) -> Result<Change, Refusal> {
        let name = self.node(node)?.name.clone();
        // This check comes first, so that nobody moves links and workloads off a node that cannot be removed anyway.
        self.check_not_last(node)?;
        self.check_links_without(node, &name)?;
        self.check_capabilities_without(node, &name)?;
        self.nodes.remove(&node);
        self.issuers.remove(&node);
        self.revoke_node(node);
        Ok(Change::made(RemovalLine { name: &name, node, is_forced: false }.to_string()))
    }

    pub(super) fn revoke_node(&mut self, node: NodeId) {
        self.revoked_nodes.insert(node);
        if self.revoked_nodes.len() > REVOKED_NODES_MAX
            && let Some(oldest) = self.revoked_nodes.iter().copied().find(|oldest| *oldest != node)
        {
            self.revoked_nodes.remove(&oldest);
        }
    }

    /// Whether the audit log still records the removal of a node with this name. Nothing else keeps the names of
    /// removed nodes.
    pub fn has_lately_removed(&self, name: &str) -> bool {
        self.audit.iter().any(|entry| RemovalLine::removed_name(&entry.what) == Some(name))
    }

    /// Rejects the removal of the last signing control node, after which nothing could be changed, renewed or issued.
    pub(super) fn check_not_last(&self, node: NodeId) -> Result<(), Refusal> {
        if self.issuers.contains_key(&node) && self.issuers.len() == 1 {
            return Err(Refusal::new(
                code::LAST_CONTROL,
                format!("{} is the only control node that can certify and sign", self.node(node)?.name),
                PROMOTE_ANOTHER,
            ));
        }
        Ok(())
    }

    pub(super) fn certify(&mut self, node: NodeId, issuer: IssuerRecord) -> Result<Change, Refusal> {
        let name = self.node_with(node, Role::Control)?.name.clone();
        check_issuer(&issuer)?;
        if self.issuers.get(&node) == Some(&issuer) {
            return Ok(Change::None(None));
        }
        if self.issuers.iter().any(|(other, record)| *other != node && record.snapshot_key == issuer.snapshot_key) {
            return Err(Refusal::new(
                code::KEY_TAKEN,
                format!("the snapshot key for {name} belongs to another control node"),
                "Each control node must generate its own keys. Move the data directory away and join again",
            ));
        }
        self.node_mut(node)?.awaits_promotion = false;
        self.issuers.insert(node, issuer);
        Ok(Change::made(format!("{name} may certify and sign")))
    }

    pub(super) fn decertify(&mut self, node: NodeId) -> Result<Change, Refusal> {
        let name = self.node(node)?.name.clone();
        self.check_not_last(node)?;
        Ok(match self.issuers.remove(&node) {
            Some(_) => Change::made(format!("{name} may no longer certify and sign")),
            None => Change::None(None),
        })
    }

    pub(super) fn relay_verified(&mut self, relay: NodeId, ready: bool, reason: String) -> Result<Change, Refusal> {
        self.node_with(relay, Role::Relay)?;
        if reason.len() > REASON_BYTES_MAX || reason.chars().any(char::is_control) {
            return Err(Refusal::new(
                code::TEXT_INVALID,
                format!(
                    "the reason is {} bytes long; it must be a single line of at most {REASON_BYTES_MAX} bytes",
                    reason.len()
                ),
                "Shorten it",
            ));
        }
        let record = self.node_mut(relay)?;
        if record.ready == ready && record.ready_reason == reason {
            return Ok(Change::None(None));
        }
        let what = format!("relay {} is {}: {reason}", record.name, if ready { "ready" } else { "not ready" });
        record.ready = ready;
        record.ready_reason = reason;
        Ok(Change::made(what))
    }

    pub(super) fn relay_drain(&mut self, relay: NodeId, drain: Option<Drain>) -> Result<Change, Refusal> {
        self.node_with(relay, Role::Relay)?;
        let record = self.node_mut(relay)?;
        if record.drain.is_some() == drain.is_some() {
            return Ok(Change::None(None));
        }
        record.drain = drain;
        let what = if drain.is_some() { "is taken out of service" } else { "is back in service" };
        Ok(Change::made(format!("relay {} {what}", record.name)))
    }

    pub(super) fn relay_disconnect(&mut self, now: WallTime, relay: NodeId) -> Result<Change, Refusal> {
        self.node_with(relay, Role::Relay)?;
        let record = self.node_mut(relay)?;
        let name = record.name.clone();
        let Some(drain) = &mut record.drain else {
            return Err(Refusal::new(
                code::RELAY_NOT_DRAINING,
                format!("relay {name} is not being drained, so there is nothing to disconnect"),
                format!("Drain it first: postroad relay drain {name}"),
            ));
        };
        if drain.ends <= now {
            return Ok(Change::None(None));
        }
        drain.ends = now;
        Ok(Change::made(format!("relay {name} disconnects what its drain has left")))
    }

    /// Records the end of a drain, with the number of dropped circuits and flows if they were reported (RP-40). This is
    /// idempotent, because successive leaders may each propose it.
    pub(super) fn drain_ended(
        &mut self,
        now: WallTime,
        relay: NodeId,
        began: Version,
        cut: Option<(u64, u64)>,
    ) -> Result<Change, Refusal> {
        self.node_with(relay, Role::Relay)?;
        let record = self.node_mut(relay)?;
        let ended = |drain: &&mut Drain| drain.version == began && drain.ends <= now && !drain.audited;
        let Some(drain) = record.drain.as_mut().filter(ended) else { return Ok(Change::None(None)) };
        drain.audited = true;
        let line = format!("relay {} was drained and its time has run out", record.name);
        let count = |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let what = match cut {
            Some((_, 0)) => None,
            Some((circuits, flows)) => {
                let flows = count(flows, "flow");
                let circuits = count(circuits, "circuit");
                Some(format!("{line}: it cuts {flows} on {circuits} that could not move"))
            }
            None => Some(format!("{line} while the leader changed: what that cut was not seen")),
        };
        Ok(Change::Made { what, outcome: None })
    }
}

/// Whether two nodes are on the same host. If both have a configured host, that decides, because several hosts can
/// share one address. Otherwise the addresses are compared.
fn same_host(one: (&str, &FailureDomain), other: (&str, &FailureDomain)) -> bool {
    match (&one.1.host, &other.1.host) {
        (Some(one), Some(other)) => one == other,
        _ => one.0 == other.0,
    }
}

fn check_issuer(issuer: &IssuerRecord) -> Result<(), Refusal> {
    check_certificate("the issuing certificate", &issuer.certificate)?;
    if issuer.snapshot_key_signature.len() == SIGNATURE_BYTES {
        return Ok(());
    }
    Err(Refusal::new(
        code::CERTIFICATE_INVALID,
        format!("the snapshot key's signature has an invalid length of {} bytes", issuer.snapshot_key_signature.len()),
        "Sign the key again: postroad control promote NAME --authority FILE",
    ))
}

fn check_certificate(what: &str, der: &[u8]) -> Result<(), Refusal> {
    if (1..=CERTIFICATE_BYTES_MAX).contains(&der.len()) {
        return Ok(());
    }
    Err(Refusal::new(
        code::CERTIFICATE_INVALID,
        format!("{what} is {} bytes long; it must be 1 to {CERTIFICATE_BYTES_MAX} bytes", der.len()),
        "Create it again: postroad init, or postroad control promote NAME --authority FILE",
    ))
}

pub(super) fn describe_roles(roles: &BTreeSet<Role>) -> String {
    match roles.len() {
        0 => "no role".to_owned(),
        1 => format!("the role {}", roles.iter().next().map_or("", |role| role.as_str())),
        _ => format!("the roles {}", roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ")),
    }
}
