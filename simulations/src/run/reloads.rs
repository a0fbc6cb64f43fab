//! Drives reloads in a random run. A reload advances in steps, so that other faults can happen in the middle of it.

use std::time::Duration;

use postroad_actors::ports::handover::Stragglers;
use postroad_core::level::Level;
use tokio::time::Instant;

use super::{CHECK_INTERVAL, Reload, Simulation, Step};
use crate::faults::Mishap;

/// How often the run checks whether a worker has handed over.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Simulation {
    pub(super) fn begin_reload(&mut self, index: usize, gap: Duration, mishap: Option<Mishap>) {
        if self.reloads.contains_key(&index) {
            return;
        }
        let stragglers = if mishap == Some(Mishap::Forced) { Stragglers::Reset } else { Stragglers::Defer };
        self.clients.leave(index, &self.world);
        let Some(departure) = self.world.begin_handover(index, stragglers) else { return };
        // A peer at format level 1 cannot detach flows.
        if stragglers == Stragglers::Reset || self.world.common_level() < Level(2) {
            self.excuse_flows(index);
        }
        self.reloads.insert(index, Reload { departure: Some(departure), gap, mishap });
        self.plan(Instant::now() + POLL_INTERVAL, Step::Reload(index));
    }

    pub(super) async fn continue_reload(&mut self, index: usize) {
        let Some(mut reload) = self.reloads.remove(&index) else { return };
        let next = match reload.departure.take() {
            Some(departure) if !departure.is_over() => {
                reload.departure = Some(departure);
                Some(POLL_INTERVAL)
            }
            Some(departure) => {
                let outcome = self.world.finish_handover(departure).await;
                self.log.note(format_args!("{} hands over: {outcome:?}", self.world.hosts[index].name));
                outcome.is_ok().then_some(reload.gap)
            }
            None if self.world.hosts[index].node.is_some() => {
                self.excuse_flows(index);
                self.world.kill_worker(index);
                reload.mishap = None;
                Some(reload.gap)
            }
            None => self.take_over(index, &mut reload).await,
        };
        if let Some(after) = next {
            self.reloads.insert(index, reload);
            self.plan(Instant::now() + after, Step::Reload(index));
        }
    }

    /// Starts the next worker, and returns the delay until the reload's next step, if there is one.
    async fn take_over(&mut self, index: usize, reload: &mut Reload) -> Option<Duration> {
        if reload.mishap.take_if(|mishap| *mishap == Mishap::ParcelsCut).is_some() {
            self.excuse_flows(index);
            self.world.hosts[index].handover.cut_parcels();
        }
        // The node may be down for longer than flows wait.
        if self.faults.fills_disk(index) || self.faults.fails_resolver(index) {
            self.excuse_flows(index);
        }
        let name = self.world.hosts[index].name.clone();
        match self.world.take_over(index).await {
            Ok(()) => {
                self.log.note(format_args!("{name} has a new worker"));
                self.check(|check, input| check.started(index, input));
            }
            Err(_) if self.faults.fills_disk(index) => return Some(CHECK_INTERVAL),
            Err(error) => {
                self.findings.add("store", format!("the next worker of {name} failed to start: {error}"));
                return None;
            }
        }
        match reload.mishap {
            Some(Mishap::WorkerDies(after_ms)) => Some(Duration::from_millis(after_ms)),
            _ => None,
        }
    }

    /// Allows a host's flows to be reset, including flows that open shortly afterwards.
    pub(super) fn excuse_flows(&mut self, index: usize) {
        self.traffic.excuse_flows(index);
        self.faulty_until = self.faulty_until.max(Instant::now() + 2 * CHECK_INTERVAL);
    }
}
