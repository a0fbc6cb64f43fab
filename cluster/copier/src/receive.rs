//! The standby's side of a copy.

use std::{collections::BTreeSet, mem, task::Poll};

use postroad_core::{collect::StableSort as _, time::MonotonicTime};

use crate::{
    changes::Changes,
    error::Error,
    files::{Attributes, Root},
    index::Index,
    journal,
    limits::{BLOCK, ENTRY_ROOM, INDEX_WEIGHT_MAX, WRITE_BACK_BYTES},
    mutation::{CopyFault, is_planted},
    operation::{Batch, Block, HOLE, Hash, Item, Key, Operation, Seen, Shape, hash, trimmed},
    ports::Pending,
    record::{Finished, State},
    room::{self, Room},
    roots::{self, Identity},
    standby::{Inspected, inspect},
    stored::{self, INDEX},
    walk::{Motion, Walk, too_large},
    wire::{Accept, Commit, Frame, Offer, Wire, out_of_turn},
    work::{Disk, Shared, Work},
    writer::{Writer, described},
};

pub(crate) async fn receive(
    work: &Work<'_>,
    wire: &mut Wire<'_>,
    state: &mut State,
    platform: &str,
) -> Result<(), Error> {
    let Frame::Offer(offer) = wire.receive().await?.0 else { return Err(out_of_turn()) };
    check_offer(&offer, state, work.roots(), platform)?;
    claim_roots(work, state, &offer).await?;
    let Inspected { index, digests, fingerprint, surprises } = inspect(work, state, offer.is_thorough).await?;
    let index = mem::take(&mut *index.lock());
    let is_first = state.record.copy.is_none();
    let lists = digests != offer.digests;
    let intake = Shared::new(Intake::new(index, is_first, work.roots().len()));
    let (lists, listing) = work.on(&intake, move |intake, disk| intake.begin(disk, lists)).await?;
    let accepted = work.clock.now();
    wire.send(Frame::Accept(Accept { is_first, lists, differences: surprises })).await?;
    if lists {
        for batch in listing {
            wire.send_batch(batch).await?;
        }
        wire.send(Frame::Listed).await?;
    }
    let commit = take_operations(work, wire, &intake, is_first).await?;
    let finished = check_commit(work, &commit, state, &offer, accepted)?;

    let mut next = state.clone();
    next.set_digests(work.roots(), &commit.digests);
    next.record.copy = Some(finished);
    next.is_damaged = false;
    *state = work.on(&intake, move |intake, disk| intake.commit(disk, next, &commit, fingerprint)).await?;
    // The copy counts even if the owner never hears of it.
    drop(wire.send(Frame::Done).await);
    Ok(())
}

fn check_offer(offer: &Offer, state: &State, roots: &[String], platform: &str) -> Result<(), Error> {
    let term = state.record.term;
    if offer.workload != state.record.workload {
        return Err(Error::Failed("the data is that of another workload with this name".into()));
    }
    if offer.term < term && !is_planted(CopyFault::OldTermAccepted) {
        return Err(Error::Superseded(term));
    }
    // Only the log raises the term. A compromised owner could otherwise outbid every promotion.
    if offer.term > term {
        return Err(Error::Failed(format!("term {} is not known yet", offer.term)));
    }
    if offer.platform != platform {
        let theirs: String = offer.platform.chars().take(100).collect();
        return Err(Error::Unsound(format!("the platform is {platform}, while the owner's is {theirs:?}")));
    }
    if !offer.roots.iter().map(|(name, _)| name).eq(roots) {
        return Err(Error::Failed("the list of the data is not yet the owner's".into()));
    }
    Ok(())
}

/// Records the roots before anything is written there, so that an unfinished copy is never taken for foreign files.
async fn claim_roots(work: &Work<'_>, state: &mut State, offer: &Offer) -> Result<(), Error> {
    let mut next = state.clone();
    let wanted = offer.roots.clone();
    let claimed = work.run(move |disk| {
        let is_other_kind = |(name, is_file): &(String, bool)| {
            next.roots.get(name).is_some_and(|identity| (*identity == Identity::File) != *is_file)
        };
        let changed: Vec<_> = wanted.iter().filter(|root| is_other_kind(root)).map(|(name, _)| name).collect();
        next.roots.retain(|name, _| !changed.contains(&name));
        for root in roots::vacant(disk, &next.roots)? {
            let (name, is_file) = &wanted[root];
            next.roots.insert(name.clone(), roots::claim(disk, root, *is_file)?);
            if next.digests.contains_key(name) {
                next.record.copy = None;
                next.digests.clear();
            }
        }
        Ok(next)
    });
    let next = claimed.await?;
    state.change(work, |state| *state = next).await
}

