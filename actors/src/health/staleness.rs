//! Detects stale verdicts. Only the leader judges servers, so a node that has lost contact with the leader keeps
//! serving the last verdicts and reports their age (MH-24).

use std::time::Duration;

use postroad_api::format::duration;
use postroad_cluster::limits::{POLICY_STALE_AFTER, REPORT_STALE};
use postroad_core::level::Level;
use postroad_runtime::locks::lock;

use super::Health;
use crate::problem::{ProblemCollector, Severity, immediate};

impl Health {
    /// The age of this node's verdicts and a warning about it, if they are stale.
    #[doc(hidden)]
    pub fn staleness(&self) -> Option<(Duration, String)> {
        let snapshot = self.node.snapshot()?;
        let has_servers = self.consensus.as_ref().is_some_and(|group| !group.state().health.servers.is_empty());
        if !has_servers && snapshot.content.health.routes.is_empty() && snapshot.content.health.ingress.names.is_empty()
        {
            return None;
        }
        let confirmed = *lock(&self.node.connections.confirmed_report);
        let (age, limit) = match confirmed {
            Some(at) => (self.node.now().duration_since(at), REPORT_STALE),
            // A restarted node can only use the age of its snapshot, which the leader renews every minute.
            None => (self.node.wall().since(snapshot.header.issued), POLICY_STALE_AFTER),
        };
        if age < limit {
            return None;
        }
        let warning = format!(
            "server health data is {} old, because {} has no contact with a leader. Servers that failed since then are \
             still in their routes and in DNS",
            duration(age),
            self.node.name
        );
        Some((age, warning))
    }

    pub(crate) fn report_staleness(&self, collector: &mut ProblemCollector<'_>) {
        if let Some((_, warning)) = self.staleness() {
            let hint = "Make sure that a majority of the control nodes are running and that this node can reach them";
            collector.add_own(immediate(Severity::AtRisk, "SERVER_VERDICTS_STALE"), "servers", warning, hint);
        }
        // Below format level 4, reports cannot indicate that this node has the command.
        if self.has_dns_command() && self.consensus.as_ref().is_some_and(|group| group.state().level < Level(4)) {
            let message = "health.dns_command will not run until the cluster is at format level 4";
            let hint = "Upgrade the nodes that run an older release. To find them: postroad node list";
            collector.add_own(immediate(Severity::AtRisk, "DNS_INCOMPLETE"), "dns", message, hint);
        }
    }
}
