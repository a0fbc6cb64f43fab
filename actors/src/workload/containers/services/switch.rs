//! Decides when an overlapping service's new containers get the connections, when they lose them again, and when their
//! trial is over.
//!
//! They get the connections once all of them are running and meet each applicable condition:
//!
//! | the service | is ready when |
//! |---|---|
//! | has its own health check | that check has passed |
//! | is the main service | the workload's check has passed |
//! | has no health check and does not serve the workload's port | it listens on the same ports as its old containers |

use std::collections::BTreeSet;

use postroad_core::time::MonotonicTime;

use super::{Services, records::Lifecycle, standing::OUTDATED_STOP};
use crate::ports::{
    engine::Container,
    services::{Overlap, Service},
};

impl Services {
    pub(super) fn advance_overlaps(&mut self, now: MonotonicTime) {
        self.track_listeners(now);
        if !self.has_overlaps() {
            return;
        }
        for service in self.all.clone() {
            self.choose_active(now, &service);
        }
        if self.is_trial_over(now) {
            self.retire_old_containers();
        }
        self.end_overlaps();
    }

    fn choose_active(&mut self, now: MonotonicTime, service: &Service) {
        let name = &service.name;
        if self.has_old_containers(name) {
            // Old containers imply a trial. Set the flag again, because the previous worker may have started the trial.
            self.service_record(name).is_on_trial = true;
        }
        if self.unhealthy_reason(service).is_some() {
            self.service_record(name).has_passed = false;
            if self.is_switched(name) {
                self.switch(now, name, false);
            }
        }
        if !self.is_served_by_old_containers(name) {
            return;
        }
        if let Some(reason) = self.not_ready_reason(service) {
            self.note_unready(now, name, &reason);
        } else {
            self.service_record(name).unready_since = None;
            self.switch(now, name, true);
            self.news.has_switched |= !self.is_main(name);
        }
    }

    /// Why the desired containers of a service are unfit to get its connections, if they are.
    fn unhealthy_reason(&self, service: &Service) -> Option<String> {
        let name = &service.name;
        if let Some(reason) = self.problem(service) {
            return Some(reason);
        }
        if self.service_records.get(name).is_some_and(|record| record.is_rejected) {
            return Some(format!("the service {name} has failed its trial"));
        }
        let is_up =
            |container: &&Container| container.pid().is_some() && self.lifecycle(container) != Lifecycle::Recovering;
        if self.desired(name).filter(is_up).count() < service.scale {
            return Some(format!("the service {name} is not running yet"));
        }
        None
    }

    /// Why the desired containers cannot get the connections yet.
    fn not_ready_reason(&self, service: &Service) -> Option<String> {
        let name = &service.name;
        if let Some(reason) = self.unhealthy_reason(service) {
            return Some(reason);
        }
        if self.awaits_own_check(name) {
            return Some(format!("the service {name} has not passed its own health check yet"));
        }
        if self.awaits_workload_check(name) {
            return Some(format!("the service {name} has not passed the workload's health check yet"));
        }
        if self.health_checks(name).next().is_some() || (self.is_main(name) && self.rules.has_port) {
            return None;
        }
        let port = self.find_unresponsive_port(name)?;
        Some(format!("the service {name} is not listening on port {port}, unlike its old container"))
    }

    pub(super) fn awaits_own_check(&self, service: &str) -> bool {
        self.health_checks(service).any(|health| health.is_healthy.is_none())
    }

    pub(super) fn awaits_workload_check(&self, service: &str) -> bool {
        self.is_main(service) && self.service_records.get(service).is_some_and(|record| !record.has_passed)
    }

    /// A port that an old container of the service listens on, but a new container does not.
    fn find_unresponsive_port(&self, service: &str) -> Option<u16> {
        let none = BTreeSet::new();
        for former in self.old_containers(service) {
            let expected = self.listening.get(&former.id).unwrap_or(&none);
            for container in self.desired(service) {
                let found = self.listening.get(&container.id).unwrap_or(&none);
                if let Some(port) = expected.difference(found).next() {
                    return Some(*port);
                }
            }
        }
        None
    }

