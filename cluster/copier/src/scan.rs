//! Reads the files whose stamps do not prove that they are unchanged, and updates the index.

use std::{
    collections::{BTreeMap, VecDeque},
    io, mem,
    ops::Range,
    sync::Arc,
};

use postroad_core::collect::Collect as _;

use crate::{
    error::Error,
    files::{File, Kind, Stamp},
    index::Index,
    limits::{BLOCK, FILE_BYTES_MAX, JOB_BYTES, JOBS_MAX, OPEN_COST, RACY_STAMP_WINDOW, SINGLE_SYNCS_MAX},
    mutation::{CopyFault, is_planted},
    operation::{Batch, Batches, Block, HOLE, Hash, Item, Key, ObservedStamp, Operation, Shape, hash, trimmed},
    ports::Pending,
    walk::{Activity, Walk, WalkEntry},
    work::{Disk, Shared, Work},
};

/// Returns the time until which a stamp read at `now` proves that its file is unchanged, or `None` if the stamp is too
/// recent. A stamp in the future is trusted until the clock approaches it.
pub(crate) fn trusted_until(stamp: Stamp, now: i64) -> Option<i64> {
    if stamp.changed < now.saturating_sub(RACY_STAMP_WINDOW) || is_planted(CopyFault::YoungStampTrusted) {
        return Some(i64::MAX);
    }
    Some(stamp.changed.saturating_sub(RACY_STAMP_WINDOW)).filter(|until| now < *until)
}

/// How a pass treats stamps.
#[derive(Clone, Copy)]
pub(crate) struct StampRules {
    pub(crate) activity: Activity,
    /// Files that have changed since this time are read even if the index trusts their stamps.
    pub(crate) reread_since: i64,
    /// Given a stamp and the time of the walk, returns the time until which the pass trusts the stamp of a file it
    /// reads.
    pub(crate) trusts: fn(Stamp, i64) -> Option<i64>,
}

/// A file or a part of one that must be read.
#[derive(Clone)]
pub(crate) struct Task {
    pub(crate) found: Arc<WalkEntry>,
    /// The range of block numbers. Everything before the last `JOB_BYTES` was a hole when the scan was planned.
    blocks: Range<u64>,
    is_last: bool,
    was_trusted: bool,
    until: Option<i64>,
}

impl Task {
    pub(crate) fn bytes(&self) -> u64 {
        let end = (self.blocks.end * BLOCK).min(self.found.size().unwrap_or(0));
        end.saturating_sub(self.blocks.start * BLOCK).min(JOB_BYTES)
    }

    /// The time that the task takes, expressed as the number of bytes that could be hashed in that time.
    pub(crate) fn cost(&self) -> u64 {
        OPEN_COST + self.bytes()
    }

    pub(crate) const fn is_recently_modified(&self) -> bool {
        self.until.is_none()
    }

    /// Whether this task makes a file's stamp trusted as proof of its contents.
    pub(crate) fn gains_trust(&self) -> bool {
        self.until.is_some() && !self.was_trusted && self.found.size().is_some()
    }
}

