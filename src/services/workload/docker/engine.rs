//! Implements the node's engine port for this host's Docker or Podman.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::select;
use hyper::StatusCode;
use postroad_actors::ports::{
    command::{CommandRequest, StartedCommand},
    engine::{
        CgroupDriver, Container, ContainerPlan, ContainerState, Engine, EngineError, EngineErrorKind, EngineFuture,
        EngineInfo, ExecOutput, Gate, OneOffContainer, ReplicaId, ReplicaNetwork, Selection, WakeFuture,
    },
    foreign::ForeignEngine,
    links::{ImagePeers, PeerStream},
    original::{Description, OriginalQuery, StorageTask},
    replica::OutputFuture,
    services::ProjectEngine,
};
use postroad_api::types::adoptable::RunningContainer;
use postroad_cluster::{
    id::Name,
    workload::{container::PinnedImage, lease::Epoch, preparer::VolumeClaims},
};
use postroad_core::collect::Collect;
use postroad_host::{config::Workload, output::errors::Failure};
use postroad_runtime::locks::lock;
use serde_json::{Value, json};

use super::{
    client::{Client, Request, escaped},
    commands::Commands,
    compose::{self, Tool},
    definition::{
        create::{Setup, create},
        original::describe,
        ports, provided,
    },
    early_checks::EarlyChecks,
    events::Events,
    exec,
    images::{Credentials, Images},
    inspect::{self, CONTAINERS, NETWORKS},
    mounts::{
        claims::StoredClaims,
        disks::RecordedDisks,
        request::scratch,
        storage::{self, Storage},
        unpacked::UnpackedMounts,
    },
    names::{Names, TRIAL},
    network::ContainerNetwork,
    output::Outputs,
    project::notes::NoteFiles,
};
use crate::workload::output_log;

mod data;
mod foreign;
mod owner;
mod services;
mod volumes;

/// The subdirectory of the data directory that holds the node's engine state.
const DIRECTORY: &str = "engine";

/// The file in that directory that stores the node's owner ID.
const OWNER_FILE: &str = "owner";

/// The stop timeout for stray containers, which must not run on this host.
const STOP_SECONDS: u32 = 2;

/// The maximum number of cached dry runs. A host prepares two or three revisions of each of its workloads.
const TRIALS_MAX: usize = 1_024;

/// The Docker or Podman engine on the configured socket.
#[derive(Clone)]
pub struct SystemEngine(Arc<Shared>);

struct Shared {
    client: Client,
    names: Names,
    tool: Tool,
    images: Images,
    events: Events,
    early_checks: Arc<EarlyChecks>,
    notes: NoteFiles,
    outputs: Outputs,
    commands: Commands,
    /// The cached engine info. Fetching it takes longer than creating a container.
    info: Mutex<Option<EngineInfo>>,
    /// The digests of the plans whose dry run (trial) passed.
    passed: Mutex<BTreeSet<[u8; 32]>>,
    /// Locked while dry-run containers exist, because all dry runs of a workload use the same container name.
    trial: tokio::sync::Mutex<()>,
    disks: RecordedDisks,
    claims: StoredClaims,
    /// Whether the volume claims have been updated from a cluster snapshot since the node started. The lock also
    /// serializes changes to the holder containers, which protect the claimed volumes from pruning.
    has_claims: tokio::sync::Mutex<bool>,
    /// The gate directory that dry-run containers mount. With it, a dry run verifies long before a failover that the
    /// containers can be fenced.
    trial_gate: String,
    /// The directory for the relative bind mounts of projects.
    mounts: PathBuf,
    unpacked: Arc<UnpackedMounts>,
    /// The directory that projects are exported to, so that they can run without Postroad.
    exports: PathBuf,
}

impl fmt::Debug for SystemEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SystemEngine({})", self.0.client.socket().display())
    }
}

