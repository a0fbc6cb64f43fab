//! Simulated containers. The real container driver runs on a simulated engine and fence. Containers and keepers stay
//! alive on their host whatever happens to the node, and this module tracks which of them are running.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use postroad_actors::{
    ports::{
        engine::{Container, ContainerState, ReplicaId},
        one_off::is_one_off,
        services::{ExitCause, ProjectNotes},
    },
    workload::containers::ContainerRunner,
};
use postroad_cluster::{
    id::Name,
    workload::{
        container::{ContainerKind, ContainerSpec, ONLY_SERVICE, PinnedImage},
        lease::Epoch,
        record::ProgramSpec,
    },
};
use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use self::fence::SimKeeper;
pub use self::service::SimService;
use super::{
    Defect, SeenReplica, SimProgram, lock,
    visit::{Arrival, SimRequest},
};
use crate::{
    clock::SimClock,
    data::SimData,
    network::{Host, SimNetwork},
};

mod engine;
mod fence;
mod one_off;
mod operator;
mod project;
mod service;

const NO_RESTART: &str = "no";

/// The services of a simulated project. The first has the workload's port.
const SERVICES: [&str; 2] = ["web", "worker"];

/// An optional service of a project, which exits with status 0 after a while.
const SEED: &str = "seed";
const SEED_DURATION: Duration = Duration::from_secs(2);

/// A fault of a container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EngineFault {
    /// The engine does not respond, and executes all queued requests when it recovers.
    Hang,
    /// The engine executes changes, but its responses are lost.
    LostAnswers,
    /// The engine executes a start after the client has timed out, by which time a lease may have expired.
    LateStarts,
    SlowPulls,
}

impl EngineFault {
    pub const ALL: [Self; 4] = [Self::Hang, Self::LostAnswers, Self::LateStarts, Self::SlowPulls];
}

/// The engines of all hosts, and the registry from which they pull.
#[derive(Clone, Debug, Default)]
pub struct SimEngines(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    truth: Mutex<Truth>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Truth {
    machines: BTreeMap<Host, Machine>,
    /// The last ID that was assigned to a container, process or connection.
    number: u32,
    is_registry_down: bool,
    /// The digests that the registry does not have.
    withdrawn: BTreeSet<String>,
    doubles: Vec<String>,
    /// Describes each attempt by a node to create a container without its image.
    unprepared: Vec<String>,
    /// How many starts were rejected by a closed gate.
    gated: usize,
    /// How many times a [`SEED`] service was started.
    seedings: usize,
    /// The received requests that are waiting to be checked.
    arrivals: Vec<Arrival>,
    data: SimData,
}

#[derive(Debug, Default)]
struct Machine {
    fault: Option<EngineFault>,
    /// Whether the engine has shut down.
    is_down: bool,
    /// Whether the containers that start now escape their keepers, and cannot be removed either.
    containers_escape: bool,
    /// The images by digest, and whether each was built on this host.
    images: BTreeMap<String, bool>,
    containers: BTreeMap<String, SimContainer>,
    keepers: BTreeMap<ReplicaId, SimKeeper>,
    /// The adopted containers and projects that a keeper has supervised, and whether each is sealed against restarts.
    originals: BTreeMap<Name, bool>,
    /// Counts the events that a real engine would emit.
    events: u64,
    /// How often the host has lost its power.
    crashes: u64,
    output: BTreeMap<Name, Vec<String>>,
    notes: BTreeMap<Name, ProjectNotes>,
}

#[derive(Debug)]
struct SimContainer {
    seen: Container,
    workload: Name,
    /// The replica that created the container, or in whose cgroup it last started. `None` for an original.
    epoch: Option<Epoch>,
    command: Vec<String>,
    image: String,
    started: Instant,
    /// Whether a lease covers it.
    is_leased: bool,
    /// Whether it runs outside its replica's cgroup.
    has_escaped: bool,
    /// Why the container last exited.
    cause: ExitCause,
    service: SimService,
    /// For a proxy, the process to which it forwards connections.
    resolved: Option<u32>,
}

/// A host's engine and fence, as seen by one run of its node.
#[derive(Clone)]
struct Access {
    engines: SimEngines,
    host: Host,
    clock: SimClock,
    network: SimNetwork,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Access({:?})", self.host)
    }
}