async fn take_operations(
    work: &Work<'_>,
    wire: &mut Wire<'_>,
    intake: &Shared<Intake>,
    is_first: bool,
) -> Result<Commit, Error> {
    let mut unsynced = 0;
    let mut syncing = None::<Pending<Result<(), Error>>>;
    loop {
        match wire.receive().await? {
            (Frame::Operations(operations), bytes) => {
                unsynced += bytes.len() as u64;
                work.on(intake, move |intake, disk| intake.take(disk, &Batch { operations, bytes })).await?;
            }
            (Frame::Expect(sizes), _) => work.on(intake, move |intake, disk| intake.expect(disk, &sizes)).await?,
            (Frame::Flush, _) => {
                work.on(intake, Intake::flush).await?;
                wire.send(Frame::Flushed).await?;
            }
            (Frame::Commit(commit), _) => {
                // A failure to write back is reported only once, so no later sync would tell of it.
                if let Some(syncing) = syncing {
                    syncing.await?;
                }
                return Ok(commit);
            }
            _ => return Err(out_of_turn()),
        }
        if let Some(job) = &mut syncing
            && let Poll::Ready(synced) = std::future::poll_fn(|context| Poll::Ready(job.as_mut().poll(context))).await
        {
            syncing = None;
            synced?;
        }
        if is_first && unsynced >= WRITE_BACK_BYTES && syncing.is_none() {
            unsynced = 0;
            syncing = Some(work.run(Disk::sync_all));
        }
    }
}

/// The copy as this host records it.
fn check_commit(
    work: &Work<'_>,
    commit: &Commit,
    state: &State,
    offer: &Offer,
    accepted: MonotonicTime,
) -> Result<Finished, Error> {
    let generation = commit.finished.generation;
    let is_later = state.record.copy.is_none_or(|copy| copy.generation < generation);
    if generation.term != offer.term || !(is_later || is_planted(CopyFault::OldTermAccepted)) {
        return Err(Error::of_peer("a generation that is not later than the one here"));
    }
    // Network delay makes the owner's `age` too small and this host's own measure too large. The larger one counts.
    let age = commit.age.max(work.clock.now().duration_since(accepted.saturating_add(commit.after_accept)));
    Ok(Finished { taken: work.clock.wall().before(age), ..commit.finished })
}

/// Where the present generation has each block.
#[derive(Default)]
struct Sources {
    keys: Vec<Key>,
    /// Sorted by hash, each with the position of its key and its number.
    blocks: Vec<(Hash, usize, u64)>,
}

impl Sources {
    fn of(index: &Index) -> Self {
        let mut sources = Self::default();
        for (at, (key, entry)) in index.entries.iter().enumerate() {
            sources.keys.push(key.clone());
            sources.blocks.extend(entry.hashes.all().map(|(number, hash)| (hash, at, number)));
        }
        sources.blocks.stable_sort();
        sources
    }

    fn read(&self, disk: &Disk, wanted: Hash) -> Result<Vec<u8>, Error> {
        let at = self.blocks.binary_search_by_key(&wanted, |(hash, ..)| *hash);
        let (_, key, number) = self.blocks[at.map_err(|_| Error::of_peer("a block without its bytes"))?];
        let place = self.keys[key].place();
        let mut bytes = vec![0; BLOCK as usize];
        disk.at("read", place, |files| files.open(place)?.read_at(number * BLOCK, &mut bytes))?;
        bytes.truncate(trimmed(&bytes).len());
        if hash(&bytes) != wanted {
            // Without the index, the next copy begins by reading every file.
            stored::remove(disk, INDEX)?;
            return Err(Error::Failed(format!("{} is damaged, and the next copy mends it", disk.name(place))));
        }
        Ok(bytes)
    }
}

/// Takes the operations of one copy.
struct Intake {
    /// The files as they will be.
    index: Index,
    /// Writes a first copy. There is no generation to protect then, and so no journal.
    writer: Option<Writer>,
    journal: Changes,
    sources: Option<Sources>,
    room: Room,
    /// How much applying the journal may add to each root.
    growth: Vec<u64>,
    /// The memory that the index and the operations so far may take.
    weight: u64,
    /// The roots, owners, sizes in bits and attributes that were found to fit.
    tried: BTreeSet<(usize, u32, u32, u32, Attributes)>,
}

