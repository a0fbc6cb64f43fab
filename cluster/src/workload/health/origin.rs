//! Chooses which of a workload's addresses its HTTP check uses, so that the program treats the check like a client
//! request.

use postroad_core::collect::StableSort;

use super::{
    check_plan::{CheckPlan, Probe},
    http_probe::CheckOrigin,
};
use crate::{
    id::NodeId,
    workload::{
        record::{WorkloadRecord, WorkloadSpec},
        routing::ingress::HttpAddress,
    },
};

/// The origins of the addresses that route to the checked service. Exact host names sort first, followed by TLS
/// addresses. For a wildcard address, only the scheme is known.
fn origins(spec: &WorkloadSpec) -> Vec<String> {
    let is_named = |address: &HttpAddress| address.host.is_some() && !address.is_wildcard();
    let mut all: Vec<HttpAddress> =
        spec.http_consumers().flat_map(|(_, addresses)| addresses.parse().unwrap_or_default()).collect();
    all.retain(|address| spec.is_main(&address.backend));
    all.retain(|address| address.redirect.is_none() && (is_named(address) || address.is_secure));
    all.stable_sort_by_key(|address| (!is_named(address), !address.is_secure));
    let origin = |address: &HttpAddress| {
        let host = address.host.as_deref().filter(|_| is_named(address)).unwrap_or("127.0.0.1");
        format!("{}://{host}", if address.is_secure { "https" } else { "http" })
    };
    all.iter().map(origin).collect()
}

impl WorkloadRecord {
    /// Sets the check origin of an unproven revision from the workload's current addresses. A proven revision keeps the
    /// origin that it passed with, because a new address must not fail all replicas at the same time.
    pub(in crate::workload) fn choose_check_origin(&mut self) {
        let current = self.history.current;
        let unproven =
            self.history.revisions.iter_mut().find(|revision| revision.number == current && revision.proven.is_none());
        if let Some(revision) = unproven.filter(|revision| revision.check_origin != CheckOrigin::Released) {
            let first = origins(&self.spec).into_iter().next().filter(|_| revision.template.health.is_some());
            revision.check_origin = first.map_or(CheckOrigin::Loopback, CheckOrigin::Address);
        }
    }

    /// Returns the check plan for a node's replica. If the workload no longer has the revision's origin, the plan uses
    /// its first current origin.
    pub(in crate::workload) fn check_plan_on(&self, node: NodeId) -> Option<CheckPlan> {
        let mut plan = self.template_on(node).check_plan()?;
        let chosen = self.history.revision(self.revision_on(node)).map(|revision| &revision.check_origin);
        if let (Probe::Http(check), Some(CheckOrigin::Address(chosen))) = (&mut plan.probe, chosen) {
            check.origin.get_or_insert_with(|| {
                let present = origins(&self.spec);
                present.first().filter(|_| !present.contains(chosen)).unwrap_or(chosen).clone()
            });
        }
        Some(plan)
    }
}
