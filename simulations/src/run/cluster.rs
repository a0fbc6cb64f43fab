//! Creates the cluster that every simulation run starts with.

use std::time::Duration;

use postroad_cluster::{id::Role, limits::REPORT_INTERVAL};
use postroad_core::level::Level;
use tokio::time::Instant;

use super::{CHECK_INTERVAL, Simulation};
use crate::{
    checks::{convergence, rollouts, room},
    faults::Fault,
    traffic::ROUTES,
    world::{HostPlan, is_control},
};

/// How long the cluster may take to become ready.
const READY_WITHIN: Duration = Duration::from_mins(1);

/// The length of the power outage. It exceeds the amount by which any clock in a scenario is behind.
const POWER_CUT: Duration = Duration::from_hours(4);

impl Simulation {
    /// Creates the cluster on the first control node. The other hosts join through seed addresses, and the control
    /// nodes among them are promoted.
    pub(super) async fn create_cluster(&mut self) -> Result<(), String> {
        let workloads = self.scenario.workloads();
        let data = self.scenario.data_in_containers();
        for (name, role) in [
            ("ams", Role::Control),
            ("fra", Role::Control),
            ("par", Role::Control),
            ("nyc", Role::Relay),
            ("web", Role::Node),
        ] {
            let index = self.world.add(HostPlan { name, role });
            self.world.hosts[index].settings.lane_after_bytes = self.scenario.lane_after_bytes(index);
            if self.scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::Update { .. })) {
                self.world.run_releases(index);
            }
            self.world.set_memory(index, self.scenario.memory_bytes()[index]);
            if data == Some(true) || workloads.iter().any(|kind| kind.containers().is_some()) {
                self.world.run_containers(index);
            } else if data.is_some() || !workloads.is_empty() {
                self.world.run_workloads(index);
            }
        }
        if let Some(relay) = self.scenario.floating_relay() {
            self.world.advertise_second_address(relay);
        }
        for timed in &self.scenario.faults {
            if let Fault::Upgrade { host, .. } = timed.fault {
                self.world.install(host, Level::FIRST);
            }
        }
        self.prepare_orders();
        self.world.init_cluster(0).await?;
        for index in 1..self.world.hosts.len() {
            self.world.join(index).await?;
            if is_control(index) {
                self.world.promote(index).await?;
            }
        }
        for route in ROUTES {
            self.world.link(route.name, &[route.consumer], route.listen, route.target, route.port).await?;
        }
        self.open_site().await?;
        if data.is_some() || !workloads.is_empty() {
            // The leader can choose only among the hosts that have reported.
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
        for workload in workloads {
            let consumers = self.clients.addresses(workload, &self.world);
            workload.add_with(consumers, &self.world).await.map_err(|refusal| refusal.to_string())?;
        }
        self.add_data().await?;
        let limit = Instant::now() + READY_WITHIN;
        while let Err(missing) = convergence::is_ready(&self.world).and_then(|()| rollouts::have_settled(&self.world)) {
            if Instant::now() >= limit {
                return Err(format!("the cluster is not ready after {} s: {missing}", READY_WITHIN.as_secs()));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        self.findings.expect("room", room::is_used(&self.world, &self.scenario.memory_bytes()));
        self.log.note(format_args!("the cluster is ready"));
        Ok(())
    }

    /// If the scenario has wrong clocks, simulates a power outage of several hours. After a short outage, a node's
    /// stored time would mask a clock that is behind.
    pub(super) async fn start_with_wrong_clocks(&mut self) -> Result<(), String> {
        let mut last_set = None;
        for timed in &self.scenario.faults {
            if let Fault::ClockSet { .. } = timed.fault {
                last_set = last_set.max(Some(Duration::from_millis(timed.at_ms)));
            }
        }
        let Some(last_set) = last_set else { return Ok(()) };
        for index in 0..self.world.hosts.len() {
            self.world.crash(index);
            self.world.hosts[index].clock.suspend(POWER_CUT);
        }
        for timed in &self.scenario.faults {
            if let Fault::ClockSet { host, ahead_ms } = timed.fault {
                self.world.hosts[host].clock.set_wall_ahead(ahead_ms);
            }
        }
        for index in 0..self.world.hosts.len() {
            self.world.start(index).await?;
            self.check(|check, input| check.started(index, input));
        }
        self.faulty_until = Instant::now() + last_set;
        self.log.note(format_args!("power is restored"));
        Ok(())
    }
}
