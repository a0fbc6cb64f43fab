//! Runs on consumers. Detects replicas that have moved or are lost, and closes the stale connections to them.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{BackendId, LinkId, Name, NodeId},
    workload::{
        choice::{Absences, LOOK_INTERVAL},
        lease::LeasePolicy,
        spare::{SpareRequest, SparesView},
        view::{TargetsView, WorkloadView},
        wire::{LeaseRequest, LeaseRequestKind, LeaseResponse},
    },
};
use postroad_core::{codec, collect::Collect};
use tokio::task::JoinSet;

use super::Routing;
use crate::{ports::sleep, routed_link::OwnLink, workload::spares};

/// If the replica's node is unknown or unreachable and no connections are waiting, the voters are polled only once in
/// this many rounds. If connections are waiting, the voters are polled in every round.
const IDLE_POLLS: u32 = 4;

/// The timeout for the voters' responses.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the first connection after an idle period tries the known lease holder before the voters are polled. Most
/// connections succeed within this time. If one is refused, the voters have responded by the time it retries.
const FIRST_POLL_AFTER: Duration = Duration::from_millis(50);

/// Polls the location of the workload's replicas. Polling runs only while connections are open or waiting, or the lease
/// holder is unknown or unreachable.
pub(super) async fn follow(routing: Arc<Routing>, own: LinkId) {
    let mut polls = 0_u32;
    let mut absences = Absences::default();
    loop {
        if let Some(own) = followed(&routing, own) {
            match routing.replicas(&own.name) {
                Some(replicas) => {
                    end_lost(&routing, &own, &replicas, &mut absences);
                    if polls.is_multiple_of(IDLE_POLLS) {
                        follow_active_spares(&routing, &own.name).await;
                    }
                }
                None => follow_holder(&routing, &own, polls.is_multiple_of(IDLE_POLLS)).await,
            }
        }
        polls = polls.wrapping_add(1);
        sleep(&*routing.node.clock, LOOK_INTERVAL).await;
        if rest(&routing, own).await {
            polls = 0;
            absences = Absences::default();
        }
    }
}

/// Sleeps until there may be something to check. Returns false immediately if there already is.
async fn rest(routing: &Routing, own: LinkId) -> bool {
    let mut has_slept = false;
    loop {
        // Subscribe before the test below, so that no change between the two is missed.
        let connection = routing.places.next_connection(own);
        let changed = routing.links.changed();
        let seeks = |link: OwnLink| routing.replicas(&link.name).is_none() && is_lost(routing, own);
        if is_used(routing, own) || followed(routing, own).is_some_and(seeks) {
            return has_slept;
        }
        has_slept = true;
        tokio::select! {
            biased;
            () = connection => break,
            () = changed => {}
        }
    }
    if !is_lost(routing, own) {
        sleep(&*routing.node.clock, FIRST_POLL_AFTER).await;
    }
    true
}

/// The link, if this node is a consumer of it. The node also counts as a consumer while local containers have
/// connections on the link.
fn followed(routing: &Routing, own: LinkId) -> Option<OwnLink> {
    routing.links.own_link(own).filter(|link| routing.is_consumer(link) || is_used(routing, own))
}

fn is_used(routing: &Routing, own: LinkId) -> bool {
    routing.places.get(own).waiting > 0 || routing.loads.get(own).values().any(|load| load.open > 0)
}

/// Whether the node of the only replica is unknown or unreachable.
fn is_lost(routing: &Routing, own: LinkId) -> bool {
    routing.places.get(own).node.is_none_or(|node| node != routing.node.me && !routing.links.reaches(node))
}

fn end_lost(routing: &Routing, own: &OwnLink, replicas: &TargetsView, absences: &mut Absences) {
    routing.places.forget(own.id);
    routing.loads.keep(own.id, &replicas.nodes);
    let me = routing.node.me;
    let reaches = |node| routing.links.reaches(node);
    let used = routing.loads.get(own.id).into_iter().filter(|(node, load)| *node != me && load.open > 0);
    let used = used.map(|(node, _)| (node, reaches(node) || routing.links.awaits(node))).collect_map();
    let serves_here = routing.serving(&own.name, BackendId::MAIN).is_some();
    let has_other = serves_here || replicas.nodes.iter().any(|node| *node != me && reaches(*node));
    for lost in absences.look(&used, replicas, has_other) {
        routing.links.end_flows(own.id, &|peer| peer == lost);
    }
}

/// Asks the voters which spares have been activated. This is skipped while the leader is reachable and no spare is
/// active, because the snapshot then lists all replicas.
async fn follow_active_spares(routing: &Routing, workload: &Name) {
    let known = routing.places.stand_ins(workload);
    if known.is_empty() && spares::has_leader(&routing.node) {
        return;
    }
    let Some(SparesView { voters, .. }) = spares_of(routing, workload) else { return };
    let responses = spares::ask_voters(&routing.node, &*routing.voters, workload, &voters, SpareRequest::Look).await;
    // A new snapshot may have arrived in the meantime.
    if let Some(spares) = spares_of(routing, workload) {
        routing.places.set_active_spares(workload, spares.stand_ins(&known, &responses));
    }
}

fn spares_of(routing: &Routing, workload: &Name) -> Option<SparesView> {
    routing.node.snapshot()?.content.workloads.spares.get(workload).cloned()
}

impl Routing {
    /// Forgets the activated spares that the leader has since made regular replicas or dismissed.
    pub(in crate::workload) fn follow_spares(&self, view: &WorkloadView) {
        self.places
            .retain_active_spares(|name, node| view.spares.get(name).is_some_and(|spares| spares.nodes.contains(node)));
    }
}

/// Asks the voters who holds the lease, if that is needed. When the holder has changed, this closes the connections to
/// all other nodes. Only the holder runs a replica, and a dead node cannot close its own connections.
async fn follow_holder(routing: &Routing, own: &OwnLink, asks_when_idle: bool) {
    let Some(lease) = lease(routing, &own.name) else { return };
    if (routing.places.get(own.id).waiting > 0 || asks_when_idle && is_lost(routing, own.id))
        && let Some(node) = holder(routing, &own.name, &lease).await
        && routing.places.set(own.id, node)
    {
        routing.links.end_flows(own.id, &|peer| peer != node);
    }
}

fn lease(routing: &Routing, workload: &Name) -> Option<LeasePolicy> {
    Some(routing.node.snapshot()?.content.workloads.workloads.get(workload)?.lease.clone())
}

/// The node that a majority of the voters currently supports. Requiring a majority keeps a single relay from
/// misdirecting connections.
async fn holder(routing: &Routing, workload: &Name, lease: &LeasePolicy) -> Option<NodeId> {
    let request = LeaseRequest { workload: workload.clone(), kind: LeaseRequestKind::Look { revision: u64::MAX } };
    let mut asked = JoinSet::new();
    for voter in &lease.voters {
        asked.spawn(routing.voters.call(voter.relay(), codec::encode(&request)));
    }
    let counting = async {
        let mut shown = Vec::new();
        while let Some(responded) = asked.join_next().await {
            let Ok(Ok(bytes)) = responded else { continue };
            let Ok(LeaseResponse::View(view)) = codec::decode(&bytes) else { continue };
            shown.push(view);
            let holder = lease.holder(&shown);
            if holder.is_some() {
                return holder;
            }
        }
        None
    };
    tokio::select! {
        biased;
        holder = counting => holder,
        () = sleep(&*routing.node.clock, VOTERS_TIMEOUT) => None,
    }
}
