//! A randomized simulation of one workload's lease. The real voters, claimants and keepers run on machines with
//! drifting clocks, slow disks and crashing processes, over a network that loses, delays and duplicates messages. Only
//! the simulated machines know what is actually running, and that is compared with the protocol's guarantees. As on
//! real nodes, a policy arrives only with a snapshot, and a relay forgets its promises once the policy no longer lists
//! it.
//!
//! - `machine`: clocks and per-machine state
//! - `world`: the event loop for messages, writes and timers
//! - `keeper`: the life cycle of a replica
//! - `chaos`: faults, and concurrent changes by operators
//! - `truth`: the safety checks

mod chaos;
mod keeper;
mod machine;
mod truth;
mod world;

use std::{
    fmt,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use self::world::World;

/// A mistake that is built into a world, which the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Defect {
    /// The holder counts a promise from when the response arrived.
    CountedFromAnswer,
    /// It counts the newest response instead of a majority's.
    NewestAnswer,
    /// A voter's restart ends its promise.
    PromiseForgotten,
    /// A vote is decided, and noted once it is on disk.
    VoteNotedLate,
    /// A new agent gives the replica that it finds a whole promise.
    RestartExtends,
    /// Nobody stops the replica but the agent.
    NoKeeper,
    /// The keeper begins to stop the replica when the lease ends.
    StopBegunLate,
    /// The keeper reads a clock that people set.
    WallClock,
    /// The clock stands still while the machine sleeps.
    ClockSleeps,
    /// A candidate asks for an epoch that it has given back.
    EpochTwice,
    /// A voter mistakes an old replica's exit for the current replica's exit.
    EndedUnchecked,
    /// `stop` is done once the holder says that its replica is gone.
    StopByWord,
    /// One voter is exchanged for another in one step.
    VotersExchanged,
    /// Nothing kills a keeper that stands still.
    NoKillTimer,
    /// A planned stop lasts for its whole timeout, whatever becomes of the lease.
    StopOutlastsLease,
}

/// The inputs of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The random seed.
    pub seed: u64,
    /// The injected bug, if any.
    pub defect: Option<Defect>,
}

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    /// The first violation of the protocol's guarantees, and when it happened.
    pub broken: Option<(Duration, String)>,
    /// The number of faults and operator changes.
    pub faults: u64,
    /// Replicas that were started.
    pub starts: u64,
    /// The duration of the run.
    pub lasted: Duration,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, broken, faults, starts, lasted } = self;
        write!(f, "seed {seed}: {faults} faults and {starts} starts in {} s", lasted.as_secs())?;
        broken.iter().try_for_each(|(at, reason)| write!(f, "; after {:.3} s {reason}", at.as_secs_f64()))
    }
}

/// Executes one run. The same plan always has the same outcome.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    World::new(plan).live()
}

/// The combined results of many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Total {
    pub worlds: u64,
    pub faults: u64,
    pub starts: u64,
    /// The first run that violated a guarantee, if any.
    pub broken: Option<Outcome>,
}

/// Executes runs on all CPUs until one violates a guarantee or `count` is reached.
#[must_use]
pub fn sweep(first: u64, count: u64, defect: Option<Defect>) -> Total {
    let next = AtomicU64::new(first);
    let is_broken = AtomicBool::new(false);
    let total = Mutex::new(Total::default());
    let work = || {
        while !is_broken.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first.saturating_add(count) {
                return;
            }
            let outcome = run(Plan { seed, defect });
            let mut total = total.lock().unwrap_or_else(PoisonError::into_inner);
            total.worlds += 1;
            total.faults += outcome.faults;
            total.starts += outcome.starts;
            if outcome.broken.is_some() {
                is_broken.store(true, Ordering::Relaxed);
                if total.broken.as_ref().is_none_or(|known| known.seed > seed) {
                    total.broken = Some(outcome);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    total.into_inner().unwrap_or_else(PoisonError::into_inner)
}
