//! Validates the services and ports that a workload's addresses and secrets refer to.

use postroad_core::level::Level;

use crate::{
    capability::ClusterInfo,
    id::Name,
    printable::some,
    refusal::Refusal,
    workload::{record::WorkloadSpec, rules::refusals::invalid},
};

/// Rejects services and ports that the cluster's format level or the workload's kind does not support, and secrets for
/// a service that does not exist.
pub(super) fn check(name: &Name, spec: &WorkloadSpec, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    if !spec.names_services() {
        return Ok(());
    }
    // Control nodes from earlier releases also reject this entry.
    cluster.check_level(Level(4))?;
    if !spec.program.workload_kind().needs_engine() {
        let found = format!("{name} is a process, which has no services and only one port");
        return invalid(found, "Remove the service from its secrets, and remove #service and #port from its addresses");
    }
    for used in &spec.program.secrets {
        if let Some(service) = used.target.service()
            && !has_service(spec, service)
        {
            let found = format!("{name} has no service {service} to receive secret {}", used.name);
            return invalid(found, format!("{}, or remove the secret: --no-secret {}", advice(spec), used.name));
        }
    }
    Ok(())
}

/// Rejects a change that makes an address point to a nonexistent service. An automatic rollback can leave such an
/// address behind, and that address does not block later changes.
pub(super) fn check_addresses(name: &Name, before: Option<&WorkloadSpec>, spec: &WorkloadSpec) -> Result<(), Refusal> {
    let known = before.map_or_default(absent_services);
    match absent_services(spec).into_iter().find(|service| !known.contains(service)) {
        Some(service) => invalid(
            format!("an address of {name} refers to service {service}, which does not exist"),
            format!("{}, or omit that address from --url", advice(spec)),
        ),
        None => Ok(()),
    }
}

/// The services that addresses refer to but that the workload does not have.
fn absent_services(spec: &WorkloadSpec) -> Vec<String> {
    let named = spec.backends().into_iter().map(|backend| backend.service);
    named.filter(|service| !service.is_empty() && !has_service(spec, service)).collect()
}

fn has_service(spec: &WorkloadSpec, service: &str) -> bool {
    spec.program.containers.as_ref().is_some_and(|containers| containers.images.contains_key(service))
}

fn advice(spec: &WorkloadSpec) -> String {
    match &spec.program.containers {
        Some(containers) if spec.program.workload_kind().has_services() => {
            format!("Specify one of {}", some(containers.images.keys()))
        }
        _ => "Omit the service for a single container".to_owned(),
    }
}
