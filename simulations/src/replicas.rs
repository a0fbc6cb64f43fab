//! Simulated workload replicas. Each has a keeper (a watchdog process) that runs the real keeper's logic and stays
//! alive on its host whatever happens to the node. This module tracks the ground truth of which replicas are running.

use std::{
    collections::BTreeMap,
    fmt,
    future::ready,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use postroad_actors::ports::{
    command::CommandFuture,
    data::{DataHost, Pending},
    engine::WakeFuture,
    one_off::{OneOff, OneOffStart},
    replica::{
        EndFuture, FindFuture, FoundReplica, HostUsage, OutcomeFuture, OutputFuture, OutputPart, ReplicaEnd,
        ReplicaHandle, ReplicaRunner, ReplicaSecret, ReplicaStart, StopKill,
    },
};
use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Epoch,
            claimant::Cause,
            keeper::{Keeper, Order, Shortened},
        },
        limits::OUTLIVES_NODE,
        settings::ProcessSignal,
    },
};
use postroad_copier::ports::Freezer as _;
use postroad_core::time::{Clock as _, MonotonicTime};
use tokio::sync::{Notify, mpsc};

#[doc(hidden)]
pub use self::one_off::SeenOneOff;
use self::visit::{Arrival, lease_end_after};
pub use self::{
    containers::{EngineFault, SimEngines, SimService},
    program::{Defect, SimProgram},
};
use crate::{
    clock::SimClock,
    data::{ImageStore, SimData, SimDataHost},
    network::{Host, SimNetwork},
};

mod containers;
mod keeper;
mod one_off;
mod port;
mod program;
pub(crate) mod visit;

/// How long a program takes to stop when it is asked to.
const ENDS_AFTER: Duration = Duration::from_millis(300);

/// All process replicas of a run.
#[derive(Clone, Debug, Default)]
pub struct SimReplicas(Arc<Mutex<Truth>>);

#[derive(Debug, Default)]
struct Truth {
    running: BTreeMap<(Host, Name), SimReplica>,
    started: usize,
    /// Describes each time that two replicas of a leased workload ran concurrently.
    doubles: Vec<String>,
    /// Overrides [`ENDS_AFTER`].
    ends_after: Option<Duration>,
    /// How many replicas were killed before they had stopped.
    killed: usize,
    /// The network of each host since its node last started.
    networks: BTreeMap<Host, SimNetwork>,
    /// The replicas' output.
    output: BTreeMap<(Host, Name), Vec<String>>,
    /// Every one-off process that has ever had a keeper.
    one_offs: Vec<one_off::SimOneOff>,
    /// The received requests that are waiting to be checked.
    arrivals: Vec<Arrival>,
    data: SimData,
}

/// The ground truth about a running replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenReplica {
    pub host: Host,
    pub epoch: Epoch,
    pub command: Vec<String>,
    /// Whether the replica is currently free of defects.
    pub is_well: bool,
    /// The reload signals that the replica has received.
    pub reloads: Vec<ProcessSignal>,
    pub secrets: Vec<ReplicaSecret>,
}

/// The replica runner of one host.
#[derive(Clone)]
pub(crate) struct SimReplicaRunner {
    replicas: SimReplicas,
    host: Host,
    clock: SimClock,
    data: Arc<SimDataHost>,
}

#[derive(Clone, Debug)]
struct SimReplica(Arc<ReplicaProcess>);

struct ReplicaProcess {
    epoch: Epoch,
    data: Arc<SimDataHost>,
    /// The command that the replica was started with.
    command: Vec<String>,
    secrets: Vec<ReplicaSecret>,
    clock: SimClock,
    /// The replica's defect, and when it starts.
    defect: Mutex<Option<(Defect, MonotonicTime)>>,
    reloads: Mutex<Vec<ProcessSignal>>,
    /// When the lease ends, or `NEVER` if the replica needs no lease.
    lease_ends: Mutex<MonotonicTime>,
    shortened: Mutex<Option<Shortened>>,
    /// Notifies the replica that its host has a new network port.
    has_network: Notify,
    orders: mpsc::UnboundedSender<Signal>,
    end: Mutex<Option<ReplicaEnd>>,
    has_ended: Notify,
}

