//! Builds a node's snapshot: the part of the state that the node may see. Equal states give equal snapshots.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use postroad_core::{
    codec,
    collect::{self, Collect},
};

use super::{ClusterState, LinkRecord, NodeRecord};
use crate::{
    capability::Capability as _,
    command::LinkSpec,
    id::{LinkId, Name, NodeId, Role},
    limits::SPREAD_DEFAULT,
    relays::{
        grant::{self, Grant, Right, SignedGrant},
        revocation::{RevocationList, SignedRevocations},
        view::{LinkView, PolicyRoute, RelayPolicy, RelayView},
    },
    snapshot::{NodeSnapshot, NodeView, SnapshotHeader},
    workload::{self, Workload, ingress::RoutesView, links::ReplicaLink},
};

/// Signs the parts of a snapshot that its recipient presents to other nodes.
pub trait SnapshotSigner {
    /// Signs a grant.
    fn grant(&mut self, grant: &Grant) -> SignedGrant;
    /// Signs the revocations.
    fn revocations(&mut self, list: &RevocationList) -> SignedRevocations;
}

/// An index of links by node for one state, so that building a snapshot visits only that node's links.
#[derive(Clone, Debug, Default)]
pub struct LinkIndex {
    by_node: BTreeMap<NodeId, Vec<LinkId>>,
    /// The records that [`ClusterState::all_links`] has built: the links of workloads, and links whose consumers differ
    /// from the stored ones.
    derived: BTreeMap<LinkId, LinkRecord>,
}

impl ClusterState {
    /// Builds the complete snapshot for `recipient`, or returns `None` if it is not a node. `sign` signs its grants and
    /// the revocations.
    ///
    /// The content depends only on the state and the signer, not on the version. Renewing the leases therefore needs
    /// only a new header over the same content, until the grants themselves are renewed.
    pub fn snapshot_for(&self, recipient: NodeId, sign: &mut dyn SnapshotSigner) -> Option<NodeSnapshot> {
        let index = self.link_index();
        let mut snapshot = self.own_part(&index, recipient, &mut |grant| sign.grant(grant))?;
        if snapshot.policy.is_some() {
            snapshot.policy = Some(self.policy(recipient));
        }
        snapshot.revocations = self.revocations_to_sign().map(|list| sign.revocations(&list));
        Some(snapshot)
    }

    /// Indexes the links of this state by the nodes at their ends.
    #[must_use]
    pub fn link_index(&self) -> LinkIndex {
        let mut index = LinkIndex::default();
        for (link, record) in self.all_links() {
            for end in record.spec.consumers.keys().chain([&record.spec.target]) {
                index.by_node.entry(*end).or_default().push(link);
            }
            if let Cow::Owned(record) = record {
                index.derived.insert(link, record);
            }
        }
        index
    }

    /// A node's snapshot without the large parts that many nodes have in common: the revocations, and the nodes and
    /// routes of a relay's policy. `index` must have been built from this state.
    pub fn own_part(
        &self,
        index: &LinkIndex,
        recipient: NodeId,
        sign: &mut dyn FnMut(&Grant) -> SignedGrant,
    ) -> Option<NodeSnapshot> {
        // There are no snapshots before the cluster is created.
        self.cluster.as_ref()?;
        let me = self.nodes.get(&recipient)?;
        let mut peers = BTreeMap::new();
        let mut links = BTreeMap::new();
        for link in index.by_node.get(&recipient).into_iter().flatten() {
            let record = index.derived.get(link).or_else(|| self.links.get(link))?;
            for peer in circuit_peers(record, recipient) {
                if let Some(peer_record) = self.nodes.get(&peer) {
                    peers.entry(peer).or_insert_with(|| peer_record.view());
                }
            }
            links.insert(*link, self.link_view(recipient, *link, record, sign));
        }
        // A consumer of a workload accepts its connections on a link with itself.
        for (own, listen) in workload::links::accepting(&self.workloads, recipient) {
            let view = links.entry(own.link).or_insert_with(|| own_link(&own));
            view.listen = listen.cloned();
        }
        let policy = if me.roles.contains(&Role::Relay) {
            Some(RelayPolicy { drain: me.drain, ..RelayPolicy::default() })
        } else {
            None
        };
        let mut snapshot = NodeSnapshot {
            level: self.level,
            authorities: self.authorities.clone(),
            revoked_nodes: self.revoked_nodes.clone(),
            issuers: self.issuers.clone(),
            controls: self.controls(),
            relays: self.relays(),
            peers,
            links,
            policy,
            flow_wait_seconds: self.flow_wait_seconds(),
            ..NodeSnapshot::new(me.view())
        };
        self.show_capabilities(recipient, &mut snapshot);
        snapshot.workloads.link_routes = http_routes(&snapshot.links);
        let epochs = self.database_epochs.iter().filter(|(balancer, _)| snapshot.balancers.contains_key(*balancer));
        snapshot.database_epochs = epochs.map(|(balancer, epochs)| (balancer.clone(), epochs.clone())).collect_map();
        Some(snapshot)
    }

