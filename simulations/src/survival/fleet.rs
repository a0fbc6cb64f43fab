//! Builds the fleet for a plan, and acts on it as an operator and a client would.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io::{ErrorKind, IoSlice},
    net::SocketAddr,
    time::Duration,
};

use postroad_actors::workload::status::{WorkloadState, WorkloadStatus};
use postroad_cluster::{
    command::Action,
    id::{Name, NodeId},
    limits::REPORT_STALE,
    workload::{
        WorkloadAction,
        data::DataOrder,
        lease::Epoch,
        limits::PROMOTE_AFTER_SECONDS_MIN,
        record::{ProgramSpec, WorkloadSpec},
    },
};
use postroad_transport::network::Network as _;
use tokio::time::{sleep, timeout};

use super::plan::{Firewall, Plan, WorkloadPlan};
use crate::{
    growth::{self, NAMES},
    network::PathCondition,
    owners,
    replicas::SimProgram,
    world::{World, host},
};

/// The proving period of a first replica. The default would only make each run a minute longer.
const PROVE_AFTER_SECONDS: u32 = 5;

/// How long all workloads may take to start, be proven, and get their first copy.
const START_WITHIN: Duration = Duration::from_mins(2);

/// The longest interval between two changes while a lease's voters are moving.
const VOTER_CHANGE_WITHIN: Duration = Duration::from_secs(70);

/// Enough changes to add five voters and to remove five.
const VOTER_CHANGES_MAX: usize = 10;

/// How long a client waits for a response. It may first try a replica that is lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The epoch of the replica on each node that runs one.
pub(super) type Replicas = BTreeMap<&'static str, Epoch>;

/// Grows the fleet, adds the workloads, and waits until the cluster is stable.
pub(super) async fn build(world: &mut World, plan: &Plan) -> Result<(), String> {
    for (index, node) in plan.nodes.iter().enumerate() {
        growth::add_default_host(world, index);
        let domain = world.domain(index);
        domain.host = node.host.parse().ok();
        domain.power = node.site.parse().ok();
        domain.network = node.site.parse().ok();
    }
    for (index, node) in plan.nodes.iter().enumerate() {
        growth::enrol(world, index, node.becomes_relay && !plan.has_late_relays).await?;
    }
    // Wait until every node has reported and every relay is ready, so that the first voters and candidates are final.
    sleep(REPORT_STALE).await;
    for workload in &plan.workloads {
        add_workload(world, workload).await?;
    }

    let deadline = world.age() + START_WITHIN;
    while let Some(late) = owners::statuses(world)?.into_iter().find(|workload| !has_started(workload)) {
        if world.age() >= deadline {
            return Err(format!("a workload has not started: {late:?}"));
        }
        sleep(Duration::from_secs(1)).await;
    }
    if plan.has_late_relays {
        for (index, node) in plan.nodes.iter().enumerate() {
            if node.becomes_relay {
                growth::make_relay(world, index).await?;
            }
        }
        await_last_change_of_voters(world).await?;
    }
    // Give spares and voters time to report their new state.
    sleep(REPORT_STALE).await;
    Ok(())
}

async fn await_last_change_of_voters(world: &World) -> Result<(), String> {
    let mut before = Vec::new();
    for _ in 0..=VOTER_CHANGES_MAX {
        let mut voters = Vec::new();
        for workload in owners::statuses(world)? {
            voters.push(workload.voters.into_iter().map(|voter| voter.relay).collect::<Vec<_>>());
        }
        if voters == before {
            return Ok(());
        }
        before = voters;
        sleep(VOTER_CHANGE_WITHIN).await;
    }
    Err(format!("the voters never converge: {before:?}"))
}

async fn add_workload(world: &World, plan: &WorkloadPlan) -> Result<(), String> {
    if plan.has_data {
        let mut spec = owners::spec(world, &plan.on, false);
        spec.prove_after_seconds = Some(PROVE_AFTER_SECONDS);
        spec.data.max_loss_seconds = plan.max_loss_seconds;
        spec.data.promote_after_seconds = plan.max_loss_seconds.and(Some(PROMOTE_AFTER_SECONDS_MIN));
        return owners::add(world, spec).await.map_err(|refusal| refusal.to_string());
    }
    let command = SimProgram::good("first", Some(plan.port)).command();
    let mut spec = WorkloadSpec {
        program: ProgramSpec { command, ..ProgramSpec::default() },
        port: Some(plan.port),
        policy: plan.policy,
        prove_after_seconds: Some(PROVE_AFTER_SECONDS),
        ..WorkloadSpec::default()
    };
    for index in &plan.on {
        spec.on.push(node_id(world, *index)?);
    }
    for index in &plan.consumers {
        spec.consumers.insert(node_id(world, *index)?, format!("0.0.0.0:{}", plan.consumer_port()));
    }
    let put = WorkloadAction::Put { name: plan.name.clone(), spec: Box::new(spec), changed: None };
    growth::propose(world, Action::Capability(put.into())).await
}

fn node_id(world: &World, index: usize) -> Result<NodeId, String> {
    world.hosts[index].id.ok_or_else(|| format!("{} has not joined", NAMES[index]))
}

fn has_started(workload: &WorkloadStatus) -> bool {
    let has_copy = workload.data.as_ref().is_none_or(|data| data.copy.is_some());
    workload.state == WorkloadState::Running && workload.open_rollout().is_none() && has_copy
}

pub(super) async fn drain(world: &World, index: usize) -> Result<(), String> {
    let drain = WorkloadAction::Drain { node: node_id(world, index)?, is_drained: true };
    growth::propose(world, Action::Capability(drain.into())).await
}

pub(super) fn block(world: &World, firewall: &Firewall) {
    for relay in &firewall.blocked {
        for (from, to) in [(firewall.node, *relay), (*relay, firewall.node)] {
            world.fabric.set(host(from), host(to), PathCondition { cut: true, ..PathCondition::default() });
        }
    }
}

pub(super) async fn promote(world: &World, standby: &str) -> Result<(), String> {
    let index = NAMES.iter().position(|name| *name == standby).ok_or("the standby is not a known node")?;
    growth::propose(world, owners::ordering(DataOrder::Promote(node_id(world, index)?))).await
}

/// Returns the replicas that are actually running, regardless of what the nodes believe.
pub(super) fn replicas(world: &World, workload: &Name) -> Replicas {
    let mut replicas = Replicas::new();
    for replica in world.replicas.all(workload) {
        if let Some(index) = (0..world.hosts.len()).find(|index| host(*index) == replica.host) {
            replicas.insert(NAMES[index], replica.epoch);
        }
    }
    replicas
}

/// Whether a program on this node gets a response through the node's port.
pub(super) async fn gets_response(world: &World, index: usize, port: u16) -> bool {
    let request = async {
        let address = SocketAddr::new(host(index).ip(), port);
        let mut tcp = world.hosts[index].applications.tcp_connect(address).await.ok()?;
        poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(b"GET / HTTP/1.1\r\n\r\n")])).await.ok()?;
        loop {
            poll_fn(|waker| tcp.read.poll_readable(waker)).await.ok()?;
            match tcp.read.try_read(&mut [0]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read.ok(),
            }
        }
    };
    matches!(timeout(RESPONSE_TIMEOUT, request).await, Ok(Some(1)))
}
