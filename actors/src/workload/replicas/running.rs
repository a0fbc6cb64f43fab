//! The state of a replica that runs on this node, and the view of it that its checker gets.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, NodeId, Version},
    workload::{
        check_plan::CheckPlan,
        checker::{Progress, Remedy, Watched},
        lease::Epoch,
        limits::OUTLIVES_NODE,
        preparer::Findings,
        record::ProgramSpec,
        report::ReplicaHealth,
        view::{ReplicaView, WorkloadView},
    },
};
use postroad_core::time::{MonotonicTime, WallTime};
use postroad_transport::network::{Pending, TcpStream};

use super::{confirmation::Confirmation, open::OpenConnections};
use crate::{
    context::NodeContext,
    ports::{driver::ContainerHandle, replica::ReplicaHandle},
};

#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each of these facts is independent of the others")]
pub(crate) struct RunningReplica {
    pub(crate) epoch: Epoch,
    /// The log entry that introduced the program that this replica runs.
    pub(crate) version: Version,
    /// How many times its checks were restarted, for another version or after its main service exited.
    pub(crate) run: u32,
    pub(crate) since: WallTime,
    /// The latest deadline that its keeper may have.
    pub(crate) until: MonotonicTime,
    pub(crate) program: Arc<ProgramSpec>,
    /// The health check of the version that this replica runs.
    pub(super) check: Option<CheckPlan>,
    /// The port of the version that this replica runs, which may differ between a deployment's two replicas. Below
    /// format level 4, it is known only for a replica without a lease.
    pub(super) port: Option<u16>,
    /// The host port that this replica's version reserves. Other programs must not listen on it.
    pub(crate) host_port: Option<u16>,
    /// Whether this replica's version requires that connections to its containers come from an address other than
    /// 127.0.0.1.
    pub(super) avoids_loopback: bool,
    /// The links that this worker gave its containers.
    pub(super) links: Option<BTreeMap<Name, u16>>,
    pub(super) aliases: BTreeMap<Name, String>,
    /// The connections that this worker routed to it.
    pub(super) open: Arc<OpenConnections>,
    /// The drain timeout for a planned stop, if it has a lease. It is stored because the node may no longer see the
    /// workload by then.
    pub(super) drain: Duration,
    /// Whether it was serving before this worker started, as far as the node can tell.
    pub(super) is_found: bool,
    /// Whether it was told to stop, or has exited.
    pub(crate) is_ending: bool,
    /// Whether it was stopped because it has no actor.
    pub(crate) is_abandoned: bool,
    /// The previous worker's check progress, kept until a checker resumes from it.
    pub(crate) progress: Option<Progress>,
    /// Whether the checker allows it to get connections, and the detailed check results.
    pub(crate) serves: bool,
    pub(crate) health: Option<ReplicaHealth>,
    /// Whether a connection to its port may reach another program. If so, it gets no connections, even if it is
    /// healthy.
    pub(crate) is_port_suspect: bool,
    /// Why it does not serve one of the workload's addresses during its trial. This keeps its revision from being
    /// proven.
    pub(crate) unserved_address: Option<String>,
    /// The check that the project still works without its old containers. The revision is not proven until this is
    /// done.
    pub(super) confirmation: Confirmation,
    /// Whether its latest check got a redirect.
    pub(crate) is_redirected: bool,
    /// What to do after it stops, if it was stopped for being unhealthy.
    pub(crate) remedy: Option<Remedy>,
    /// The latest reload order that it received, or that predates its start.
    pub(crate) reloaded: Version,
    /// The stop timeout that this worker sent to its keeper.
    pub(super) stop_timeout: Option<Duration>,
    pub(crate) handle: Arc<dyn ReplicaHandle>,
}

/// The desired replica of a workload on this node.
pub(super) fn wanted<'a>(view: &'a WorkloadView, workload: &Name) -> Option<&'a ReplicaView> {
    let placed = view.placements.get(workload).map(|placement| &placement.replica);
    placed.or_else(|| view.workloads.get(workload)?.replica.as_ref())
}

/// The check of a replica. Format level 1 has only the HTTP path, and the port of a replica without a lease.
fn check_for(replica: &ReplicaView, view: &WorkloadView, workload: &Name) -> Option<CheckPlan> {
    replica.check.clone().or_else(|| match view.checks.get(workload) {
        Some(http) => CheckPlan::of(Some(http.port), Some(&http.path), None),
        None => CheckPlan::of(view.placements.get(workload)?.port, None, None),
    })
}