    /// Records a fault for a service once the start period of its new containers is over.
    fn note_unready(&mut self, now: MonotonicTime, service: &str, reason: &str) {
        let chosen = self.timing.start_period;
        let period = self.start_period();
        // The start period is not enforced here while a health check is pending, because checks have their own
        // timeouts.
        let is_checked = self.awaits_workload_check(service) || (self.awaits_own_check(service) && chosen.is_none());
        let has_time = is_checked || self.stopped_manually().is_some();
        let record = self.service_record(service);
        if record.progress.is_done() && record.fault.is_none() {
            self.note_fault(service, format!("its service {service} has exited"));
        } else if has_time || !record.progress.has_started() {
            record.unready_since = None;
        } else if now.duration_since(*record.unready_since.get_or_insert(now)) >= period {
            record.unready_since = None;
            self.note_fault(service, format!("its start period of {} s is over, and {reason}", period.as_secs()));
        }
    }

    /// Whether the old containers are no longer needed. They are retired together, because a rollback would return
    /// to all of them.
    fn is_trial_over(&self, now: MonotonicTime) -> bool {
        let trial = self.rules.trial;
        let has_finished_trial = |overlap: &Overlap| {
            overlap.former.is_empty() || (overlap.is_switched && now.duration_since(overlap.since) >= trial)
        };
        let may_be_rolled_back = self.is_failing() && !trial.is_zero();
        self.overlaps.values().all(has_finished_trial)
            && !may_be_rolled_back
            && self.unsettled(now).is_none()
            && self.due_announcement().is_none()
    }

    /// What the overlap of a service waits for, unless that is only the end of its trial.
    pub(super) fn overlap_wait(&self, service: &Service) -> Option<String> {
        let overlap = self.overlaps.get(&service.name)?;
        if self.is_served_by_old_containers(&service.name) {
            let reason = self.not_ready_reason(service);
            return Some(reason.unwrap_or_else(|| format!("the service {} is about to receive traffic", service.name)));
        }
        if overlap.former.is_empty() || self.rules.trial.is_zero() { Some(OUTDATED_STOP.to_owned()) } else { None }
    }

    /// Whether the main service has new containers that have not passed the workload's check.
    pub(in super::super) fn awaits_pass(&self) -> bool {
        let Some(main) = self.main.as_deref() else { return false };
        let is_on_trial = self.service_records.get(main).is_some_and(|record| record.is_on_trial);
        (is_on_trial || self.is_served_by_old_containers(main)) && self.awaits_workload_check(main)
    }

    pub(in super::super) fn note_passed(&mut self) {
        if let Some(main) = self.main.clone() {
            self.service_record(&main).has_passed = true;
        }
    }

    /// Switches all services on trial back to their old containers after the workload's check has failed. Returns true
    /// if the main service does not need a restart, because it is unchanged and may only have been passing on the
    /// errors of a service that was switched back.
    pub(super) fn fall_back(&mut self, now: MonotonicTime) -> bool {
        let mut has_rejected = false;
        let mut has_new_main = false;
        for name in self.overlaps.keys().cloned().collect::<Vec<_>>() {
            if self.is_main(&name) && self.has_old_containers(&name) {
                has_new_main = true;
                self.service_record(&name).has_passed = false;
                self.switch(now, &name, false);
            } else {
                has_rejected |= self.reject(now, &name);
            }
        }
        has_rejected && !has_new_main
    }

    /// Switches a service back to its old containers until the next update. Does nothing and returns false unless the
    /// new containers have the connections and old containers are on standby.
    pub(super) fn reject(&mut self, now: MonotonicTime, service: &str) -> bool {
        if !self.is_switched(service) || !self.has_old_containers(service) {
            return false;
        }
        self.service_record(service).is_rejected = true;
        self.switch(now, service, false);
        true
    }
}