    /// A node's view of the workloads, encoded. It may depend on any part of the state, so [`super::changes::Changes`]
    /// does not cover it.
    #[must_use]
    pub fn workload_view(&self, node: NodeId) -> Vec<u8> {
        codec::encode_at(self.level, &Workload::view(&self.workloads, node, self))
    }

    /// The revocations as they are signed; `None` while there are none.
    #[must_use]
    pub fn revocations_to_sign(&self) -> Option<RevocationList> {
        if self.revocations.routes.is_empty() {
            return None;
        }
        Some(RevocationList { cluster: self.cluster.clone()?, revocations: self.revocations.clone() })
    }

    /// Builds the header for `recipient` and this content hash. Returns `None` before the cluster is created.
    #[must_use]
    pub fn header_for(&self, recipient: NodeId, content_hash: [u8; 32]) -> Option<SnapshotHeader> {
        Some(SnapshotHeader {
            cluster: self.cluster.clone()?,
            recipient,
            version: self.version,
            issued: self.time,
            lease: self.policy_lease(),
            content_hash,
        })
    }

    /// A relay's policy: every node that may hold a session, every route, and its own drain.
    #[must_use]
    pub fn policy(&self, relay: NodeId) -> RelayPolicy {
        let mut nodes = BTreeMap::new();
        for (node, record) in &self.nodes {
            if record.roles.contains(&Role::Node) {
                nodes.insert(*node, record.public);
            }
        }
        let mut routes = BTreeMap::new();
        for (link, record) in self.all_links() {
            let route = PolicyRoute {
                generation: record.generation,
                consumers: record.spec.consumers.keys().copied().collect_set(),
                target: record.spec.target,
                is_reserved: record.is_reserved,
            };
            routes.insert(link, route);
        }
        let drain = self.nodes.get(&relay).and_then(|record| record.drain);
        RelayPolicy { nodes, routes, drain }
    }

    /// The user-defined links, followed by the links of workloads. A consumer with an empty address does not listen.
    pub(super) fn all_links(&self) -> impl Iterator<Item = (LinkId, Cow<'_, LinkRecord>)> {
        let linked_hosts = workload::links::linked_hosts(&self.workloads);
        let mut workload_links = workload::links::to_replicas(&self.workloads, &linked_hosts);
        workload_links.append(&mut workload::links::to_images(&self.workloads));
        workload_links.append(&mut workload::links::to_data(&self.workloads));

        // A workload may still refer to a removed node, which must neither accept nor open connections.
        workload_links.retain(|link| self.nodes.contains_key(&link.target));
        for link in &mut workload_links {
            link.consumers.retain(|consumer| self.nodes.contains_key(consumer));
        }

        let added = self.links.iter().map(move |(link, stored)| {
            let container_hosts = linked_hosts.get(&stored.name);
            (*link, self.with_actual_consumers(stored, container_hosts))
        });
        let derived = workload_links.into_iter().map(|link| (link.link, Cow::Owned(LinkRecord::from(link))));
        added.chain(derived)
    }

