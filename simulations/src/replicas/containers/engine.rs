//! A simulated container engine. Like a real engine, it executes a request even if the client has timed out or died.

use std::{
    collections::BTreeSet,
    future::{pending, ready},
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::ports::{
    command::StartedCommand,
    engine::{
        Container, ContainerPlan, ContainerState, Engine, EngineError, EngineErrorKind, EngineFuture, EngineInfo,
        ExecOutput, Gate, OneOffContainer, ReplicaId, ReplicaNetwork, Selection, WakeFuture,
    },
    links::{ImagePeers, PeerStream, ReplicaLinks},
    original::{Description, OriginalQuery},
    replica::{OutputFuture, OutputPart},
    services::{Announcement, ExitCause, ProjectEngine},
};
use postroad_cluster::{
    id::Name,
    workload::{container::PinnedImage, lease::Epoch},
};
use postroad_transport::network::{Network as _, Pending, TcpStream};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};

use super::{Access, EngineFault, Machine, SimContainer, SimEngines, Truth, digests};
use crate::replicas::{SimProgram, lock, program};

const CALL_DURATION: Duration = Duration::from_millis(20);

/// The client's timeout. It is short, so that retries overlap with the faults of a random run.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

const START_DURATION: Duration = Duration::from_millis(300);

/// Longer than a fast lease lasts.
const LATE_START_DURATION: Duration = Duration::from_secs(11);

const RELOAD_DURATION: Duration = Duration::from_millis(400);

const PULL_DURATION: Duration = Duration::from_secs(1);

const SLOW_PULL_DURATION: Duration = Duration::from_secs(20);

/// The lowest of the host's ports that stand in for the ports inside containers.
const PRIVATE_PORTS: u16 = 20_000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Request {
    Read,
    Change,
    Start,
}

pub(super) fn missing(what: &str) -> EngineError {
    EngineError::new(EngineErrorKind::Missing, format!("the engine has no such {what}"))
}

pub(super) fn container<'a>(machine: &'a mut Machine, id: &str) -> Result<&'a mut SimContainer, EngineError> {
    machine.containers.get_mut(id).ok_or_else(|| missing("container"))
}

/// Simulations pin images and describe originals directly, without operator commands.
fn not_simulated<T: Send + 'static>() -> EngineFuture<T> {
    Box::pin(ready(Err(EngineError::refused("a simulated engine answers no operator"))))
}

impl Access {
    fn fault(&self) -> Option<EngineFault> {
        self.engines.truth().machine(self.host).fault
    }

    pub(super) fn call<T: Send + 'static>(
        &self,
        request: Request,
        act: impl FnOnce(&SimEngines, &mut Truth) -> Result<T, EngineError> + Send + 'static,
    ) -> EngineFuture<T> {
        let this = self.clone();
        Box::pin(async move {
            if !this.network.is_current() {
                return pending().await;
            }
            if this.engines.truth().machine(this.host).is_down {
                return Err(EngineError::unavailable("no container engine listens"));
            }
            let fault = this.fault();
            let crashes = this.engines.truth().machine(this.host).crashes;
            let work = tokio::spawn(async move {
                sleep(match (request, fault) {
                    (Request::Start, Some(EngineFault::LateStarts)) => LATE_START_DURATION,
                    (Request::Start, _) => START_DURATION,
                    _ => CALL_DURATION,
                })
                .await;
                let Self { engines, host, .. } = &this;
                let is_due = |machine: &Machine| {
                    (machine.fault != Some(EngineFault::Hang)).then_some(machine.crashes == crashes)
                };
                if !engines.until(*host, is_due).await {
                    return None;
                }
                Some(match request {
                    Request::Read => act(engines, &mut engines.truth()),
                    Request::Change | Request::Start => engines.change(|truth| act(engines, truth)),
                })
            });
            let response = async {
                let is_lost = request != Request::Read && fault == Some(EngineFault::LostAnswers);
                let response = work.await.expect("the engine does not panic").filter(|_| !is_lost);
                if let Some(response) = response { response } else { pending().await }
            };
            let unanswered = |_| Err(EngineError::new(EngineErrorKind::Unanswered, "the engine has not answered"));
            timeout(CALL_TIMEOUT, response).await.unwrap_or_else(unanswered)
        })
    }

    /// A request that concerns only this host.
    pub(super) fn on_machine<T: Send + 'static>(
        &self,
        request: Request,
        act: impl FnOnce(&mut Machine) -> Result<T, EngineError> + Send + 'static,
    ) -> EngineFuture<T> {
        let host = self.host;
        self.call(request, move |_, truth| act(truth.machine(host)))
    }

    async fn ensure(&self, digest: String, peers: Option<&dyn ImagePeers>) -> Result<(), EngineError> {
        let asked = digest.clone();
        if self.on_machine(Request::Read, move |machine| Ok(machine.images.contains_key(&asked))).await? {
            return Ok(());
        }
        self.pull(digest, peers.ok_or_else(|| missing("image"))?).await
    }

    /// Gets an image from the registry, or else from another host.
    async fn pull(&self, digest: String, peers: &dyn ImagePeers) -> Result<(), EngineError> {
        sleep(if self.fault() == Some(EngineFault::SlowPulls) { SLOW_PULL_DURATION } else { PULL_DURATION }).await;
        let (is_down, is_withdrawn) = {
            let truth = self.engines.truth();
            (truth.is_registry_down, truth.withdrawn.contains(&digest))
        };
        let mut is_there = !is_down && !is_withdrawn;
        let mut may_appear = is_down;
        for (source, _) in peers.sources() {
            if !is_there {
                let pending_request = async {
                    let mut stream = peers.open(source).await?;
                    stream.write_all(digest.as_bytes()).await?;
                    stream.shutdown().await?;
                    stream.read_u8().await
                };
                let response = timeout(CALL_TIMEOUT, pending_request).await.ok().and_then(Result::ok);
                is_there = response == Some(1);
                may_appear = may_appear || response.is_none();
            }
        }
        match (is_there, may_appear) {
            (true, _) => {
                let host = self.host;
                self.engines.change(|truth| _ = truth.machine(host).images.entry(digest).or_default());
                Ok(())
            }
            (false, true) => Err(EngineError::unavailable("neither the registry nor another host has answered")),
            (false, false) => Err(EngineError::refused("neither the registry nor another host has the image")),
        }
    }
}

