//! Tracks the replicas that run on this node, and the history of those that have stopped.
//!
//! - `start`: the steps by which a replica gets permission to start
//! - `asked`: persists a replica's epoch before it starts
//! - `gate`: decides whether anything that may write a workload's data is allowed to start
//! - `custody`: the state that the gate shares with the custodian (the host's replication agent)
//! - `arrivals`: incoming copies of data
//! - `running`: one running replica
//! - `slots`: the table of running replicas
//! - `unstarted`: a replica that failed before it started
//! - `serving`: selects the replica for a connection
//! - `open`: counts the connections to a replica
//! - `drain`: waits for those connections before a stop
//! - `containers`, `project`: additional handling for containers and Compose projects
//! - `confirmation`: watches a project after an update has stopped its old containers
//! - `one_offs`, `commands`: commands that run alongside a replica and inside it
//! - `deadlines`: how long the keepers may let a workload run
//! - `notes`: the state that is passed to the next worker

use std::{
    collections::BTreeMap,
    future::ready,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::{Name, Version},
    limits::REASON_BYTES_MAX,
    printable::shortened,
    workload::{
        check_plan::Probe,
        checker::{Event as CheckerEvent, Remedy, Watched},
        lease::{Epoch, keeper::Order},
        limits::{END_BYTES_MAX, KILL_REPORTED_FOR},
        preparer::Findings,
        record::ProgramSpec,
        report::ReplicaHealth,
        view::{ReplicaReport, ReplicaUsage, ReplicaView, RunningReport, WorkloadView},
    },
};
use postroad_core::{
    collect::{Collect, StableSort},
    time::{MonotonicTime, WallTime},
};
use postroad_runtime::locks::lock;

pub(super) use self::{
    asked::RequestedEpoch,
    custody::{Arrival, Custody, RollbackCheck, describe_error, desired_data},
    gate::added,
    notes::Notes,
    one_offs::{OneOffSpec, Purpose},
    running::RunningReplica,
    serving::Serving,
};
use self::{one_offs::OneOffs, slots::Slots};
use super::routing::peers::Peers;
use crate::{
    addresses,
    context::NodeContext,
    ports::{
        one_off::is_one_off,
        replica::{FoundReplica, OutputFuture, OutputPart, ReplicaEnd, ReplicaRunner, StopKill},
        sleep,
    },
};

mod arrivals;
mod asked;
mod commands;
mod confirmation;
mod containers;
mod custody;
mod deadlines;
mod drain;
mod gate;
mod notes;
mod one_offs;
mod open;
mod other_writers;
mod ports;
mod project;
mod running;
mod serving;
mod slots;
mod start;
mod unstarted;

/// The replicas of this node.
pub(super) struct Replicas {
    node: Arc<NodeContext>,
    /// `None` if this host has never run workloads.
    runner: Option<Arc<dyn ReplicaRunner>>,
    pub(super) peers: Peers,
    /// The state of each workload's data on this host.
    custodies: Mutex<BTreeMap<Name, Arc<Custody>>>,
    /// The latest results of the preparer, which fetches images and validates programs ahead of a start.
    findings: Mutex<Arc<Findings>>,
    running: Mutex<Slots>,
    /// Lock order: take this lock before `running`.
    one_offs: Mutex<OneOffs>,
    /// Held while an actor is notified about a replica or the preparer's results, to keep the notifications in order.
    notify_lock: Mutex<()>,
    /// Whether the node is stopping. Its replicas keep running, but none is started or gets new connections.
    is_stopping: AtomicBool,
    /// Each workload's start count and recent resource usage.
    usage: Mutex<BTreeMap<Name, KnownUsage>>,
    /// Why each workload's last replica stopped on its own, with the version that it ran.
    failures: Mutex<BTreeMap<Name, (Version, WallTime, String)>>,
    /// When and why the last replica of each workload was killed during a planned stop.
    kills: Mutex<BTreeMap<Name, (WallTime, String)>>,
}