impl SystemEngine {
    /// Sets up the engine port for the node with this data directory. It sends no requests, so the engine does not have
    /// to be running yet.
    ///
    /// # Errors
    /// Fails if the node's engine state files cannot be created or read.
    pub fn open(data: &Path, socket: PathBuf, config: &Workload) -> Result<Self, Failure> {
        let directory = data.join(DIRECTORY);
        let positions = directory.join("output");
        let gate = std::path::absolute(&directory).unwrap_or_else(|_| directory.clone()).join("trial");
        let created =
            [&positions, &gate].iter().try_for_each(|path| DirBuilder::new().recursive(true).mode(0o700).create(path));
        let owner = created.and_then(|()| owner::load_or_generate(&directory)).map_err(|error| {
            let message = format!("could not use the directory {}: {error}", directory.display());
            Failure::failed("COPIES", message).hint("Check the directory's owner and the disk")
        })?;
        let client = Client::new(socket);
        let absolute = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        let usual = Credentials::of_this_user();
        let credentials = Credentials { directory: config.docker_config.clone().unwrap_or(usual.directory), ..usual };
        Ok(Self(Arc::new(Shared {
            names: Names::new(owner),
            tool: Tool::new(config.compose.clone()),
            images: Images::open(client.clone(), directory.join("images"), credentials),
            events: Events::new(client.clone()),
            early_checks: EarlyChecks::new(client.clone()),
            notes: NoteFiles::new(directory.join("projects")),
            outputs: Outputs::new(client.clone(), data, positions),
            commands: Commands::new(client.clone(), &directory),
            client,
            info: Mutex::default(),
            passed: Mutex::default(),
            trial: tokio::sync::Mutex::default(),
            disks: RecordedDisks::new(absolute.join(DIRECTORY).join("disks")),
            claims: StoredClaims::open(directory.join("volumes.json")),
            has_claims: tokio::sync::Mutex::default(),
            trial_gate: gate.display().to_string(),
            mounts: absolute.join(storage::DIRECTORY),
            unpacked: UnpackedMounts::new(absolute.join(DIRECTORY).join("unpacked")),
            exports: absolute.join("exported"),
        })))
    }

    fn with<T, F>(&self, call: impl FnOnce(Arc<Shared>) -> F) -> EngineFuture<T>
    where
        F: Future<Output = Result<T, EngineError>> + Send + 'static,
    {
        Box::pin(call(Arc::clone(&self.0)))
    }
}

impl Shared {
    async fn query_info(&self) -> Result<EngineInfo, EngineError> {
        let info = self.client.info().await?;
        *lock(&self.info) = Some(info.clone());
        self.commands.end_abandoned();
        Ok(info)
    }

    /// Ensures that a plan's images are present, and returns their engine names along with the engine info.
    async fn ensure_images(
        &self,
        plan: &ContainerPlan,
        peers: Option<&dyn ImagePeers>,
    ) -> Result<(BTreeMap<String, String>, EngineInfo), EngineError> {
        let spec = plan.program.containers.as_ref().ok_or_else(|| EngineError::refused("the workload is a process"))?;
        let images = self.images.ensure(&spec.images, peers).await?;
        self.unpacked.provide(&self.images, spec, peers).await?;
        Ok((images, self.cached_info().await?))
    }

    /// Returns the cached engine info, or fetches it if there is none.
    async fn cached_info(&self) -> Result<EngineInfo, EngineError> {
        let known = lock(&self.info).clone();
        match known {
            Some(info) => Ok(info),
            None => self.query_info().await,
        }
    }

