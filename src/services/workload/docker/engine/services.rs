//! The engine's calls for single services of a project.

use std::{sync::Arc, time::Duration};

use postroad_actors::ports::{
    engine::{ContainerPlan, EngineError, EngineFuture, Gate},
    services::{Part, ProjectEngine, Service},
};
use postroad_cluster::workload::{lease::Epoch, limits::STOP_TIMEOUT_SECONDS_MAX};
use serde_json::Value;

use super::SystemEngine;
use crate::workload::docker::{
    client::{Request, escaped},
    compose::services::services,
    definition::create::create_part,
};

/// How long the engine may take to kill a container whose time to stop is over, and to answer.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

impl ProjectEngine for SystemEngine {
    fn services(&self, plan: &ContainerPlan) -> Result<Vec<Service>, EngineError> {
        services(plan)
    }

    fn create(&self, plan: Arc<ContainerPlan>, epoch: Epoch, gate: Gate, part: Part) -> EngineFuture<()> {
        self.with(|shared| async move {
            let ingredients = shared.ingredients(&plan, None).await?;
            create_part(&shared.client, &shared.tool, &shared.setup(&plan, epoch, Some(&gate), &ingredients), &part)
                .await
        })
    }

    fn start(&self, container: String) -> EngineFuture<()> {
        self.with(|shared| async move { shared.act(&container, "start", &Value::Null).await })
    }

    fn stop(&self, container: String, grace: Duration) -> EngineFuture<()> {
        let seconds = grace.as_millis().div_ceil(1_000).min(STOP_TIMEOUT_SECONDS_MAX.into()) as u64;
        let request = Request::post(format!("/containers/{}/stop?t={seconds}", escaped(&container)));
        let request = request.timeout(Duration::from_secs(seconds) + KILL_TIMEOUT);
        self.with(|shared| async move { shared.client.call(request).await.map(drop) })
    }

    fn remove(&self, container: String) -> EngineFuture<()> {
        self.with(|shared| async move {
            shared.delete(format!("/containers/{}", escaped(&container))).await?;
            shared.outputs.forget(&container);
            Ok(())
        })
    }
}