/// Returns the pinned image for a reference. The registry has the image unless it was withdrawn.
fn image(reference: &str) -> PinnedImage {
    let hash = reference.bytes().fold(0_u128, |hash, byte| hash.wrapping_mul(257).wrapping_add(byte.into()));
    let digest = format!("sha256:{hash:064x}");
    let upstream = Some(format!("simulated@{digest}"));
    let platform = "linux/amd64".to_owned();
    PinnedImage { reference: reference.to_owned(), digest, upstream, platform, size: 1 }
}

impl SimProgram {
    /// Returns a spec that runs this program in containers of the given kind. The version is the image name. A project
    /// has no command of its own, so the program is passed in an environment variable.
    #[must_use]
    pub fn contained(&self, kind: ContainerKind) -> ProgramSpec {
        let services = if kind == ContainerKind::Compose { &SERVICES[..] } else { &[ONLY_SERVICE] };
        let images = services.iter().map(|service| ((*service).to_owned(), image(&self.version))).collect();
        ProgramSpec {
            environment: [("PROGRAM".to_owned(), self.command().join("\n"))].into(),
            containers: Some(ContainerSpec { kind, images, service: services[0].to_owned(), ..Default::default() }),
            ..ProgramSpec::default()
        }
    }

    /// The command line that a process or a container runs.
    #[must_use]
    pub fn command_of(program: &ProgramSpec) -> Vec<String> {
        let contained = program.environment.get("PROGRAM").filter(|_| program.containers.is_some());
        contained.map_or_else(|| program.command.clone(), |text| text.split('\n').map(str::to_owned).collect())
    }
}

impl SimContainer {
    const fn runs(&self) -> bool {
        self.seen.pid().is_some()
    }

    fn is_of(&self, replica: &ReplicaId) -> bool {
        self.workload == replica.workload && self.epoch == Some(replica.epoch)
    }

    /// Returns the replica under which the engine lists this container.
    fn listed_as(&self) -> Option<ReplicaId> {
        let workload = self.workload.clone();
        if self.seen.lasting_gate.is_empty() {
            Some(ReplicaId { workload, epoch: self.epoch? })
        } else {
            Some(ReplicaId::lasting(workload))
        }
    }

    fn is_listed_as(&self, replica: &ReplicaId) -> bool {
        self.listed_as().as_ref() == Some(replica)
    }

    /// Returns the currently active defect.
    fn defect(&self, host: Host) -> Option<Defect> {
        let program = SimProgram::of(&self.command);
        program.defect_on(host).filter(|_| self.started.elapsed() >= program.after)
    }
}

impl Truth {
    fn machine(&mut self, host: Host) -> &mut Machine {
        self.machines.entry(host).or_default()
    }

    const fn next_number(&mut self) -> u32 {
        self.number += 1;
        self.number
    }

    fn running(&self) -> impl Iterator<Item = (Host, &SimContainer)> {
        let all = self
            .machines
            .iter()
            .flat_map(|(host, machine)| machine.containers.values().map(|container| (*host, container)));
        all.filter(|(_, container)| container.runs())
    }

    /// Returns the epoch of the replica that a container belongs to. An adopted container belongs to a replica while it
    /// is registered with a project's keeper.
    fn epoch_of(&self, host: Host, container: &SimContainer) -> Option<Epoch> {
        let mut keepers = self.machines.get(&host).into_iter().flat_map(|machine| &machine.keepers);
        container
            .epoch
            .or_else(|| keepers.find(|(_, keeper)| keeper.has_service(&container.seen.id)).map(|(id, _)| id.epoch))
    }

    fn record_request(&mut self, host: Host, id: &str, visit: SimRequest, admitted: MonotonicTime) {
        let machine = self.machine(host);
        let Some(container) = machine.containers.get(id) else { return };
        let workload = container.workload.clone();
        let lease_ends = machine.lease_end(container);
        self.arrivals.push(Arrival { visit, workload, host, admitted, lease_ends });
    }

    /// Creates the container of one service of a program, and returns its id.
    fn create(
        &mut self,
        host: Host,
        workload: &Name,
        epoch: Option<Epoch>,
        program: &ProgramSpec,
        service: &str,
    ) -> String {
        let id = format!("{:064x}", self.next_number());
        let name = epoch.map_or_else(|| workload.to_string(), |epoch| format!("{workload}-{}", epoch.0));
        let service = service.to_owned();
        let restart_policy = NO_RESTART.to_owned();
        let image = program.containers.as_ref().map_or_default(|spec| spec.images[&service].digest.clone());
        let own = SimService::read(program, &service);
        let container = SimContainer {
            seen: Container { id: id.clone(), name, service, restart_policy, ..Container::default() },
            workload: workload.clone(),
            epoch,
            command: own.command.clone().unwrap_or_else(|| SimProgram::command_of(program)),
            image,
            started: Instant::now(),
            is_leased: false,
            has_escaped: false,
            cause: ExitCause::Own,
            service: own,
            resolved: None,
        };
        self.machine(host).containers.insert(id.clone(), container);
        id
    }