    /// Returns a user-defined link with its consumers set to the nodes that need a circuit to its target.
    /// `container_hosts` are the nodes whose containers may use the link.
    fn with_actual_consumers<'a>(
        &self,
        stored: &'a LinkRecord,
        container_hosts: Option<&BTreeSet<NodeId>>,
    ) -> Cow<'a, LinkRecord> {
        let target = stored.spec.target;
        let mut record = Cow::Borrowed(stored);
        // An ingress on the target's own node needs neither a circuit nor a grant.
        if stored.spec.consumers.contains_key(&target) {
            record.to_mut().spec.consumers.remove(&target);
        }
        for host in container_hosts.into_iter().flatten() {
            if *host != target && self.nodes.contains_key(host) {
                record.to_mut().spec.consumers.entry(*host).or_default();
            }
        }
        record
    }

    /// The advertised address of every control node that the authority has certified. Until then, a node that joined as
    /// a control node is only a relay.
    #[must_use]
    pub fn controls(&self) -> BTreeMap<NodeId, String> {
        let mut controls = BTreeMap::new();
        for (node, record) in &self.nodes {
            if self.issuers.contains_key(node)
                && let Some(address) = &record.advertised
            {
                controls.insert(*node, address.clone());
            }
        }
        controls
    }

    /// Every relay that may be dialed, including pending and draining relays.
    #[must_use]
    pub fn relays(&self) -> BTreeMap<NodeId, RelayView> {
        let mut relays = BTreeMap::new();
        for (node, record) in &self.nodes {
            if !record.roles.contains(&Role::Relay) {
                continue;
            }
            let Some(address) = &record.advertised else { continue };
            let view = RelayView {
                name: record.name.clone(),
                address: address.clone(),
                domain: record.domain.clone(),
                local: record.roles.contains(&Role::Control),
                ready: record.ready,
                draining: record.drain.is_some(),
                is_unreachable: record.is_unreachable,
                awaits_promotion: record.awaits_promotion,
            };
            relays.insert(*node, view);
        }
        relays
    }

    /// Builds the recipient's view of a link, with its signed grants. Only the target node learns the target address.
    fn link_view(
        &self,
        recipient: NodeId,
        link: LinkId,
        record: &LinkRecord,
        sign: &mut dyn FnMut(&Grant) -> SignedGrant,
    ) -> LinkView {
        let spec = &record.spec;
        let is_target = spec.target == recipient;
        let is_consumer = spec.consumers.contains_key(&recipient);
        let mut grants = Vec::new();
        if is_target && let Some(grant) = self.grant(recipient, link, record, Right::Register) {
            grants.push(sign(&grant));
        }
        if is_consumer && let Some(grant) = self.grant(recipient, link, record, Right::Open) {
            grants.push(sign(&grant));
        }
        // The address comes from the stored link, because `record` omits an ingress on the target node and includes
        // container hosts, which do not listen.
        let listen = self.links.get(&link).and_then(|stored| stored.spec.consumers.get(&recipient));
        LinkView {
            name: record.name.clone(),
            generation: record.generation,
            consumers: spec.consumers.keys().copied().collect_set(),
            listen: listen.cloned(),
            target: spec.target,
            target_address: if is_target { Some(spec.target_address.clone()) } else { None },
            spread: spec.spread,
            grants,
        }
    }

    fn grant(&self, holder: NodeId, link: LinkId, record: &LinkRecord, right: Right) -> Option<Grant> {
        let issued = self.grants_issued.max(record.made);
        Some(Grant {
            cluster: self.cluster.clone()?,
            link,
            generation: record.generation,
            holder,
            target: record.spec.target,
            right,
            issued,
            expires: issued.after(grant::lifetime(self.grant_configured(), self.policy_lease())),
        })
    }
}

impl From<ReplicaLink<'_>> for LinkRecord {
    fn from(link: ReplicaLink<'_>) -> Self {
        let ReplicaLink { workload, generation, consumers, target, address, made, is_reserved, .. } = link;
        // The consumers get no address here. Each accepts all connections to a workload on its link with itself.
        let consumers = consumers.into_iter().map(|consumer| (consumer, String::new())).collect_map();
        let spec = LinkSpec { consumers, target, target_address: address, spread: SPREAD_DEFAULT };
        Self { name: workload.clone(), spec, generation, made, is_reserved }
    }
}

/// The HTTP routes of the links for which the node has URLs, by link name.
fn http_routes(links: &BTreeMap<LinkId, LinkView>) -> BTreeMap<Name, RoutesView> {
    let mut routes = BTreeMap::new();
    for (link, view) in links {
        if let Some(listen) = &view.listen
            && let Some(link_routes) = RoutesView::of(*link, listen)
        {
            routes.insert(view.name.clone(), link_routes);
        }
    }
    routes
}

/// A consumer's link to itself, for the case where no other node uses that link.
fn own_link(link: &ReplicaLink<'_>) -> LinkView {
    LinkView {
        name: link.workload.clone(),
        generation: link.generation,
        consumers: BTreeSet::new(),
        listen: None,
        target: link.target,
        target_address: Some(link.address.clone()),
        spread: SPREAD_DEFAULT,
        grants: Vec::new(),
    }
}

impl NodeRecord {
    /// The public information about the node.
    #[must_use]
    pub fn view(&self) -> NodeView {
        NodeView {
            name: self.name.clone(),
            roles: self.roles.clone(),
            public: self.public,
            domain: self.domain.clone(),
        }
    }
}

/// The nodes with which `node` would have a circuit for the link. Consumers connect to the target, not to each other.
fn circuit_peers(record: &LinkRecord, node: NodeId) -> BTreeSet<NodeId> {
    if record.spec.target == node {
        record.spec.consumers.keys().copied().collect_set()
    } else {
        collect::set([record.spec.target])
    }
}
