//! Derives the links for workloads. Each consumer of a workload has a link to every node that may run a replica, and
//! uses the links to the nodes that currently run one.
//!
//! Containers add two more kinds of links, which are derived here and never stored. A container's host is a consumer of
//! every link and workload that the container reaches by name (AV-47). The host also has links to the nodes that can
//! provide its images.

use core::net::Ipv4Addr;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};

use super::ingress::{HttpAddresses, RoutesView};
use crate::{
    id::{Generation, LinkId, Name, NodeId},
    workload::{
        limits::IMAGE_SOURCES_MAX,
        record::{WorkloadRecord, WorkloadRecords},
    },
};

pub(crate) mod rules;

/// The nodes whose containers reach each name.
pub(crate) type LinkedHosts<'a> = BTreeMap<&'a Name, BTreeSet<NodeId>>;

/// The link to a node that may run a replica, can provide images, or receives copies of the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaLink<'a> {
    pub(crate) link: LinkId,
    pub(crate) workload: &'a Name,
    pub(crate) generation: Generation,
    /// The nodes that connect over it.
    pub(crate) consumers: BTreeSet<NodeId>,
    pub(crate) target: NodeId,
    /// The address at which the replica accepts connections on its own host. Empty if the node itself handles the
    /// connections.
    pub(crate) address: String,
    pub(crate) made: WallTime,
    pub(crate) is_reserved: bool,
}

/// The address of a link inside containers, in 127.77.0.0/16. It depends only on the name, so it is the same on every
/// host. Running containers have it in their `/etc/hosts`, so the computation must not change between releases.
#[must_use]
pub fn address(link: &Name) -> Ipv4Addr {
    address_of(link.as_str())
}

/// Like [`address`], but for a name that may be an alias. An alias keeps its address when it is reassigned to another
/// link.
#[doc(hidden)]
#[must_use]
pub fn address_of(name: &str) -> Ipv4Addr {
    let bytes = name.bytes().map(|byte| byte.to_ascii_lowercase());
    let hash = bytes.fold(0_u32, |hash, byte| (hash * 40_503 + u32::from(byte)) % 64_499);
    // Some programs reject an address that ends in 0 or 255.
    Ipv4Addr::new(127, 77, (hash / 254) as u8, (hash % 254) as u8 + 1)
}

pub(crate) fn linked_hosts(records: &WorkloadRecords) -> LinkedHosts<'_> {
    let mut linked = LinkedHosts::new();
    for record in records.workloads.values() {
        for link in record.spec.links.keys() {
            linked.entry(link).or_default().extend(hosts(records, record));
        }
    }
    linked
}

/// The links and workloads that containers on this node may reach.
pub(in crate::workload) fn linked_from(records: &WorkloadRecords, node: NodeId) -> BTreeSet<&Name> {
    let users = records.workloads.values().filter(|record| !record.spec.links.is_empty());
    let here = users.filter(|record| hosts(records, record).any(|host| host == node));
    here.flat_map(|record| record.spec.links.keys()).collect_set()
}

/// The nodes that need a workload's links: its hosts, and any drained nodes that it was allowed to run on. A drained
/// node leaves the lease's candidates before its replica has stopped, and that replica still needs its links to finish
/// its requests.
fn hosts(records: &WorkloadRecords, record: &WorkloadRecord) -> impl Iterator<Item = NodeId> {
    let was_allowed =
        move |node: &NodeId| record.has_lease() && (record.spec.on.is_empty() || record.spec.on.contains(node));
    record.hosts().chain(records.drained.iter().copied().filter(was_allowed))
}

/// The links of all workloads to the replicas on other nodes.
pub(crate) fn to_replicas<'a>(records: &'a WorkloadRecords, linked: &LinkedHosts<'_>) -> Vec<ReplicaLink<'a>> {
    let mut links = Vec::new();
    for (workload, record) in &records.workloads {
        let consumers = record.spec.consumers.keys().chain(linked.get(workload).into_iter().flatten());
        let consumers: BTreeSet<NodeId> = consumers.copied().collect_set();
        if !consumers.is_empty() {
            let all = record.targets().filter_map(|target| link(workload, record, target));
            links.extend(all.filter_map(|link| link.used_by(&consumers)));
        }
    }
    links
}

