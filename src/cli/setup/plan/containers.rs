//! Plans the container engine of a host that runs workloads.

use super::{Host, Step, edits::Edits};
use crate::cli::setup::docker;

/// Records what the host can run, or a note about why it cannot. Returns the step that installs or starts Docker.
pub(super) fn plan(host: &mut Host, edits: &mut Edits, may_install: bool) -> Option<Step> {
    let facts = &host.inspected.facts;
    let configuration = edits.configuration;
    let engine = configuration.get("workload.engine");
    let limits_users = configuration.get("workload.users").is_some_and(|users| !users.is_empty());
    if limits_users && engine.is_none() {
        host.notes.push(
            "containers are disabled, because workload.users would not restrict them. To allow them, set \
             workload.engine"
                .to_owned(),
        );
        return None;
    }
    let uses_docker = engine.as_ref().is_none_or(|engine| engine.ends_with("/run/docker.sock"));
    if let Some(note) = docker::obstacle(facts, uses_docker) {
        host.notes.push(note);
        return None;
    }
    let docker = docker::plan(facts, may_install);
    host.has_compose = docker.has_compose || configuration.get("workload.compose").is_some();
    host.has_engine = docker.has_engine || engine.is_some();
    if host.has_engine {
        edits.fill("workload.engine", "/run/docker.sock");
    }
    if !uses_docker {
        return None;
    }
    host.notes.extend(docker.note.filter(|_| !host.has_compose || !docker.has_engine));
    docker.install.map(Step::Docker)
}