    fn setup<'a>(
        &'a self,
        plan: &'a ContainerPlan,
        epoch: Epoch,
        gate: Option<&'a Gate>,
        (images, info): &'a (BTreeMap<String, String>, EngineInfo),
    ) -> Setup<'a> {
        let replica = ReplicaId { workload: plan.workload.clone(), epoch };
        Setup {
            name: self.names.replica(&replica),
            labels: self.names.labels(&replica),
            epoch,
            gate,
            plan,
            images,
            unpacked: self.unpacked.directory(),
            info,
        }
    }

    async fn prepare(&self, plan: &ContainerPlan, peers: Option<&dyn ImagePeers>) -> Result<(), EngineError> {
        // Check the disks first. If the engine's own disk is not mounted, its images and volumes only seem to be gone.
        self.disks.check(&self.client, plan).await?;
        // Check the ports before pulling, because this host may become the owner during the pull.
        let has_ports = ports::check(plan).await;
        let ensure_images = self.ensure_images(plan, peers).await?;
        has_ports?;
        // Include the missing mounts and networks in the cache key, so that losing one triggers a new dry run.
        let missing = provided::find_missing(&self.client, plan).await?;
        let described = json!([plan.workload, plan.program, ensure_images.1.version, missing]).to_string();
        let definition = plan.definition.as_ref().map_or(&[][..], |definition| &definition.0);
        let digest = postroad_trust::sha256(&[described.as_bytes(), definition]);
        if lock(&self.passed).contains(&digest) {
            return Ok(());
        }
        let _guard = self.trial.lock().await;
        let trial = ReplicaId { workload: plan.workload.clone(), epoch: TRIAL };
        self.remove(&trial).await?;
        // The dry run never starts a container, so no cgroup is created. The engine still validates the format of the
        // cgroup parent.
        let cgroup_parent = match ensure_images.1.cgroup_driver {
            CgroupDriver::Cgroupfs => "/postroad/trial".to_owned(),
            CgroupDriver::Systemd => "postroad-trial.slice".to_owned(),
        };
        let gate = Gate { directory: self.trial_gate.clone(), cgroup_parent, cgroup: String::new() };
        let plan = data::for_trial(plan);
        let created = create(&self.client, &self.tool, &self.setup(&plan, TRIAL, Some(&gate), &ensure_images)).await;
        // If the engine is unresponsive, leave the containers for the next dry run or cleanup.
        if !created.as_ref().is_err_and(EngineError::is_transient) {
            self.remove(&trial).await?;
        }
        created?;
        let mut passed = lock(&self.passed);
        if passed.len() >= TRIALS_MAX {
            passed.clear();
        }
        passed.insert(digest);
        Ok(())
    }

    async fn start(&self, plan: &ContainerPlan, epoch: Epoch, gate: &Gate) -> Result<(), EngineError> {
        if plan.program.workload_kind().has_services() {
            let ensure_images = self.ensure_images(plan, None).await?;
            return compose::start(&self.client, &self.names, &self.setup(plan, epoch, Some(gate), &ensure_images))
                .await;
        }
        let replica = Selection::Replica(ReplicaId { workload: plan.workload.clone(), epoch });
        for container in inspect::containers(&self.client, &self.names, replica).await? {
            if container.state == ContainerState::Created {
                self.post_action(&container.id, "start", &Value::Null).await?;
            }
        }
        Ok(())
    }

    async fn post_action(&self, container: &str, action: &str, body: &Value) -> Result<(), EngineError> {
        self.client.post(&format!("/containers/{}/{action}", escaped(container)), body).await.map(drop)
    }

    async fn remove(&self, replica: &ReplicaId) -> Result<(), EngineError> {
        for id in inspect::list_for_replica(&self.client, &self.names, CONTAINERS, replica).await? {
            // Never pass `v=1`, which can delete an anonymous volume that the container inherited.
            self.delete(format!("/containers/{}?force=1", escaped(&id))).await?;
            self.outputs.forget(&id);
        }
        for (_, volume) in scratch(&self.client, &self.names)
            .await?
            .into_iter()
            .filter(|(volume_replica, _)| volume_replica == replica)
        {
            self.delete(format!("/volumes/{}", escaped(&volume))).await?;
        }
        self.remove_networks(replica).await?;
        if replica.is_lasting() {
            self.notes.remove_notes(&replica.workload);
        }
        Ok(())
    }

    async fn delete(&self, path: String) -> Result<(), EngineError> {
        let response = self.client.send(Request::delete(path)).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(());
        }
        // Another call from this node may already be removing it.
        let kind = response.message().contains("in progress").then_some(EngineErrorKind::Unanswered);
        response.success().map(drop).map_err(|error| EngineError { kind: kind.unwrap_or(error.kind), ..error })
    }
}

