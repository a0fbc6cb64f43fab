//! Reads the owner's files in repeated passes until it has a consistent point-in-time copy.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_core::time::MonotonicTime;

use crate::{
    changes::{Changes, Store},
    error::Error,
    files::Root,
    index::Index,
    limits::{BLOCK, MOVE_REREAD_WINDOW, PASSES_MAX, RACY_STAMP_WINDOW, SMALL_PASS, SPOOL_BYTES_MAX, SPOOL_MEMORY},
    mutation::{CopyFault, is_planted},
    operation::{Batch, Hash, Operation},
    ports::{Freezer, Pending},
    room,
    scan::{Scan, ScanPlan, StampRules, Task, trusted_until},
    stored::{self, BLOCKS},
    walk::{Activity, Walk},
    wire::{Frame, Wire, unexpected_frame},
    work::{Shared, Work, within},
};

/// The progress of a copy, in bytes.
#[derive(Debug, Default)]
pub struct Progress {
    /// The number of bytes to read, as far as is known yet.
    pub total: AtomicU64,
    pub read: AtomicU64,
    pub sent: AtomicU64,
}

/// A walk with its start time and duration.
pub(crate) struct TimedWalk {
    pub(crate) walk: Walk,
    pub(crate) started_at: MonotonicTime,
    pub(crate) took: Duration,
}

impl TimedWalk {
    pub(crate) async fn scan_roots(work: &Work<'_>, roots: Range<usize>, activity: Activity) -> Result<Self, Error> {
        let started_at = work.clock.now();
        let walk = work.run(move |disk| Walk::scan_roots(disk, roots, activity)).await?;
        Ok(Self { walk, started_at, took: work.clock.now().duration_since(started_at) })
    }
}

/// The statistics of one pass.
#[derive(Default)]
struct Pass {
    /// The total size of the blocks that differed.
    differing: u64,
    /// The time spent waiting for reads.
    reading: Duration,
    undetected_changes: u64,
}

/// The destination of a pass's operations.
#[derive(Clone, Copy)]
enum Target {
    Wire,
    /// Buffer in the spool, so that a block that changes again is sent only once. Switch to the wire when the spool
    /// reaches this size.
    SpoolUpTo(u64),
    /// Buffer in the spool, because the workload is frozen until this deadline and must not wait for the network.
    SpoolUntil(MonotonicTime),
}

pub(crate) struct Passes<'a, 'w> {
    pub(crate) work: &'a Work<'a>,
    pub(crate) wire: &'a mut Wire<'w>,
    pub(crate) index: &'a Shared<Index>,
    pub(crate) freezer: &'a dyn Freezer,
    pub(crate) max_pause: Duration,
    pub(crate) progress: &'a Progress,
    /// Whether the standby has no generation yet.
    pub(crate) is_first: bool,
    pub(crate) is_thorough: bool,
    /// The sorted hashes of the blocks in the standby's generation.
    pub(crate) known: Arc<Vec<Hash>>,
    pub(crate) spool: Shared<Changes>,
    pub(crate) longest_pause: Duration,
    pub(crate) undetected_changes: u64,
}

pub(crate) fn empty_spool() -> Changes {
    Changes::new(Store::with_memory(SPOOL_MEMORY))
}

impl Passes<'_, '_> {
    /// Sends a consistent copy of the files, and returns the point in time that it represents.
    pub(crate) async fn with_freeze(&mut self, walk: TimedWalk) -> Result<MonotonicTime, Error> {
        let moment = match self.converge(walk, false).await? {
            Some(moment) => moment,
            None if is_planted(CopyFault::NoFreeze) => {
                let moment = self.work.clock.now();
                self.last_pass(self.all_roots(), Activity::Running, i64::MAX, Target::Wire).await?;
                moment
            }
            None if is_planted(CopyFault::FreezePerRoot) => {
                let mut moment = self.work.clock.now();
                for root in self.all_roots() {
                    moment = self.pause(root..root + 1).await?;
                }
                moment
            }
            None => self.pause(self.all_roots()).await?,
        };
        self.drain().await?;
        Ok(moment)
    }

