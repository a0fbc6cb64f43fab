//! The properties that must hold in every simulation run, with one submodule for each.
//!
//! - [`control`]: each term has one leader, committed entries are never lost or changed, members have equal state at
//!   equal indexes, and votes are durable.
//! - [`store`]: acknowledged writes survive a crash.
//! - [`relays`]: bytes arrive intact and in order. A flow ends only if one end asked for that or there was no path for
//!   a long time. Data lost during an outage is retransmitted before new data, and no registration is lost while its
//!   session is established.
//! - [`runtime`]: no actor is orphaned or fails, and restart limits are respected.
//! - [`balancer`]: no connection goes to an older epoch once a newer epoch has been seen.
//! - [`level`]: the format level never decreases, and nothing is written at a level that a member cannot read.
//! - [`rollouts`]: enough replicas stay healthy, every rollout finishes, a rollback targets a proven revision, and two
//!   strict replicas never run at the same time.
//! - `certificates`: no certificate expires while the CA is reachable, and orders never overlap.
//! - `data`: each copy is a consistent point in time, only the owner runs the workload, only a promotion loses writes,
//!   and no single accident destroys every earlier restore point.
//! - `listed`: every copy that a host lists can be restored.
//! - `requests`: no request reaches a strict replica without its lease, and no unsafe request arrives twice.
//! - `room`: no initial replica overcommits its host while another host has capacity for it.
//! - `spares`: without a leader, exactly one spare is activated for each lost replica.
//! - `status`: once all faults have ended, `status` returns to ok on every node without an operator.
//! - [`convergence`]: everything works again once all faults have ended.

pub mod balancer;
#[doc(hidden)]
pub mod certificates;
pub mod control;
pub mod convergence;
#[doc(hidden)]
pub mod data;
pub mod level;
#[doc(hidden)]
pub mod listed;
pub mod relays;
mod requests;
pub mod rollouts;
pub(crate) mod room;
pub mod runtime;
mod spares;
pub(crate) mod status;
pub mod store;

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use self::control::RaftCheck;
use crate::{event_log::EventLog, traffic::flow::Flow, world::World};

/// Returns the checks for every run, in the order in which they execute. Register a new check here.
#[must_use]
pub fn all(raft: &Arc<RaftCheck>) -> Vec<Box<dyn Check>> {
    vec![
        Box::new(relays::FlowCheck::default()),
        Box::new(relays::SessionCheck::default()),
        Box::new(store::StoreCheck::default()),
        Box::new(runtime::ActorCheck),
        Box::new(level::LevelCheck::default()),
        Box::new(relays::CircuitCheck),
        Box::new(relays::LaneCheck),
        Box::new(relays::BudgetCheck),
        Box::new(rollouts::RolloutCheck::default()),
        Box::new(spares::SpareCheck::default()),
        Box::new(requests::RequestCheck::default()),
        Box::new(Arc::clone(raft)),
    ]
}

/// A property that must hold in every run. Each violation is recorded as a finding.
pub trait Check {
    /// Inspects the simulation. Called once per simulated second.
    fn step(&mut self, _input: &CheckInput<'_>) {}

    /// Called after the host with this index has restarted from its disk.
    fn started(&mut self, _host: usize, _input: &CheckInput<'_>) {}

    /// Called at the end of the run, when every host is up and every flow should have finished.
    fn end(&mut self, _input: &CheckInput<'_>) {}
}

impl Check for level::LevelCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        for what in self.look(input.world) {
            input.findings.add("level", what);
        }
    }
}

impl Check for requests::RequestCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        for (check, what) in self.look(input.world) {
            input.findings.add(check, what);
        }
    }

    fn end(&mut self, input: &CheckInput<'_>) {
        self.step(input);
    }
}

impl Check for rollouts::RolloutCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        for (check, what) in self.look(input.world, input.faulty) {
            input.findings.add(check, what);
        }
    }

    fn started(&mut self, host: usize, _input: &CheckInput<'_>) {
        self.note_start(host);
    }

    fn end(&mut self, input: &CheckInput<'_>) {
        for kind in rollouts::unfinished(input.world) {
            input.findings.add("rollout-end", format!("the rollout of {kind:?} has not ended"));
        }
    }
}

impl Check for spares::SpareCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        input.findings.expect("stand-ins", self.look(input.world));
    }
}

/// The state that a check inspects.
pub struct CheckInput<'a> {
    pub world: &'a World,
    /// Whether any fault is active.
    pub faulty: bool,
    /// Every flow so far.
    pub flows: &'a [Arc<Flow>],
    /// Where findings go.
    pub findings: &'a Findings,
}

/// The maximum number of findings that are kept. Further findings add no information.
const FINDINGS_MAX: usize = 50;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the violated property.
    pub check: &'static str,
    /// The time since the start of the run.
    pub at: Duration,
    /// What was found.
    pub what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {:.3} s: {}", self.check, self.at.as_secs_f64(), self.what)
    }
}

/// The findings of a run's checks. Clones share the same list.
#[derive(Clone, Debug)]
pub struct Findings {
    began: Instant,
    log: EventLog,
    list: Arc<Mutex<Vec<Finding>>>,
}

impl Findings {
    /// Creates an empty list for a run that starts now.
    #[must_use]
    pub fn new(log: EventLog) -> Self {
        Self { began: Instant::now(), log, list: Arc::default() }
    }

    pub fn add(&self, check: &'static str, what: String) {
        self.log.note(format_args!("FOUND {check}: {what}"));
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        let known = list.iter().any(|finding| finding.check == check && finding.what == what);
        if list.len() < FINDINGS_MAX && !known {
            list.push(Finding { check, at: Instant::now().duration_since(self.began), what });
        }
    }

    /// Adds a check's error, if there is one.
    pub fn expect(&self, check: &'static str, result: Result<(), String>) {
        if let Err(what) = result {
            self.add(check, what);
        }
    }

    /// Everything found so far.
    #[must_use]
    pub fn all(&self) -> Vec<Finding> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
