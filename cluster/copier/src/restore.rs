//! Overwrites a host's files with a restore point, and keeps the files that it replaces.
//!
//! 1. While the workload is running, both the current files and the restore point are saved to the vault. A downloaded
//!    backup is only indexed, and stays where it is.
//! 2. After the workload has stopped, files that may have changed are read again, and the current files are listed as a
//!    held copy. The same catalog write marks the files as half restored.
//! 3. The differences are written, and the mark is cleared.
//!
//! After a crash the mark is still set, and [`undo_restore`] writes the held copy back.

mod rewrite;
mod standby;

use std::{collections::BTreeSet, sync::Arc};

use postroad_core::{collect::Collect as _, time::WallTime};

use self::rewrite::{Origin, rewrite, written_bytes};
use crate::{
    earlier::{
        EarlierCopy, Hold,
        vault::{HalfRestored, Listed, Vault},
    },
    error::Error,
    fetch,
    files::{Files, Root, Stamp},
    index::Index,
    limits::MOVE_REREAD_WINDOW,
    operation::{Batch, Hash, Key, Operation},
    room,
    scan::{Scan, ScanPlan, StampRules, Task},
    site::Site,
    walk::{Activity, Walk},
    wire::{Fetch, Stream},
    work::{Disk, Shared, Work},
};

/// The location of a restore point.
pub enum Source<'a> {
    /// Among this host's earlier copies.
    Own { taken: WallTime },
    /// On the standby at the other end of this stream.
    Standby { stream: &'a mut dyn Stream, workload: u64, term: u64, taken: WallTime },
    /// In these files, whose roots have the same names as the data's roots. They must not change until the restore
    /// ends.
    Files(Arc<dyn Files>),
}

/// A restore that has not changed any files yet. Dropping it aborts the restore.
///
/// The site may send copies until [`Self::fetch`] is called, because sending does not use the vault. No other method of
/// the site may run concurrently with a restore.
pub struct Restore {
    site: Site,
    vault: Shared<Vault>,
    current: Shared<Index>,
    desired: Shared<Index>,
    download: Option<Arc<dyn Files>>,
}

impl Restore {
    pub async fn begin(site: &mut Site, files: &Arc<dyn Files>) -> Result<Self, Error> {
        let work = site.work(files);
        work.idle().await;
        let vault = Shared::new(work.run(Vault::load).await?);
        Ok(Self { site: site.share(), vault, current: Shared::default(), desired: Shared::default(), download: None })
    }

    /// Lets the vault use another disk if the copier's directory is too small. Release 0.4.0 cannot read it there.
    pub fn allow_other_disks(&mut self) {
        self.vault.lock().may_overflow = true;
    }

    /// Saves the current files while the workload is running, so that little is left to read after it has stopped.
    pub async fn save_present(&mut self, files: &Arc<dyn Files>) -> Result<(), Error> {
        // Nothing is frozen or synced here, so a stamp can be trusted only if it is much older than any dirty page.
        let trusts =
            |stamp: Stamp, now: i64| (stamp.changed < now.saturating_sub(MOVE_REREAD_WINDOW)).then_some(i64::MAX);
        let rules = StampRules { activity: Activity::Running, reread_since: i64::MAX, trusts };
        let saved = read(&self.site.work(files), &self.current, rules, Some(&self.vault)).await;
        saved.map(drop)
    }