fn open(disk: &Disk, found: &WalkEntry) -> io::Result<Box<dyn File>> {
    let file = disk.files.open(found.key.place())?;
    if found.is_same_file(&file.about()?) { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// Divides a file into parts that one job can read.
fn parts(disk: &Disk, found: &WalkEntry) -> io::Result<Vec<Range<u64>>> {
    let size = found.size().unwrap_or(0);
    let end = size.div_ceil(BLOCK);
    let file = if size > JOB_BYTES { Some(open(disk, found)?) } else { None };
    let mut parts = Vec::new();
    let mut start = 0;
    loop {
        let data = file.as_ref().map_or(Ok(None), |file| file.next_data(start * BLOCK))?;
        let next = data.map_or(end, |data| ((data / BLOCK).max(start) + JOB_BYTES / BLOCK).min(end));
        parts.push(start..next);
        if next == end {
            return Ok(parts);
        }
        start = next;
    }
}

/// The work that a pass has to do.
pub(crate) struct ScanPlan {
    /// The removals and truncations, which have already been applied to the index.
    removals: Vec<Batch>,
    pub(crate) tasks: VecDeque<Task>,
    activity: Activity,
    /// Whether the stamps prove that the index matches the files as they were at the start of the walk.
    pub(crate) is_unchanged: bool,
}

impl ScanPlan {
    pub(crate) fn new(disk: &Disk, index: &mut Index, walk: Walk, rules: StampRules) -> Result<Self, Error> {
        let removals = removals(index, &walk);
        for operation in removals.iter().flat_map(|batch| &batch.operations) {
            index.apply(operation);
        }
        let mut tasks = VecDeque::new();
        let mut is_unchanged = removals.is_empty();
        for found in walk.found {
            let stamp = found.about.stamp;
            let was_trusted =
                index.entries.get(&found.key).is_some_and(|entry| entry.observed.proves_unchanged(stamp, walk.now));
            if was_trusted && stamp.changed < rules.reread_since {
                continue;
            }
            is_unchanged = false;
            if stamp.size > FILE_BYTES_MAX {
                return Err(Error::Unsound(format!("{} is larger than 16 TiB", disk.name(found.key.place()))));
            }
            disk.check_cancelled()?;
            let parts = found.unless_vanished(disk, rules.activity, parts(disk, &found))?.unwrap_or_default();
            let count = parts.len();
            let until = (rules.trusts)(stamp, walk.now);
            for (position, blocks) in parts.into_iter().enumerate() {
                tasks.push_back(Task {
                    found: Arc::clone(&found),
                    blocks,
                    is_last: position + 1 == count,
                    was_trusted,
                    until,
                });
            }
        }
        Ok(Self { removals, tasks, activity: rules.activity, is_unchanged })
    }

    /// Syncs the files whose stamps will be trusted, so that the next store through `mmap` changes their stamps.
    pub(crate) fn write_back(&mut self, disk: &Disk) -> Result<(), Error> {
        let mut by_root = BTreeMap::<usize, Vec<&mut Task>>::new();
        // Only the last part of a file sets its stamp.
        for task in self.tasks.iter_mut().filter(|task| task.gains_trust() && task.is_last) {
            by_root.entry(task.found.key.root).or_default().push(task);
        }
        for (root, tasks) in by_root {
            if tasks.len() > SINGLE_SYNCS_MAX {
                disk.sync(root)?;
                continue;
            }
            for task in tasks {
                disk.check_cancelled()?;
                let synced = open(disk, &task.found).and_then(|file| file.sync_data());
                if task.found.unless_vanished(disk, self.activity, synced)?.is_none() {
                    task.until = None;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn cost(&self) -> u64 {
        self.tasks.iter().map(Task::cost).sum()
    }
}

/// Returns the removals and truncations for data that is in the index but no longer in the files.
fn removals(index: &Index, walk: &Walk) -> Vec<Batch> {
    let mut batches = Batches::default();
    let mut found = walk.found.iter().peekable();
    let mut removed: Option<Range<Key>> = None;
    for (key, entry) in index.entries.range(Key::top(walk.roots.start)..Key::top(walk.roots.end)) {
        while found.next_if(|one| one.key < *key).is_some() {}
        let one = found.peek().filter(|one| one.key == *key).filter(|one| match (&entry.item.shape, &one.first) {
            (Shape::Link { first }, now) => Some(first) == now.as_ref(),
            (_, Some(_)) => false,
            (Shape::Directory, None) => one.about.kind == Kind::Directory,
            (Shape::File { .. }, None) => one.about.kind == Kind::File,
            (Shape::Symlink { .. }, None) => one.about.kind == Kind::Symlink,
            (Shape::Fifo, None) => one.about.kind == Kind::Fifo,
        });
        match one.map(|one| one.size()) {
            Some(Some(size)) if entry.item.size() > Some(size) => batches.push(Operation::Cut(key.clone(), size)),
            Some(_) => {}
            None if removed.as_ref().is_some_and(|removed| removed.contains(key)) => {}
            None => {
                batches.push(Operation::Remove(key.clone()));
                if entry.item.shape == Shape::Directory {
                    removed = Some(key.below());
                }
            }
        }
    }
    batches.finish()
}

/// A task, with the indexed metadata and hashes of its file.
struct Job {
    task: Task,
    item: Option<Item>,
    hashes: BTreeMap<u64, Hash>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Read,
    /// The file changed although its stamp was trusted.
    UndetectedChange,
    Gone,
}

/// Reads the files of one job.
struct Reader<'a> {
    disk: &'a Disk,
    known: &'a [Hash],
    buffer: Vec<u8>,
    batches: Batches,
}

impl Reader<'_> {
    fn read(&mut self, job: &mut Job, activity: Activity) -> Result<Outcome, Error> {
        let disk = self.disk;
        let found = &job.task.found;
        let Some((item, file)) = found.unless_vanished(disk, activity, describe(disk, found))? else {
            // The walk may have found files in this directory, and they need a parent in the index.
            if found.about.kind == Kind::Directory && job.item.is_none() {
                self.put(&found.key, Item { shape: Shape::Directory, ..Item::link(Vec::new()) });
            }
            return Ok(Outcome::Gone);
        };
        if !item.is_valid() {
            let name = disk.name(found.key.place());
            return Err(Error::Unsound(format!("{name} has an owner or extended attributes that cannot be copied")));
        }
        let mut differs = job.item.as_ref() != Some(&item);
        if job.item.as_ref().is_some_and(|old| !old.shape.is_compatible_with(&item.shape)) {
            self.batches.push(Operation::Remove(found.key.clone()));
        }
        if differs {
            self.put(&found.key, item);
        }
        let Some(file) = file else { return Ok(Outcome::Read) };
        let compared = self.compare(&job.task, &*file, mem::take(&mut job.hashes));
        let Some(blocks_differ) = found.unless_vanished(disk, activity, compared)? else { return Ok(Outcome::Gone) };
        differs |= blocks_differ;
        let has_same_stamp = || file.about().is_ok_and(|about| about.stamp == found.about.stamp);
        Ok(if differs && job.task.was_trusted && has_same_stamp() { Outcome::UndetectedChange } else { Outcome::Read })
    }

    fn put(&mut self, key: &Key, item: Item) {
        self.batches.push(Operation::Put(key.clone(), Box::new(item), ObservedStamp::default()));
    }

    /// Collects the blocks that differ from `old`, and returns whether there were any.
    fn compare(&mut self, task: &Task, file: &dyn File, mut old: BTreeMap<u64, Hash>) -> io::Result<bool> {
        let key = &task.found.key;
        let size = task.found.about.stamp.size;
        let mut number = task.blocks.start;
        let mut taken = 0;
        let mut differs = false;
        let mut may_be_hole = task.blocks.end - number > JOB_BYTES / BLOCK;
        while number < task.blocks.end {
            if mem::take(&mut may_be_hole) {
                number = file.next_data(number * BLOCK)?.map_or(u64::MAX, |data| number.max(data / BLOCK));
                continue;
            }
            let block_buffer = &mut self.buffer[..(size - number * BLOCK).min(BLOCK) as usize];
            let length = file.read_at(number * BLOCK, block_buffer)?;
            let bytes = trimmed(&block_buffer[..length]);
            may_be_hole = bytes.is_empty();
            if !may_be_hole {
                taken += bytes.len() as u64;
                if taken > JOB_BYTES {
                    // The holes in this part have been filled since planning, so reading on could use unbounded
                    // memory.
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                let hash = hash(bytes);
                if old.remove(&number) != Some(hash) {
                    let bytes = if self.known.binary_search(&hash).is_ok() { &[] } else { bytes };
                    self.batches.push_block(key, Block::without_data(number, hash), bytes);
                    differs = true;
                }
            }
            number += 1;
        }
        for number in old.keys() {
            self.batches.push_block(key, Block::without_data(*number, HOLE), &[]);
        }
        Ok(differs || !old.is_empty())
    }
}

/// Reads an entry's metadata, and opens the file if it has blocks.
pub(crate) fn describe(disk: &Disk, found: &WalkEntry) -> io::Result<(Item, Option<Box<dyn File>>)> {
    if let Some(first) = &found.first {
        return Ok((Item::link(first.clone()), None));
    }
    let place = found.key.place();
    let about = &found.about;
    let attributes = disk.files.attributes(place)?;
    let shape = match about.kind {
        Kind::File => Shape::File { size: about.stamp.size },
        Kind::Directory => Shape::Directory,
        Kind::Symlink => Shape::Symlink { target: disk.files.link_target(place)? },
        Kind::Fifo => Shape::Fifo,
        Kind::Socket | Kind::Device | Kind::Mount => return Err(io::ErrorKind::Unsupported.into()),
    };
    // Check the identity again, because replacing a parent directory does not change any stamp below it.
    let file = match about.kind {
        Kind::File => Some(open(disk, found)?),
        _ if disk.files.about(place)?.is_some_and(|now| found.is_same_file(&now)) => None,
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    let mode = about.mode & 0o7777;
    let user = about.user;
    let group = about.group;
    let modified = about.stamp.modified;
    Ok((Item { shape, mode, user, group, modified, attributes }, file))
}

/// The result of a job.
struct Read {
    batches: Vec<Batch>,
    outcomes: Vec<(Task, Outcome)>,
}

/// Runs a plan's tasks on several threads, and yields their operations in order.
pub(crate) struct Scan<'a> {
    work: &'a Work<'a>,
    index: &'a Shared<Index>,
    plan: ScanPlan,
    /// The sorted hashes of the blocks whose contents the receiver does not need.
    known: Arc<Vec<Hash>>,
    jobs: VecDeque<Pending<Result<Read, Error>>>,
    /// The outcomes of the earlier parts of the current file.
    has_vanished: bool,
    has_undetected_change: bool,
    /// How many files differed although their stamps were trusted.
    pub(crate) undetected_changes: u64,
    pub(crate) bytes_done: u64,
    pub(crate) cost_done: u64,
}

impl<'a> Scan<'a> {
    pub(crate) const fn new(
        work: &'a Work<'a>,
        index: &'a Shared<Index>,
        plan: ScanPlan,
        known: Arc<Vec<Hash>>,
    ) -> Self {
        let jobs = VecDeque::new();
        let has_vanished = false;
        let has_undetected_change = false;
        Self {
            work,
            index,
            plan,
            known,
            jobs,
            has_vanished,
            has_undetected_change,
            undetected_changes: 0,
            bytes_done: 0,
            cost_done: 0,
        }
    }

    /// Returns the next operations, which have already been applied to the index, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Batch>>, Error> {
        self.start_jobs();
        if !self.plan.removals.is_empty() {
            return Ok(Some(mem::take(&mut self.plan.removals)));
        }
        let Some(job) = self.jobs.pop_front() else { return Ok(None) };
        let Read { batches, outcomes } = job.await?;
        self.record_outcomes(&batches, outcomes);
        self.start_jobs();
        Ok(Some(batches))
    }

    fn record_outcomes(&mut self, batches: &[Batch], outcomes: Vec<(Task, Outcome)>) {
        let mut index = self.index.lock();
        for operation in batches.iter().flat_map(|batch| &batch.operations) {
            index.apply(operation);
        }
        for (task, outcome) in outcomes {
            self.bytes_done += task.bytes();
            self.cost_done += task.cost();
            self.has_vanished |= outcome == Outcome::Gone;
            self.has_undetected_change |= outcome == Outcome::UndetectedChange;
            if task.is_last {
                let has_vanished = mem::take(&mut self.has_vanished);
                index.set_observed_stamp(
                    &task.found.key,
                    ObservedStamp {
                        stamp: task.found.about.stamp,
                        until: if has_vanished { None } else { task.until },
                    },
                );
                self.undetected_changes += u64::from(mem::take(&mut self.has_undetected_change));
            }
        }
    }

    fn start_jobs(&mut self) {
        while self.jobs.len() < JOBS_MAX && !self.plan.tasks.is_empty() {
            let jobs = self.next_jobs();
            let known = Arc::clone(&self.known);
            let activity = self.plan.activity;
            self.jobs.push_back(self.work.run(move |disk| {
                let mut reader =
                    Reader { disk, known: &known, buffer: vec![0; BLOCK as usize], batches: Batches::default() };
                let mut outcomes = Vec::new();
                for mut job in jobs {
                    disk.check_cancelled()?;
                    let outcome = reader.read(&mut job, activity)?;
                    outcomes.push((job.task, outcome));
                }
                Ok(Read { batches: reader.batches.finish(), outcomes })
            }));
        }
    }

    fn next_jobs(&mut self) -> Vec<Job> {
        let index = self.index.lock();
        let mut jobs = Vec::new();
        let mut cost = 0;
        while cost < JOB_BYTES
            && let Some(task) = self.plan.tasks.pop_front()
        {
            cost += task.cost();
            let entry = index.entries.get(&task.found.key);
            let hashes = entry.iter().flat_map(|entry| entry.hashes.within(task.blocks.clone())).collect_map();
            jobs.push(Job { item: entry.map(|entry| entry.item.clone()), hashes, task });
        }
        jobs
    }
}
