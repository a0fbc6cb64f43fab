//! Renews this node's certificate at an operator's request, without waiting for the next scheduled renewal or retry
//! (RP-57).

use postroad_cluster::node::{Certificate, Event};

use super::{ControlContext, certificate};
use crate::addresses;

/// The API path that a control node uses to request a renewal. It is the only remote action that a protected node
/// allows.
pub const PATH: &str = "/api/certificate/renew";

/// Obtains a new certificate and starts using it.
///
/// # Errors
///
/// Returns a human-readable reason. The node keeps its current certificate and renewal schedule.
pub async fn renew_now(control: &ControlContext) -> Result<Certificate, String> {
    let certificate = certificate::renew(control).await.map_err(|error| error.to_string())?;
    if let Some(node) = addresses::node(&control.node.registry) {
        let _ = node.send(Event::Renewed { certificate });
    }
    Ok(certificate)
}
