//! Waits for the node's cleanup after a workload was removed. If Compose starts the project before that cleanup ends,
//! both remove the same containers, and Compose fails.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::ports::engine::EngineError;
use postroad_cluster::id::Name;
use tokio::time::{Instant, sleep};

use super::{foreign, networks, reservations};
use crate::workload::docker::{
    client::Client,
    inspect::{CONTAINERS, NETWORKS, items, owned},
    names::Names,
};

/// This allows for the default stop timeout, and ends before the job's time limit.
const WAIT_MAX: Duration = Duration::from_secs(45);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether the cleanup finished in time.
pub(crate) async fn wait(client: &Client, names: &Names, workload: &Name) -> Result<bool, EngineError> {
    let deadline = Instant::now() + WAIT_MAX;
    while is_pending(client, names, workload).await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// Returns whether the node still has to remove a container or a network, or unblock a foreign container.
async fn is_pending(client: &Client, names: &Names, workload: &Name) -> Result<bool, EngineError> {
    if owned(client, names, CONTAINERS).await?.iter().any(|(replica, _)| replica.workload == *workload) {
        return Ok(true);
    }
    for (replica, id) in owned(client, names, NETWORKS).await? {
        // The node keeps a network that other containers use.
        if replica.workload == *workload
            && !foreign::uses_network(client, &id).await?
            && networks::running_containers(client, &id).await?.is_empty()
        {
            return Ok(true);
        }
    }
    let all = foreign::list_all(client).await?;
    if items(&all).iter().any(|listed| reservations::reserved_for(listed, names) == Some(workload.as_str())) {
        return Ok(true);
    }
    let blocked = foreign::releasable(items(&all), names, &BTreeSet::new());
    Ok(blocked.iter().any(|(_, network)| names.blocked_for(network).as_ref() == Some(workload)))
}
