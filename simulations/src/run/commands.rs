//! The operator commands that are sent to the control nodes during a run.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    command::{Action, VerifierBytes},
    id::Role,
};
use postroad_core::time::Clock as _;
use postroad_trust::JoinSecret;
use rand::RngExt;
use tokio::time::Instant;

use super::{CHECK_INTERVAL, Simulation, Step};
use crate::clock::SimEntropy;

/// How long the run waits for a proposal. Steps that are scheduled in the meantime are delayed by up to this much.
const PROPOSE_WITHIN: Duration = Duration::from_millis(200);

impl Simulation {
    /// Creates a token at a random control node.
    pub(super) fn command(&mut self) {
        let seed = self.world.rng.random::<u64>();
        let start = self.world.rng.random_range(0..self.world.hosts.len());
        let count = self.world.hosts.len();
        let order = (0..count).map(|step| (start + step) % count);
        let node =
            order.filter_map(|index| self.world.hosts[index].node.as_ref()).find(|node| node.service().is_some());
        let Some((node, service)) = node.and_then(|node| Some((node, Arc::clone(node.service()?)))) else { return };
        let secret = JoinSecret::generate(&SimEntropy::new(seed));
        let token = secret.id();
        let action = Action::TokenCreate {
            token,
            verifier: VerifierBytes(secret.verifier().to_bytes()),
            roles: [Role::Node].into(),
            expires: node.context().clock.wall().after(Duration::from_hours(1)),
        };
        let raft = Arc::clone(&self.raft);
        tokio::spawn(async move {
            if service.propose(action, None).await.is_ok() {
                raft.acknowledged(token);
            }
        });
    }

    /// Drains a relay, or resumes it; resuming is retried until it is committed.
    pub(super) async fn drain(&mut self, index: usize, draining: bool) {
        let Some(relay) = self.world.hosts[index].id else { return };
        let services = self.world.hosts.iter().filter_map(|host| host.node.as_ref()?.service().cloned());
        let Some(service) = services.collect::<Vec<_>>().into_iter().next() else {
            return self.plan(Instant::now() + CHECK_INTERVAL, Step::Drain(index, draining));
        };
        let action = Action::RelayDrain { relay, draining };
        // A proposal may have to wait for an election. The run continues meanwhile, and repeating the proposal is
        // harmless.
        let proposed = tokio::time::timeout(PROPOSE_WITHIN, service.propose(action, None)).await;
        let name = &self.world.hosts[index].name;
        if matches!(proposed, Ok(Ok(_))) {
            self.log.note(format_args!("{name} {}", if draining { "drains" } else { "is in service" }));
        } else if !draining {
            self.plan(Instant::now() + CHECK_INTERVAL, Step::Drain(index, false));
        }
    }
}