impl Intake {
    fn new(index: Index, is_first: bool, roots: usize) -> Self {
        let writer = is_first.then(Writer::default);
        let journal = Changes::default();
        let growth = vec![0; roots];
        Self { index, writer, journal, sources: None, room: Room::default(), growth, weight: 0, tried: BTreeSet::new() }
    }

    /// Prepares for the operations. Returns whether the owner needs a listing of the index, and that listing.
    fn begin(&mut self, disk: &Disk, mut lists: bool) -> Result<(bool, Vec<Batch>), Error> {
        self.weight = self.index.weight();
        if self.writer.is_some() {
            // After a power cut, the stamps would not tell which of the writes to come have reached the disk.
            self.index.forget_stored(disk)?;
            for key in Walk::all(disk, Motion::Still)?.shared() {
                self.apply(disk, &Operation::Remove(key), &[], 0)?;
                lists = true;
            }
        } else {
            // The journal will be applied to the stored index.
            self.index.store_if_room(disk)?;
            if self.index.is_changed {
                return Err(Error::NoRoom("the disk has no room for the list of the files".into()));
            }
        }
        let mut listing = Vec::new();
        if lists {
            self.index.list(false, &mut |batch| {
                listing.push(batch);
                Ok(())
            })?;
        }
        Ok((lists, listing))
    }

    fn expect(&self, disk: &Disk, sizes: &[u64]) -> Result<(), Error> {
        let sizes = sizes.iter().take(self.growth.len()).enumerate();
        room::check(
            disk,
            sizes.map(|(root, size)| (Root::Data(root), size.saturating_sub(self.index.stored_bytes(root)))),
        )
    }

    fn take(&mut self, disk: &Disk, batch: &Batch) -> Result<(), Error> {
        if self.writer.is_none() && self.sources.is_none() {
            self.sources = Some(Sources::of(&self.index));
        }
        for operation in &batch.operations {
            self.index.admit(operation, self.growth.len())?;
            self.weight += operation.weight();
            if self.weight > 2 * INDEX_WEIGHT_MAX {
                return Err(too_large());
            }
            match operation {
                Operation::Blocks(key, blocks) => {
                    blocks.iter().try_for_each(|block| self.take_block(disk, key, block, &batch.bytes))?;
                }
                Operation::Put(key, item, _) => {
                    self.try_item(disk, key, item)?;
                    let entry = if self.index.item(key).is_none() { ENTRY_ROOM } else { 0 };
                    self.apply(disk, operation, &[], entry + item.bytes() as u64)?;
                }
                Operation::Remove(key) => {
                    disk.at("remove", key.place(), |files| files.check_removable(key.place()))?;
                    self.apply(disk, operation, &[], 0)?;
                }
                Operation::Cut(..) => self.apply(disk, operation, &[], 0)?,
            }
        }
        Ok(())
    }

    /// Checks that an item can be stored. A failure while the journal is applied would leave neither generation whole.
    fn try_item(&mut self, disk: &Disk, key: &Key, item: &Item) -> Result<(), Error> {
        // The disk still has what the journal is going to remove, so only the index knows which names are new.
        let is_new = self.index.item(key).is_none() && !key.path.is_empty();
        if is_new {
            self.check_creatable(disk, key, item)?;
        }
        let Some(about) = described(item) else { return Ok(()) };
        if !is_new {
            disk.at("store", key.place(), |files| files.check_allowed(key.place(), &about, &item.attributes))?;
        }
        let bits = u64::BITS - about.stamp.size.leading_zeros();
        if !self.tried.insert((key.root, item.user, item.group, bits, item.attributes.clone())) {
            return Ok(());
        }
        disk.files.try_describe(Root::Data(key.root), &about, &item.attributes).map_err(|error| {
            let name = disk.name(key.place());
            Error::Unsound(format!("cannot store the owner, size or extended attributes of {name}: {error}"))
        })
    }

    /// A further name of a file needs the same rights as the file itself.
    fn check_creatable(&self, disk: &Disk, key: &Key, item: &Item) -> Result<(), Error> {
        let file = match &item.shape {
            Shape::Link { first } => self.index.item(&Key { root: key.root, path: first.clone() }),
            _ => Some(item),
        };
        let Some(file) = file else { return Ok(()) };
        let Some(about) = described(file) else { return Ok(()) };
        disk.at("make", key.place(), |files| files.check_creatable(key.place(), &about, &file.attributes))
    }

