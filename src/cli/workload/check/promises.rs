//! Describes what happens to a workload when something fails, and how long it takes to start elsewhere.

use postroad_api::types::Workload;
use postroad_client::plan::data;
use postroad_cluster::{
    printable::some,
    workload::{Mode, WorkloadKind, lease::Terms},
};
use postroad_host::output::format;

/// For a strict workload, only the status shows this. A dry run has no status, so the node list is used instead.
pub(super) fn has_no_failover(workload: &Workload) -> bool {
    workload.has_no_failover() || workload.status.is_none() && workload.spec.on.len() == 1
}

/// Describes how failures affect the workload's clients: the rules of its mode, then the forecast for each failure.
pub(in crate::cli::workload) fn promises(workload: &Workload) -> Vec<String> {
    let mut promises = rules_of_mode(workload);
    if let Some(status) = &workload.status {
        promises.extend(postroad_admin::model::losses::lines(status));
    }
    promises
}

/// Returns the rules that follow from the spec alone. The verdict covers whether the cluster can actually fail over.
fn rules_of_mode(workload: &Workload) -> Vec<String> {
    let spec = &workload.spec;
    if has_no_failover(workload) {
        let only_node = workload.status.as_ref().and_then(|status| status.only_node.clone());
        return vec![
            format!("it has no failover: it runs only on {}", only_node.unwrap_or_else(|| spec.on.join(", "))),
            "it needs no lease, so it keeps running if that node is cut off, and restarts after a reboot without a \
             control node"
                .to_owned(),
        ];
    }
    let replacement =
        format!("a replica is replaced once its node is unreachable for {} s", spec.policy.replace_after_seconds);
    match spec.policy.mode() {
        Mode::Available => {
            let update = if WorkloadKind::new(spec.kind()).updates_in_second_slot() {
                "an update starts next to the old replica on the same node, and gets the connections once it is ready"
            } else {
                "a change starts the new replica before it stops the old one, if another node is free"
            };
            let overlap = "two replicas may write concurrently, because a cut-off node keeps running its replica";
            vec![replacement, update.to_owned(), overlap.to_owned()]
        }
        Mode::Replicated => vec![replacement],
        Mode::Strict => rules_of_lease(workload),
    }
}

/// Returns the rules of strict mode, which follow from the lease terms.
fn rules_of_lease(workload: &Workload) -> Vec<String> {
    let terms: Terms = workload.spec.failover.terms();
    let takeover = if data::status(workload).is_some() || data::has_standby(&workload.spec) {
        "it runs only on the owner of its data, so failover requires a promotion".to_owned()
    } else {
        let seconds = terms.duration.as_secs();
        format!("failover takes {seconds} s for the failed node's lease to expire, plus the workload's startup time")
    };
    let tolerated_outage = format::duration(terms.usable().saturating_sub(terms.ending()));
    vec![
        takeover,
        format!(
            "a node stops its replica if it cannot reach a majority of the workload's relays for {tolerated_outage}"
        ),
    ]
}

/// Describes the delay that dependencies between a project's services add to each start, and therefore to a failover.
pub(super) fn order_of_services(workload: &Workload) -> Option<String> {
    let services = &workload.status.as_ref()?.replicas.first()?.services;
    let seconds = services.iter().map(|service| service.waits_seconds_max).max().filter(|seconds| *seconds > 0);
    let one_offs = some(services.iter().filter(|service| service.is_one_off).map(|service| &service.name));
    let waits = seconds.map(|seconds| format!("up to {seconds} s for health checks"));
    let runs = (!one_offs.is_empty()).then(|| format!("until {one_offs} has finished"));
    let parts: Vec<String> = waits.into_iter().chain(runs).collect();
    (!parts.is_empty())
        .then(|| format!("on every start and failover, services wait for dependencies: {}", parts.join(", and ")))
}
