//! Extends a command's wait while replicas are running but not yet healthy, for as long as their nodes allow them.

use std::time::Duration;

use postroad_api::{status::workload::ReplicaStatus, types::Workload};
use postroad_cluster::workload::{check_plan::START_PERIOD_SECONDS, report::ServiceReport};

/// How long a command waits for a project's services, in addition to the start period. The node allows 10 minutes to
/// start them in order, and the last service must then pass its own check.
const SERVICES_MAX: Duration = Duration::from_mins(15);

/// The time that a wait has spent on starting replicas.
#[derive(Default)]
pub(super) struct StartTime {
    services_wait: Duration,
    period_used: Duration,
}

impl StartTime {
    /// Charges `pause` to the start-up allowance if a replica is starting. Returns whether there was time left.
    pub(super) fn spend(&mut self, workload: &Workload, pause: Duration) -> bool {
        let Some(period) = start_period(workload) else { return false };
        let mut services = starting(workload).flat_map(|replica| &replica.services);
        if self.services_wait < SERVICES_MAX && services.any(ServiceReport::is_coming_up) {
            self.services_wait += pause;
            return true;
        }
        self.period_used += pause;
        self.period_used <= period
    }

    /// Charges `pause` to the allowance for services if a project has one that has not started. Returns whether there
    /// was time left. A replica serves as soon as its main service is healthy, which can be before the others start.
    pub(super) fn spend_on_unstarted_services(&mut self, workload: &Workload, pause: Duration) -> bool {
        let is_waiting = self.services_wait < SERVICES_MAX && unstarted_services(workload).next().is_some();
        if is_waiting {
            self.services_wait += pause;
        }
        is_waiting
    }
}

/// The workload's start period, if a replica is starting now.
pub fn start_period(workload: &Workload) -> Option<Duration> {
    // Waiting does not help if another program holds the replica's port.
    starting(workload).find(|replica| replica.port_conflict().is_none())?;
    let chosen = workload.spec.check.as_ref().and_then(|check| check.start_period_seconds);
    Some(Duration::from_secs(chosen.unwrap_or(START_PERIOD_SECONDS).into()))
}

/// The replicas that should run but have not passed their health check yet.
pub fn starting(workload: &Workload) -> impl Iterator<Item = &ReplicaStatus> {
    wanted_replicas(workload).filter(|replica| replica.obstacle.is_some() || replica.next_slot.is_some())
}

/// The long-running services that have not started, each with the name of its node.
#[doc(hidden)]
pub fn unstarted_services(workload: &Workload) -> impl Iterator<Item = (&str, &ServiceReport)> {
    wanted_replicas(workload).flat_map(|replica| {
        let unstarted = replica.services.iter().filter(|service| service.is_unstarted());
        unstarted.map(|service| (replica.node.as_str(), service))
    })
}

fn wanted_replicas(workload: &Workload) -> impl Iterator<Item = &ReplicaStatus> {
    let replicas = workload.status.iter().filter(|status| status.is_wanted()).flat_map(|status| &status.replicas);
    replicas.filter(|replica| !replica.is_stopping())
}
