//! What each node may see: its snapshot, built from the state alone, so that equal states give equal snapshots.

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
    id::{LinkId, NodeId, Role},
    limits::SPREAD_DEFAULT,
    relays::{
        grant::{self, Grant, Right, SignedGrant},
        revocation::{RevocationList, SignedRevocations},
        view::{LinkView, PolicyRoute, RelayPolicy, RelayView},
    },
    snapshot::{NodeSnapshot, NodeView, SnapshotHeader},
    workload::{self, Workload, ingress::RoutesView, links::ReplicaLink},
};

/// Signs what a snapshot carries, for its recipient and for those to whom it forwards that.
pub trait SnapshotSigner {
    /// Signs a grant.
    fn grant(&mut self, grant: &Grant) -> SignedGrant;
    /// Signs the revocations.
    fn revocations(&mut self, list: &RevocationList) -> SignedRevocations;
}

/// The links of each node in one state, so that a snapshot costs no more than the links in it.
#[derive(Clone, Debug, Default)]
pub struct LinkIndex {
    of_node: BTreeMap<NodeId, Vec<LinkId>>,
    /// The state has no records of these, or records without the hosts of containers.
    derived: BTreeMap<LinkId, LinkRecord>,
}

impl ClusterState {
    /// Everything that `recipient` needs, complete; `None` if it is not a node. `sign` signs its grants and the
    /// revocations.
    ///
    /// The content depends on the state and the signer alone and not on the version, so that renewing the leases makes
    /// a new header over the same content, until the grants themselves are renewed.
    pub fn snapshot_for(&self, recipient: NodeId, sign: &mut dyn SnapshotSigner) -> Option<NodeSnapshot> {
        let own = self.own_part(&self.link_index(), recipient, &mut |grant| sign.grant(grant))?;
        Some(NodeSnapshot {
            policy: own.policy.as_ref().map(|_| self.policy(recipient)),
            revocations: self.revocations_to_sign().map(|list| sign.revocations(&list)),
            ..own
        })
    }

    #[must_use]
    pub fn link_index(&self) -> LinkIndex {
        let mut index = LinkIndex::default();
        for (link, record) in self.all_links() {
            for end in record.spec.consumers.keys().chain([&record.spec.target]) {
                index.of_node.entry(*end).or_default().push(link);
            }
            if let Cow::Owned(record) = record {
                index.derived.insert(link, record);
            }
        }
        index
    }

    /// A node's snapshot without the large parts that many nodes have in common: the revocations, and the nodes and routes
    /// of a relay's policy. `index` must be that of this state.
    pub fn own_part(
        &self,
        index: &LinkIndex,
        recipient: NodeId,
        sign: &mut dyn FnMut(&Grant) -> SignedGrant,
    ) -> Option<NodeSnapshot> {
        self.cluster.as_ref()?;
        let me = self.nodes.get(&recipient)?;
        let mut peers = BTreeMap::new();
        let mut links = BTreeMap::new();
        for link in index.of_node.get(&recipient).into_iter().flatten() {
            let record = index.derived.get(link).or_else(|| self.links.get(link))?;
            for peer in ends_beyond(record, recipient) {
                if let Some(record) = self.nodes.get(&peer) {
                    peers.entry(peer).or_insert_with(|| record.view());
                }
            }
            links.insert(*link, self.link_view(recipient, *link, record, sign));
        }
        for (own, listen) in workload::links::accepting(&self.workloads, recipient) {
            links.entry(own.link).or_insert_with(|| own_link(&own)).listen = listen.cloned();
        }
        let mut snapshot = NodeSnapshot {
            level: self.level,
            authorities: self.authorities.clone(),
            revoked_nodes: self.revoked_nodes.clone(),
            issuers: self.issuers.clone(),
            controls: self.controls(),
            relays: self.relays(),
            peers,
            links,
            policy: me.roles.contains(&Role::Relay).then(|| RelayPolicy { drain: me.drain, ..Default::default() }),
            flow_wait_seconds: self.flow_wait_seconds(),
            ..NodeSnapshot::new(me.view())
        };
        self.show_capabilities(recipient, &mut snapshot);
        let routes = |(link, view): (&LinkId, &LinkView)| {
            Some((view.name.clone(), RoutesView::of(*link, view.listen.as_ref()?)?))
        };
        snapshot.workloads.link_routes = snapshot.links.iter().filter_map(routes).collect_map();
        let own = self.database_epochs.iter().filter(|(balancer, _)| snapshot.balancers.contains_key(*balancer));
        snapshot.database_epochs = own.map(|(balancer, epochs)| (balancer.clone(), epochs.clone())).collect_map();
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
        let revocations = (!self.revocations.routes.is_empty()).then(|| self.revocations.clone())?;
        Some(RevocationList { cluster: self.cluster.clone()?, revocations })
    }

