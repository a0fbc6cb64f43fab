//! Validation rules and audit messages for container workloads.

use postroad_core::level::Level;

use super::refusals::{invalid, name_of, unknown};
use crate::{
    capability::{Applied, ClusterInfo},
    id::{Name, NodeId},
    printable::{cleaned, printable},
    refusal::{Refusal, code},
    workload::{
        container::{
            ContainerSpec, ONLY_SERVICE, is_engine_name,
            mount::{Anchor, Mount},
        },
        limits::{EXEC_NOTE_BYTES_MAX, SERVICE_BYTES_MAX, SERVICES_MAX},
        record::{ProgramSpec, WorkloadRecords, WorkloadSpec},
        spec::{kind::WorkloadKind, settings::HOME},
    },
};

/// Rejects a program whose definition is not stored.
pub(super) fn check_definition(records: &WorkloadRecords, name: &Name, program: &ProgramSpec) -> Result<(), Refusal> {
    if program.definition().is_none_or(|at| records.definitions.contains_key(&at)) {
        return Ok(());
    }
    Err(Refusal::new(
        code::WORKLOAD_REVISION_UNKNOWN,
        format!("that container definition of {name} is no longer stored"),
        format!("Choose a later revision, or deploy a new one: postroad workload history {name}"),
    ))
}

/// Rejects moving or duplicating a workload that an [`Anchor`] ties to its node, as long as a revision with that anchor
/// is running or is a possible rollback target. If the anchor is the workload's data, nodes may be added, and the
/// ownership rules apply from then on. If the workload's node was removed by force, another node may be listed.
pub(super) fn check_anchor(records: &WorkloadRecords, name: &Name, spec: &WorkloadSpec) -> Result<(), Refusal> {
    if let Some(known) = records.workloads.get(name) {
        let before = &known.spec.on;
        let has_several_replicas = spec.policy.replicas > 1 || spec.has_two_slots();
        let holds = |anchor: &Anchor| {
            let is_widened = spec.has_data() && before.iter().all(|node| spec.on.contains(node));
            let is_moved = !before.is_empty() && *before != spec.on && !(anchor.is_data() && is_widened);
            (is_moved || has_several_replicas) && (!anchor.is_data() || known.ownership.is_none())
        };
        let anchors = known.programs_in_use().filter_map(|program| program.containers.as_ref()?.anchor());
        if let Some(anchor) = anchors.chain(known.spec.anchor()).find(holds) {
            return Err(anchor.holds(name));
        }
    }
    spec.anchor().map_or(Ok(()), |anchor| anchor.check(name, spec.on.len(), spec.policy.replicas, spec.has_two_slots()))
}

/// Rejects moving a workload away from its data.
pub(super) fn check_move(name: &Name, spec: &WorkloadSpec, node: NodeId) -> Result<(), Refusal> {
    spec.anchor().filter(|_| !spec.on.contains(&node)).map_or(Ok(()), |anchor| Err(anchor.holds(name)))
}

/// Rejects containers that no engine could run.
pub(super) fn check(name: &Name, spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    let Some(containers) = &spec.program.containers else { return Ok(()) };
    cluster.check_level(Level(2))?;
    if let Some(image) = containers.images.values().find(|image| !image.is_valid()) {
        let found = format!("the image {:?} of {name} is not pinned", cleaned(&image.reference, SERVICE_BYTES_MAX));
        return invalid(found, "Use the image name that the engine uses: --image nginx:1.27");
    }
    let is_wrong = |mount: &&Mount| !mount.is_valid() || !containers.images.contains_key(&mount.service);
    if let Some(mount) = containers.mounts.iter().find(is_wrong) {
        let found = format!("the mount {:?} of {name} is not valid", cleaned(&mount.place(), SERVICE_BYTES_MAX));
        return invalid(found, "Use absolute paths. A volume name may contain only letters, digits, _, - and .");
    }
    let settings = &spec.program.settings;
    if settings.env_file.is_some() {
        let found = format!("{name} runs in containers, which cannot use an environment file on the host");
        return invalid(found, "Pass the variables with --env or --secret-env");
    }
    if settings.workdir.as_deref() == Some(HOME) {
        return invalid(
            format!("{HOME} is not a valid working directory for the containers of {name}"),
            "Specify the path: --workdir /app",
        );
    }
    let kind = spec.program.workload_kind();
    if kind.has_services() {
        return check_project(name, spec, containers);
    }
    if !containers.images.keys().eq([ONLY_SERVICE]) || containers.service != ONLY_SERVICE {
        let found = format!("{name} is a single container, with one image and no services");
        return invalid(found, "Remove --service, or use a Compose project: --compose FILE");
    }
    if kind.updates_in_second_slot() && containers.uses_host_network {
        let found = format!("{name} uses the host network, so its old and new containers would need the same port");
        return invalid(found, "Run it as a plain container: --kind container");
    }
    Ok(())
}

