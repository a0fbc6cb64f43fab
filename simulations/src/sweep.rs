//! Runs many random seeds in parallel, one per CPU.

use std::{
    collections::BTreeMap,
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
};

use crate::{mutation::Mutation, report::Report, run::run, scenario::Scenario};

/// The number of concurrent runs.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs the scenarios of `count` seeds starting at `first`, and passes each report to `show` in seed order as soon as
/// it is available. `show` returns whether to continue.
pub fn sweep(first: u64, count: u64, mutation: Option<Mutation>, mut show: impl FnMut(&Report) -> bool) {
    sweep_with(first, count, |seed| run(&Scenario::draw(seed, mutation), false), |report| show(&report));
}

/// Like [`sweep`], for any kind of simulation.
pub(crate) fn sweep_with<R: Send>(
    first: u64,
    count: u64,
    run_seed: impl Fn(u64) -> R + Sync,
    mut show: impl FnMut(R) -> bool,
) {
    let next = AtomicU64::new(first);
    let (send, receive) = mpsc::channel::<(u64, R)>();
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            let next = &next;
            let run_seed = &run_seed;
            let send = send.clone();
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    // The receiver is gone once `show` has returned false.
                    if seed >= first + count || send.send((seed, run_seed(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(send);
        let mut waiting = BTreeMap::new();
        let mut due = first;
        for (seed, report) in receive {
            waiting.insert(seed, report);
            while let Some(report) = waiting.remove(&due) {
                due += 1;
                if !show(report) {
                    return;
                }
            }
        }
    });
}
