//! Implements the fence port, through which the node talks to the keepers (watchdog processes) of container replicas. A
//! keeper relies only on the kernel, so it can stop a replica and prove that it has stopped even if the engine is down.
//!
//! - `keeper`: the keeper process, and the messages that the node sends it
//! - `held`: tracks the first process (PID 1) of each container, which the keeper watches and signals
//! - `tie`: makes the kernel kill a container if its keeper dies
//! - `seal`: prevents an adopted container from starting again after it has stopped
//! - `housekeeping`: sets limits on the replicas' cgroups, and removes unused cgroups
//!
//! The code for gate directories and cgroups is in `workload::enclosure`, because the node also uses it to stop a
//! replica whose keeper died.

mod held;
mod housekeeping;
pub(crate) mod keeper;
mod seal;
mod tie;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use postroad_actors::ports::{
    data::Pending,
    engine::{Gate, ReplicaId, WakeFuture},
    fence::{
        Fence, FenceHandle, FenceStart, FindFencesFuture, FirstProcess, FoundFence, HeldProject, OpenFuture, StopRule,
    },
    replica::{self, EndFuture, HostUsage, OutcomeFuture},
};
use postroad_cluster::{
    id::Name,
    workload::{
        lease::keeper::{Order, Shortened},
        settings::ProcessSignal,
    },
};
use postroad_host::output::errors::Failure;
use rustix::process::geteuid;

pub(super) use self::held::signal_number;
use self::{
    keeper::{Action, FenceSpec},
    seal::Originals,
};
use crate::workload::{
    activation, cgroup,
    message::{ContainerRecord, ReplicaEnd, StartError},
    process::OWN_PROGRAM,
    replicas::{RESPONSE_TIMEOUT, Replicas, RunningReplica},
};

/// The subdirectory of the data directory for container keepers' files. Earlier releases do not look there.
const DIRECTORY: &str = "containers";

/// The first Linux version that has `cgroup.kill`.
const KERNEL_MIN: (u32, u32) = (5, 14);

/// Starts and finds the keepers of this host's container replicas.
#[derive(Clone, Debug)]
pub struct SystemFence {
    replicas: Replicas,
    originals: Originals,
}

impl SystemFence {
    /// Opens the keeper directory of the node with this data directory.
    pub fn open(data: &Path) -> Result<Self, Failure> {
        Self::with_program(data, OWN_PROGRAM)
    }

    /// Like [`Self::open`], for a caller that is not the `postroad` binary, such as a test.
    pub fn with_program(data: &Path, program: impl Into<PathBuf>) -> Result<Self, Failure> {
        let directory = data.join(DIRECTORY);
        let replicas = Replicas::open_in(&directory, program).map_err(|error| {
            let message = format!("could not create the directory {}: {error}", directory.display());
            Failure::failed("COPIES", message).hint("Check the directory's owner and the disk")
        })?;
        Ok(Self { replicas, originals: Originals::in_directory(&directory) })
    }
}

/// Returns the recorded cgroups of a workload's adopted containers. Each cgroup's name contains its container's ID.
pub(crate) fn original_groups(data: &Path, workload: &Name) -> Result<Vec<PathBuf>, String> {
    Originals::in_directory(&data.join(DIRECTORY)).groups(workload).map_err(|error| error.to_string())
}

/// Like [`original_groups`], for all workloads on this host.
pub(crate) fn all_original_groups(data: &Path) -> Result<Vec<PathBuf>, String> {
    let mut groups = Vec::new();
    for workload in Originals::in_directory(&data.join(DIRECTORY)).workloads() {
        groups.extend(original_groups(data, &workload)?);
    }
    Ok(groups)
}