    /// Fetches and verifies the restore point. Returns the names of the roots that are missing from it.
    pub async fn fetch(&mut self, files: &Arc<dyn Files>, source: Source<'_>) -> Result<Vec<String>, Error> {
        let work = self.site.work(files);
        match source {
            Source::Own { taken } => {
                let index = work.on(&self.vault, move |vault, disk| match vault.index(disk, taken)? {
                    None => standby::newest_index(disk, taken),
                    listed => Ok(listed),
                });
                let index = index.await?;
                *self.desired.lock() = index.ok_or_else(fetch::no_longer_kept)?;
            }
            Source::Standby { stream, workload, term, taken } => {
                let request = Fetch { workload, term, roots: work.roots().to_vec(), taken };
                let index = fetch::fetch(&work, stream, request, &self.vault).await?;
                *self.desired.lock() = index;
            }
            Source::Files(source) => {
                read(&self.site.work(&source), &self.desired, QUIESCENT_RULES, None).await?;
                self.download = Some(source);
            }
        }
        let desired = self.desired.clone();
        let is_in_vault = self.download.is_none();
        let verified = work.on(&self.vault, move |vault, disk| {
            let desired = desired.lock();
            let missing_blocks = verify_index(disk, &desired)?;
            if is_in_vault {
                verify_blocks(disk, vault, &desired)?;
            }
            Ok(missing_blocks)
        });
        verified.await
    }

    /// Checks that the roots have enough disk space for the additional data in the restore point.
    pub async fn check_room(&mut self, files: &Arc<dyn Files>) -> Result<(), Error> {
        let desired = self.desired.clone();
        let work = self.site.work(files);
        let checked = work.on(&self.current, move |current, disk| {
            let desired = desired.lock();
            let mut needs = room::Needs::new();
            for root in 0..disk.files.roots().len() {
                let bytes = if room::copies_on_write(disk, root)? {
                    written_bytes(current, &desired, root)
                } else {
                    desired.stored_bytes(root).saturating_sub(current.stored_bytes(root))
                };
                needs.push((Root::Data(root), bytes));
            }
            room::check(disk, needs)
        });
        checked.await
    }

    /// Writes the restore point over the files, and records `order` as completed. Nothing else may write to the files.
    pub async fn write(self, files: &Arc<dyn Files>, order: u64) -> Result<(), Error> {
        let work = self.site.work(files);
        let fingerprint = read(&work, &self.current, QUIESCENT_RULES, Some(&self.vault)).await?;
        let now = work.clock.wall();
        let Self { current, desired, download, .. } = self;
        let written = work.on(&self.vault, move |vault, disk| {
            let mut current = current.lock();
            let mut desired = desired.lock();
            let walk = Walk::all(disk, Activity::Quiescent)?;
            if walk.fingerprint() != fingerprint || !current.has_no_gaps() {
                return Err(Error::Failed("a process outside the workload is writing to its files".into()));
            }
            let roots = roots_in(&desired, disk);
            let before = mark_half_restored(disk, vault, &current, &roots, now)?;
            standby::detach_copies(disk, vault)?;
            let origin = download.as_deref().map_or(Origin::Vault(vault), Origin::Download);
            rewrite(disk, origin, &mut current, &mut desired, &roots, &walk.shared())?;

            vault.catalog.half_restored = None;
            vault.catalog.restored = Some(order);
            if vault.catalog.copies.get(&before).is_some_and(|listed| listed.copy.files == 0) {
                vault.catalog.copies.remove(&before);
            }
            vault.drop_excess_held(disk)?;
            vault.collect(disk)
        });
        written.await
    }

    /// Writes the restore point to other roots, which must be missing or empty.
    pub async fn write_elsewhere(self, files: &Arc<dyn Files>) -> Result<(), Error> {
        let work = self.site.work(files).elsewhere();
        let Self { desired, download, .. } = self;
        let written = work.on(&self.vault, move |vault, disk| {
            let mut desired = desired.lock();
            let roots = roots_in(&desired, disk);
            room::check(disk, roots.iter().map(|root| (Root::Data(*root), desired.stored_bytes(*root))))?;
            let origin = download.as_deref().map_or(Origin::Vault(vault), Origin::Download);
            rewrite(disk, origin, &mut Index::default(), &mut desired, &roots, &[])?;
            vault.collect(disk)
        });
        written.await
    }
}

/// The rules for reading files that nothing writes to.
const QUIESCENT_RULES: StampRules =
    StampRules { activity: Activity::Quiescent, reread_since: i64::MAX, trusts: |_, _| None };