    /// Sends the files as they are after the workload has stopped.
    pub(crate) async fn with_stop(
        &mut self,
        walk: TimedWalk,
        stopped: Pending<Result<(), String>>,
    ) -> Result<MonotonicTime, Error> {
        self.converge(walk, true).await?;
        self.wire.unless_interrupted(stopped).await?.map_err(Error::Failed)?;
        let moment = self.work.clock.now();
        let reread_since = self.work.now().saturating_sub(MOVE_REREAD_WINDOW);
        let fingerprint = self.last_pass(self.all_roots(), Activity::Quiescent, reread_since, Target::Wire).await?;
        if self.work.run(|disk| Ok(Walk::all(disk, Activity::Quiescent)?.fingerprint())).await? != fingerprint {
            return Err(Error::Failed("a process outside the workload is writing to its files".into()));
        }
        Ok(moment)
    }

    fn all_roots(&self) -> Range<usize> {
        0..self.work.roots().len()
    }

    /// Repeats passes while the workload runs, as long as the amount left to read keeps shrinking.
    ///
    /// If the stamps prove that nothing has changed, no freeze is needed, and this returns the time at which the files
    /// matched the index.
    async fn converge(&mut self, mut walked: TimedWalk, is_move: bool) -> Result<Option<MonotonicTime>, Error> {
        let mut previous = u64::MAX;
        let mut has_waited = false;
        let mut pace = f64::INFINITY;
        for number in 0.. {
            let reread_since = if self.is_thorough && number == 0 { i64::MIN } else { i64::MAX };
            let plan = self
                .plan(walked.walk, StampRules { activity: Activity::Running, reread_since, trusts: trusted_until })
                .await?;
            if plan.is_unchanged {
                if is_move {
                    flush(self.wire).await?;
                }
                return Ok(Some(walked.started_at));
            }
            if self.is_first && number == 0 {
                let mut sizes = vec![0; self.work.roots().len()];
                for task in &plan.tasks {
                    sizes[task.found.key.root] += task.bytes();
                }
                self.wire.send(Frame::Expect(sizes)).await?;
            }
            let cost = plan.cost();
            let recent_cost = plan.tasks.iter().filter(|task| task.is_recently_modified()).map(Task::cost);
            let recent_cost: u64 = recent_cost.sum();
            let plan = self.make_stamps_reliable(plan).await?;
            let target = match number {
                _ if is_move || self.is_first => Target::Wire,
                0 => Target::SpoolUpTo(SPOOL_MEMORY),
                // Leave the other half for the pass during the pause.
                _ => Target::SpoolUpTo(self.spool_capacity().await? / 2),
            };
            let pass = self.read(plan, target).await?;
            self.undetected_changes += pass.undetected_changes;
            if is_move {
                flush(self.wire).await?;
            }

            pace = pace.min(pass.reading.as_secs_f64() / cost.max(1) as f64);
            let expected = walked.took + Duration::from_secs_f64(pace * recent_cost as f64);
            // A changed block must also be written, which takes longer than hashing it.
            let rest = cost + 2 * pass.differing;
            if rest <= SMALL_PASS || rest > previous / 4 * 3 || number + 1 >= PASSES_MAX {
                if is_move || expected <= self.max_pause || (has_waited && expected <= self.max_pause * 2) {
                    break;
                }
                if has_waited {
                    return Err(self.too_short(&format!("would take about {:.1} s", expected.as_secs_f64())));
                }
                // Wait once, because recently written files may be idle by then.
                has_waited = true;
                let racy_window_end =
                    self.work.clock.now().saturating_add(Duration::from_nanos(RACY_STAMP_WINDOW as u64));
                self.wire.unless_interrupted(self.work.clock.sleep_until(racy_window_end)).await?;
            }
            previous = rest;
            walked = TimedWalk::scan_roots(self.work, self.all_roots(), Activity::Running).await?;
        }
        Ok(None)
    }

