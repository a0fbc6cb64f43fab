//! Simulates a health mesh of many servers in virtual time. The real health behaviors run on a simple model of probes
//! and reports, without Raft, actors or transport, so a day with 200 servers takes less than a minute.
//!
//! - `faults`: the faults in each scenario, and the expected results
//! - `fleet`: the replicated cluster state
//! - `world`: the event loop for probes, reports and votes
//! - [`table`]: the results table, and the bounds that results must meet

mod faults;
mod fleet;
pub mod table;
mod world;

use std::{
    fmt,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use self::world::Mesh;

/// What goes wrong in a mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Scenario {
    /// Ten servers crash simultaneously, and restart 20 min later.
    Crashes,
    /// A site with half of the servers loses power for 20 min.
    SiteDies,
    /// The probers of one zone no longer reach one server elsewhere, and the control plane gets a new leader.
    NewLeader,
    /// A server crashes; then no report reaches the leader for 20 min.
    Silence,
    /// 80 % of the probes from and to 1 % of the servers fail.
    HeavyLoss,
    /// No probe reaches 1 % of the servers for 20 s, then all do for 20 s, and so on.
    OnAndOff,
    /// One prober is overloaded for two minutes, again and again: its probes fail, and half of the times begin late.
    Overload,
    /// 5 % of all probes fail.
    Loss5,
    /// 10 % of all probes fail.
    Loss10,
    /// 20 % of all probes fail.
    Loss20,
}

impl Scenario {
    pub const ALL: [Self; 10] = [
        Self::Crashes,
        Self::SiteDies,
        Self::NewLeader,
        Self::Silence,
        Self::HeavyLoss,
        Self::OnAndOff,
        Self::Overload,
        Self::Loss5,
        Self::Loss10,
        Self::Loss20,
    ];

    /// The name on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Crashes => "crashes",
            Self::SiteDies => "site-dies",
            Self::NewLeader => "new-leader",
            Self::Silence => "silence",
            Self::HeavyLoss => "heavy-loss",
            Self::OnAndOff => "on-and-off",
            Self::Overload => "overload",
            Self::Loss5 => "loss5",
            Self::Loss10 => "loss10",
            Self::Loss20 => "loss20",
        }
    }
}

/// The inputs of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// What goes wrong.
    pub scenario: Scenario,
    /// How many servers there are, each with a node.
    pub servers: usize,
    /// The time between two probes of a server.
    pub period: Duration,
    /// The duration of faults that should not cause a verdict on their own.
    pub lasting: Duration,
    /// The random seed.
    pub seed: u64,
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// What was run.
    pub plan: Plan,
    /// How long it lasted in virtual time.
    pub lasted: Duration,
    /// The number of servers that should get a verdict.
    pub victims: usize,
    /// The time until each of those servers got its first verdict, sorted.
    pub found: Vec<Duration>,
    /// How long each server stayed hidden after it recovered, sorted.
    pub returned: Vec<Duration>,
    /// Verdicts on servers that clients could reach.
    pub false_verdicts: Vec<FalseVerdict>,
    /// Changes that took servers out of routes.
    pub removals: usize,
    /// Changes that put servers into routes.
    pub additions: usize,
    /// The number of Raft log entries.
    pub entries: usize,
    /// How much health data adds to a node's reports, in bytes per second.
    pub report_bytes: f64,
    /// Probes per node per second.
    pub probes: f64,
}

/// A verdict on a server that clients could reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FalseVerdict {
    /// The time since the start of the run.
    pub at: Duration,
    pub server: String,
    /// The votes behind the verdict.
    pub evidence: String,
}

impl fmt::Display for FalseVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} was hidden after {} s: {}", self.server, self.at.as_secs(), self.evidence)
    }
}

/// Runs a mesh. The same plan has the same outcome.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    Mesh::new(plan).live()
}

/// Runs several plans on all CPUs, and returns the outcomes in the order of the plans.
#[must_use]
pub fn run_all(plans: &[Plan]) -> Vec<Outcome> {
    let next = AtomicUsize::new(0);
    let outcomes = Mutex::new(Vec::new());
    let work = || {
        while let Some(plan) = plans.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = run(*plan);
            outcomes.lock().unwrap_or_else(PoisonError::into_inner).push(outcome);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let mut outcomes = outcomes.into_inner().unwrap_or_else(PoisonError::into_inner);
    outcomes.sort_by_key(|outcome| plans.iter().position(|plan| *plan == outcome.plan));
    outcomes
}
