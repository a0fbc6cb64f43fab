//! The engine operations on individual services of a Compose project.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use postroad_actors::ports::{
    engine::{Container, ContainerPlan, EngineError, EngineErrorKind, EngineFuture, EngineInfo, WakeFuture},
    services::{ExitCause, Finished, Part, ProjectEngine, ProjectNotes, Service, Site},
};
use postroad_cluster::{
    id::Name,
    workload::{data::DataRoot, limits::STOP_TIMEOUT_SECONDS_MAX},
};
use postroad_runtime::locks::lock;
use serde_json::Value;
use tokio::{task::spawn_blocking, time::timeout};

use super::{Shared, SystemEngine};
use crate::workload::docker::{
    client::{Request, escaped},
    compose::services::services,
    definition::setup::Setup,
    early_checks,
    mounts::{unpacked::UnpackedMounts, volume::Volume},
    names::persistent_label,
    project::{creation::Creation, exits, export::export, naming, outdated, removal},
};

/// How long the engine may take to kill a container and respond, after the stop timeout has expired.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for a project's state to be written to disk. After that, the write continues in the background.
const WRITE_WAIT: Duration = Duration::from_secs(5);

impl Shared {
    fn setup_at<'a>(
        &'a self,
        plan: &'a ContainerPlan,
        site: &'a Site,
        ensure_images: &'a (BTreeMap<String, String>, EngineInfo),
    ) -> Setup<'a> {
        let mut setup = self.setup(plan, site.epoch, Some(&site.gate), ensure_images);
        if site.is_lasting {
            setup.labels.extend([persistent_label(site.epoch, &site.gate)]);
        }
        setup
    }

    fn creation<'a>(&'a self, setup: &'a Setup<'a>, site: &'a Site) -> Creation<'a> {
        Creation { client: &self.client, tool: &self.tool, names: &self.names, setup, site }
    }
}

impl SystemEngine {
    /// Returns the host path of a data root, or `None` if the volume is missing or is only mounted for containers.
    async fn directory(&self, root: &DataRoot) -> Result<Option<PathBuf>, EngineError> {
        Ok(match root {
            DataRoot::Path(path) => Some(path.into()),
            DataRoot::Volume(name) => match self.volume(name).await? {
                Volume::Kept(path) | Volume::Bound(path) => Some(path),
                Volume::Missing | Volume::Elsewhere(_) => None,
            },
        })
    }
}

async fn read<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, EngineError> {
    spawn_blocking(work).await.map_err(|lost| EngineError::new(EngineErrorKind::Unanswered, lost.to_string()))
}

async fn write(workload: Name, work: impl FnOnce(&Name) -> io::Result<()> + Send + 'static) {
    let writing = spawn_blocking(move || {
        if let Err(error) = work(&workload) {
            tracing::warn!(%workload, %error, "could not record which services have finished or are stopped");
        }
    });
    let _ = timeout(WRITE_WAIT, writing).await;
}

impl ProjectEngine for SystemEngine {
    fn services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError> {
        let mut all = services(plan)?;
        // On Podman, a service's old and new containers cannot run at the same time. The Compose tool creates the
        // containers directly there, instead of through templates, and would replace the old ones.
        if lock(&self.0.info).as_ref().is_some_and(|info| info.is_podman) {
            for service in &mut all {
                service.starts_first = false;
                service.may_overlap = false;
            }
        }
        Ok(all)
    }

    fn provide(&self, plan: Arc<ContainerPlan>, site: Site) -> EngineFuture<()> {
        self.with(|shared| async move {
            shared.disks.check(&shared.client, &plan).await?;
            // Leave the image names empty, because no container is created here.
            let ensure_images = (BTreeMap::new(), shared.cached_info().await?);
            let setup = shared.setup_at(&plan, &site, &ensure_images);
            shared.creation(&setup, &site).provide().await
        })
    }

    fn create(&self, plan: Arc<ContainerPlan>, site: Site, part: Part) -> EngineFuture<()> {
        self.with(|shared| async move {
            let ensure_images = shared.ensure_images(&plan, None).await?;
            let setup = shared.setup_at(&plan, &site, &ensure_images);
            shared.creation(&setup, &site).create(part).await
        })
    }