    async fn plan(&mut self, walk: Walk, rules: StampRules) -> Result<ScanPlan, Error> {
        let epoch = self.work.epoch();
        let planned = self.work.on(self.index, move |index, disk| {
            index.follow_clock(epoch);
            ScanPlan::new(disk, index, walk, rules)
        });
        planned.await
    }

    /// Ensures that any later write will change the stamps that this pass is going to trust.
    async fn make_stamps_reliable(&mut self, mut plan: ScanPlan) -> Result<ScanPlan, Error> {
        if !plan.tasks.iter().any(Task::gains_trust) {
            return Ok(plan);
        }
        // A `write` updates the stamp when it starts. Freeze briefly to wait for in-flight writes, because a process
        // only freezes after its `write` has returned.
        if !is_planted(CopyFault::NoFirstFreeze) {
            self.freeze().await?;
            self.thaw().await.map_err(Error::Failed)?;
        }
        if is_planted(CopyFault::NoDataSync) {
            return Ok(plan);
        }
        self.work.run(move |disk| plan.write_back(disk).map(|()| plan)).await
    }

    async fn freeze(&mut self) -> Result<(), Error> {
        self.wire.check()?;
        self.freezer.freeze(self.max_pause).await.map_err(Error::Failed)
    }

    async fn thaw(&mut self) -> Result<(), String> {
        self.longest_pause = self.longest_pause.max(self.freezer.thaw().await?);
        Ok(())
    }

    fn too_short(&self, what: &str) -> Error {
        Error::PauseTooShort(format!(
            "reading the files that are being written {what}, and the pause is limited to {:.1} s",
            self.max_pause.as_secs_f64()
        ))
    }

    /// Reads the remaining changes while the workload is frozen.
    async fn pause(&mut self, roots: Range<usize>) -> Result<MonotonicTime, Error> {
        let clock = self.work.clock;
        let max_pause = self.max_pause;
        let moment = clock.now();
        self.freeze().await?;
        let deadline = moment.saturating_add(max_pause);
        let left = deadline.duration_since(clock.now());
        let read = if is_planted(CopyFault::EarlyThawIgnored) {
            Some(self.last_pass(roots, Activity::Running, i64::MAX, Target::SpoolUntil(MonotonicTime::NEVER)).await)
        } else {
            within(clock, left, self.last_pass(roots, Activity::Quiescent, i64::MAX, Target::SpoolUntil(deadline)))
                .await
        };
        let thawed =
            self.thaw().await.or_else(|why| if is_planted(CopyFault::EarlyThawIgnored) { Ok(()) } else { Err(why) });
        match (read, thawed) {
            (Some(read), Ok(())) => read.map(|_| moment),
            (Some(_), Err(why)) if clock.now() < deadline => Err(Error::Failed(why)),
            _ => Err(self.too_short("took too long")),
        }
    }

    /// Reads the files while nothing writes to them, and returns the fingerprint of their stamps. The files that it
    /// reads get no trusted stamps, because they are not synced.
    async fn last_pass(
        &mut self,
        roots: Range<usize>,
        activity: Activity,
        reread_since: i64,
        target: Target,
    ) -> Result<Hash, Error> {
        let walked = self.work.run(move |disk| {
            let walk = Walk::scan_roots(disk, roots, activity)?;
            Ok((walk.fingerprint(), walk))
        });
        let (fingerprint, walk) = walked.await?;
        let plan = self.plan(walk, StampRules { activity, reread_since, trusts: |_, _| None }).await?;
        self.read(plan, target).await?;
        Ok(fingerprint)
    }

