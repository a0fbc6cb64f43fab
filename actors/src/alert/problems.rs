//! Detects problems with alert delivery.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{alert::message::Integration, id::NodeId};
use postroad_core::collect::Collect;

use super::status::AlertSummary;
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, persistent},
};

pub(super) fn find(status: &AlertSummary, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    for (integration, reason) in &status.failures {
        let message = format!("the {integration} integration is failing to deliver alerts: {reason}");
        let hint = format!(
            "Check that the receiver is running, then send a test alert from {}: postroad alert test. If you change \
             [alert] on that node, reload it: postroad node reload",
            input.name(input.me)
        );
        collector.add_own(
            persistent(Severity::Degraded, "ALERT_UNDELIVERED"),
            format!("integration {integration}"),
            message,
            hint,
        );
    }
    missing_integrations(status, input, collector);
}

/// Reports control nodes that are missing an integration that others have, because any of them may become the leader.
fn missing_integrations(status: &AlertSummary, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let Some(state) = &input.agreed else { return };
    let reports = input.reports.iter().map(|(node, report)| (*node, &report.alerts.integrations));
    let integrations: BTreeMap<NodeId, &BTreeSet<Integration>> =
        reports.chain([(input.me, &status.integrations)]).collect_map();
    let integrations: BTreeMap<_, _> =
        integrations.into_iter().filter(|(node, _)| state.issuers.contains_key(node)).collect_map();
    let all: BTreeSet<Integration> = integrations.values().copied().flatten().copied().collect_set();
    for (node, own) in integrations {
        let missing: Vec<&str> = all.difference(own).map(|integration| integration.as_str()).collect();
        if missing.is_empty() {
            continue;
        }
        let node = input.name(node);
        let missing = missing.join(" and ");
        let message = format!(
            "{missing} alerts are not sent while {node} is the leader, because its [alert] section is missing settings \
             that other control nodes have"
        );
        let hint = format!("Give {node} the same [alert] section as the other control nodes: postroad alert set");
        collector.add(immediate(Severity::AtRisk, "ALERT_MUTE"), format!("alarms of {node}"), message, hint);
    }
}
