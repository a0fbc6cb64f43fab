//! Starts, updates and stops the workload actors to match the node's snapshot.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::{LeasePolicy, VoterId, claimant::Event as ClaimantEvent, keeper::Order, voter::Event as VoterEvent},
        placement::Event as PlacementEvent,
        preparer::{Duties, Event as PreparerEvent},
        spare::voter::Event as SpareEvent,
        view::{PlacementView, WorkloadItem, WorkloadView},
    },
};
use postroad_core::{collect::Collect, supervision::Restart};
use postroad_runtime::{
    locks::lock,
    supervisor::{AddError, SupervisorHandle},
};

use super::{
    Workloads,
    archivist::ArchivistHandler,
    checker::CheckerHandler,
    claimant::ClaimantHandler,
    data::CustodianHandler,
    placement::{self, PlacementHandler},
    replicas::RunningReplica,
    spares::{self, SpareVoterHandler},
    voter::{self, VoterHandler},
};
use crate::{
    addresses::{self, ARCHIVISTS, CHECKERS, CLAIMANTS, CUSTODIANS, PLACEMENTS, SPARE_VOTERS, VOTERS},
    identity::are_leases_paused,
    ports::sleep,
};

/// The retry interval for actors that could not be started. The next snapshot may be a minute away, or never come.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Workloads {
    /// Starts, updates and stops actors to match the node's view.
    pub(super) fn reconcile(self: &Arc<Self>, view: &WorkloadView, version: u64) {
        let me = VoterId::of(self.node.me);
        let mut round = lock(&self.round);
        *round += 1;
        // The stop timeouts are set first, because the same snapshot may also stop a replica.
        for (workload, replica) in view.replicas() {
            self.replicas.set_stop_timeout(workload, replica.stop_timeout());
            self.replicas.set_links(workload, replica);
        }
        if let Some(preparer) = addresses::preparer(&self.node.registry) {
            let duties = Box::new(Duties::of(view, self.replicas.is_host()));
            let _ = preparer.send(PreparerEvent::Changed { duties });
        }
        self.follow_data(view);
        self.follow_commands(view);
        self.replicas.stop_unplaced_one_offs(view);
        self.reconcile_checkers(view);
        self.follow_leases(view);
        for workload in addresses::workloads(&self.node.registry, CLAIMANTS) {
            if view.placements.get(&workload).is_some_and(|view| view.is_wanted) {
                // The replica continues without a lease.
                self.replicas.order(&workload, Order::Extend(placement::deadline(self.node.now())));
                self.remove(CLAIMANTS, &workload);
            } else if view.workloads.get(&workload).is_none_or(|item| item.replica.is_none()) {
                self.withdraw(&workload, view.workloads.get(&workload), version);
            }
        }
        for workload in addresses::workloads(&self.node.registry, VOTERS) {
            if view.workloads.get(&workload).is_none_or(|item| !item.lease.voters.contains(&me)) {
                self.remove(VOTERS, &workload);
                voter::forget(&self.node, &workload);
            }
        }
        self.follow_spare_votes(view);
        self.follow_placements(view);
        for workload in addresses::workloads(&self.node.registry, PLACEMENTS) {
            if !view.placements.contains_key(&workload) {
                if self.pass_to_lease(view, &workload) {
                    self.remove(PLACEMENTS, &workload);
                    // A lease covers only one replica, so stop a deployment's previous replica if it is still draining.
                    self.abandon(&workload, self.replicas.former(&workload).into_iter().collect());
                } else {
                    self.vacate(&workload);
                }
            }
        }
        // Stop replicas that were found at startup, but whose workloads this node may no longer run.
        for workload in self.replicas.running() {
            let registry = &self.node.registry;
            if addresses::claimant(registry, &workload).is_none() && addresses::placement(registry, &workload).is_none()
            {
                self.abandon(&workload, self.replicas.both(&workload));
            }
        }
        if self.has_skipped.swap(false, Ordering::Relaxed) {
            self.retry(view.clone(), *round);
        }
    }

    /// Retries the actors that could not be started, until they run or a later snapshot supersedes this view.
    fn retry(self: &Arc<Self>, view: WorkloadView, round: u64) {
        let workloads = Arc::clone(self);
        self.beside_node(async move {
            loop {
                sleep(&*workloads.node.clock, RETRY_INTERVAL).await;
                if workloads.complete(&view, round) {
                    return;
                }
            }
        });
    }

    /// Starts the missing actors, and returns whether there is nothing left to retry. It never stops a replica.
    fn complete(self: &Arc<Self>, view: &WorkloadView, round: u64) -> bool {
        let latest = lock(&self.round);
        if *latest != round {
            return true;
        }
        if self.node.store.failure().is_some() {
            return false;
        }
        self.follow_data(view);
        self.reconcile_checkers(view);
        self.follow_leases(view);
        self.follow_spare_votes(view);
        self.follow_placements(view);
        !self.has_skipped.swap(false, Ordering::Relaxed)
    }

    /// Stops replicas that do not have a responsible actor here, and records their end as that actor would.
    fn abandon(self: &Arc<Self>, workload: &Name, replicas: Vec<RunningReplica>) {
        for replica in replicas.into_iter().filter(|replica| !replica.is_abandoned) {
            self.replicas.update(workload, replica.epoch, |replica| replica.is_abandoned = true);
            self.replicas.stop(workload, &replica, Order::Stop);
            let workloads = Arc::clone(self);
            let workload = workload.clone();
            self.beside_node(async move {
                workloads.follow_to_end(&workload, &replica).await;
            });
        }
    }

    /// Runs work as a task of the node's own actor, which applies the snapshots. If that actor restarts, it applies the
    /// latest snapshot again.
    fn beside_node(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(node) = addresses::node(&self.node.registry) {
            node.spawn(work);
        }
    }

    fn follow_leases(self: &Arc<Self>, view: &WorkloadView) {
        // Wait if this host was re-enrolled with an empty disk, because it has forgotten the promises that it made as a
        // voter.
        if !view.workloads.is_empty() && are_leases_paused(&self.node.store, self.node.wall()) {
            return self.has_skipped.store(true, Ordering::Relaxed);
        }
        let me = VoterId::of(self.node.me);
        for (workload, item) in &view.workloads {
            if item.replica.is_some() && self.replicas.is_host() {
                self.claim(workload, &item.lease);
            }
            if item.lease.voters.contains(&me) {
                self.vote(workload, &item.lease);
            }
        }
    }

    fn follow_spare_votes(self: &Arc<Self>, view: &WorkloadView) {
        let registry = &self.node.registry;
        let me = self.node.me;
        for (workload, spares) in view.spares.iter().filter(|(_, spares)| spares.voters.contains(&me)) {
            if let Some(voter) = addresses::spare_voter(registry, workload) {
                let _ = voter.send(SpareEvent::Changed { view: Box::new(spares.clone()) });
                continue;
            }
            let workloads = Arc::clone(self);
            let name = workload.clone();
            let first = spares.clone();
            self.add(SPARE_VOTERS, workload, |supervisor, id| {
                let begin =
                    move |_: &_| SpareVoterHandler::begin(&workloads.node, &workloads.report_soon, &name, &first);
                supervisor.add_actor(id, Restart::Permanent, begin).map(|_| ())
            });
        }
        for workload in addresses::workloads(registry, SPARE_VOTERS) {
            if view.spares.get(&workload).is_none_or(|spares| !spares.voters.contains(&me)) {
                self.remove(SPARE_VOTERS, &workload);
                spares::forget(&self.node, &workload);
            }
        }
    }

    /// Starts a custodian (replication) and an archivist (backups) for the data that needs them. They track the
    /// snapshots themselves.
    fn follow_data(self: &Arc<Self>, view: &WorkloadView) {
        let Some(host) = self.replicas.data() else { return };
        let registry = &self.node.registry;
        let mut kept = self.kept_data(view);
        for (workload, custody) in kept.iter().filter(|(name, _)| addresses::custodian(registry, name).is_none()) {
            let workloads = Arc::clone(self);
            let name = workload.clone();
            let host = Arc::clone(&host);
            let custody = Arc::clone(custody);
            self.add(CUSTODIANS, workload, |supervisor, id| {
                let begin = move |_: &_| Ok(CustodianHandler::begin(&workloads, &name, &host, &custody));
                supervisor.add_actor(id, Restart::Permanent, begin).map(|_| ())
            });
        }
        for workload in addresses::workloads(registry, CUSTODIANS).iter().filter(|name| !kept.contains_key(*name)) {
            self.remove(CUSTODIANS, workload);
        }

        kept.retain(|workload, _| view.archivists.contains_key(workload));
        for (workload, custody) in kept.iter().filter(|(name, _)| addresses::archivist(registry, name).is_none()) {
            let workloads = Arc::clone(self);
            let name = workload.clone();
            let host = Arc::clone(&host);
            let custody = Arc::clone(custody);
            self.add(ARCHIVISTS, workload, |supervisor, id| {
                let begin = move |_: &_| Ok(ArchivistHandler::begin(&workloads, &name, &host, &custody));
                supervisor.add_actor(id, Restart::Permanent, begin).map(|_| ())
            });
        }
        for workload in addresses::workloads(registry, ARCHIVISTS).iter().filter(|name| !kept.contains_key(*name)) {
            self.remove(ARCHIVISTS, workload);
            // An interrupted backup or restore may have left scratch files as large as the workload's data.
            let cleared = host.clear_scratch(workload.clone());
            self.beside_node(async move { drop(cleared.await) });
        }
    }

    fn follow_placements(self: &Arc<Self>, view: &WorkloadView) {
        if !self.replicas.is_host() {
            return;
        }
        for (workload, view) in &view.placements {
            self.place(workload, view);
        }
    }

    /// Starts a checker for each workload that this node may run, and notifies it of changes to its replica.
    fn reconcile_checkers(self: &Arc<Self>, view: &WorkloadView) {
        let wanted: BTreeSet<&Name> =
            view.replicas().map(|(name, _)| name).filter(|_| self.replicas.is_host()).collect_set();
        for workload in wanted.iter().filter(|name| addresses::checker(&self.node.registry, name).is_none()) {
            let workloads = Arc::clone(self);
            let name = (*workload).clone();
            self.add(CHECKERS, workload, |supervisor, id| {
                let begin = move |_: &_| Ok(CheckerHandler::begin(&workloads, &name));
                supervisor.add_actor(id, Restart::Permanent, begin).map(|_| ())
            });
        }
        for workload in addresses::workloads(&self.node.registry, CHECKERS) {
            if self.replicas.runs(&workload) {
                self.replicas.notify_checker(&workload);
            } else if !wanted.contains(&workload) {
                self.remove(CHECKERS, &workload);
            }
        }
    }

    fn claim(self: &Arc<Self>, workload: &Name, policy: &LeasePolicy) {
        if let Some(claimant) = addresses::claimant(&self.node.registry, workload) {
            let _ = claimant.send(ClaimantEvent::PolicyChanged { policy: Box::new(policy.clone()) });
            return self.replicas.notify_starter(workload);
        }
        let workloads = Arc::clone(self);
        let name = workload.clone();
        let first = policy.clone();
        self.add(CLAIMANTS, workload, |supervisor, id| {
            supervisor
                .add_actor(id, Restart::Permanent, move |_| ClaimantHandler::begin(&workloads, &name, &first))
                .map(|_| ())
        });
    }

    fn place(self: &Arc<Self>, workload: &Name, view: &PlacementView) {
        if let Some(placement) = addresses::placement(&self.node.registry, workload) {
            let _ = placement.send(PlacementEvent::Changed { view: Box::new(view.clone()) });
            return self.replicas.notify_starter(workload);
        }
        let workloads = Arc::clone(self);
        let name = workload.clone();
        let first = view.clone();
        self.add(PLACEMENTS, workload, |supervisor, id| {
            supervisor
                .add_actor(id, Restart::Permanent, move |_| PlacementHandler::begin(&workloads, &name, &first))
                .map(|_| ())
        });
    }

    fn vote(self: &Arc<Self>, workload: &Name, policy: &LeasePolicy) {
        if let Some(voter) = addresses::voter(&self.node.registry, workload) {
            let _ = voter.send(VoterEvent::PolicyChanged { policy: Box::new(policy.clone()) });
            return;
        }
        let node = Arc::clone(&self.node);
        let name = workload.clone();
        let first = policy.clone();
        self.add(VOTERS, workload, |supervisor, id| {
            supervisor.add_actor(id, Restart::Permanent, move |_| VoterHandler::begin(&node, &name, &first)).map(|_| ())
        });
    }

    fn add(
        &self,
        supervisor: &str,
        workload: &Name,
        add: impl FnOnce(&SupervisorHandle, &str) -> Result<(), AddError>,
    ) {
        // Each of these actors reads its state from the disk, so none is started while the store fails.
        if self.node.store.failure().is_some() {
            return self.has_skipped.store(true, Ordering::Relaxed);
        }
        let Some(supervisor) = SupervisorHandle::find(&self.node.registry, supervisor) else { return };
        match add(&supervisor, workload.as_str()) {
            Ok(()) => {}
            // An actor that is still stopping keeps its ID briefly, so the start is retried later.
            Err(AddError::Taken { .. }) => self.has_skipped.store(true, Ordering::Relaxed),
            Err(error) => tracing::error!(%workload, %error, "failed to start workload actor"),
        }
    }

    /// Stops a replica that this node may no longer run, and then the actor. A node that votes on the workload or
    /// connects to it still has an `item`.
    fn withdraw(&self, workload: &Name, item: Option<&WorkloadItem>, version: u64) {
        let Some(claimant) = addresses::claimant(&self.node.registry, workload) else { return };
        if !self.replicas.runs(workload) {
            return self.remove(CLAIMANTS, workload);
        }
        if let Some(item) = item {
            let _ = claimant.send(ClaimantEvent::PolicyChanged { policy: Box::new(item.lease.clone()) });
        }
        let _ = claimant.send(ClaimantEvent::Withdrawn { version });
    }

    /// Stops a replica that no longer has a placement, and then the actor.
    fn vacate(&self, workload: &Name) {
        let Some(placement) = addresses::placement(&self.node.registry, workload) else { return };
        if !self.replicas.runs(workload) {
            return self.remove(PLACEMENTS, workload);
        }
        if let Some((state, _)) = placement.published() {
            let view = PlacementView { is_wanted: false, spare: None, ..state.view.clone() };
            let _ = placement.send(PlacementEvent::Changed { view: Box::new(view) });
        }
    }

    fn remove(&self, supervisor: &str, workload: &Name) {
        if let Some(supervisor) = SupervisorHandle::find(&self.node.registry, supervisor) {
            let _ = supervisor.remove(workload.as_str());
        }
    }
}