/// An external event for a replica.
#[derive(Clone, Copy)]
enum Signal {
    /// An order from the node to the keeper.
    Order(Order),
    /// The program exits on its own.
    Exit,
    /// The keeper gets SIGSTOP.
    StopKeeper,
    /// The keeper behaves like release 0.3.0 from now on.
    AgeKeeper,
    /// The host loses its power.
    Crash,
}

impl fmt::Debug for ReplicaProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplicaProcess({:?})", self.epoch)
    }
}

impl fmt::Debug for SimReplicaRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimReplicaRunner({:?})", self.host)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SimReplicas {
    pub(crate) fn with(data: SimData) -> Self {
        Self(Arc::new(Mutex::new(Truth { data, ..Truth::default() })))
    }

    fn truth(&self) -> MutexGuard<'_, Truth> {
        lock(&self.0)
    }

    /// Returns the runner for a node that is starting. The start closed all of the host's sockets, so replicas that are
    /// still running listen again.
    pub(crate) fn on(
        &self,
        host: Host,
        clock: SimClock,
        network: SimNetwork,
        images: Arc<dyn ImageStore>,
    ) -> SimReplicaRunner {
        let mut truth = self.truth();
        truth.networks.insert(host, network);
        for (_, replica) in truth.running.iter().filter(|((replica_host, _), _)| *replica_host == host) {
            replica.0.has_network.notify_one();
        }
        let mut data = truth.data.on(host);
        data.images = Some(images);
        SimReplicaRunner { replicas: self.clone(), host, clock, data: Arc::new(data) }
    }

    /// Returns all running replicas of the workload.
    #[must_use]
    pub fn all(&self, workload: &Name) -> Vec<SeenReplica> {
        let truth = self.truth();
        let running = truth.running.iter().filter(|((_, name), _)| name == workload);
        let seen = running.map(|((host, _), replica)| SeenReplica {
            host: *host,
            epoch: replica.0.epoch,
            command: replica.0.command.clone(),
            is_well: replica.defect().is_none(),
            reloads: lock(&replica.0.reloads).clone(),
            secrets: replica.0.secrets.clone(),
        });
        seen.collect()
    }

    /// Sets or clears a defect in the replica that is running on a host. The host's next replica is not affected.
    pub fn afflict(&self, workload: &Name, host: Host, defect: Option<Defect>) {
        if let Some(replica) = self.truth().running.get(&(host, workload.clone())) {
            *lock(&replica.0.defect) = defect.map(|defect| (defect, replica.0.clock.now()));
            if defect == Some(Defect::Crash) {
                replica.signal(Signal::Exit);
            }
        }
    }

    /// Returns the host, epoch and command of a running replica of the workload.
    #[must_use]
    pub fn running(&self, workload: &Name) -> Option<(Host, Epoch, Vec<String>)> {
        let truth = self.truth();
        let mut running = truth.running.iter().filter(|((_, name), _)| name == workload);
        running.next().map(|((host, _), replica)| (*host, replica.0.epoch, replica.0.command.clone()))
    }

    /// The hosts on which replicas of the workload run.
    #[must_use]
    pub fn places(&self, workload: &Name) -> Vec<Host> {
        self.truth().running.keys().filter(|(_, name)| name == workload).map(|(host, _)| *host).collect()
    }

    /// How many replicas have been started.
    #[must_use]
    pub fn started(&self) -> usize {
        self.truth().started
    }

    /// Describes each time that two replicas of a leased workload ran concurrently.
    #[must_use]
    pub fn doubles(&self) -> Vec<String> {
        self.truth().doubles.clone()
    }

    pub(crate) fn take_arrivals(&self) -> Vec<Arrival> {
        std::mem::take(&mut self.truth().arrivals)
    }

    /// Makes a workload's program exit on its own, wherever it is running.
    pub fn exit(&self, workload: &Name) {
        self.signal(workload, Signal::Exit);
    }

    /// Freezes a workload's keepers, while their replicas keep running.
    pub fn stop_keepers(&self, workload: &Name) {
        self.signal(workload, Signal::StopKeeper);
    }

    /// Makes a workload's current keepers ignore orders to shorten a deadline, like those of release 0.3.0.
    #[doc(hidden)]
    pub fn age_keepers(&self, workload: &Name) {
        self.signal(workload, Signal::AgeKeeper);
    }

    fn signal(&self, workload: &Name, signal: Signal) {
        for ((_, name), replica) in &self.truth().running {
            if name == workload {
                replica.signal(signal);
            }
        }
    }

    /// Sets how long programs take to stop when they are asked to.
    pub fn set_ends_after(&self, duration: Duration) {
        self.truth().ends_after = Some(duration);
    }

    /// How many replicas were killed before they had stopped.
    #[must_use]
    pub fn killed(&self) -> usize {
        self.truth().killed
    }

    /// Stops all replicas of a host that loses its power.
    pub(crate) fn crash(&self, host: Host) {
        let mut truth = self.truth();
        truth.one_offs.iter().for_each(|one_off| one_off.crash(host));
        truth.running.retain(|(replica_host, _), replica| {
            if *replica_host == host {
                replica.signal(Signal::Crash);
            }
            *replica_host != host
        });
    }
}