/// The minimum window for measuring CPU usage, so that two reports in quick succession do not distort it.
const USAGE_INTERVAL: Duration = Duration::from_secs(4);

/// How long a failure report waits for the replica's output. A hung disk must not block a restart or a rollback.
const OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Default)]
struct KnownUsage {
    starts: u32,
    /// The last CPU sample: the replica's epoch, the sample time, and the CPU time used.
    sample: Option<(Epoch, MonotonicTime, Duration)>,
    cpu_percent: Option<u32>,
}

impl KnownUsage {
    fn measure(&mut self, epoch: Epoch, now: MonotonicTime, cpu: Option<Duration>) {
        let Some(cpu) = cpu else { return };
        match self.sample.filter(|(sample_epoch, ..)| *sample_epoch == epoch) {
            None => {
                self.sample = Some((epoch, now, cpu));
                self.cpu_percent = None;
            }
            Some((_, since, before)) if now.duration_since(since) >= USAGE_INTERVAL => {
                let share = cpu.saturating_sub(before).as_secs_f64() / now.duration_since(since).as_secs_f64();
                self.sample = Some((epoch, now, cpu));
                self.cpu_percent = Some((share * 100.0).round() as u32);
            }
            Some(_) => {}
        }
    }
}

impl Replicas {
    /// `found` lists the replicas and one-offs left by the previous worker. `recorded` lists the workloads for which
    /// this host has a data record.
    pub(super) fn new(
        runner: Option<Arc<dyn ReplicaRunner>>,
        found: Vec<FoundReplica>,
        recorded: Vec<Name>,
        node: &Arc<NodeContext>,
        peers: Peers,
    ) -> Self {
        let mut slots = Slots::default();
        let (one_offs, mut found): (Vec<_>, Vec<_>) = found.into_iter().partition(|found| is_one_off(found.epoch));
        found.stable_sort_by_key(|replica| replica.epoch);
        for FoundReplica { workload, epoch, handle } in found {
            let asked = RequestedEpoch::load_for_found(&node.store, &workload, epoch);
            let mut replica = RunningReplica::found(node, &workload, epoch, asked.version, asked.at, handle);
            if let Some(former) = slots.present.remove(&workload) {
                // The newer of the two may never have been ready, so it has to pass a check first.
                replica.is_found = false;
                replica.serves = false;
                if let Some(third) = slots.former.insert(workload.clone(), former) {
                    third.handle.order(Order::Stop);
                }
            }
            slots.present.insert(workload, replica);
        }
        let custodies = recorded.into_iter().map(|workload| (workload, Arc::default())).collect_map();
        Self {
            node: Arc::clone(node),
            runner,
            peers,
            custodies: Mutex::new(custodies),
            findings: Mutex::default(),
            running: Mutex::new(slots),
            one_offs: Mutex::new(OneOffs::new(one_offs, node.wall())),
            notify_lock: Mutex::default(),
            is_stopping: AtomicBool::default(),
            usage: Mutex::default(),
            failures: Mutex::default(),
            kills: Mutex::default(),
        }
    }

    /// Whether this host runs workloads.
    pub(super) fn is_host(&self) -> bool {
        self.runner.as_ref().is_some_and(|runner| runner.is_host())
    }

    pub(super) fn is_root(&self) -> bool {
        self.runner.as_ref().is_some_and(|runner| runner.is_root())
    }

    /// Why this host could not start a process. For containers, the preparer reports this.
    pub(super) async fn find_obstacle(&self, program: ProgramSpec) -> Option<String> {
        if program.workload_kind().needs_engine() {
            return None;
        }
        let finding = self.runner.as_ref()?.find_obstacle(program);
        finding.await
    }

    /// Reads a chunk of a workload's output. Returns `None` if the read fails or times out.
    pub(super) async fn output_soon(&self, workload: &Name, after: Option<u64>) -> Option<OutputPart> {
        tokio::select! {
            biased;
            read = self.output(workload, after) => read.ok().map(Option::unwrap_or_default),
            () = sleep(&*self.node.clock, OUTPUT_TIMEOUT) => None,
        }
    }

