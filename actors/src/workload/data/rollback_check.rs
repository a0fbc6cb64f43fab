//! Keeps an owner from starting anything on a disk that was rolled back, for example to a snapshot of its VM. The
//! host's own record was rolled back too, so only the standby can detect this.

use std::time::Duration;

use postroad_cluster::{
    id::{Name, NodeId},
    workload::data::{DataView, SET_BACK},
};
use postroad_copier::{Error, Site};

use crate::{
    addresses,
    ports::{
        data::{DataHost, DataPurpose, OpenData},
        sleep,
    },
    workload::{
        Workloads,
        replicas::{Custody, RollbackCheck, desired_data},
    },
};

/// How long a host that has just booted may take to reach a relay and its container engine.
const BOOT_TIMEOUT: Duration = Duration::from_mins(1);

/// How long the standby has to respond. A standby that is down must not keep the owner from starting.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay between attempts. It is short, because the workload is down in the meantime.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The data that this host owns.
pub(super) struct OwnedData<'a> {
    pub(super) workloads: &'a Workloads,
    pub(super) workload: &'a Name,
    pub(super) host: &'a dyn DataHost,
    pub(super) site: &'a Site,
    pub(super) view: &'a DataView,
}

impl OwnedData<'_> {
    /// Fails with `Lost` if the standby has a newer copy. The standby is asked once after each start of the node.
    pub(super) async fn reject_rollback(&self, custody: &Custody) -> Result<(), Error> {
        let mut check = custody.state().rollback_check;
        if check == RollbackCheck::Pending {
            check = self.check().await?;
            custody.state().rollback_check = check;
        }
        if check == RollbackCheck::Failed {
            return Err(Error::Lost(SET_BACK.to_owned()));
        }
        Ok(())
    }

    async fn check(&self) -> Result<RollbackCheck, Error> {
        // The archivist's view exists from the format level at which a standby detects a rollback.
        let can_detect = self.workloads.archivist_view(self.workload).is_some();
        // A running replica shows that only the node restarted, and not the host.
        if !can_detect || self.workloads.replicas.runs(self.workload) {
            return Ok(RollbackCheck::Passed);
        }
        let Some(standby) = self.view.ownership.standby else { return Ok(RollbackCheck::Passed) };
        if self.has_newer_copy(standby).await {
            return Ok(RollbackCheck::Failed);
        }
        if self.is_view_outdated() {
            return Err(Error::Failed("the workload changed while its data was being checked".to_owned()));
        }
        // A replica with a lease cannot start without a relay, so asking again later causes no downtime.
        let registry = &self.workloads.node.registry;
        if !addresses::has_relay_session(registry) && addresses::placement(registry, self.workload).is_none() {
            return Err(Error::Failed("the standby cannot be asked for a newer copy without a relay".to_owned()));
        }
        Ok(RollbackCheck::Passed)
    }

    /// Whether a newer view has arrived that changes the question. A rollback also reverts the node's stored view.
    fn is_view_outdated(&self) -> bool {
        self.workloads.data_view(self.workload).is_some_and(|newest| {
            newest.roots != self.view.roots
                || newest.ownership.term != self.view.ownership.term
                || newest.ownership.standby != self.view.ownership.standby
        })
    }

    /// Returns `false` if the standby cannot be asked in time.
    async fn has_newer_copy(&self, standby: NodeId) -> bool {
        let clock = &*self.workloads.node.clock;
        let opened = tokio::select! {
            biased;
            opened = self.open_when_ready() => opened,
            () = sleep(clock, BOOT_TIMEOUT) => None,
        };
        let Some(data) = opened else { return false };
        tokio::select! {
            biased;
            is_newer = self.ask(standby, &data) => is_newer,
            () = sleep(clock, RESPONSE_TIMEOUT) => {
                let workload = self.workload;
                tracing::warn!(%workload, "could not ask the standby whether it has a newer copy");
                false
            }
        }
    }

    /// Waits for a session with a relay, and opens the data. Returns `None` if the data cannot be copied.
    async fn open_when_ready(&self) -> Option<OpenData> {
        let node = &self.workloads.node;
        loop {
            if addresses::has_relay_session(&node.registry) {
                match self.host.open(desired_data(self.workload, self.view, DataPurpose::Send)).await {
                    Err(Error::Failed(_)) => {}
                    opened => return opened.ok(),
                }
            }
            sleep(&*node.clock, RETRY_INTERVAL).await;
        }
    }

    /// Repeats the question until the standby responds, or rejects copies for another reason.
    async fn ask(&self, standby: NodeId, data: &OpenData) -> bool {
        while !self.is_view_outdated() {
            if let Ok(mut stream) = self.workloads.replicas.peers.open_copy(self.view.added, standby).await {
                let platform = data.platform.clone();
                match postroad_copier::is_rolled_back(self.site, &data.files, &mut stream, platform).await {
                    Ok(is_rolled_back) => return is_rolled_back,
                    Err(Error::Failed(_) | Error::Superseded(_)) => {}
                    Err(_) => return false,
                }
            }
            sleep(&*self.workloads.node.clock, RETRY_INTERVAL).await;
        }
        false
    }
}