impl SimReplica {
    /// Returns the currently active defect.
    fn defect(&self) -> Option<Defect> {
        let defect = *lock(&self.0.defect);
        defect.filter(|(_, from)| *from <= self.0.clock.now()).map(|(defect, _)| defect)
    }

    fn crashes_at(&self) -> MonotonicTime {
        let defect = *lock(&self.0.defect);
        defect.filter(|(defect, _)| *defect == Defect::Crash).map_or(MonotonicTime::NEVER, |(_, from)| from)
    }

    fn check_runs(&self) -> Result<(), String> {
        if lock(&self.0.end).is_some() { Err("the replica has stopped".to_owned()) } else { Ok(()) }
    }

    fn signal(&self, signal: Signal) {
        // A replica that has stopped receives nothing.
        let _ = self.0.orders.send(signal);
    }

    fn end(&self, cause: Cause, failure: Option<&str>, kill: Option<StopKill>) {
        let end = ReplicaEnd { cause, failure: failure.map(str::to_owned), kill };
        *lock(&self.0.end) = Some(end);
        self.0.has_ended.notify_waiters();
    }
}

impl ReplicaHandle for SimReplica {
    fn order(&self, order: Order) {
        let mut lease_ends = lock(&self.0.lease_ends);
        *lease_ends = lease_end_after(*lease_ends, order);
        self.signal(Signal::Order(order));
    }

    fn shortened(&self) -> Option<Shortened> {
        *lock(&self.0.shortened)
    }

    fn gap(&self) -> Option<String> {
        None
    }

    fn usage(&self) -> HostUsage {
        HostUsage::default()
    }

    fn ended(&self) -> EndFuture {
        let replica = Arc::clone(&self.0);
        Box::pin(async move {
            loop {
                let ended = replica.has_ended.notified();
                if let Some(end) = lock(&replica.end).clone() {
                    return end;
                }
                ended.await;
            }
        })
    }

    fn check(&self, _command: Vec<String>, timeout: Duration) -> OutcomeFuture {
        let replica = self.clone();
        Box::pin(async move {
            replica.check_runs()?;
            match replica.defect() {
                None => Ok(()),
                Some(Defect::Crash | Defect::Unhealthy) => Err("the command exited with status 1".to_owned()),
                Some(Defect::Hang) => {
                    replica.0.clock.sleep_until(replica.0.clock.now().saturating_add(timeout)).await;
                    Err(format!("the command did not finish within {} s", timeout.as_secs_f64()))
                }
            }
        })
    }

    fn reload(&self, signal: ProcessSignal) -> OutcomeFuture {
        let replica = self.clone();
        Box::pin(async move { replica.check_runs().map(|()| lock(&replica.0.reloads).push(signal)) })
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        self.check_runs().map_or_else(|reason| Box::pin(ready(Err(reason))) as _, |()| self.0.data.freeze(at_most))
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        self.0.data.thaw()
    }
}

impl ReplicaRunner for SimReplicaRunner {
    fn is_host(&self) -> bool {
        true
    }