fn explain_space_error(error: Error) -> Error {
    match error {
        Error::NoRoom(why) => {
            Error::NoRoom(format!("a restore keeps the files that it replaces in the node's data directory, and {why}"))
        }
        other => other,
    }
}

/// Adds advice to an error from reading the current files, which a restore must save before it replaces them.
fn explain_read_error(error: Error) -> Error {
    match error {
        Error::Failed(why) => Error::Failed(format!(
            "{why}. A restore first saves the current files. If they are corrupt, stop the workload, move them aside, \
             and restore again"
        )),
        other => other,
    }
}

/// Updates an index to match the files, and adds the blocks that it reads to `vault`, if given. Returns the fingerprint
/// of the stamps.
async fn read(
    work: &Work<'_>,
    index: &Shared<Index>,
    rules: StampRules,
    vault: Option<&Shared<Vault>>,
) -> Result<Hash, Error> {
    let explain = |error| if rules.activity == Activity::Running { explain_read_error(error) } else { error };
    let epoch = work.epoch();
    let planned = work.on(index, move |index, disk| {
        index.follow_clock(epoch);
        let walk = Walk::all(disk, rules.activity)?;
        Ok((walk.fingerprint(), ScanPlan::new(disk, index, walk, rules)?))
    });
    let (fingerprint, plan) = planned.await.map_err(explain)?;
    let bytes: u64 = plan.tasks.iter().map(Task::bytes).sum();
    if let Some(vault) = vault {
        let placed = work.on(vault, move |vault, disk| match rules.activity {
            Activity::Running => vault.expect(disk, bytes),
            // Most blocks are already saved. The rest go to another disk only if the earlier blocks had to.
            Activity::Quiescent if vault.overflow.is_some() => vault.expect(disk, u64::MAX),
            Activity::Quiescent => Ok(()),
        });
        placed.await?;
    }
    let unsaved = Shared::<Unsaved>::default();
    let mut scan = Scan::new(work, index, plan, Arc::default());
    while let Some(batches) = scan.next().await.map_err(explain)? {
        let Some(vault) = vault else { continue };
        let unsaved = unsaved.clone();
        work.on(vault, move |vault, disk| unsaved.lock().save_or_count(disk, vault, &batches)).await?;
    }
    let unsaved_bytes = unsaved.lock().bytes;
    match vault {
        Some(vault) if unsaved_bytes > 0 => {
            let purpose = "to keep the files that it replaces";
            work.on(vault, move |vault, disk| Err(vault.shortage(disk, unsaved_bytes, purpose))).await
        }
        _ => Ok(fingerprint),
    }
}

/// The blocks that did not fit into the vault. They are all compressed anyway, to find out how much more space is
/// needed.
#[derive(Default)]
struct Unsaved {
    hashes: BTreeSet<Hash>,
    bytes: u64,
}

impl Unsaved {
    fn save_or_count(&mut self, disk: &Disk, vault: &mut Vault, batches: &[Batch]) -> Result<(), Error> {
        for batch in batches {
            for operation in &batch.operations {
                let Operation::Blocks(_, blocks) = operation else { continue };
                for block in blocks.iter().filter(|block| block.length > 0) {
                    let bytes = block.within(&batch.bytes).unwrap_or_default();
                    if self.hashes.is_empty() {
                        match vault.add(disk, block.hash, bytes) {
                            Ok(()) => continue,
                            Err(Error::NoRoom(_)) => {}
                            Err(error) => return Err(error),
                        }
                    }
                    if !vault.has_intact(disk, block.hash) && self.hashes.insert(block.hash) {
                        self.bytes += lz4_flex::block::compress(bytes).len() as u64;
                    }
                }
            }
        }
        Ok(())
    }
}