impl Engine for Access {
    fn info(&self) -> EngineFuture<EngineInfo> {
        let version = "a simulated engine".to_owned();
        let platform = "linux/amd64".to_owned();
        self.on_machine(Request::Read, |_| Ok(EngineInfo { version, platform, ..EngineInfo::default() }))
    }

    fn describe(&self, _query: OriginalQuery) -> EngineFuture<Option<Description>> {
        not_simulated()
    }

    fn find_image(&self, _reference: String) -> EngineFuture<Option<String>> {
        not_simulated()
    }

    fn pin(&self, _reference: String, _id: Option<String>) -> EngineFuture<PinnedImage> {
        not_simulated()
    }

    fn serve_images(&self, mut stream: Box<dyn PeerStream>, allowed: Vec<PinnedImage>) -> WakeFuture {
        let this = self.clone();
        let serving = async move {
            let mut digest = String::new();
            stream.read_to_string(&mut digest).await?;
            let is_allowed = allowed.iter().any(|image| image.digest == digest);
            let has = this.on_machine(Request::Read, move |machine| Ok(machine.images.contains_key(&digest)));
            let has = has.await.map_err(io::Error::other)?;
            stream.write_u8(u8::from(is_allowed && has)).await?;
            stream.shutdown().await
        };
        Box::pin(async move { _ = timeout(CALL_TIMEOUT, serving).await })
    }

    fn keep_images(&self, kept: Vec<PinnedImage>) -> EngineFuture<()> {
        self.on_machine(Request::Change, move |Machine { images, containers, .. }| {
            images.retain(|digest, is_built| {
                *is_built
                    || kept.iter().any(|image| image.digest == *digest)
                    || containers.values().any(|container| container.image == *digest)
            });
            Ok(())
        })
    }