impl RunningReplica {
    pub(super) fn new(
        node: &NodeContext,
        workload: &Name,
        epoch: Epoch,
        replica: ReplicaView,
        since: WallTime,
        handle: Arc<dyn ReplicaHandle>,
    ) -> Self {
        Self {
            epoch,
            version: replica.version,
            run: 0,
            since,
            until: node.now().saturating_add(OUTLIVES_NODE),
            check: node.snapshot().and_then(|accepted| check_for(&replica, &accepted.content.workloads, workload)),
            port: None,
            drain: replica.drain_time(),
            host_port: replica.host_port,
            avoids_loopback: replica.avoids_loopback,
            links: Some(replica.links),
            aliases: replica.aliases,
            open: Arc::default(),
            program: Arc::new(replica.program),
            is_found: false,
            is_ending: false,
            is_abandoned: false,
            progress: None,
            serves: false,
            health: None,
            is_port_suspect: false,
            unserved_address: None,
            confirmation: Confirmation::Done,
            is_redirected: false,
            remedy: None,
            reloaded: replica.reloaded,
            stop_timeout: None,
            handle,
        }
    }

    /// Creates the state for a replica left by the previous worker. Its settings are assumed to match the stored
    /// snapshot.
    pub(super) fn found(
        node: &NodeContext,
        workload: &Name,
        epoch: Epoch,
        version: Version,
        since: WallTime,
        handle: Arc<dyn ReplicaHandle>,
    ) -> Self {
        let stored = node.snapshot().and_then(|accepted| wanted(&accepted.content.workloads, workload).cloned());
        let replica = ReplicaView { version, ..stored.unwrap_or_default() };
        if let Some(containers) = handle.containers() {
            containers.set_program(&replica.program);
        }
        let is_project = handle.containers().and_then(ContainerHandle::project).is_some();
        let confirmation = Confirmation::for_update(is_project && replica.prove_after_seconds.is_some());
        let new = Self::new(node, workload, epoch, replica, since, handle);
        Self { is_found: true, serves: true, links: None, confirmation, ..new }
    }

    /// Connects to one of its ports. For a process, these are host ports. An empty `service` means the main service.
    pub(crate) fn connect(&self, node: &NodeContext, service: &str, port: u16) -> Pending<TcpStream> {
        match self.handle.containers() {
            Some(containers) => containers.connect_to(service, port, self.avoids_loopback, false),
            None => node.network.tcp_connect((Ipv4Addr::LOCALHOST, port).into()),
        }
    }

    /// Like `connect`, for a health check, which must not reach a container of an earlier version.
    pub(crate) fn connect_for_check(&self, node: &NodeContext, service: &str, port: u16) -> Pending<TcpStream> {
        match self.handle.containers() {
            Some(containers) => containers.connect_to(service, port, self.avoids_loopback, true),
            None => node.network.tcp_connect((Ipv4Addr::LOCALHOST, port).into()),
        }
    }

    /// Like `connect`, for a health check of one container of a project.
    pub(crate) fn connect_to_container(&self, id: &str, port: u16) -> Option<Pending<TcpStream>> {
        Some(self.handle.containers()?.project()?.connect_to_container(id, port, self.avoids_loopback))
    }

    /// Refreshes the settings of this replica's version from `view`, and returns the state that its checker needs.
    /// `findings` is `None` if a successor cannot start.
    pub(super) fn refresh(
        &mut self,
        me: NodeId,
        workload: &Name,
        view: &WorkloadView,
        findings: Option<&Findings>,
    ) -> Watched {
        let wanted = wanted(view, workload);
        self.drain = wanted.map_or(self.drain, ReplicaView::drain_time);
        let own = wanted.filter(|wanted| wanted.version == self.version);
        if let Some(own) = own {
            self.check = check_for(own, view, workload);
            self.host_port = own.host_port;
            self.avoids_loopback = own.avoids_loopback;
            self.port = view.placements.get(workload).map_or(own.port, |placement| placement.port);
        }
        let newer = wanted.filter(|wanted| wanted.version > self.version);
        let strict = view.workloads.get(workload).filter(|item| item.replica.is_some());
        let lease = strict.filter(|_| !view.placements.contains_key(workload)).map(|item| &item.lease);
        // The trial continues, with its frequent checks, until the update is confirmed.
        let trial = |seconds: u32| match self.confirmation {
            Confirmation::Done => Duration::from_secs(seconds.into()),
            Confirmation::Due | Confirmation::Watching { .. } => Duration::MAX,
        };
        Watched {
            epoch: self.epoch,
            version: self.version,
            check: self.check.clone(),
            prove_after: own.and_then(|own| own.prove_after_seconds).map(trial),
            is_found: self.is_found,
            has_lease: lease.is_some(),
            may_move: lease.is_some_and(|lease| lease.candidates.iter().any(|node| *node != me && lease.admits(*node))),
            is_outdated: lease.is_some()
                && newer
                    .zip(findings)
                    .is_some_and(|(newer, findings)| findings.may_start(view, workload, newer) && !self.takes(newer)),
            run: self.run,
            is_adopted: self.run == 0 && self.handle.containers().is_some_and(ContainerHandle::is_original),
            reload: wanted.map_or_default(|wanted| wanted.reloaded),
            reloaded: self.reloaded,
        }
    }
}