/// The roots that exist in an index.
fn roots_in(index: &Index, disk: &Disk) -> BTreeSet<usize> {
    (0..disk.files.roots().len()).filter(|root| index.item(&Key::top(*root)).is_some()).collect_set()
}

/// Checks that a restore point's index is complete. Returns the names of the roots that are missing from it.
fn verify_index(disk: &Disk, desired: &Index) -> Result<Vec<String>, Error> {
    let roots = roots_in(desired, disk);
    if roots.is_empty() {
        return Err(Error::Unsound(
            "that restore point contains none of the volumes and directories that are currently in use".into(),
        ));
    }
    if !desired.has_no_gaps() {
        return Err(Error::Unsound("the file index of that restore point is incomplete".into()));
    }
    let names = disk.files.roots().iter().enumerate();
    Ok(names.filter(|(root, _)| !roots.contains(root)).map(|(_, name)| name.clone()).collect())
}

/// Checks that the vault has an intact copy of every block of a restore point.
fn verify_blocks(disk: &Disk, vault: &mut Vault, desired: &Index) -> Result<(), Error> {
    let mut hashes = desired.sorted_hashes();
    hashes.dedup();
    for hash in hashes {
        disk.check_cancelled()?;
        if !vault.is_verified(hash) && vault.read(disk, hash)?.is_none() {
            return Err(Error::Unsound("part of that restore point is missing or damaged. Choose another".into()));
        }
    }
    Ok(())
}

/// Lists the current files as a held copy, and marks them as half restored. Returns the timestamp of that copy.
fn mark_half_restored(
    disk: &Disk,
    vault: &mut Vault,
    current: &Index,
    roots: &BTreeSet<usize>,
    now: WallTime,
) -> Result<WallTime, Error> {
    // If an earlier restore could not be undone, the current files are inconsistent. Keep that restore's copy as the
    // one to roll back to.
    let mut mark = if let Some(mark) = vault.catalog.half_restored.take() {
        mark
    } else {
        let mut taken = now;
        while vault.catalog.copies.contains_key(&taken) {
            taken.0 += 1;
        }
        let (files, bytes) = current.totals();
        let copy = EarlierCopy { taken, files, bytes, hold: Some(Hold::Restore) };
        vault.list(disk, Listed { copy, is_self_contained: true }, current).map_err(explain_space_error)?;
        HalfRestored { before: taken, roots: BTreeSet::new() }
    };
    mark.roots.extend(roots.iter().map(|root| disk.files.roots()[*root].clone()));
    let before = mark.before;
    vault.catalog.half_restored = Some(mark);
    vault.store(disk)?;
    Ok(before)
}

/// Rolls back an interrupted restore. Does nothing if no restore was interrupted.
pub async fn undo_restore(site: &mut Site, files: &Arc<dyn Files>) -> Result<(), Error> {
    let work = site.work(files);
    work.idle().await;
    let vault = work.run(Vault::load).await?;
    let Some(mark) = vault.catalog.half_restored.clone() else { return Ok(()) };
    let current = Shared::<Index>::default();
    read(&work, &current, QUIESCENT_RULES, None).await?;
    let undone = work.on(&Shared::new(vault), move |vault, disk| {
        let lost =
            || Error::Lost("the files saved before an interrupted restore are damaged. Run the restore again".into());
        let mut before = vault.index(disk, mark.before)?.ok_or_else(lost)?;
        let names = disk.files.roots().iter().enumerate();
        let roots = names.filter(|(_, name)| mark.roots.contains(*name)).map(|(root, _)| root).collect_set();
        let shared = Walk::all(disk, Activity::Quiescent)?.shared();
        rewrite(disk, Origin::Vault(vault), &mut current.lock(), &mut before, &roots, &shared)?;

        vault.catalog.half_restored = None;
        // A root that is no longer in use was not written back, so keep the copy if there is such a root.
        if roots.len() == mark.roots.len() {
            vault.catalog.copies.remove(&mark.before);
        }
        vault.collect(disk)
    });
    undone.await
}
