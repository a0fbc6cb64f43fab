//! Warns that a server in a container may ignore `X-Forwarded-Proto`, because requests do not come from 127.0.0.1.

use postroad_api::{
    Failure, endpoint,
    types::{Workload, WorkloadSpec, comparison::FORWARDED_VARIABLE},
};
use postroad_client::{
    Client,
    plan::{draft::Draft, update},
};
use postroad_cluster::workload::ingress::Ingress;
use postroad_core::level::Level;
use postroad_services::workload::docker::definition::{outline, sets_variable};
use serde_json::Value;

pub(in crate::cli::workload) const EFFECT: &str = "servers such as gunicorn and uvicorn ignore X-Forwarded-Proto and \
    see http, because requests do not come from 127.0.0.1";

/// The server has to trust any address, because container IPs change.
pub(in crate::cli::workload) const REMEDY: &str = "Set FORWARDED_ALLOW_IPS=* in its environment, or use --loopback on";

pub(in crate::cli::workload) fn has_urls(spec: &WorkloadSpec) -> bool {
    spec.from.values().any(|addresses| Ingress::is_http(addresses))
}

/// Whether the flags or the definition set the variable. Any service counts, because the main service may be a proxy in
/// front of the server.
pub(in crate::cli::workload) fn is_configured(draft: &Draft) -> bool {
    draft.spec.program.environment.contains_key(FORWARDED_VARIABLE)
        || draft.definition.as_ref().is_some_and(|definition| sets_variable(definition, FORWARDED_VARIABLE))
}

/// Adds the warning to a draft that gives containers their first URL.
pub(in crate::cli::workload) fn warn(
    client: &Client,
    draft: &mut Draft,
    before: Option<&Workload>,
) -> Result<(), Failure> {
    let spec = &draft.spec;
    let is_first = has_urls(spec) && !before.is_some_and(|before| has_urls(&before.spec));
    if !is_first || spec.containers.is_none() || spec.loopback.is_some() {
        return Ok(());
    }
    let avoids_loopback = match before {
        Some(before) => before.status.as_ref().is_some_and(|status| status.loopback == Some(false)),
        None => avoids_loopback_by_default(client)?,
    };
    if !avoids_loopback || is_configured(draft) {
        return Ok(());
    }
    let keeps_definition = before.is_some() && draft.definition.is_none();
    if !keeps_definition || !update::compare(client, &draft.name, String::new())?.trusts_proxy {
        draft.warnings.push(format!("{EFFECT}. {REMEDY}"));
    }
    Ok(())
}

/// Whether a workload that is added now gets its connections from an address other than 127.0.0.1.
pub(in crate::cli::workload) fn avoids_loopback_by_default(client: &Client) -> Result<bool, Failure> {
    Ok(client.call(endpoint::NODE_LIST.request())?.0.level >= Level(4))
}

/// The name and services of a draft's new definition, or null if it has none.
pub(in crate::cli::workload) fn project_outline(draft: &Draft) -> Value {
    draft.definition.as_ref().map_or_default(outline)
}