    async fn read(&mut self, plan: ScanPlan, mut target: Target) -> Result<Pass, Error> {
        let clock = self.work.clock;
        let cost = plan.cost();
        self.progress.total.fetch_add(plan.tasks.iter().map(Task::bytes).sum(), Ordering::Relaxed);
        let mut scan = Scan::new(self.work, self.index, plan, Arc::clone(&self.known));
        let mut pass = Pass::default();
        let started_at = clock.now();
        loop {
            let asked = clock.now();
            let before = scan.bytes_done;
            let Some(batches) = scan.next().await? else {
                return Ok(Pass { undetected_changes: scan.undetected_changes, ..pass });
            };
            pass.reading += clock.now().duration_since(asked);
            self.progress.read.fetch_add(scan.bytes_done - before, Ordering::Relaxed);
            let bytes: u64 = batches.iter().map(|batch| batch.bytes.len() as u64).sum();
            pass.differing += bytes;
            // Allow for one extra block, because a block that does not fit into the remaining memory leaves that memory
            // unused.
            let spooled = self.spool.lock().store.end + bytes + BLOCK;
            match target {
                Target::SpoolUpTo(most) if spooled > most => target = Target::Wire,
                Target::SpoolUntil(_) if spooled > SPOOL_BYTES_MAX => {
                    return Err(self.too_short("would overflow the spool"));
                }
                Target::SpoolUntil(deadline) => {
                    let spent = clock.now().duration_since(started_at);
                    let allowed = deadline.duration_since(started_at);
                    let needed = spent.as_secs_f64() * cost as f64 / scan.cost_done as f64;
                    if scan.cost_done > 0 && spent > allowed / 4 && needed > allowed.as_secs_f64() * 2.0 {
                        return Err(self.too_short(&format!("would take about {needed:.1} s")));
                    }
                }
                Target::Wire | Target::SpoolUpTo(_) => {}
            }
            if !matches!(target, Target::SpoolUntil(_)) {
                self.wire.check()?;
            }
            if matches!(target, Target::Wire) {
                self.drain().await?;
                for batch in batches {
                    self.send(batch).await?;
                }
            } else if !batches.is_empty() {
                let held = self.work.on(&self.spool, move |spool, disk| {
                    let mut add = |operation: &Operation, batch: &Batch| spool.add(disk, operation, &batch.bytes);
                    batches.iter().try_for_each(|batch| batch.operations.iter().try_for_each(|one| add(one, batch)))
                });
                held.await?;
            }
        }
    }

    async fn spool_capacity(&mut self) -> Result<u64, Error> {
        let free = self.work.run(|disk| room::available(disk, Root::Own)).await?;
        Ok(self.spool.lock().store.end.max(SPOOL_MEMORY).saturating_add(free).min(SPOOL_BYTES_MAX))
    }

    async fn send(&mut self, batch: Batch) -> Result<(), Error> {
        self.wire.send_batch(batch).await?;
        self.progress.sent.store(self.wire.bytes_sent, Ordering::Relaxed);
        Ok(())
    }

    /// Sends the contents of the spool and empties it.
    async fn drain(&mut self) -> Result<(), Error> {
        if self.spool.lock().is_empty() {
            return Ok(());
        }
        for batch in self.work.on(&self.spool, |spool, _| Ok(spool.take())).await? {
            let loaded = self.work.on(&self.spool, move |spool, disk| spool.store.load(disk, batch.operations)).await?;
            self.send(loaded.ok_or_else(|| Error::Failed("the spool is damaged on disk".into()))?).await?;
        }
        let emptied = self.work.on(&self.spool, |spool, disk| {
            *spool = empty_spool();
            stored::remove(disk, BLOCKS)
        });
        emptied.await
    }
}

/// Waits until the standby has synced everything sent so far. Otherwise it would sync while the workload is stopped.
pub(crate) async fn flush(wire: &mut Wire<'_>) -> Result<(), Error> {
    wire.send(Frame::Flush).await?;
    if matches!(wire.receive().await?.0, Frame::Flushed) { Ok(()) } else { Err(unexpected_frame()) }
}
