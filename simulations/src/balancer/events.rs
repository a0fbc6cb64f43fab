//! Random events on the simulated database nodes: elections, crashes, isolation, accidental promotions and recovery.

use std::time::Duration;

use postroad_cluster::balancer::database::evidence::Role;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use tokio::time::Instant;

use super::{
    BALANCERS,
    databases::{Cluster, NODES, Node, host, serve},
};
use crate::{event_log::EventLog, network::VirtualNetwork};

/// Generates the random events.
pub(super) struct DatabaseEvents {
    pub(super) fabric: VirtualNetwork,
    pub(super) cluster: Cluster,
    pub(super) log: EventLog,
    pub(super) rng: StdRng,
    pub(super) failovers: u64,
}

impl DatabaseEvents {
    /// Triggers one event, and returns the number of milliseconds until the next.
    pub(super) fn trigger_next(&mut self) -> u64 {
        match self.rng.random_range(0..10) {
            0..=4 => self.fail_over(),
            5 => self.promote_twice(),
            6 => self.crash(),
            7 | 8 => self.cut(),
            _ => self.restore(),
        }
        self.write();
        self.rng.random_range(200..4_000)
    }

    /// Advances the log of the newest primary and its followers.
    fn write(&self) {
        let mut cluster = self.cluster.lock();
        let newest = cluster.epoch;
        for node in cluster.nodes.iter_mut().filter(|node| node.up && node.epoch == newest) {
            node.position += 100;
        }
    }

    /// Elects another node. The old primary is demoted, crashes, or is not told and keeps running.
    fn fail_over(&mut self) {
        let chosen = {
            let cluster = self.cluster.lock();
            let secondary = |node: &usize| cluster.nodes[*node].up && cluster.nodes[*node].role == Role::Secondary;
            let candidates: Vec<usize> = (0..NODES).filter(secondary).collect();
            candidates.choose(&mut self.rng).copied()
        };
        let Some(chosen) = chosen else { return self.restore() };
        let old = self.cluster.lock().primaries();
        self.failovers += 1;
        let outcome = self.rng.random_range(0..3);
        let label = match outcome {
            0 => "demoted",
            1 => "crashed",
            _ => "still running",
        };
        self.log.note(format_args!("db-{chosen} is elected; old primaries {old:?}: {label}"));
        for node in old {
            match outcome {
                0 => self.demote(node),
                1 => self.stop(node),
                _ => {}
            }
        }
        self.cluster.elect(chosen);
    }

    /// Promotes two nodes in one epoch, as an operator may by mistake.
    fn promote_twice(&mut self) {
        self.fail_over();
        let mut cluster = self.cluster.lock();
        let epoch = cluster.epoch;
        if let Some(node) = cluster.nodes.iter_mut().find(|node| node.up && node.role == Role::Secondary) {
            *node = Node { role: Role::Primary, epoch, ..*node };
        }
        drop(cluster);
        self.log.note(format_args!("promoting a second primary in the same epoch"));
    }

    /// A demotion restarts the server, which closes its connections.
    fn demote(&self, node: usize) {
        serve(&self.fabric, &self.cluster, node);
        let mut cluster = self.cluster.lock();
        let epoch = cluster.epoch;
        cluster.nodes[node] = Node { up: true, role: Role::Secondary, epoch, ..cluster.nodes[node] };
    }

    fn stop(&self, node: usize) {
        self.fabric.crash(host(node));
        self.cluster.lock().nodes[node].up = false;
    }

    fn crash(&mut self) {
        let node = self.rng.random_range(0..NODES);
        self.log.note(format_args!("db-{node} crashes"));
        self.stop(node);
    }

    /// Drops a balancer's probes of a node for a while, but not connections to it.
    fn cut(&mut self) {
        let pair = (self.rng.random_range(0..BALANCERS), self.rng.random_range(0..NODES));
        let until = Instant::now() + Duration::from_millis(self.rng.random_range(500..8_000));
        self.log.note(format_args!("dropping probes from balancer {} to db-{}", pair.0, pair.1));
        self.cluster.lock().cut.insert(pair, until);
    }

    /// Brings dead nodes and primaries of old epochs back as followers.
    fn restore(&mut self) {
        self.log.note(format_args!("dead nodes and stale primaries rejoin as followers"));
        let epoch = self.cluster.lock().epoch;
        for node in 0..NODES {
            let database = self.cluster.lock().nodes[node];
            if !database.up || database.epoch < epoch {
                self.demote(node);
            }
        }
    }

    /// Restores a healthy cluster with one primary, four followers and no dropped probes.
    pub(super) fn heal(&mut self) {
        self.cluster.lock().cut.clear();
        self.restore();
        let primaries = self.cluster.lock().primaries();
        match primaries[..] {
            [] => self.fail_over(),
            [_, ref others @ ..] => others.iter().for_each(|node| self.demote(*node)),
        }
        let mut cluster = self.cluster.lock();
        let highest_position = cluster.nodes.iter().map(|node| node.position).max().unwrap_or_default();
        for node in &mut cluster.nodes {
            node.position = highest_position;
        }
    }
}