    fn rename(&self, plan: Arc<ContainerPlan>, container: Container) -> EngineFuture<()> {
        self.with(|shared| async move { naming::take_name(&shared.client, &plan, &container).await })
    }

    fn restore_names(&self, workload: Name) -> EngineFuture<()> {
        self.with(|shared| async move { naming::restore(&shared.client, &workload).await })
    }

    fn start(&self, container: String) -> EngineFuture<()> {
        self.with(|shared| async move {
            match shared.post_action(&container, "start", &Value::Null).await {
                // Some engine versions report a pruned network with a different status.
                Err(error) if error.message.contains("network") && error.message.ends_with("not found") => {
                    Err(EngineError { kind: EngineErrorKind::Missing, ..error })
                }
                started => started,
            }
        })
    }

    fn stop(&self, container: String, grace: Duration) -> EngineFuture<()> {
        let seconds = grace.as_millis().div_ceil(1_000).min(STOP_TIMEOUT_SECONDS_MAX.into()) as u64;
        let request = Request::post(format!("/containers/{}/stop?t={seconds}", escaped(&container)));
        let request = request.timeout(Duration::from_secs(seconds) + KILL_TIMEOUT);
        self.with(|shared| async move { shared.client.call(request).await.map(drop) })
    }

    fn run_health_check(&self, container: String) -> EngineFuture<bool> {
        self.with(|shared| async move {
            let inspected = shared.client.get(&format!("/containers/{}/json", escaped(&container))).await?;
            Ok(early_checks::run_check(&shared.client, &container, &inspected["Config"]).await?.unwrap_or(true))
        })
    }

    fn exit_cause(&self, container: Container) -> EngineFuture<ExitCause> {
        self.with(|shared| async move {
            let is_podman = shared.cached_info().await?.is_podman;
            exits::cause(&shared.client, &container, is_podman).await
        })
    }

    fn remove(&self, container: String) -> EngineFuture<()> {
        self.with(|shared| async move {
            shared.delete(format!("/containers/{}", escaped(&container))).await?;
            shared.outputs.forget(&container);
            Ok(())
        })
    }

    fn read_notes(&self, workload: Name) -> EngineFuture<ProjectNotes> {
        let files = self.0.notes.clone();
        Box::pin(read(move || files.read_notes(&workload)))
    }

    fn write_notes(&self, workload: Name, notes: ProjectNotes) -> WakeFuture {
        let files = self.0.notes.clone();
        Box::pin(write(workload, move |workload| files.write_notes(workload, &notes)))
    }

    fn read_finished(&self, workload: Name, root: DataRoot) -> EngineFuture<Finished> {
        let this = self.clone();
        Box::pin(async move {
            let directory = this.directory(&root).await?;
            read(move || this.0.notes.read_finished(&workload, &root, directory.as_deref())).await
        })
    }

    fn write_finished(&self, workload: Name, root: DataRoot, finished: Finished) -> EngineFuture<()> {
        let this = self.clone();
        Box::pin(async move {
            let directory = this.directory(&root).await?;
            let files = this.0.notes.clone();
            write(workload, move |workload| files.write_finished(workload, &root, directory.as_deref(), &finished))
                .await;
            Ok(())
        })
    }

    fn export(&self, plan: Arc<ContainerPlan>) -> EngineFuture<String> {
        self.with(|shared| async move {
            let (images, info) = shared.ensure_images(&plan, None).await?;
            let directory = shared.exports.join(plan.workload.as_str());
            // The project gets its own copy of the files, because the node removes its copy with the workload.
            let unpacked = UnpackedMounts::new(directory.join("mounted"));
            if let Some(spec) = &plan.program.containers {
                unpacked.provide(&shared.images, spec, None).await?;
            }
            export(&shared.client, &plan, &images, &info, &directory, unpacked.directory()).await
        })
    }

    fn await_removal(&self, workload: Name) -> EngineFuture<bool> {
        self.with(|shared| async move { removal::wait(&shared.client, &shared.names, &workload).await })
    }

    fn find_outdated(
        &self,
        networks: BTreeMap<String, Value>,
        volumes: BTreeMap<String, Value>,
    ) -> EngineFuture<Vec<String>> {
        self.with(|shared| async move { outdated::list(&shared.client, &shared.names, &networks, &volumes).await })
    }
}