    fn fetch_image(&self, image: PinnedImage, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()> {
        let this = self.clone();
        Box::pin(async move { this.ensure(image.digest, peers.as_deref()).await })
    }

    fn prepare(&self, plan: Arc<ContainerPlan>, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()> {
        let this = self.clone();
        Box::pin(async move {
            if plan.program.definition().is_some() && plan.definition.is_none() {
                return Err(EngineError::refused("the definition is missing"));
            }
            let all: Vec<String> = digests(&plan.program).collect();
            for digest in all {
                this.ensure(digest, peers.as_deref()).await?;
            }
            Ok(())
        })
    }

    fn create(&self, plan: Arc<ContainerPlan>, epoch: Epoch, _gate: Gate) -> EngineFuture<()> {
        let host = self.host;
        self.call(Request::Change, move |_, truth| {
            let replica = ReplicaId { workload: plan.workload.clone(), epoch };
            if !digests(&plan.program).all(|digest| truth.machine(host).images.contains_key(&digest)) {
                truth.unprepared.push(format!("{replica:?} was asked to start on {host:?} without its image"));
                return Err(missing("image"));
            }
            for service in plan.program.containers.iter().flat_map(|spec| spec.images.keys()) {
                if !truth
                    .machine(host)
                    .containers
                    .values()
                    .any(|container| container.is_of(&replica) && container.seen.service == *service)
                {
                    truth.create(host, &plan.workload, Some(epoch), &plan.program, service);
                }
            }
            Ok(())
        })
    }

    fn start(&self, plan: Arc<ContainerPlan>, epoch: Epoch, _gate: Gate) -> EngineFuture<()> {
        let host = self.host;
        let replica = ReplicaId { workload: plan.workload.clone(), epoch };
        self.call(Request::Start, move |engines, truth| {
            let machine = truth.machine(host);
            let Some(is_leased) =
                machine.keepers.get(&replica).filter(|keeper| keeper.is_open).map(|keeper| keeper.is_leased)
            else {
                truth.gated += 1;
                return Err(EngineError::refused("the source of a mount does not exist"));
            };
            let mut new = Vec::new();
            for container in machine.containers.values_mut() {
                if container.is_of(&replica) && container.seen.state == ContainerState::Created {
                    container.is_leased = is_leased;
                    new.push(container.seen.id.clone());
                }
            }
            for id in new {
                engines.begin(truth, host, &id);
            }
            Ok(())
        })
    }

    fn start_one_off(
        &self,
        plan: Arc<ContainerPlan>,
        wanted: OneOffContainer,
    ) -> EngineFuture<(String, StartedCommand)> {
        let host = self.host;
        self.call(Request::Start, move |engines, truth| super::one_off::start(engines, truth, host, &plan, wanted))
    }

    fn inspect(&self, selection: Selection) -> EngineFuture<Vec<Container>> {
        let is_selected = move |container: &&SimContainer| match &selection {
            Selection::Replica(replica) => container.is_listed_as(replica),
            Selection::Ids(ids) => ids.contains(&container.seen.id),
            Selection::Named(name) | Selection::Project(name) => container.runs() && container.seen.name == *name,
        };
        self.on_machine(Request::Read, move |machine| {
            Ok(machine.containers.values().filter(is_selected).map(|container| container.seen.clone()).collect())
        })
    }

    fn changed(&self) -> WakeFuture {
        let engines = self.engines.clone();
        let host = self.host;
        let seen = engines.truth().machine(host).events;
        let has_changed =
            move |machine: &Machine| (machine.events != seen && machine.fault != Some(EngineFault::Hang)).then_some(());
        Box::pin(async move { engines.until(host, has_changed).await })
    }

    fn replicas(&self) -> EngineFuture<Vec<ReplicaId>> {
        self.on_machine(Request::Read, |machine| {
            let mut all: Vec<ReplicaId> = machine.containers.values().filter_map(SimContainer::listed_as).collect();
            all.extend(machine.notes.keys().cloned().map(ReplicaId::lasting));
            all.dedup();
            Ok(all)
        })
    }

    fn remove(&self, replica: ReplicaId) -> EngineFuture<()> {
        self.on_machine(Request::Change, move |machine| {
            let runs =
                machine.containers.values().any(|container| container.is_listed_as(&replica) && container.runs());
            if machine.containers_escape && runs {
                return Err(EngineError::unavailable("the container cannot be killed"));
            }
            machine.containers.retain(|_, container| !container.is_listed_as(&replica));
            if replica.is_lasting() {
                machine.notes.remove(&replica.workload);
            }
            Ok(())
        })
    }

    fn set_restart_policy(&self, id: String, policy: String) -> EngineFuture<()> {
        self.on_machine(Request::Change, move |machine| {
            container(machine, &id).map(|container| container.seen.restart_policy = policy)
        })
    }

    fn start_original(&self, id: String) -> EngineFuture<()> {
        let host = self.host;
        self.call(Request::Start, move |engines, truth| {
            let machine = truth.machine(host);
            let workload = container(machine, &id)?.workload.clone();
            if machine.originals.get(&workload) == Some(&true) {
                return Err(EngineError::refused("the container's cgroup is frozen"));
            }
            engines.begin(truth, host, &id);
            Ok(())
        })
    }

    fn stop(&self, id: String) -> EngineFuture<()> {
        let host = self.host;
        self.call(Request::Change, move |_, truth| {
            truth.stop(host, &id, 0, ExitCause::Manual);
            Ok(())
        })
    }

    fn exec(&self, id: String, _command: Vec<String>, _timeout: Duration) -> EngineFuture<ExecOutput> {
        let host = self.host;
        self.on_machine(Request::Read, move |machine| {
            let has_defect = container(machine, &id)?.defect(host).is_some();
            Ok(ExecOutput { exit_code: Some(has_defect.into()), ..ExecOutput::default() })
        })
    }

    fn record_output(&self, _workload: Name, container: Container) -> WakeFuture {
        let this = self.clone();
        Box::pin(async move { this.until_stopped(&container.id).await })
    }

    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        let part = self.engines.truth().machine(self.host).output.get(workload).map(|lines| OutputPart {
            position: lines.len() as u64,
            lines: lines.iter().skip(after.unwrap_or(0) as usize).cloned().collect(),
        });
        Box::pin(ready(Ok(part)))
    }

    fn network(&self, _replica: &ReplicaId) -> Arc<dyn ReplicaNetwork> {
        Arc::new(Namespaces { access: self.clone(), entered: Mutex::default() })
    }

    fn projects(&self) -> Option<Arc<dyn ProjectEngine>> {
        Some(Arc::new(self.clone()))
    }
}

impl Access {
    async fn until_stopped(&self, id: &str) {
        let has_stopped =
            |machine: &Machine| (!machine.containers.get(id).is_some_and(SimContainer::runs)).then_some(());
        self.engines.until(self.host, has_stopped).await;
    }
}

/// The containers of one replica whose network namespaces the driver has entered. Only these are reachable, and
/// connections bypass the engine.
#[derive(Debug)]
struct Namespaces {
    access: Access,
    entered: Mutex<Vec<Container>>,
}

impl ReplicaNetwork for Namespaces {
    fn expect(&self, _gate: &Gate) {}