    /// Stops a container's process, if it runs.
    fn halt(&mut self, host: Host, id: &str, status: i32) -> bool {
        let machine = self.machine(host);
        let Some(container) = machine.containers.get_mut(id).filter(|container| container.runs()) else { return false };
        container.seen.state = ContainerState::Exited { status, is_out_of_memory: false };
        let line = format!("{} exits with status {status}", SimProgram::of(&container.command).version);
        let workload = container.workload.clone();
        machine.output.entry(workload.clone()).or_default().push(line);
        machine.events += 1;
        if !machine.containers.values().any(|container| container.workload == workload && container.runs()) {
            self.data.stop(host, &workload);
        }
        true
    }
}

impl SimEngines {
    pub(crate) fn with(data: SimData) -> Self {
        Self(Arc::new(Shared { truth: Mutex::new(Truth { data, ..Truth::default() }), changed: Notify::new() }))
    }

    fn truth(&self) -> MutexGuard<'_, Truth> {
        lock(&self.0.truth)
    }

    pub(crate) fn take_arrivals(&self) -> Vec<Arrival> {
        std::mem::take(&mut self.truth().arrivals)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Truth) -> T) -> T {
        let done = change(&mut self.truth());
        self.0.changed.notify_waiters();
        done
    }

    async fn until<T>(&self, host: Host, check: impl Fn(&Machine) -> Option<T> + Send) -> T {
        loop {
            let changed = self.0.changed.notified();
            let seen = check(self.truth().machine(host));
            if let Some(seen) = seen {
                return seen;
            }
            changed.await;
        }
    }

    /// Starts a container's process. Records a violation if another replica is running and either of the two has a
    /// lease.
    fn begin(&self, truth: &mut Truth, host: Host, id: &str) {
        let pid = truth.next_number();
        let machine = truth.machine(host);
        let Some(container) = machine.containers.get_mut(id).filter(|container| !container.runs()) else { return };
        container.seen.state = ContainerState::Running { pid };
        container.started = Instant::now();
        container.has_escaped = machine.containers_escape;
        container.seen.run = pid.to_string();
        container.seen.endpoints = service::endpoints(pid);
        container.cause = ExitCause::Own;
        let starts_first = container.service.starts_first;
        let workload = container.workload.clone();
        let epoch = container.epoch;
        let is_leased = container.is_leased;
        let service = container.seen.service.clone();
        let program = SimProgram::of(&container.command);
        machine.events += 1;
        machine.resolve(id, &BTreeSet::new());
        truth.data.start(host, &workload);
        let is_beside = |(on, other): &(Host, &SimContainer)| {
            let is_twin = other.seen.service == service && !starts_first;
            let is_apart = *on != host || is_twin || truth.epoch_of(host, other) != epoch;
            let is_other = (*on, other.epoch) != (host, epoch) && is_apart;
            let is_command = *on == host && [epoch, other.epoch].into_iter().flatten().any(is_one_off);
            other.workload == workload && is_other && !is_command && (is_leased || other.is_leased)
        };
        let other = truth.running().find(is_beside).map(|(on, other)| (on, other.epoch));
        truth.doubles.extend(other.map(|other| format!("{workload} runs as {other:?} and {:?}", (host, epoch))));
        if service == SEED {
            truth.seedings += 1;
            self.end_later(host, id, pid, SEED_DURATION, 0);
        } else if program.defect_on(host) == Some(Defect::Crash) {
            self.end_later(host, id, pid, program.after, 1);
        }
    }

    /// Ends a container's process after a delay, if the same process is still running then.
    fn end_later(&self, host: Host, id: &str, pid: u32, after: Duration, status: i32) {
        let engines = self.clone();
        let id = id.to_owned();
        tokio::spawn(async move {
            sleep(after).await;
            engines.change(|truth| {
                if truth.machine(host).containers.get(&id).is_some_and(|container| container.seen.pid() == Some(pid)) {
                    engines.end(truth, host, &id, status);
                }
            });
        });
    }

    /// Ends a container's process without going through the engine, so its restart policy applies.
    fn end(&self, truth: &mut Truth, host: Host, id: &str, status: i32) {
        if truth.halt(host, id, status) && truth.machine(host).containers[id].seen.restart_policy != NO_RESTART {
            self.begin(truth, host, id);
        }
    }

    /// Returns the driver for a node that is starting. As after a reboot, containers with a restart policy are started.
    pub(crate) fn on(&self, host: Host, clock: SimClock, network: SimNetwork) -> ContainerRunner {
        self.change(|truth| {
            let machine = truth.machine(host);
            let armed = machine.containers.iter().filter(|(_, container)| container.seen.restart_policy != NO_RESTART);
            let armed: Vec<String> = armed.map(|(id, _)| id.clone()).collect();
            for id in armed {
                self.begin(truth, host, &id);
            }
        });
        let access = Arc::new(Access { engines: self.clone(), host, clock: clock.clone(), network });
        ContainerRunner::new(access.clone(), access, Arc::new(clock))
    }

    /// Stops the containers and keepers of a host that loses its power.
    pub(crate) fn crash(&self, host: Host) {
        self.change(|truth| {
            let machine = truth.machine(host);
            machine.crashes += 1;
            machine.keepers.clear();
            truth.shut_down(host, 255);
        });
    }

    /// Removes the images of a program from the registry.
    pub fn withdraw(&self, program: &ProgramSpec) {
        self.change(|truth| truth.withdrawn.extend(digests(program)));
    }

    pub fn set_registry_down(&self, is_down: bool) {
        self.change(|truth| truth.is_registry_down = is_down);
    }

    #[must_use]
    pub fn has_images(&self, host: Host, program: &ProgramSpec) -> bool {
        digests(program).all(|digest| self.truth().machine(host).images.contains_key(&digest))
    }

    pub fn fail(&self, host: Host, fault: Option<EngineFault>) {
        self.change(|truth| {
            let machine = truth.machine(host);
            let before = std::mem::replace(&mut machine.fault, fault);
            machine.events += u64::from(before == Some(EngineFault::Hang) && before != fault);
        });
    }

    /// While this is set, containers that start on the host escape: keepers cannot supervise or kill them, and the
    /// engine cannot remove them.
    pub fn set_escapes(&self, host: Host, containers_escape: bool) {
        self.change(|truth| truth.machine(host).containers_escape = containers_escape);
    }

    /// Returns a workload's replicas that have a running container. An original that runs alone has epoch 0.
    #[must_use]
    pub fn all(&self, workload: &Name) -> Vec<SeenReplica> {
        let truth = self.truth();
        let seen = truth.running().filter(|(_, container)| container.workload == *workload).map(|(host, container)| {
            let has_clone =
                |epoch: &Epoch| truth.running().any(|(on, other)| (on, other.epoch) == (host, Some(*epoch)));
            let epoch = truth.epoch_of(host, container).filter(has_clone).unwrap_or_default();
            let command = container.command.clone();
            let is_well = container.defect(host).is_none();
            ((host, epoch), SeenReplica { host, epoch, command, is_well, reloads: Vec::new(), secrets: Vec::new() })
        });
        seen.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns a workload's containers on a host in any state, oldest first.
    #[must_use]
    pub fn containers(&self, workload: &Name, host: Host) -> Vec<Container> {
        let mut truth = self.truth();
        let own = truth.machine(host).containers.values().filter(|container| container.workload == *workload);
        own.map(|container| container.seen.clone()).collect()
    }

    /// Whether any container was ever created.
    #[must_use]
    pub fn are_used(&self) -> bool {
        self.truth().number > 0
    }

    /// Describes each time that two replicas of a leased workload ran concurrently.
    #[must_use]
    pub fn doubles(&self) -> Vec<String> {
        self.truth().doubles.clone()
    }

    /// Describes each attempt by a node to create a container without its image.
    #[must_use]
    pub fn unprepared_starts(&self) -> Vec<String> {
        self.truth().unprepared.clone()
    }

    /// Returns how many starts were rejected by a closed gate.
    #[must_use]
    pub fn gated_starts(&self) -> usize {
        self.truth().gated
    }
}

fn digests(program: &ProgramSpec) -> impl Iterator<Item = String> {
    program.containers.iter().flat_map(|spec| spec.images.values()).map(|image| image.digest.clone())
}