impl Engine for SystemEngine {
    fn info(&self) -> EngineFuture<EngineInfo> {
        self.with(|shared| async move { shared.query_info().await })
    }

    fn describe(&self, query: OriginalQuery) -> EngineFuture<Option<Description>> {
        self.with(|shared| async move { describe(&shared.client, &shared.tool, query).await })
    }

    fn list_running(&self) -> EngineFuture<Vec<RunningContainer>> {
        self.with(|shared| async move { super::foreign::list(&shared.client).await })
    }

    fn find_image(&self, reference: String) -> EngineFuture<Option<String>> {
        self.with(|shared| async move { shared.images.find(&reference).await })
    }

    fn pin(&self, reference: String, id: Option<String>) -> EngineFuture<PinnedImage> {
        self.with(|shared| async move { shared.images.pin(&reference, id.as_deref()).await })
    }

    fn storage(&self, task: StorageTask) -> EngineFuture<Value> {
        self.with(|shared| async move {
            let Shared { client, names, images, trial, mounts, .. } = &*shared;
            Storage { client, names, images, trial, directory: mounts }.run(task).await
        })
    }

    fn serve_images(&self, stream: Box<dyn PeerStream>, allowed: Vec<PinnedImage>) -> WakeFuture {
        let images = self.0.images.clone();
        Box::pin(async move { images.serve(stream, &allowed).await })
    }

    fn receive_image(&self, client: Box<dyn PeerStream>, image: PinnedImage) -> WakeFuture {
        let images = self.0.images.clone();
        Box::pin(async move { images.accept(client, &image).await })
    }

    fn keep_images(&self, images: Vec<PinnedImage>) -> EngineFuture<()> {
        let needed: BTreeSet<PinnedImage> = images.into_iter().collect_set();
        self.with(|shared| async move {
            shared.images.clean_up(&needed).await?;
            shared.unpacked.clean_up(&shared.client).await
        })
    }