    fn start(&self, start: ReplicaStart) -> Arc<dyn ReplicaHandle> {
        let (orders, heard) = mpsc::unbounded_channel();
        let ReplicaStart { workload, epoch, program, deadline, secrets, .. } = start;
        let simulated = SimProgram::of(&program.command);
        let defect_from = self.clock.now().saturating_add(simulated.after);
        // A deadline from a lease is always shorter than this.
        let has_lease = deadline.until < self.clock.now().saturating_add(OUTLIVES_NODE / 2);
        let process = ReplicaProcess {
            epoch,
            data: Arc::clone(&self.data),
            command: program.command,
            secrets,
            clock: self.clock.clone(),
            defect: Mutex::new(simulated.defect_on(self.host).map(|defect| (defect, defect_from))),
            reloads: Mutex::default(),
            lease_ends: Mutex::new(if has_lease { deadline.ends_from() } else { MonotonicTime::NEVER }),
            shortened: Mutex::default(),
            has_network: Notify::new(),
            orders,
            end: Mutex::default(),
            has_ended: Notify::new(),
        };
        let replica = SimReplica(Arc::new(process));
        match Keeper::new(self.clock.now(), deadline) {
            None => replica.end(Cause::Kept, Some("its lease ends too soon"), None),
            Some(keeper) => {
                self.note_start(&workload, &replica, has_lease);
                self.write(&workload, &replica, "starts");
                let keeping = self.clone().keep(workload.clone(), replica.clone(), keeper, heard);
                let serving = self.clone().serve(workload, replica.clone(), simulated);
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        () = keeping => {}
                        never = serving => match never {},
                    }
                });
            }
        }
        Arc::new(replica)
    }

    fn data(&self) -> Option<Arc<dyn DataHost>> {
        Some(self.data.clone())
    }

    fn find(&self) -> FindFuture {
        let truth = self.replicas.truth();
        let own = truth.running.iter().filter(|((host, _), _)| *host == self.host);
        let found = own.map(|((_, workload), replica)| FoundReplica {
            workload: workload.clone(),
            epoch: replica.0.epoch,
            handle: Arc::new(replica.clone()),
        });
        let one_offs = truth.one_offs.iter().filter_map(|one_off| one_off.found(self.host));
        Box::pin(ready(Ok(found.chain(one_offs).collect())))
    }

    fn open_one_off(&self, start: OneOffStart) -> CommandFuture<OneOff> {
        Box::pin(ready(one_off::open(self, start)))
    }

    fn write_output(&self, workload: &Name, lines: Vec<String>) -> WakeFuture {
        self.replicas.truth().output.entry((self.host, workload.clone())).or_default().extend(lines);
        Box::pin(ready(()))
    }

    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        let truth = self.replicas.truth();
        let part = truth.output.get(&(self.host, workload.clone())).map(|lines| OutputPart {
            position: lines.len() as u64,
            lines: lines.iter().skip(after.unwrap_or(0) as usize).cloned().collect(),
        });
        Box::pin(ready(Ok(part)))
    }
}

impl SimReplicaRunner {
    fn note_start(&self, workload: &Name, replica: &SimReplica, has_lease: bool) {
        let mut truth = self.replicas.truth();
        truth.started += 1;
        let other = truth.running.iter().find(|((_, name), _)| has_lease && name == workload);
        if let Some(((host, _), other)) = other {
            let before = other.0.epoch;
            let epoch = replica.0.epoch;
            let double = format!("{workload} runs on {host:?} ({before:?}) and {:?} ({epoch:?})", self.host);
            truth.doubles.push(double);
        }
        let beside = truth.one_offs.iter().filter(|_| has_lease).find_map(|one_off| one_off.running_on(workload));
        truth.doubles.extend(
            beside.map(|host| format!("{workload} starts on {:?} while a one-off is running on {host:?}", self.host)),
        );
        truth.data.start(self.host, workload);
        truth.running.insert((self.host, workload.clone()), replica.clone());
    }

    /// Adds a line to the output of a replica.
    fn write(&self, workload: &Name, replica: &SimReplica, what: &str) {
        let line = format!("{} {what}", SimProgram::of(&replica.0.command).version);
        self.replicas.truth().output.entry((self.host, workload.clone())).or_default().push(line);
    }
}