    pub(super) fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        // Choose the source by the workload's current kind, because an earlier process workload with the same name may
        // have left output behind.
        let snapshot = self.node.snapshot();
        let has_containers = snapshot.is_some_and(|known| known.content.workloads.preparations.contains_key(workload));
        match (self.driver().filter(|_| has_containers), &self.runner) {
            (Some(driver), _) => driver.output(workload, after),
            (None, Some(runner)) => runner.output(workload, after),
            (None, None) => Box::pin(ready(Ok(None))),
        }
    }

    /// Sends the stop timeout to the keeper. This happens in advance, because the node may no longer see the workload
    /// when it stops the replica.
    pub(super) fn set_stop_timeout(&self, workload: &Name, timeout: Duration) {
        let mut running = lock(&self.running);
        let Some(replica) = running.present.get_mut(workload) else { return };
        if replica.stop_timeout != Some(timeout) {
            replica.stop_timeout = Some(timeout);
            replica.handle.order(Order::StopTimeout(timeout));
        }
    }

    pub(super) fn stop_starting(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    /// The current replica, which is the newest.
    pub(super) fn get(&self, workload: &Name) -> Option<RunningReplica> {
        lock(&self.running).present.get(workload).cloned()
    }

    /// The previous replica, while a deployment runs two replicas during an update.
    pub(super) fn former(&self, workload: &Name) -> Option<RunningReplica> {
        lock(&self.running).former.get(workload).cloned()
    }

    pub(super) fn both(&self, workload: &Name) -> Vec<RunningReplica> {
        lock(&self.running).both(workload).cloned().collect()
    }

    fn shown(&self, workload: &Name) -> Option<RunningReplica> {
        lock(&self.running).shown(workload).cloned()
    }

    /// Moves the current replica to the `former` slot to make way for a successor. Its health checks end.
    pub(super) fn set_aside(&self, workload: &Name, epoch: Epoch) {
        lock(&self.running).set_aside(workload, epoch);
        self.notify_checker(workload);
    }

    /// The workloads that have a running replica.
    pub(super) fn running(&self) -> Vec<Name> {
        lock(&self.running).workloads().into_iter().cloned().collect()
    }

    pub(super) fn runs(&self, workload: &Name) -> bool {
        lock(&self.running).both(workload).next().is_some()
    }

    /// Sends an order to the workload's keepers. `Stop` and `Kill` go only to the current replica. Any other order also
    /// goes to the previous replica.
    pub(super) fn order(&self, workload: &Name, order: Order) {
        if let Order::Extend(deadline) = order {
            for replica in lock(&self.running).both_mut(workload) {
                replica.until = replica.until.max(deadline.until);
            }
            self.extend_one_offs(workload, deadline);
        }
        if !matches!(order, Order::Stop | Order::Kill) {
            for replica in self.both(workload) {
                replica.handle.order(order);
            }
        } else if let Some(replica) = self.get(workload) {
            self.stop(workload, &replica, order);
        }
    }

    /// Modifies the replica with this epoch, if it is still running.
    pub(super) fn update(&self, workload: &Name, epoch: Epoch, change: impl FnOnce(&mut RunningReplica)) {
        if let Some(replica) = lock(&self.running).both_mut(workload).find(|replica| replica.epoch == epoch) {
            change(replica);
        }
    }

    /// Whether a replica is healthy enough to get new connections.
    pub(super) fn serves(&self, workload: &Name) -> bool {
        lock(&self.running).serving(workload).is_some()
    }

    /// The health of the current replica, unless it is stopping.
    pub(super) fn health(&self, workload: &Name) -> Option<ReplicaHealth> {
        let replica = self.get(workload).filter(|replica| !replica.is_ending)?;
        let reloaded = replica.reloaded;
        let is_redirected = replica.is_redirected;
        let checked = match replica.health.clone() {
            Some(checked) => checked,
            // There is no check result, because the checks are restarting or have ended. Its old containers are serving
            // in the meantime, so it still needs a report.
            None if replica.is_serving_during_update() => {
                ReplicaHealth { version: replica.version, ..ReplicaHealth::default() }
            }
            None => return None,
        };
        let mut health = replica.with_services(ReplicaHealth { reloaded, is_redirected, ..checked });
        if let Some(why) = replica.unserved_address {
            health.has_proved = false;
            health.failed_check.get_or_insert(why);
        }
        Some(health)
    }

    /// Whether the current replica has its own health check and is not serving.
    pub(super) fn is_unready(&self, workload: &Name) -> bool {
        let check = self.get(workload).and_then(|replica| replica.check);
        check.is_some_and(|check| !matches!(check.probe, Probe::Tcp { .. })) && !self.serves(workload)
    }

    /// Tells the checker which replica to check now.
    pub(super) fn notify_checker(&self, workload: &Name) {
        // The lock keeps an older state from overtaking a newer one.
        let _in_order = lock(&self.notify_lock);
        if let Some(checker) = addresses::checker(&self.node.registry, workload) {
            let _ = checker.send(CheckerEvent::Changed { replica: self.watched(workload) });
        }
    }

    /// The current replica as its checker sees it, unless it is stopping.
    pub(super) fn watched(&self, workload: &Name) -> Option<Box<Watched>> {
        let accepted = self.node.snapshot()?;
        let findings = self.findings();
        // A successor cannot start while the data gate is closed. Hide the preparer's results in that case, so that the
        // checker does not stop this replica to make way for a successor.
        let findings = if self.is_barred(workload) { None } else { Some(&*findings) };
        let mut running = lock(&self.running);
        let replica = running.present.get_mut(workload).filter(|replica| !replica.is_ending)?;
        Some(Box::new(replica.refresh(self.node.me, workload, &accepted.content.workloads, findings)))
    }

    /// Stops routing to a replica that is ending, and ends its checks. Returns the replica's previous state.
    pub(super) fn release(&self, workload: &Name, epoch: Epoch) -> Option<RunningReplica> {
        let mut before = None;
        self.update(workload, epoch, |replica| {
            before = Some(replica.clone());
            replica.is_ending = true;
        });
        self.notify_checker(workload);
        before
    }

    /// Stops a replica that has failed its health check.
    pub(super) fn stop_unhealthy(&self, workload: &Name, replica: &RunningReplica, reason: &str, remedy: Remedy) {
        if let Some(project) = replica.project()
            && (remedy == Remedy::Restart || project.is_serving_during_update())
        {
            // The other services keep running, as do old containers that are serving. If an update arrived in the
            // meantime, the check result is obsolete.
            if self.get(workload).is_some_and(|present| (present.epoch, present.run) == (replica.epoch, replica.run)) {
                project.recover();
                self.restart_checks(workload, replica.epoch);
            }
            return;
        }
        self.update(workload, replica.epoch, |replica| replica.remedy = Some(remedy));
        let failure = (replica.version, self.node.wall(), shortened(reason, END_BYTES_MAX));
        lock(&self.failures).insert(workload.clone(), failure);
        self.stop(workload, replica, Order::Stop);
    }

    pub(super) fn stop(&self, workload: &Name, replica: &RunningReplica, order: Order) {
        self.release(workload, replica.epoch);
        replica.handle.order(order);
        if order == Order::Kill {
            self.kill_one_offs(workload, replica.epoch);
        }
    }

    /// The version of the current replica, which is the log entry that introduced its program.
    pub(super) fn version(&self, workload: &Name) -> Version {
        self.get(workload).map_or_default(|replica| replica.version)
    }

    /// Records the end of a replica.
    pub(super) fn note_end(&self, workload: &Name, epoch: Epoch, end: ReplicaEnd) {
        // Record the kill first, so that a report never shows the replica as gone without also showing the kill.
        self.note_kill(workload, epoch, end.kill);
        let was_former = self.former(workload).is_some_and(|former| former.epoch == epoch);
        let ended = lock(&self.running).remove(workload, epoch);
        let why = end.failure.as_deref().unwrap_or("stop requested");
        tracing::info!(%workload, epoch = epoch.0, why, "replica stopped");
        // A failure of the previous replica is not recorded, because it would hide a failure of the newer version.
        if let Some(failure) = end.failure
            && !was_former
        {
            let version = ended.as_ref().map_or_default(|replica| replica.version);
            let failure = (version, self.node.wall(), shortened(&failure, END_BYTES_MAX));
            lock(&self.failures).insert(workload.clone(), failure);
        }
    }

    fn note_kill(&self, workload: &Name, epoch: Epoch, kill: Option<StopKill>) {
        if let Some(kill) = kill {
            tracing::warn!(%workload, epoch = epoch.0, "replica did not stop gracefully: {kill}");
        }
        // The kill of an unhealthy replica is not recorded, because its failed check explains more.
        let is_unhealthy = self.both(workload).iter().any(|replica| replica.epoch == epoch && replica.remedy.is_some());
        match kill {
            Some(kill) if !is_unhealthy => {
                lock(&self.kills).insert(workload.clone(), (self.node.wall(), kill.to_string()))
            }
            _ => lock(&self.kills).remove(workload),
        };
    }

    /// The resource usage of this node's replicas.
    pub(super) fn usage(&self) -> BTreeMap<Name, ReplicaUsage> {
        let shown = |workload: Name| self.shown(&workload).map(|replica| (workload, replica));
        let now = self.node.now();
        let running: Vec<_> = self.running().into_iter().filter_map(shown).collect();
        let mut known = lock(&self.usage);
        let usage = running.into_iter().map(|(workload, replica)| {
            let used = replica.handle.usage();
            let known = known.entry(workload.clone()).or_default();
            known.measure(replica.epoch, now, used.cpu);
            let KnownUsage { starts, cpu_percent, .. } = *known;
            let cpu_ms = used.cpu.map(|cpu| cpu.as_millis() as u64);
            (workload, ReplicaUsage { memory_bytes: used.memory_bytes, cpu_ms, cpu_percent, starts })
        });
        usage.collect_map()
    }

    /// This node's report for each workload that it may run.
    pub(super) fn reports(&self, view: &WorkloadView) -> BTreeMap<Name, ReplicaReport> {
        let running = |workload: &Name| {
            let replica = self.shown(workload)?;
            let gap = replica.handle.gap().map(|gap| shortened(&gap, REASON_BYTES_MAX));
            Some(RunningReport { epoch: replica.epoch, since: replica.since, gap })
        };
        let wanted: BTreeMap<&Name, &ReplicaView> = view.replicas().collect_map();
        let mut failures = lock(&self.failures);
        // A failure of an earlier version says nothing about the current version.
        failures
            .retain(|workload, (version, ..)| wanted.get(workload).is_some_and(|replica| replica.version <= *version));
        lock(&self.usage).retain(|workload, _| wanted.contains_key(workload) || self.runs(workload));
        let now = self.node.wall();
        let mut kills = lock(&self.kills);
        kills.retain(|workload, (at, _)| wanted.contains_key(workload) || now.since(*at) < KILL_REPORTED_FOR);
        // A recorded kill is always newer than a recorded failure, because the end of a later replica removes the kill.
        let failure = |workload: &Name| {
            kills.get(workload).cloned().or_else(|| failures.get(workload).map(|(_, at, why)| (*at, why.clone())))
        };
        let report = |workload: &Name| ReplicaReport { running: running(workload), failure: failure(workload) };
        let mut reports: BTreeMap<_, _> = wanted.keys().map(|name| ((*name).clone(), report(name))).collect_map();
        // Workloads that the node may no longer run are also reported, if their replica is still running or was killed.
        let others = self.running().into_iter().chain(kills.keys().cloned());
        reports.extend(others.map(|workload| (workload.clone(), report(&workload))));
        reports
    }
}