    /// The header over a content of this hash, for `recipient`; `None` before the cluster is created.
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
        let nodes = self.nodes.iter().filter(|(_, record)| record.roles.contains(&Role::Node));
        let route = |record: &LinkRecord| PolicyRoute {
            generation: record.generation,
            consumers: record.spec.consumers.keys().copied().collect_set(),
            target: record.spec.target,
            is_reserved: record.is_reserved,
        };
        RelayPolicy {
            nodes: nodes.map(|(node, record)| (*node, record.public)).collect_map(),
            routes: self.all_links().map(|(link, record)| (link, route(&record))).collect_map(),
            drain: self.nodes.get(&relay).and_then(|record| record.drain),
        }
    }

    /// The links that people have added, and those of workloads. A consumer with an empty address does not listen.
    pub(super) fn all_links(&self) -> impl Iterator<Item = (LinkId, Cow<'_, LinkRecord>)> {
        // What a removed node has left gets no connections, and makes none.
        let exists = |node: &NodeId| self.nodes.contains_key(node);
        let linked = workload::links::linked_hosts(&self.workloads);
        let mut derived = workload::links::to_replicas(&self.workloads, &linked);
        derived.append(&mut workload::links::to_images(&self.workloads));
        derived.append(&mut workload::links::to_data(&self.workloads));
        let derived = derived.into_iter().filter(move |link| exists(&link.target)).map(move |mut link| {
            link.consumers.retain(exists);
            (link.link, Cow::Owned(link.into()))
        });
        let added = self.links.iter().map(move |(link, known)| {
            let mut record = Cow::Borrowed(known);
            // An ingress beside the target needs neither a circuit nor a grant.
            if known.spec.consumers.contains_key(&known.spec.target) {
                record.to_mut().spec.consumers.remove(&known.spec.target);
            }
            let hosts = linked.get(&known.name).into_iter().flatten();
            for host in hosts.filter(|host| exists(host) && **host != known.spec.target) {
                record.to_mut().spec.consumers.entry(*host).or_default();
            }
            (*link, record)
        });
        added.chain(derived)
    }

    /// The advertised address of every control node that the authority has certified; before that it is a relay.
    #[must_use]
    pub fn controls(&self) -> BTreeMap<NodeId, String> {
        let controls = self.nodes.iter().filter(|(node, _)| self.issuers.contains_key(node));
        controls.filter_map(|(node, record)| Some((*node, record.advertised.clone()?))).collect_map()
    }

    /// Every relay that may be dialled, pending and draining ones too.
    #[must_use]
    pub fn relays(&self) -> BTreeMap<NodeId, RelayView> {
        let relays = self.nodes.iter().filter(|(_, record)| record.roles.contains(&Role::Relay));
        let view = |record: &NodeRecord| {
            Some(RelayView {
                name: record.name.clone(),
                address: record.advertised.clone()?,
                domain: record.domain.clone(),
                local: record.roles.contains(&Role::Control),
                ready: record.ready,
                draining: record.drain.is_some(),
                is_unreachable: record.is_unreachable,
                awaits_promotion: record.awaits_promotion,
            })
        };
        relays.filter_map(|(node, record)| Some((*node, view(record)?))).collect_map()
    }

    fn link_view(
        &self,
        recipient: NodeId,
        link: LinkId,
        record: &LinkRecord,
        sign: &mut dyn FnMut(&Grant) -> SignedGrant,
    ) -> LinkView {
        let spec = &record.spec;
        let target = spec.target == recipient;
        let rights = [(target, Right::Register), (spec.consumers.contains_key(&recipient), Right::Open)];
        let held = rights.into_iter().filter(|(held, _)| *held);
        let grants = held.filter_map(|(_, right)| self.grant(recipient, link, record, right));
        LinkView {
            name: record.name.clone(),
            generation: record.generation,
            consumers: spec.consumers.keys().copied().collect_set(),
            listen: self.links.get(&link).and_then(|added| added.spec.consumers.get(&recipient)).cloned(),
            target: spec.target,
            target_address: target.then(|| spec.target_address.clone()),
            spread: spec.spread,
            grants: grants.map(|grant| sign(&grant)).collect(),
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
        // Connections to a workload are accepted in one place, whichever link they take.
        let consumers = consumers.into_iter().map(|consumer| (consumer, String::new())).collect_map();
        let spec = LinkSpec { consumers, target, target_address: address, spread: SPREAD_DEFAULT };
        Self { name: workload.clone(), spec, generation, made, is_reserved }
    }
}

/// The link of a consumer with itself, where no other node connects to it.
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
    /// What others know of the node.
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

/// The nodes with which this one would have a circuit for the link: consumers connect to the target, not to each
/// other.
fn ends_beyond(record: &LinkRecord, node: NodeId) -> BTreeSet<NodeId> {
    if record.spec.target == node {
        record.spec.consumers.keys().copied().collect_set()
    } else {
        collect::set([record.spec.target])
    }
}
