//! A separate simulation that tests the survival verdicts of workloads. A fleet grows and settles, an operator asks
//! what each workload would survive, and then one failure happens. A broken promise is a fault, and so is a warning
//! about a failure that turns out to be harmless.
//!
//! - `plan`: the fleet, workloads and failure for a random seed
//! - `fleet`: builds the fleet, and queries it as an operator would
//! - `comparison`: compares a forecast with what happened

mod comparison;
mod fleet;
mod plan;

use std::{fmt, time::Duration};

use clap::ValueEnum as _;
use postroad_cluster::{
    limits::REPORT_STALE,
    workload::limits::{PROMOTE_AFTER_SECONDS_MIN, REPLACE_AFTER_SECONDS},
};
use tokio::time::sleep;

pub use self::comparison::FaultKind;
use self::{
    comparison::Case,
    plan::{Earlier, Plan},
};
use crate::{
    mutation::{self, Mutation},
    network::PathCondition,
    owners,
    run::{STACK_BYTES, panics},
    sweep::sweep_with,
    world::World,
};

/// After this time, every replica that can be replaced without a promotion has been replaced. It allows for electing a
/// new leader and for the nodes to report to it.
const RECOVERY: Duration = Duration::from_secs(REPLACE_AFTER_SECONDS as u64 + 3 * REPORT_STALE.as_secs());

/// How often the replicas are checked after the failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of one random seed. Its display includes everything needed to understand and replay a fault.
pub struct Report {
    pub seed: u64,
    mutation: Option<Mutation>,
    plan: Plan,
    pub faults: Vec<Fault>,
}

pub struct Fault {
    pub kind: FaultKind,
    what: String,
}

impl Fault {
    const fn broken_world(what: String) -> Self {
        Self { kind: FaultKind::BrokenWorld, what }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.seed;
        writeln!(f, "seed {seed}:\n{}", self.plan)?;
        for fault in &self.faults {
            writeln!(f, "{:?}: {}", fault.kind, fault.what)?;
        }
        write!(f, "replay it: cargo run --profile optimized --bin simulations -- survival 1 --first {seed}")?;
        if let Some(mutation) = self.mutation.and_then(|mutation| mutation.to_possible_value()) {
            write!(f, " --mutation {}", mutation.get_name())?;
        }
        Ok(())
    }
}

/// Runs `count` seeds from `first` on, and returns the first that has a fault.
#[must_use]
pub fn first_failure(first: u64, count: u64, mutation: Option<Mutation>) -> Option<Report> {
    let mut failed = None;
    sweep_with(
        first,
        count,
        |seed| run(seed, mutation),
        |report| {
            if !report.faults.is_empty() {
                failed = Some(report);
            }
            failed.is_none()
        },
    );
    failed
}

/// Runs one seed on a dedicated thread, because injected bugs and Raft's runtime are thread-local.
fn run(seed: u64, mutation: Option<Mutation>) -> Report {
    let builder = std::thread::Builder::new().name(format!("survival-{seed}")).stack_size(STACK_BYTES);
    let faults = match builder.spawn(move || run_in_thread(seed, mutation)).map(std::thread::JoinHandle::join) {
        Ok(Ok(faults)) => faults,
        Ok(Err(panic)) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
            vec![Fault::broken_world(format!("the simulation panicked: {text}"))]
        }
        Err(error) => vec![Fault::broken_world(format!("cannot spawn a thread: {error}"))],
    };
    Report { seed, mutation, plan: Plan::draw(seed), faults }
}

fn run_in_thread(seed: u64, mutation: Option<Mutation>) -> Vec<Fault> {
    panics::watch();
    mutation::apply(mutation);
    let result = match tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build() {
        Ok(runtime) => runtime.block_on(live(seed)),
        Err(error) => Err(format!("cannot create the runtime: {error}")),
    };
    let mut faults = result.unwrap_or_else(|error| vec![Fault::broken_world(error)]);
    faults.extend(panics::take().into_iter().map(Fault::broken_world));
    faults
}

/// An error means that the run did not get as far as the failure.
async fn live(seed: u64) -> Result<Vec<Fault>, String> {
    let plan = Plan::draw(seed);
    let mut world = World::new(seed, PathCondition::default(), None);
    fleet::build(&mut world, &plan).await?;
    if let Some(earlier) = plan.earlier {
        match earlier {
            Earlier::Crash(index) => world.crash(index),
            Earlier::Drain(index) => fleet::drain(&world, index).await?,
        }
        sleep(RECOVERY).await;
    }
    if let Some(firewall) = &plan.firewall {
        fleet::block(&world, firewall);
        sleep(RECOVERY).await;
    }

    let statuses = owners::statuses(&world)?;
    let mut cases = Vec::new();
    for workload in &plan.workloads {
        let status = statuses.iter().find(|status| status.name == workload.name);
        let status = status.ok_or_else(|| format!("the status is missing {}", workload.name))?;
        let replicas = fleet::replicas(&world, &workload.name);
        // A workload that the earlier event already stopped has nothing left to lose.
        if !replicas.is_empty() {
            cases.push(Case::new(&plan, workload, status, replicas)?);
        }
    }
    let mut faults = Vec::new();
    for case in cases.iter().filter(|_| plan.firewall.is_some()) {
        if let Err((kind, what)) = case.compare_addresses(&world).await {
            faults.push(Fault { kind, what: format!("{what}\n{case}") });
        }
    }
    for index in plan.victims() {
        world.crash(index);
    }
    watch(&world, &mut cases).await;

    for case in &cases {
        if let Err((kind, what)) = case.compare(&world).await {
            faults.push(Fault { kind, what: format!("{what}\n{case}") });
        }
    }
    faults.extend(world.replicas.doubles().into_iter().map(Fault::broken_world));
    Ok(faults)
}

/// Records where the replicas run, for as long as a lost replica could still be replaced.
async fn watch(world: &World, cases: &mut [Case<'_>]) {
    let mut lasts = RECOVERY;
    if cases.iter().any(Case::may_be_promoted) {
        lasts += Duration::from_secs(PROMOTE_AFTER_SECONDS_MIN.into());
    }
    let mut passed = Duration::ZERO;
    while passed <= lasts {
        for case in &mut *cases {
            let replicas = fleet::replicas(world, &case.workload.name);
            case.note(passed, replicas);
        }
        sleep(POLL_INTERVAL).await;
        passed += POLL_INTERVAL;
    }
}