    /// Makes the journal replace a file instead of writing into it, because the file has hard links outside the data.
    fn unshare(&mut self, disk: &Disk, key: &Key) -> Result<(), Error> {
        let Some(entry) = self.index.entries.get(key).filter(|entry| entry.item.size().is_some()) else {
            return Ok(());
        };
        if !self.journal.renew(key) {
            return Ok(());
        }
        self.check_creatable(disk, key, &entry.item)?;
        let item = Box::new(entry.item.clone());
        let blocks: Vec<_> = entry.hashes.all().collect();
        self.growth[key.root] += item.size().unwrap_or(0).min(blocks.len() as u64 * BLOCK);
        self.journal.add(disk, &Operation::Put(key.clone(), item, Seen::default()), &[])?;
        for (number, hash) in blocks {
            if !self.journal.has_block(key, number) {
                disk.go_on()?;
                self.take_block(disk, key, &Block::bare(number, hash), &[])?;
            }
        }
        Ok(())
    }

    fn take_block(&mut self, disk: &Disk, key: &Key, block: &Block, bytes: &[u8]) -> Result<(), Error> {
        let damaged = || Error::of_peer("a block that is damaged");
        let found;
        let bytes = match block.within(bytes).ok_or_else(damaged)? {
            [] if block.hash == HOLE => &[],
            [] => {
                found = self.sources.as_ref().ok_or_else(damaged)?.read(disk, block.hash)?;
                &found[..]
            }
            bytes if hash(bytes) == block.hash && bytes.last() != Some(&0) => bytes,
            _ => return Err(damaged()),
        };
        let operation = Operation::Blocks(key.clone(), vec![Block { offset: 0, length: bytes.len() as u32, ..*block }]);
        self.index.admit(&operation, self.growth.len())?;
        // A block that was there may have had a hole at its end, unless the file's next block was there too.
        let has = |number| self.index.entries.get(key).is_some_and(|entry| entry.hashes.get(number) != HOLE);
        let growth = if has(block.number) && has(block.number + 1) { 0 } else { bytes.len() as u64 };
        self.apply(disk, &operation, bytes, growth)
    }

    fn apply(&mut self, disk: &Disk, operation: &Operation, bytes: &[u8], growth: u64) -> Result<(), Error> {
        let root = operation.key().root;
        self.index.apply(operation);
        let Some(writer) = &mut self.writer else {
            self.growth[root] += growth;
            return self.journal.add(disk, operation, bytes);
        };
        self.room.take(disk, Root::Data(root), growth)?;
        writer.apply(disk, operation, bytes)
    }

    fn flush(&mut self, disk: &Disk) -> Result<(), Error> {
        let Some(writer) = &mut self.writer else {
            self.journal.store.sync(disk)?;
            return self.check_room(disk);
        };
        writer.settle(disk, &mut self.index, Some(i64::MAX))?;
        disk.sync_all()
    }

    fn check_room(&self, disk: &Disk) -> Result<(), Error> {
        let roots = self.growth.iter().enumerate().map(|(root, bytes)| (Root::Data(root), *bytes));
        room::check(disk, roots.chain([(Root::Own, self.weight)]))
    }

    fn commit(&mut self, disk: &Disk, mut state: State, commit: &Commit, fingerprint: Hash) -> Result<State, Error> {
        let roots = self.growth.len();
        if !self.index.is_complete(roots) || self.index.digests(roots) != commit.digests {
            return Err(Error::Failed("the copy differs from the owner's files".into()));
        }
        if self.writer.is_some() {
            self.flush(disk)?;
            self.check_room(disk)?;
            self.index.store(disk)?;
        } else if !self.journal.is_empty() || commit.finished.ends_move.is_some() {
            let walk = Walk::all(disk, Motion::Still)?;
            if walk.fingerprint() != fingerprint {
                return Err(Error::Failed("something else writes to the files".into()));
            }
            walk.shared().iter().try_for_each(|key| self.unshare(disk, key))?;
            drop(walk);
            self.check_room(disk)?;
            self.index = Index::default();
            self.sources = None;
            journal::write(disk, mem::take(&mut self.journal))?;
            state.is_applying = true;
        }
        for root in 0..roots {
            if !roots::is_recorded(disk, &state.roots, root)? {
                return Err(roots::missing(&disk.files.roots()[root]));
            }
        }
        state.store(disk)?;
        if state.is_applying {
            journal::apply(disk, &mut state, true)?;
        }
        if state.is_damaged { Err(Error::Failed("the journal was damaged on the disk".into())) } else { Ok(state) }
    }
}
