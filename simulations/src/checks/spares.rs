//! Checks that, without a leader, exactly one spare is activated for each lost replica. Compares the running replicas
//! with the sessions that the relays actually have.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_cluster::{id::NodeId, workload::spare::SparesView};
use tokio::time::Instant;

use super::rollouts::running;
use crate::{
    deploys::{Kind, OUTAGE},
    world::{CONTROLS, SimHost, World},
};

/// How much shorter an absence may appear here, because both this check and the spares poll at intervals.
const POLL_SLACK: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct SpareCheck {
    /// When each node lost its sessions with a majority of a workload's voters.
    absent: BTreeMap<(Kind, NodeId), Instant>,
    /// The replicas and spares that were ever absent for long enough to be replaced.
    lost: BTreeSet<(Kind, NodeId)>,
    /// When the current outage of a majority of the control nodes started.
    outage: Option<Instant>,
}

fn host_of(world: &World, node: NodeId) -> Option<&SimHost> {
    world.hosts.get(world.index_of(node)?).filter(|host| host.node.is_some())
}

/// Returns the nodes that are spares according to their own snapshots, each with its view.
fn spares(world: &World, kind: Kind) -> Vec<(NodeId, SparesView)> {
    let own = |host: &SimHost| {
        let spare =
            host.node.as_ref()?.context().snapshot()?.content.workloads.placements.get(&kind.name())?.spare.clone()?;
        Some((spare.node, spare.all))
    };
    world.hosts.iter().filter_map(own).collect()
}

/// Whether a majority of the voters is up and has sessions that satisfy `say`.
fn most(world: &World, view: &SparesView, say: impl Fn(&SimHost, &BTreeMap<NodeId, u64>) -> bool) -> bool {
    let voters = view.voters.iter().filter_map(|voter| host_of(world, *voter));
    voters.filter(|host| host.relay().is_some_and(|relay| say(host, &relay.sessions))).count() >= view.majority()
}

impl SpareCheck {
    pub(super) fn look(&mut self, world: &World) -> Result<(), String> {
        let is_dead = world.hosts.iter().take(CONTROLS).filter(|host| host.node.is_some()).count() <= CONTROLS / 2;
        self.outage = is_dead.then(|| self.outage.unwrap_or_else(Instant::now));
        let before = std::mem::take(&mut self.absent);
        for kind in Kind::ALL {
            let spares = spares(world, kind);
            for (_, view) in &spares {
                let nodes = view.replicas.iter().chain(&view.nodes);
                for node in nodes.filter(|node| most(world, view, |_, sessions| !sessions.contains_key(node))) {
                    let since = before.get(&(kind, *node)).copied().unwrap_or_else(Instant::now);
                    self.absent.insert((kind, *node), since);
                    if since.elapsed() + POLL_SLACK >= view.replace_after() {
                        self.lost.insert((kind, *node));
                    }
                }
            }
            if !spares.is_empty() {
                self.judge(world, kind, &spares).map_err(|what| format!("{kind:?}: {what}"))?;
            }
        }
        Ok(())
    }

    fn judge(&self, world: &World, kind: Kind, spares: &[(NodeId, SparesView)]) -> Result<(), String> {
        let runs: Vec<NodeId> = running(world, kind).into_iter().map(|(node, _)| node).collect();
        let (stand_ins, idle): (Vec<_>, Vec<_>) = spares.iter().partition(|(node, _)| runs.contains(node));
        let lost = self.lost.iter().filter(|(lost_kind, _)| *lost_kind == kind).count();
        if stand_ins.len() > lost {
            return Err(format!("{} spares stand in for {lost} lost nodes", stand_ins.len()));
        }
        for (node, view) in idle.into_iter().filter(|_| self.outage.is_some_and(|since| since.elapsed() >= OUTAGE)) {
            let left = view.replicas.iter().filter(|node| host_of(world, **node).is_some()).count() + stand_ins.len();
            let agrees = |voter: &SimHost, sessions: &BTreeMap<NodeId, u64>| {
                let snapshot = voter.node.as_ref().and_then(|node| node.context().snapshot());
                sessions.contains_key(node)
                    && snapshot
                        .is_some_and(|snapshot| snapshot.content.workloads.spares.get(&kind.name()) == Some(view))
            };
            if left < view.replicas.len().min(view.wanted as usize) && most(world, view, agrees) {
                return Err(format!("spare {node} has not taken over, although only {left} replicas are left"));
            }
        }
        Ok(())
    }
}