/// Returns a reason and a hint if the host cannot fence containers.
#[doc(hidden)]
pub fn obstacle(is_root: bool, has_cgroups: bool, kernel: &str) -> Option<(String, &'static str)> {
    let mut numbers = kernel.split(|ch: char| !ch.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
    let version: (u32, u32) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if !is_root {
        let hint = "Run the node as root: postroad service install --user root";
        Some(("only root can stop containers without their engine".to_owned(), hint))
    } else if !has_cgroups {
        let hint = "Boot the host with systemd.unified_cgroup_hierarchy=1";
        Some(("containers require cgroup v2, which is not mounted".to_owned(), hint))
    } else if version < KERNEL_MIN {
        let (major, minor) = KERNEL_MIN;
        Some((format!("containers require Linux {major}.{minor}, but this host runs {kernel}"), "Upgrade the kernel"))
    } else {
        None
    }
}

fn own_obstacle() -> Option<(String, &'static str)> {
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    obstacle(geteuid().is_root(), cgroup::root().is_some(), kernel.trim())
}

impl Fence for SystemFence {
    fn obstacle(&self) -> Option<String> {
        own_obstacle().map(|(error, hint)| format!("{error}. {hint}")).or_else(activation::find_obstacle)
    }

    fn open(&self, start: FenceStart) -> OpenFuture {
        let replicas = self.replicas.clone();
        Box::pin(async move {
            let spec = FenceSpec::from(start);
            let started = match own_obstacle() {
                Some((error, hint)) => Err(StartError::not_set_up(error, hint)),
                None => replicas.start_keeper(&spec.label(), spec.to_line()).await,
            };
            let replica = started.map_err(|error| replica::ReplicaEnd::from(ReplicaEnd::NotStarted(error)))?;
            Ok(Handle::follow(replica))
        })
    }

    fn find(&self) -> FindFencesFuture {
        let Self { replicas, originals } = self.clone();
        Box::pin(async move {
            originals.renew_seals();
            let found = replicas.find().await.map_err(|error| error.to_string())?;
            tokio::spawn(housekeeping::remove_left_over());
            let describe = |replica: RunningReplica| {
                let ContainerRecord { original, is_started, .. } = replica.containers()?;
                let id = ReplicaId { workload: replica.label().policy.clone(), epoch: replica.label().epoch };
                Some(FoundFence { replica: id, original, is_started, handle: Handle::follow(replica) })
            };
            Ok(found.into_iter().filter_map(describe).collect())
        })
    }

    fn seal(&self, workload: &Name) -> OutcomeFuture {
        let originals = self.originals.clone();
        let workload = workload.clone();
        Box::pin(async move { originals.seal(&workload).map_err(|error| error.to_string()) })
    }

    fn seal_container(&self, workload: &Name, container: &str) -> OutcomeFuture {
        let originals = self.originals.clone();
        let workload = workload.clone();
        let container = container.to_owned();
        Box::pin(async move { originals.seal_container(&workload, &container).map_err(|error| error.to_string()) })
    }

    fn unseal_container(&self, workload: &Name, container: &str) -> OutcomeFuture {
        let originals = self.originals.clone();
        let workload = workload.clone();
        let container = container.to_owned();
        Box::pin(async move { originals.unseal_container(&workload, &container).map_err(|error| error.to_string()) })
    }

    fn unseal(&self, workload: &Name) -> OutcomeFuture {
        let originals = self.originals.clone();
        let workload = workload.clone();
        Box::pin(async move { originals.unseal(&workload).map_err(|error| error.to_string()) })
    }

    fn originals(&self) -> Vec<Name> {
        self.originals.workloads()
    }
}

#[derive(Debug)]
struct Handle(Arc<RunningReplica>);

impl Handle {
    /// Wraps a replica, and spawns a task that manages its cgroups until shortly after it stops.
    fn follow(replica: RunningReplica) -> Arc<dyn FenceHandle> {
        let replica = Arc::new(replica);
        tokio::spawn(housekeeping::supervise(Arc::clone(&replica)));
        Arc::new(Self(replica))
    }

    fn request(&self, action: Action) -> OutcomeFuture {
        let replica = Arc::clone(&self.0);
        Box::pin(async move { replica.request(action, RESPONSE_TIMEOUT).await })
    }
}

impl FenceHandle for Handle {
    fn gate(&self) -> Option<Gate> {
        self.0.containers()?.enclosure.gate
    }

    fn hold(&self, process: FirstProcess) -> OutcomeFuture {
        self.request(Action::Hold(process))
    }

    fn hold_service(&self, process: FirstProcess, rule: StopRule) -> OutcomeFuture {
        self.request(Action::HoldService(process, rule))
    }

    fn project(&self) -> Option<HeldProject> {
        self.0.containers()?.project
    }

    fn changed(&self) -> WakeFuture {
        Box::pin(self.0.containers_changed())
    }

    fn started(&self) -> OutcomeFuture {
        self.request(Action::Started)
    }

    fn order(&self, order: Order) {
        // Ignore errors. Even if the keeper is dead or hung, the replica is stopped by its deadline.
        let _ = self.0.order(order);
    }

    fn signal(&self, container: String, signal: ProcessSignal) -> OutcomeFuture {
        self.request(Action::Signal { container, signal })
    }

    fn detach(&self) -> OutcomeFuture {
        self.request(Action::Detach)
    }

    fn freeze(&self, at_most: Duration) -> OutcomeFuture {
        let replica = Arc::clone(&self.0);
        Box::pin(async move { replica.freeze(at_most).await })
    }

    fn thaw(&self) -> Pending<Result<Duration, String>> {
        let replica = Arc::clone(&self.0);
        Box::pin(async move { replica.thaw().await })
    }

    fn shortened(&self) -> Option<Shortened> {
        self.0.shortened()
    }

    fn gap(&self) -> Option<String> {
        let record = self.0.containers()?;
        if let Some(reason) = &record.untied {
            Some(format!(
                "its containers will keep running if both the node and the keeper are killed, because {reason}"
            ))
        } else if !record.original.is_empty() && cgroup::is_hybrid() {
            Some(
                "the original container can be started manually after it stops, because this host also has cgroup v1"
                    .to_owned(),
            )
        } else {
            let gap = "some of its limits are not enforced: this host has no cgroup controllers for them";
            (!housekeeping::is_limited(&record)).then(|| gap.to_owned())
        }
    }

    fn check_port(&self, port: u16) -> OutcomeFuture {
        Box::pin(Arc::clone(&self.0).check_port(port))
    }

    fn usage(&self) -> HostUsage {
        self.0.containers().map_or_default(|record| record.enclosure.usage())
    }

    fn ended(&self) -> EndFuture {
        let replica = Arc::clone(&self.0);
        Box::pin(async move { replica.ended().await.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_why_a_host_cannot_fence_containers() {
        let reason = |is_root, has_cgroups, kernel| obstacle(is_root, has_cgroups, kernel).map(|(error, _)| error);
        for kernel in ["5.14.0-427.el9.x86_64", "6.1.0-18-amd64", "10.0"] {
            assert_eq!(reason(true, true, kernel), None, "{kernel}");
        }
        assert_eq!(reason(true, true, "5.4.0-1").unwrap(), "containers require Linux 5.14, but this host runs 5.4.0-1");
        assert!(reason(true, false, "6.1").unwrap().contains("cgroup v2"));
        assert!(reason(false, true, "6.1").unwrap().contains("only root"));
    }
}