fn check_project(name: &Name, spec: &WorkloadSpec, containers: &ContainerSpec) -> Result<(), Refusal> {
    let services = &containers.images;
    if containers.definition.is_none() || !(1..=SERVICES_MAX).contains(&services.len()) {
        let found = format!("{name} needs a Compose file with 1 to {SERVICES_MAX} services");
        return invalid(found, "Specify the file, or split up the project: --compose compose.yaml");
    }
    if let Some(service) = services.keys().find(|service| !is_engine_name(service)) {
        let found = format!("{:?} is not a valid service name in {name}", cleaned(service, SERVICE_BYTES_MAX));
        return invalid(found, format!("Use at most {SERVICE_BYTES_MAX} letters, digits, _, - and ."));
    }
    let is_asked = spec.port.is_some() || spec.check.is_some() || spec.program.settings.reload_signal.is_some();
    if (is_asked || !containers.service.is_empty()) && !services.contains_key(&containers.service) {
        let found = match containers.service.as_str() {
            ONLY_SERVICE => {
                format!("{name} does not specify which service its port, health check or reload signal applies to")
            }
            service => format!("{name} has no service {:?}", cleaned(service, SERVICE_BYTES_MAX)),
        };
        let first = services.keys().next().map_or("", String::as_str);
        return invalid(found, format!("Specify one of its services: --service {first}"));
    }
    let program = &spec.program;
    let settings = &spec.program.settings;
    if !program.command.is_empty() || settings.user.is_some() || settings.group.is_some() || settings.workdir.is_some()
    {
        let found =
            format!("{name} is a Compose project, so the command, user and working directory are set per service");
        return invalid(found, "Set command, user and working_dir in the Compose file");
    }
    Ok(())
}

/// Rejects an update to a kind that needs different hosts or a different definition. A container may become a
/// deployment.
pub(super) fn check_same_kind(name: &Name, before: &ProgramSpec, after: &ProgramSpec) -> Result<(), Refusal> {
    let family = |program: &ProgramSpec| match program.workload_kind() {
        WorkloadKind::Process => "a process",
        WorkloadKind::Container | WorkloadKind::Deployment => "a container",
        WorkloadKind::Compose => "a Compose project",
    };
    if family(before) == family(after) {
        return Ok(());
    }
    invalid(
        format!("{name} is {} and cannot be changed to {}", family(before), family(after)),
        format!("Add a new workload, then remove this one: postroad workload remove {name}"),
    )
}

/// Describes a workload's containers for the audit log.
pub(super) fn describe(containers: &ContainerSpec) -> String {
    match containers.images.get(ONLY_SERVICE) {
        Some(image) => format!("the image {}", image.reference),
        None => "a Compose project".to_owned(),
    }
}

pub(crate) fn audit_exec(
    records: &WorkloadRecords,
    name: &Name,
    node: NodeId,
    command: &str,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    records.workloads.get(name).ok_or_else(|| unknown(name))?;
    if !(1..=EXEC_NOTE_BYTES_MAX).contains(&command.len()) || printable(command) != command {
        let found =
            format!("the command for the audit log must be one printable line of at most {EXEC_NOTE_BYTES_MAX} bytes");
        return invalid(found, format!("Run it with postroad workload exec {name} -- COMMAND"));
    }
    Ok(Applied::audited(format!("`{command}` is run in workload {name} on {}", name_of(node, cluster))))
}
