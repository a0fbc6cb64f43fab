//! Decides which name the leader orders a certificate for next and when, and explains why a name cannot be ordered.

use core::{net::IpAddr, time::Duration};
use std::collections::BTreeMap;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{
    limits::{ACME_NAMES_MAX, ORDER_LEASE},
    record::{CertificateRecords, FailureCause, HostRecord, Order, OrderFailure, Validity},
    view::{CertificateReport, Shown, Source},
};
use crate::{
    capability::SecureHosts,
    id::{NodeId, Version},
};

/// The input of the scheduling decisions.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub records: &'a CertificateRecords,
    pub hosts: &'a SecureHosts,
    /// The reports of the nodes that are currently reporting.
    pub reports: &'a BTreeMap<NodeId, CertificateReport>,
    pub now: WallTime,
}

/// The next action of a leader that is not running an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Wait until something changes, or until this time.
    Wait(Option<WallTime>),
    Order {
        host: String,
    },
    /// Abandon an order that no node is running any more.
    Abandon {
        order: Version,
        failure: OrderFailure,
    },
}

/// Why the cluster orders no certificate for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A wildcard can only be validated with a DNS challenge.
    Wildcard,
    /// It is an IP address.
    Address,
    Disabled,
    /// None of the nodes that serve the name is reporting.
    Unreported,
    /// Each of those nodes has a certificate file for the name, or accepts no TLS.
    Unneeded,
    /// Each node without a certificate has an unusable file, which may be meant for this name.
    UnusableFile,
    /// None of those nodes accepts HTTP without TLS.
    NoPlainListener,
    /// The cluster has reached its certificate limit.
    Full,
}

impl Obstacle {
    /// Returns the obstacle that follows from the name alone.
    #[must_use]
    pub fn of_name(host: &str) -> Option<Self> {
        if host.starts_with('*') { Some(Self::Wildcard) } else { host.parse::<IpAddr>().ok().map(|_| Self::Address) }
    }

    /// Returns the reason and the recommended next step.
    #[must_use]
    pub const fn explain(self) -> (&'static str, &'static str) {
        match self {
            Self::Wildcard => (
                "ACME cannot validate a wildcard name over HTTP",
                "Put its certificate in the http.certificates directory on each ingress node, or give the workload a \
                 separate address for each name",
            ),
            Self::Address => (
                "the cluster does not order certificates for IP addresses",
                "Use a host name, or set http.certificate and http.key on the ingress node",
            ),
            Self::Disabled => (
                "ACME is not enabled",
                "Put a certificate in the http.certificates directory on each ingress node, or enable ACME: postroad \
                 certificate enable letsencrypt --agree-terms",
            ),
            Self::Unreported => {
                ("none of the nodes that serve it is reporting", "See which nodes are down: postroad status")
            }
            Self::Unneeded => (
                "each of its nodes either has a certificate file or does not accept TLS",
                "Replace the file. The cluster only orders a certificate for nodes that have http.listen_tls and no \
                 certificate file",
            ),
            Self::UnusableFile => (
                "ordering is paused because an unusable certificate file on an ingress node may be for this name",
                "Fix or remove the file. To find it, run on the ingress node: postroad config check",
            ),
            Self::NoPlainListener => (
                "none of the nodes that serve it accepts the ACME challenge on port 80",
                "Set http.listen on its ingress nodes, then reload them: postroad node reload",
            ),
            Self::Full => (
                "the cluster has reached its certificate limit",
                "Put a certificate, such as a wildcard certificate, in the http.certificates directory on each ingress \
                 node",
            ),
        }
    }
}

impl<'a> Situation<'a> {
    /// Returns the reports of the nodes that serve a name. What other nodes report about the name is ignored.
    fn serving(&self, host: &str) -> impl Iterator<Item = &'a CertificateReport> + use<'a> {
        let reports = self.reports;
        self.hosts.get(host).into_iter().flat_map(|served| &served.nodes).filter_map(move |node| reports.get(node))
    }

    /// When ACME next takes over from a file. No report changes at that moment, so nothing else would wake the leader.
    fn next_takeover(&self) -> Option<WallTime> {
        let shown =
            self.hosts.keys().flat_map(|host| self.serving(host).filter_map(move |report| report.hosts.get(host)));
        let files = shown.filter(|shown| shown.source == Source::File).filter_map(|shown| shown.validity);
        files.map(Validity::takeover).filter(|at| *at > self.now).min()
    }

