//! Estimates the size of a copy and the pause that it requires.

use std::{sync::Arc, time::Duration};

use postroad_core::{collect::StableSort as _, time::Clock};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    files::{Files, Kind},
    index::Index,
    limits::{SECOND, SINGLE_SYNCS_MAX},
    links::{OutwardLink, OutwardLinks},
    passes::TimedWalk,
    ports::Threads,
    scan::{Scan, ScanPlan, StampRules, Task},
    walk::{Activity, WalkEntry},
    work::{Shared, Work},
};

/// A file is considered actively written if its stamp changes within this time.
const WATCH: Duration = Duration::from_secs(3);
/// Linux writes back a memory-mapped file within this time. The next store then changes the file's stamp.
const WRITE_BACK: i64 = 60 * SECOND;
/// How long to read in order to measure the read throughput.
const SAMPLE: Duration = Duration::from_secs(1);

/// The estimated cost of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// The number of files and bytes in each root.
    pub roots: Vec<(u64, u64)>,
    /// The size of the files that are being written.
    pub busy_bytes: u64,
    pub pause: Duration,
    /// A sample of the symbolic links that point outside their roots.
    pub outward_links: Vec<OutwardLink>,
}

/// Estimates the cost of a copy, which takes a few seconds. This is read-only, does not freeze the workload, and does
/// not need `Root::Own`.
pub async fn estimate(files: &Arc<dyn Files>, threads: &dyn Threads, clock: &dyn Clock) -> Result<Estimate, Error> {
    let work = Work::new(files, threads, clock, Arc::default());
    let count = work.roots().len();
    let before = TimedWalk::scan_roots(&work, 0..count, Activity::Running).await?.walk;
    let written_back = work.run(move |disk| {
        let is_recent = |one: &&WalkEntry| one.size().is_some() && one.about.stamp.changed > before.now - WRITE_BACK;
        let mut recent: Vec<_> = before.found.iter().map(Arc::as_ref).filter(is_recent).collect();
        recent.stable_sort_by_key(|one| std::cmp::Reverse(one.size()));
        for one in recent.into_iter().take(SINGLE_SYNCS_MAX) {
            one.unless_vanished(
                disk,
                Activity::Running,
                disk.files.open(one.key.place()).and_then(|file| file.sync_data()),
            )?;
        }
        Ok(before)
    });
    let before = written_back.await?;
    clock.sleep_until(clock.now().saturating_add(WATCH)).await;

    let TimedWalk { mut walk, took, .. } = TimedWalk::scan_roots(&work, 0..count, Activity::Running).await?;
    let index = Shared::<Index>::default();
    let planned = work.on(&index, move |index, disk| {
        let mut roots = vec![(0_u64, 0_u64); count];
        for one in walk.found.iter().filter(|one| one.about.kind != Kind::Directory) {
            let (files, bytes) = &mut roots[one.key.root];
            *files += 1;
            *bytes = bytes.saturating_add(one.size().unwrap_or(0));
        }
        let mut links = OutwardLinks::default();
        for one in walk.found.iter().filter(|one| one.about.kind == Kind::Symlink) {
            if let Some(target) =
                one.unless_vanished(disk, Activity::Running, disk.files.link_target(one.key.place()))?
            {
                links.check_link(&one.key, &target);
            }
        }
        walk.found.retain(|one| {
            let at = before.found.binary_search_by(|earlier| earlier.key.cmp(&one.key));
            !at.is_ok_and(|at| before.found[at].about.stamp == one.about.stamp)
        });
        let rules = StampRules { activity: Activity::Running, reread_since: i64::MIN, trusts: |_, _| None };
        Ok((roots, links.0, ScanPlan::new(disk, index, walk, rules)?))
    });
    let (roots, outward_links, plan) = planned.await?;
    let busy_bytes = plan.tasks.iter().map(Task::bytes).sum();
    let cost = plan.cost();
    let mut scan = Scan::new(&work, &index, plan, Arc::default());
    let started_at = clock.now();
    while scan.next().await?.is_some() && clock.now().duration_since(started_at) < SAMPLE {}
    let reading = clock.now().duration_since(started_at).mul_f64(cost as f64 / scan.cost_done.max(1) as f64);
    Ok(Estimate { roots, busy_bytes, pause: took + reading, outward_links })
}
