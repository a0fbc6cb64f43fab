//! Chooses what a new replica's keeper will supervise: running adopted containers, new containers, or a project that
//! may have both.

use postroad_cluster::workload::container::original::OriginalOrder;
use postroad_core::collect::Collect;
use serde_json::json;

use super::{
    host::Host,
    launch::first_process,
    original,
    project_state::{is_persistent, terms},
    replica::Replica,
};
use crate::ports::{
    engine::{Container, EngineError},
    fence::{FenceSubject, FirstProcess, HeldProject},
    replica::ReplicaStart,
    services::{ProjectNotes, Service},
};

pub(super) struct Choice {
    pub(super) subject: FenceSubject,
    /// The adopted containers, if the replica takes them over.
    pub(super) taken: Vec<Container>,
}

/// Retries until the engine responds, so the caller must apply a timeout. `services` is set for a project.
pub(super) async fn choose_subject(
    host: &Host,
    replica: &Replica,
    start: &ReplicaStart,
    services: Option<&[Service]>,
) -> Choice {
    let attempt = || async {
        let outcome = try_to_choose(host, replica, start, services).await;
        outcome.inspect_err(|error| replica.note_delay(error))
    };
    host.retry_until_ok(attempt).await
}

async fn try_to_choose(
    host: &Host,
    replica: &Replica,
    start: &ReplicaStart,
    services: Option<&[Service]>,
) -> Result<Choice, EngineError> {
    let is_original = replica.state().is_original;
    let mut taken = Vec::new();
    let mut earlier = None;
    if is_original && let Some(view) = &start.setup.original {
        if view.order == OriginalOrder::TakeOver {
            taken = original::disable_restart_policies(host, &start.workload, &view.original).await?;
        } else if let Some(engine) = host.engine.projects() {
            let notes = engine.read_notes(start.workload.clone()).await?;
            let is_recorded = |id: &String| view.original.containers.iter().any(|container| container.id == *id);
            // Reuse the adopted containers only if the keeper's settings are unchanged, because they cannot be given
            // different limits or secret files.
            if !notes.adopted.is_empty()
                && notes.terms == terms(&start.program)
                && notes.originals.iter().all(is_recorded)
            {
                earlier = Some(notes);
            }
        }
    }
    let originals: Vec<FirstProcess> = taken.iter().filter_map(first_process).collect();
    if originals.is_empty() {
        // None of the adopted containers is running. The replica gets new containers, unless it restarts the adopted
        // containers that the previous replica ran.
        taken.clear();
        replica.change(|state| state.is_original = earlier.is_some());
    } else if services.is_none() {
        return Ok(Choice { subject: FenceSubject::Original(originals), taken });
    }

    let cgroup_driver = host.engine.info().await?.cgroup_driver;
    let limits = start.program.limits;
    let secrets = start.secrets.clone();
    let Some(services) = services else {
        return Ok(Choice { subject: FenceSubject::Gated { cgroup_driver, limits, secrets }, taken });
    };
    let mut held = HeldProject {
        terms: terms(&start.program),
        has_project_networks: start.setup.has_level_4,
        ..HeldProject::default()
    };
    if is_persistent(start) {
        held.lasting = json!([start.setup.added, held.terms]).to_string();
    }
    if let Some(ProjectNotes { originals, adopted, .. }) = earlier {
        held.originals = originals.into_iter().collect();
        held.adopted = adopted;
    } else if !originals.is_empty() {
        held.originals = originals.iter().map(|process| process.container.clone()).collect();
        held.adopted = services.iter().map(|service| (service.name.clone(), service.settings.clone())).collect_map();
    }
    Ok(Choice { subject: FenceSubject::Project { cgroup_driver, limits, secrets, originals, held }, taken })
}
