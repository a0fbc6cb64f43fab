//! The links of workloads. The consumers of a workload have one to each node that may run a replica, and use those of
//! nodes that do.

use std::collections::BTreeMap;

use postroad_core::time::WallTime;

use super::{
    ingress::{Ingress, RoutesView},
    record::{WorkloadRecord, WorkloadRecords},
};
use crate::id::{Generation, LinkId, Name, NodeId};

/// The link to one node that may run a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaLink<'a> {
    pub(crate) link: LinkId,
    pub(crate) workload: &'a Name,
    pub(crate) generation: Generation,
    /// The nodes that connect over it, each with the address on which it accepts connections to the workload.
    pub(crate) consumers: BTreeMap<NodeId, String>,
    pub(crate) target: NodeId,
    /// Where the replica accepts connections on its own host.
    pub(crate) address: String,
    pub(crate) made: WallTime,
}

/// The links of all workloads to the replicas on other nodes.
pub(crate) fn to_replicas(records: &WorkloadRecords) -> impl Iterator<Item = ReplicaLink<'_>> {
    let reached = records.workloads.iter().filter(|(_, record)| !record.spec.consumers.is_empty());
    reached.flat_map(|(workload, record)| {
        let targets = record.targets();
        targets.filter_map(move |target| link(workload, record, target)).filter(|link| !link.consumers.is_empty())
    })
}

/// The links of this consumer with itself, each with the port at which it accepts connections for all others too. One that gets
/// HTTP requests has [`routes`] and no port.
pub(crate) fn accepting(
    records: &WorkloadRecords,
    consumer: NodeId,
) -> impl Iterator<Item = (ReplicaLink<'_>, Option<&String>)> {
    own(records, consumer).map(|(link, ingress)| (link, Some(ingress).filter(|text| !Ingress::is_http(text))))
}

/// The HTTP requests that this consumer passes on, by workload.
pub(super) fn routes(records: &WorkloadRecords, consumer: NodeId) -> BTreeMap<Name, RoutesView> {
    let routes = own(records, consumer);
    routes.filter_map(|(own, ingress)| Some((own.workload.clone(), RoutesView::of(own.link, ingress)?))).collect()
}

fn own(records: &WorkloadRecords, consumer: NodeId) -> impl Iterator<Item = (ReplicaLink<'_>, &String)> {
    records.workloads.iter().filter_map(move |(workload, record)| {
        let ingress = record.spec.consumers.get(&consumer)?;
        Some((link(workload, record, consumer)?, ingress))
    })
}

fn link<'a>(workload: &'a Name, record: &'a WorkloadRecord, target: NodeId) -> Option<ReplicaLink<'a>> {
    let mut consumers = record.spec.consumers.clone();
    // Within one host nothing needs a link.
    consumers.remove(&target);
    Some(ReplicaLink {
        link: LinkId::to_replica(record.added, target),
        workload,
        generation: Generation(record.links_version.0),
        consumers,
        target,
        address: format!("127.0.0.1:{}", record.port_on(target)?),
        made: record.made,
    })
}
