//! Checks that no connection, open or new, is routed to an older epoch once a newer epoch has been seen.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use postroad_actors::balancer::connections::{Connections, RoutedConnection};
use postroad_cluster::balancer::database::{choice::Target, settings::Port};
use tokio::time::Instant;

use super::Findings;

const CHECK: &str = "balancer";

/// The epochs that one balancer's probes have found, each with the time at which it was first seen.
#[derive(Debug, Default)]
struct Observed {
    epochs: Vec<(Instant, u64)>,
}

impl Observed {
    /// The newest epoch seen strictly before now. The balancer may still be handling a response from this instant.
    fn newest(&self) -> u64 {
        let now = Instant::now();
        self.epochs.iter().rev().find(|(at, _)| *at < now).map_or(0, |(_, epoch)| *epoch)
    }
}

/// The check; clones share its state.
#[derive(Clone, Debug)]
pub struct BalancerCheck {
    seen: Arc<Vec<Mutex<Observed>>>,
    findings: Findings,
}

impl BalancerCheck {
    /// Creates a check for this number of balancers.
    #[must_use]
    pub fn new(balancers: usize, findings: Findings) -> Self {
        Self { seen: Arc::new((0..balancers).map(|_| Mutex::default()).collect()), findings }
    }

    fn of(&self, balancer: usize) -> MutexGuard<'_, Observed> {
        self.seen[balancer].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a probe of `balancer` returned `epoch`.
    pub fn saw(&self, balancer: usize, epoch: u64) {
        let mut seen = self.of(balancer);
        if seen.epochs.last().is_none_or(|(_, newest)| *newest < epoch) {
            seen.epochs.push((Instant::now(), epoch));
        }
    }

    /// The newest epoch that `balancer` has seen.
    #[must_use]
    pub fn newest(&self, balancer: usize) -> u64 {
        self.of(balancer).newest()
    }

    /// Checks the open connections. A node that has become the primary again counts as having the newest epoch,
    /// regardless of its epoch when the connection was routed to it.
    pub fn check(&self, balancer: usize, connections: &Connections) {
        let newest = self.newest(balancer);
        let primary = connections.routing().write.ok().filter(|target| target.epoch >= newest);
        let is_primary = |target: &Target| primary.as_ref().is_some_and(|primary| primary.node == target.node);
        let bound = connections.bound();
        let writes = bound.iter().filter(|bound| bound.port == Port::Rw);
        for old in writes.filter(|bound| bound.target.epoch < newest && !is_primary(&bound.target)) {
            let RoutedConnection { target, generation, .. } = old;
            let node = &target.node;
            let epoch = target.epoch;
            self.found(format!(
                "balancer {balancer} still has a write connection to {node} (epoch {epoch}, \
                 generation {generation}) after seeing epoch {newest}"
            ));
        }
    }

    /// Records that a writer reached a node in `epoch`. `seen` is the newest epoch that `balancer` had seen when the
    /// writer started to connect.
    pub fn reached(&self, balancer: usize, seen: u64, epoch: u64) {
        if epoch < seen {
            self.found(format!("balancer {balancer} had seen epoch {seen} and routed a writer to epoch {epoch}"));
        }
    }

    /// Adds a finding.
    pub fn found(&self, what: String) {
        self.findings.add(CHECK, what);
    }
}
