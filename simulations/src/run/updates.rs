//! Drives an update in a random run: the operator who starts it, each host's supervisor, and the expected result.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    command::Action,
    state::ClusterState,
    update::{
        UpdateAction,
        record::{Options, RunState},
    },
};
use postroad_raft::Consensus;
use tokio::time::Instant;

use super::{Reload, Simulation, Step};
use crate::update::SimReleases;

/// How often the supervisors check their workers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The release that the update installs.
const RELEASE: &str = "9.0.0";

/// How long the first node is observed. This exceeds the time until a bad release crashes.
const OBSERVE_SECONDS: u64 = 10;

/// After this many crashes, a supervisor rolls back to the previous binary.
const CRASHES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Update {
    /// For a bad release, how long each of its workers runs before it crashes.
    lifetime: Option<Duration>,
    /// For each host, when its worker started running the bad release, and its crash count.
    workers: BTreeMap<usize, (Instant, u32)>,
    /// The hosts that have ever run the bad release.
    reached: BTreeSet<usize>,
}

impl Simulation {
    /// Proposes the update. Without a leader the proposal may be lost, in which case the run has no update.
    pub(super) fn begin_update(&mut self, crashes_after_ms: Option<u64>) {
        self.update.lifetime = crashes_after_ms.map(Duration::from_millis);
        let archives = vec![self.world.upload_release(RELEASE)];
        let options = Options { batch: 1, observe_seconds: OBSERVE_SECONDS, force: false };
        let action = Action::Capability(UpdateAction::Start { archives, options }.into());
        if let Some(service) = self.world.control().and_then(|node| node.service()).cloned() {
            tokio::spawn(async move { service.propose(action, None).await });
        }
        self.plan(Instant::now(), Step::Supervise);
    }

    pub(super) fn supervise(&mut self) {
        for index in 0..self.world.hosts.len() {
            let host = &self.world.hosts[index];
            if host.node.is_none() || self.reloads.contains_key(&index) || self.world.is_paused(index) {
                continue;
            }
            if host.releases.as_ref().and_then(SimReleases::request).is_some() {
                self.begin_reload(index, Duration::ZERO, None);
            } else if let Some(lifetime) = self.update.lifetime.filter(|_| self.world.version(index) == RELEASE) {
                self.run_bad_release(index, lifetime);
            }
        }
        self.plan(Instant::now() + POLL_INTERVAL, Step::Supervise);
    }

    fn run_bad_release(&mut self, index: usize, lifetime: Duration) {
        self.update.reached.insert(index);
        if self.update.reached.len() > 1 {
            let what = format!("a crashing release reached the hosts {:?}", self.update.reached);
            self.findings.add("update", what);
        }
        let (since, crashes) = self.update.workers.entry(index).or_insert((Instant::now(), 0));
        if since.elapsed() < lifetime {
            return;
        }
        *since = Instant::now();
        *crashes += 1;
        if *crashes == CRASHES_MAX {
            let chosen = self.world.choose_previous(index);
            self.findings.expect("update", chosen);
        }
        self.log.note(format_args!("the worker of {} crashes", self.world.hosts[index].name));
        self.excuse_flows(index);
        self.world.kill_worker(index);
        self.reloads.insert(index, Reload { departure: None, gap: Duration::ZERO, mishap: None });
        self.plan(Instant::now(), Step::Reload(index));
    }

    fn agreed(&self) -> Option<Arc<ClusterState>> {
        let members = self.world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref());
        members.map(Consensus::state).max_by_key(|state| state.version)
    }

    /// Checks that the update has finished, and that a bad release made it fail and is no longer running. Other faults
    /// may also make a good release fail.
    pub(super) fn update_has_ended(&self) -> Result<(), String> {
        let Some(run) = self.agreed().and_then(|state| state.updates.run.clone()) else { return Ok(()) };
        let is_bad = self.update.lifetime.is_some();
        if run.is_active() || is_bad && run.state != RunState::Failed {
            let phases: Vec<_> = run.steps.values().map(|step| (step.phase, &step.note)).collect();
            return Err(format!("the update is {}: {phases:?}", run.state.as_str()));
        }
        match (0..self.world.hosts.len()).find(|index| is_bad && self.world.version(*index) == RELEASE) {
            Some(index) => Err(format!("{} still runs the release that crashes", self.world.hosts[index].name)),
            None => Ok(()),
        }
    }
}
