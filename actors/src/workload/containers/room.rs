//! Makes a new replica wait until earlier containers have released its ports, subnets and data, before it creates
//! containers.

use std::time::Duration;

use postroad_cluster::workload::container::original::Original;

use super::{host::Host, original, replica::Replica, services::may_run};
use crate::ports::engine::{EngineError, ReplicaId, Selection};

/// How long a start waits for the engine to free the previous replica's ports and subnets.
const FREE_RESOURCES_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict<'a> {
    NotNeeded,
    /// The replica needs the ports or subnets of earlier replicas, and of the original if it replaces one. A busy port
    /// only makes a start fail, so this wait has a timeout.
    ForPorts(Option<&'a Original>),
    /// The replica replaces an original and uses its data. Two programs on the same data would corrupt it, so this wait
    /// has no timeout.
    ForData(&'a Original),
}

impl<'a> Conflict<'a> {
    /// `replaced` is the original that the replica replaces. `is_anchored` means that the containers use something on
    /// this host, such as data. `reuses_ports` means that they publish an original's ports, or have a project's
    /// networks.
    pub(super) const fn needed(replaced: Option<&'a Original>, is_anchored: bool, reuses_ports: bool) -> Self {
        match replaced {
            _ if !reuses_ports => Self::NotNeeded,
            Some(original) if is_anchored => Self::ForData(original),
            _ => Self::ForPorts(replaced),
        }
    }

    pub(super) async fn wait(self, host: &Host, replica: &Replica) {
        match self {
            Self::NotNeeded => {}
            Self::ForPorts(replaced) => {
                host.within(FREE_RESOURCES_TIMEOUT, free_resources(host, replica, replaced)).await;
            }
            Self::ForData(replaced) => free_resources(host, replica, Some(replaced)).await,
        }
    }
}

/// Completes when the workload's earlier replicas are removed, and the engine has seen the replaced original stop.
async fn free_resources(host: &Host, replica: &Replica, replaced: Option<&Original>) {
    let attempt = || async {
        let outcome = try_to_free_resources(host, replica, replaced).await;
        outcome.inspect_err(|error| replica.note_delay(error))
    };
    host.retry_until_ok(attempt).await;
}

async fn try_to_free_resources(host: &Host, replica: &Replica, replaced: Option<&Original>) -> Result<(), EngineError> {
    host.sweep(Some(&replica.id.workload)).await?;
    let has_services = replica.state().project.is_some();
    if has_services && !replica.is_lasting() {
        // Remove the persistent containers from when the workload had no lease, because this replica needs their names.
        let lasting = ReplicaId::lasting(replica.id.workload.clone());
        if !host.engine.inspect(Selection::Replica(lasting.clone())).await?.is_empty() {
            host.engine.remove(lasting).await?;
        }
    }
    let Some(replaced) = replaced else { return Ok(()) };
    if original::inspect(host, replaced).await?.iter().any(may_run) {
        return Err(EngineError::unavailable("the original has not stopped yet"));
    }
    if has_services {
        // Seal the adopted containers. Otherwise `docker compose restart` would start them alongside their clones.
        host.fence.seal(&replica.id.workload).await.map_err(EngineError::unavailable)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::NodeId;

    use super::*;

    #[test]
    fn only_a_clone_of_an_original_with_data_waits_indefinitely() {
        let original = Original { node: NodeId(1), name: "shop".to_owned(), containers: Vec::new() };
        for (replaced, is_anchored, reuses_ports, expected) in [
            (None, false, false, Conflict::NotNeeded),
            (None, true, false, Conflict::NotNeeded),
            (None, false, true, Conflict::ForPorts(None)),
            (None, true, true, Conflict::ForPorts(None)),
            (Some(&original), false, true, Conflict::ForPorts(Some(&original))),
            (Some(&original), true, true, Conflict::ForData(&original)),
        ] {
            assert_eq!(Conflict::needed(replaced, is_anchored, reuses_ports), expected);
        }
    }
}