/// The links over which container hosts get images. Their targets are the nodes that pinned the newest images, the
/// workload's first few hosts, and the hosts that were drained last. A full mesh would need a circuit for each pair of hosts.
pub(crate) fn to_images(records: &WorkloadRecords) -> Vec<ReplicaLink<'_>> {
    let mut links = Vec::new();
    for (workload, record) in records.workloads.iter().filter(|(_, record)| record.needs_preparation()) {
        let mut sources = record.image_mirrors();
        let hosts: BTreeSet<NodeId> = record.hosts().chain(sources.iter().copied()).collect_set();
        sources.append(&mut first_sources(record.image_sources()));
        sources.append(&mut first_sources(record.hosts_before_drains()));
        let to = |target| for_transfers(LinkId::to_images(record.added, target), workload, record, target);
        links.extend(sources.into_iter().filter_map(|target| to(target).used_by(&hosts)));
    }
    links
}

/// The links over which the owner of a workload's data sends copies.
pub(crate) fn to_data(records: &WorkloadRecords) -> Vec<ReplicaLink<'_>> {
    let mut links = Vec::new();
    for (workload, record) in &records.workloads {
        let Some(ownership) = &record.ownership else { continue };
        let to = |target| for_transfers(LinkId::to_data(record.added, target), workload, record, target);
        let receivers = ownership.standby.into_iter().chain(ownership.next_standby);
        links.extend(receivers.filter_map(|target| to(target).used_by(&BTreeSet::from([ownership.owner]))));
    }
    links
}

/// Creates a link whose endpoints are the nodes themselves, with no consumers yet.
fn for_transfers<'a>(link: LinkId, workload: &'a Name, record: &WorkloadRecord, target: NodeId) -> ReplicaLink<'a> {
    ReplicaLink {
        link,
        workload,
        generation: Generation(record.added.0),
        consumers: BTreeSet::new(),
        target,
        address: String::new(),
        made: record.made,
        // A transfer is large and not urgent, so it must not use the share that is reserved for databases.
        is_reserved: false,
    }
}

fn first_sources(nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
    let mut seen = BTreeSet::new();
    nodes.filter(|node| seen.insert(*node)).take(IMAGE_SOURCES_MAX).collect_set()
}

/// This consumer's link to itself for each workload that it connects to, with the port at which it accepts connections
/// for all of that workload's links. There is no port if it receives HTTP requests through [`routes`], or connections
/// only from containers.
pub(crate) fn accepting(records: &WorkloadRecords, consumer: NodeId) -> Vec<(ReplicaLink<'_>, Option<&String>)> {
    let linked = linked_from(records, consumer);
    let own = records.workloads.iter().filter_map(|(workload, record)| {
        let ingress = record.spec.consumers.get(&consumer);
        if ingress.is_none() && !linked.contains(workload) {
            return None;
        }
        Some((link(workload, record, consumer)?, ingress.filter(|text| HttpAddresses::new(text).is_none())))
    });
    own.collect()
}

/// The HTTP routes of this consumer, by workload.
pub(in crate::workload) fn routes(records: &WorkloadRecords, consumer: NodeId) -> BTreeMap<Name, RoutesView> {
    let routes = records.workloads.iter().filter_map(|(workload, record)| {
        let ingress = record.spec.consumers.get(&consumer)?;
        let routes = RoutesView::of(link(workload, record, consumer)?.link, ingress)?;
        let protocol = record.spec.protocol;
        let request_buffer_bytes = record.spec.request_buffer_bytes;
        Some((workload.clone(), RoutesView { protocol, request_buffer_bytes, ..routes }))
    });
    routes.collect_map()
}

/// The link to a replica, without consumers yet.
fn link<'a>(workload: &'a Name, record: &'a WorkloadRecord, target: NodeId) -> Option<ReplicaLink<'a>> {
    Some(ReplicaLink {
        link: LinkId::to_replica(record.added, target),
        workload,
        generation: Generation(record.links_version.0),
        consumers: BTreeSet::new(),
        target,
        address: format!("127.0.0.1:{}", record.port_on(target)?),
        made: record.made,
        is_reserved: record.spec.is_reserved,
    })
}

impl ReplicaLink<'_> {
    /// Returns the link with these consumers, or `None` if its target is the only consumer, because local connections
    /// need no link.
    fn used_by(self, consumers: &BTreeSet<NodeId>) -> Option<Self> {
        let consumers: BTreeSet<NodeId> = consumers.iter().copied().filter(|node| *node != self.target).collect_set();
        (!consumers.is_empty()).then_some(Self { consumers, ..self })
    }
}
