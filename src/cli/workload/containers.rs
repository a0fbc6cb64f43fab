//! Checks the service that a command names against those of a Compose project.

use std::collections::BTreeMap;

use postroad_cluster::printable::printable;
use postroad_host::{config::keys::closest_match, output::errors::Failure};

/// Refuses a service that a project does not have.
pub(super) fn check_service<T>(service: &str, services: &BTreeMap<String, T>) -> Result<(), Failure> {
    if service.is_empty() || services.contains_key(service) {
        return Ok(());
    }
    let names: Vec<&str> = services.keys().map(String::as_str).collect();
    let message = format!("the project has no service {service:?}; it has {}", names.join(", "));
    let hint = closest_match(service, names).map_or_else(
        || "Name one of them with --service".to_owned(),
        |nearest| format!("Name one of them: --service {nearest}"),
    );
    Err(Failure::refused("WORKLOAD_INVALID", printable(&message)).hint(printable(&hint).into_owned()))
}