    /// Why no certificate is ordered for a name, now or when it is due.
    #[must_use]
    pub fn obstacle(&self, host: &str) -> Option<Obstacle> {
        let shown: Vec<&Shown> = self.serving(host).filter_map(|report| report.hosts.get(host)).collect();
        // ACME takes over from a file that is about to expire, so that the site stays up.
        let needs = |shown: &&Shown| match shown.source {
            Source::Acme | Source::Missing => true,
            Source::File => shown.validity.is_some_and(|validity| validity.takeover() <= self.now),
            Source::Proxy | Source::NoListener => false,
        };
        // An order would make the name public, and would give its clients a certificate from a different CA.
        let may_have_file = |report: &CertificateReport| {
            report.hosts.get(host).is_none_or(|shown| {
                !needs(&shown) || shown.source == Source::Missing && !report.unusable_files.is_empty()
            })
        };
        let in_use = || self.records.hosts.keys().filter(|known| self.hosts.contains_key(*known)).count();
        Obstacle::of_name(host).or_else(|| {
            if self.records.enabled().is_none() {
                Some(Obstacle::Disabled)
            } else if shown.is_empty() {
                Some(Obstacle::Unreported)
            } else if !shown.iter().any(needs) {
                Some(Obstacle::Unneeded)
            } else if self.serving(host).all(may_have_file) {
                Some(Obstacle::UnusableFile)
            } else if !self.serving(host).any(|report| report.accepts_plain) {
                Some(Obstacle::NoPlainListener)
            } else {
                (!self.records.hosts.contains_key(host) && in_use() >= ACME_NAMES_MAX).then_some(Obstacle::Full)
            }
        })
    }

    /// Returns the next action of the leader `me` while it is not running an order.
    #[must_use]
    pub fn next(&self, me: NodeId) -> Step {
        self.agenda().step(me, self.now)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn agenda(&self) -> Agenda {
        if self.records.order.is_some() {
            return Agenda { order: self.records.order.clone(), ..Agenda::default() };
        }
        let wanted = self.hosts.keys().filter(|host| self.obstacle(host).is_none());
        // Pick the name that has waited longest, so that a failing name does not starve the others.
        let waiting_since = |host: &&String| self.records.hosts.get(*host).map(HostRecord::due);
        let next = wanted.min_by_key(waiting_since).map(|host| (host.clone(), self.records.due(host)));
        Agenda { order: None, next, takeover: self.next_takeover() }
    }

    /// Counts the nodes serving a name that are ready to answer this order's challenge, and those that may not be. A
    /// node without a report is in the second group, because it may merely be late and the CA may still query it.
    #[must_use]
    pub fn answering(&self, host: &str, order: Version) -> (usize, usize) {
        let ready = self.serving(host).filter(|report| report.accepts_plain && report.answers == Some(order)).count();
        (ready, self.silent(host, order).len())
    }

    /// Returns the nodes that may not be ready to answer that challenge.
    #[doc(hidden)]
    #[must_use]
    pub fn silent(&self, host: &str, order: Version) -> Vec<NodeId> {
        let is_silent = |node: &NodeId| {
            self.reports.get(node).is_none_or(|report| report.accepts_plain && report.answers != Some(order))
        };
        self.hosts.get(host).into_iter().flat_map(|served| &served.nodes).copied().filter(is_silent).collect()
    }
}

/// The pending work for all names, in a size that does not depend on the number of names.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agenda {
    /// The order in progress. Nothing else is planned while it runs.
    pub order: Option<Box<Order>>,
    /// The name that is ordered next, and when.
    pub next: Option<(String, WallTime)>,
    /// When ACME next takes over from a file.
    pub takeover: Option<WallTime>,
}

impl Agenda {
    pub(super) fn step(&self, me: NodeId, now: WallTime) -> Step {
        match (&self.order, &self.next) {
            (Some(order), _) => Self::take_over(order, me, now),
            (None, Some((host, due))) if *due <= now => Step::Order { host: host.clone() },
            (None, later) => Step::Wait(later.iter().map(|(_, due)| *due).chain(self.takeover).min()),
        }
    }

    /// Handles an order that is in the cluster state but is not running on this node.
    ///
    /// Another node's order is abandoned when its lease expires. An order of this node predates a restart, and an order
    /// from the future predates a clock reset, so both are abandoned immediately.
    fn take_over(order: &Order, me: NodeId, now: WallTime) -> Step {
        let ends = order.began.after(ORDER_LEASE);
        let ends = match crate::mutation::order_fault() {
            Some(crate::mutation::OrderFault::Endless) => WallTime(u64::MAX),
            Some(crate::mutation::OrderFault::Hasty) => order.began,
            None => ends,
        };
        if order.by != me && (order.began..ends).contains(&now) {
            return Step::Wait(Some(ends));
        }
        let reason = "the control node that ran the order has stopped or was cut off".to_owned();
        let failure = OrderFailure {
            cause: FailureCause::Cluster,
            reason,
            is_counted: order.is_accepted,
            retry_after: Duration::ZERO,
        };
        Step::Abandon { order: order.id, failure }
    }
}