    fn enter(&self, containers: &[Container]) {
        *lock(&self.entered) = containers.to_vec();
    }

    fn connect(&self, service: &str, port: u16) -> Pending<TcpStream> {
        self.connect_among(service, port, false, &|_, _| true)
    }

    fn connect_among(
        &self,
        service: &str,
        port: u16,
        _avoids_loopback: bool,
        is_chosen: &dyn Fn(&str, &str) -> bool,
    ) -> Pending<TcpStream> {
        let this = self.access.clone();
        let mut entered = lock(&self.entered).clone();
        entered.retain(|container| {
            container.service == service && container.pid().is_some() && is_chosen(service, &container.id)
        });
        Box::pin(async move {
            let host = this.host;
            let (responding, number) = {
                let mut truth = this.engines.truth();
                let number = truth.next_number();
                let machine: &Machine = truth.machine(host);
                let found = entered.iter().find_map(|container| machine.responding(&container.id, port));
                (found.map(|container| (container.seen.id.clone(), SimProgram::of(&container.command))), number)
            };
            let (id, program) = responding.ok_or(io::ErrorKind::ConnectionRefused)?;
            let address = SocketAddr::new(host.ip(), PRIVATE_PORTS + (number % 10_000) as u16);
            let listener = this.network.tcp_listen(address)?;
            let near = this.network.tcp_connect(address).await?;
            let far = listener.accept().await?;
            tokio::spawn(async move {
                let defect = || this.engines.truth().machine(host).containers.get(&id)?.defect(host);
                let note = |visit, admitted| this.engines.truth().record_request(host, &id, visit, admitted);
                let body = format!("{} {}", program.version, host.0);
                tokio::select! {
                    biased;
                    () = this.until_stopped(&id) => {}
                    () = program::answer(far, body, this.clock.clone(), defect, note) => {}
                }
            });
            Ok(near)
        })
    }

    fn listening_ports(&self, container: &Container) -> BTreeSet<u16> {
        let mut truth = self.access.engines.truth();
        let found = truth.machine(self.access.host).containers.get(&container.id);
        found.and_then(SimContainer::listening_port).into_iter().collect()
    }

    fn announce(&self, announcement: Announcement) -> EngineFuture<BTreeSet<String>> {
        let this = self.access.clone();
        Box::pin(async move {
            let Announcement { content, reloaded, .. } = announcement;
            if !reloaded.is_empty() {
                sleep(RELOAD_DURATION).await;
            }
            if this.network.is_current() {
                for id in &reloaded {
                    this.engines.truth().machine(this.host).resolve(id, &content.pinned);
                }
            }
            Ok(BTreeSet::new())
        })
    }

    /// Simulated programs connect to nothing.
    fn set_links(&self, _links: ReplicaLinks) {}

    fn close(&self) {
        lock(&self.entered).clear();
    }
}
