//! What a node sees and reports of the workloads. The values of the later maps are messages of their own.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use super::Part;
use crate::{
    id::Name,
    workload::{
        http_probe::HealthCheck,
        view::{
            ClosedIngress, PlacementReport, PlacementView, ReplicaReport, ReplicaUsage, TargetsView, VoteReport,
            WorkloadItem, WorkloadReport, WorkloadView,
        },
    },
};

impl Message for PlacementView {
    const NAME: &'static str = "view of a placement";
}

impl Message for TargetsView {
    const NAME: &'static str = "view of replicas";
}

impl Message for HealthCheck {
    const NAME: &'static str = "health check of a workload";
}

impl Message for PlacementReport {
    const NAME: &'static str = "report of a placement";
}

impl Message for ReplicaUsage {
    const NAME: &'static str = "usage of a replica";
}

impl Message for ClosedIngress {
    const NAME: &'static str = "closed ingress";
}

fn wrap<M>(map: BTreeMap<Name, M>) -> BTreeMap<Name, Part<M>> {
    map.into_iter().map(|(name, value)| (name, Part(value))).collect()
}

fn plain<M>(map: BTreeMap<Name, Part<M>>) -> BTreeMap<Name, M> {
    map.into_iter().map(|(name, Part(value))| (name, value)).collect()
}

#[derive(Serialize, Deserialize)]
pub(crate) struct View {
    workloads: BTreeMap<Name, WorkloadItem>,
    placements: BTreeMap<Name, Part<PlacementView>>,
    targets: BTreeMap<Name, Part<TargetsView>>,
    checks: BTreeMap<Name, Part<HealthCheck>>,
}

impl From<WorkloadView> for View {
    fn from(view: WorkloadView) -> Self {
        // The routes travel in the snapshot's links, see `routes`.
        let WorkloadView { workloads, placements, targets, checks, .. } = view;
        Self { workloads, placements: wrap(placements), targets: wrap(targets), checks: wrap(checks) }
    }
}

impl From<View> for WorkloadView {
    fn from(View { workloads, placements, targets, checks }: View) -> Self {
        Self {
            workloads,
            placements: plain(placements),
            targets: plain(targets),
            checks: plain(checks),
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    is_host: bool,
    #[serde(rename = "copies")]
    replicas: BTreeMap<Name, ReplicaReport>,
    votes: BTreeMap<Name, VoteReport>,
    placements: BTreeMap<Name, Part<PlacementReport>>,
    usage: BTreeMap<Name, Part<ReplicaUsage>>,
    closed: BTreeMap<Name, Part<ClosedIngress>>,
    unready: BTreeSet<Name>,
}

impl From<WorkloadReport> for Report {
    fn from(report: WorkloadReport) -> Self {
        let WorkloadReport { is_host, replicas, votes, placements, usage, closed, unready, .. } = report;
        Self {
            is_host,
            replicas,
            votes,
            placements: wrap(placements),
            usage: wrap(usage),
            closed: wrap(closed),
            unready,
        }
    }
}

impl From<Report> for WorkloadReport {
    fn from(Report { is_host, replicas, votes, placements, usage, closed, unready }: Report) -> Self {
        let (placements, usage, closed) = (plain(placements), plain(usage), plain(closed));
        Self { is_host, replicas, votes, placements, usage, closed, unready, ..Self::default() }
    }
}