    fn fetch_image(&self, image: PinnedImage, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()> {
        let images = BTreeMap::from([(String::new(), image)]);
        self.with(|shared| async move { shared.images.ensure(&images, peers.as_deref()).await.map(drop) })
    }

    fn keep_volumes(&self, claims: VolumeClaims) -> EngineFuture<()> {
        self.with(|shared| async move { shared.keep_volumes(claims).await })
    }

    fn prepare(&self, plan: Arc<ContainerPlan>, peers: Option<Arc<dyn ImagePeers>>) -> EngineFuture<()> {
        self.with(|shared| async move { shared.prepare(&plan, peers.as_deref()).await })
    }

    fn create(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate) -> EngineFuture<()> {
        self.with(|shared| async move {
            shared.disks.check(&shared.client, &plan).await?;
            let ensure_images = shared.ensure_images(&plan, None).await?;
            create(&shared.client, &shared.tool, &shared.setup(&plan, epoch, Some(&gate), &ensure_images)).await
        })
    }

    fn start(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate) -> EngineFuture<()> {
        self.with(|shared| async move { shared.start(&plan, epoch, &gate).await })
    }

    fn start_one_off(
        &self,
        plan: Arc<ContainerPlan>,
        requested: OneOffContainer,
    ) -> EngineFuture<(String, StartedCommand)> {
        self.with(|shared| async move {
            shared.disks.check(&shared.client, &plan).await?;
            let ensure_images = shared.ensure_images(&plan, None).await?;
            let setup = shared.setup(&plan, requested.name, Some(&requested.gate), &ensure_images);
            super::one_off::start(&shared.client, &shared.tool, setup, &requested).await
        })
    }

    fn inspect(&self, selection: Selection) -> EngineFuture<Vec<Container>> {
        self.with(|shared| async move {
            let mut containers = inspect::containers(&shared.client, &shared.names, selection).await?;
            shared.early_checks.apply(&mut containers);
            Ok(containers)
        })
    }

    fn changed(&self) -> WakeFuture {
        let either = select(self.0.events.changed(), self.0.early_checks.passed());
        Box::pin(async move { drop(either.await) })
    }

    fn replicas(&self) -> EngineFuture<Vec<ReplicaId>> {
        self.with(|shared| async move {
            let mut owned = inspect::owned(&shared.client, &shared.names, CONTAINERS).await?;
            owned.extend(inspect::owned(&shared.client, &shared.names, NETWORKS).await?);
            owned.extend(scratch(&shared.client, &shared.names).await?);
            let mut replicas: BTreeSet<ReplicaId> = owned.into_iter().map(|(replica, _)| replica).collect_set();
            replicas.extend(shared.notes.workloads().into_iter().map(ReplicaId::lasting));
            Ok(replicas.into_iter().collect())
        })
    }

    fn remove(&self, replica: ReplicaId) -> EngineFuture<()> {
        self.with(|shared| async move {
            if replica.epoch != TRIAL {
                return shared.remove(&replica).await;
            }
            // A dry run that is in progress removes its own containers.
            let Ok(_guard) = shared.trial.try_lock() else { return Ok(()) };
            shared.remove(&replica).await
        })
    }

    fn set_restart_policy(&self, container: String, policy: String) -> EngineFuture<()> {
        let (name, retries) = policy.split_once(':').unwrap_or((&policy, "0"));
        let retries: u32 = retries.parse().unwrap_or_default();
        let body = json!({ "RestartPolicy": { "Name": name, "MaximumRetryCount": retries } });
        self.with(|shared| async move {
            match shared.post_action(&container, "update", &body).await {
                // Podman before 5.1 does not have this endpoint, and returns the same error as for a missing container.
                Err(error) if error.kind == EngineErrorKind::Missing => {
                    shared.client.get(&format!("/containers/{}/json", escaped(&container))).await?;
                    Err(EngineError::refused(
                        "this engine cannot change a container's restart policy. Recreate the container with --restart \
                         no",
                    ))
                }
                updated => updated,
            }
        })
    }

    fn start_original(&self, container: String) -> EngineFuture<()> {
        self.with(|shared| async move { shared.post_action(&container, "start", &Value::Null).await })
    }

    fn stop(&self, container: String) -> EngineFuture<()> {
        let action = format!("stop?t={STOP_SECONDS}");
        self.with(|shared| async move { shared.post_action(&container, &action, &Value::Null).await })
    }

    fn exec(&self, container: String, command: Vec<String>, timeout: Duration) -> EngineFuture<ExecOutput> {
        self.with(|shared| async move {
            // Spawn a task, so that the command is killed at its timeout even if the caller is canceled.
            let running = tokio::spawn(async move { exec::run(&shared.client, &container, command, timeout).await });
            running
                .await
                .unwrap_or_else(|lost| Err(EngineError::unavailable(format!("the command was interrupted: {lost}"))))
        })
    }

    fn start_command(&self, container: String, request: CommandRequest) -> EngineFuture<StartedCommand> {
        self.with(|shared| async move { shared.commands.start(container, request).await })
    }

    fn record_output(&self, workload: Name, container: Container) -> WakeFuture {
        let outputs = self.0.outputs.clone();
        Box::pin(async move { outputs.record(&workload, &container).await })
    }

    fn output(&self, workload: &Name, after: Option<u64>) -> OutputFuture {
        output_log::read_soon(self.0.outputs.file(workload), after)
    }

    fn network(&self, replica: &ReplicaId) -> Arc<dyn ReplicaNetwork> {
        Arc::new(ContainerNetwork::new(replica.workload.clone()))
    }

    fn projects(&self) -> Option<Arc<dyn ProjectEngine>> {
        Some(Arc::new(self.clone()))
    }

    fn foreign(&self) -> Option<Arc<dyn ForeignEngine>> {
        Some(Arc::new(self.clone()))
    }
}
