//! Reports DNS responders that cannot listen. Otherwise a zone could lose its name servers one at a time, unnoticed.

use postroad_cluster::{limits::REASON_BYTES_MAX, printable::cleaned};
use postroad_runtime::locks::lock;

use super::Health;
use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate},
};

const KIND: Kind = immediate(Severity::Degraded, "DNS_INCOMPLETE");

impl Health {
    /// Records why this node's DNS responder cannot listen, or `None` once it listens.
    #[doc(hidden)]
    pub fn set_responder_failure(&self, reason: Option<String>) {
        *lock(&self.responder_failure) = reason;
    }

    pub(super) fn responder_failure(&self) -> Option<String> {
        lock(&self.responder_failure).clone()
    }

    /// Reports this node's own failure, unless it is already a problem of the cluster.
    pub(crate) fn report_responder(&self, collector: &mut ProblemCollector<'_>) {
        let Some(reason) = self.responder_failure() else { return };
        let (subject, message, hint) = describe(self.node.name.as_str(), &reason);
        if collector.find_mut("DNS_INCOMPLETE", &subject).is_none() {
            collector.add_own(KIND, subject, message, hint);
        }
    }
}

pub(super) fn find_problems(input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    for (node, report) in &input.reports {
        let Some(reason) = &report.health.ingress.responder_failure else { continue };
        let (subject, message, hint) = describe(&input.name(*node), reason);
        collector.add(KIND, subject, message, hint);
    }
}

/// Returns the problem's subject, message and hint. The reason may be untrusted text from a peer.
fn describe(node: &str, reason: &str) -> (String, String, String) {
    let message = format!("{node} does not answer DNS queries: {}", cleaned(reason, REASON_BYTES_MAX));
    let hint = format!(
        "Make the address available on {node}, which retries automatically. To use another address, change \
         health.dns_listen in its postroad.toml and reload that node: postroad node reload"
    );
    (format!("dns responder on {node}"), message, hint)
}
