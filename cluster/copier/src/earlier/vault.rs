//! Stores the catalog of a host's earlier copies, and the blocks that are no longer in its files.
//!
//! Blocks are compressed and appended to *packs*, which are never overwritten. A single file, the *catalog*, lists the
//! copies and the location of each block. Replacing the catalog is the commit point of every change to the vault. The
//! next [`Vault::collect`] removes anything that the catalog does not reference.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Message, collect::Collect as _, time::WallTime};
use serde::{Deserialize, Serialize};

use super::{EarlierCopy, notes::Notes, retention::excess_held};
use crate::{
    error::Error,
    files::{File, PACK_PREFIX, Root},
    index::Index,
    limits::{BLOCK, LOCATIONS_PER_MESSAGE},
    operation::{Hash, hash},
    room::{self, SpaceBudget},
    stored::{self, CATALOG, DIRECTORY, FORMAT, Input, NOTES, Output, own},
    work::Disk,
    write_behind::WriteBehind,
};

/// The file name prefix of packs and of the copies' indexes.
const PREFIX: &str = "earlier-";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) copies: BTreeMap<WallTime, Listed>,
    /// The generations whose files contain all blocks that are not in the vault, identified by
    /// [`State::content`](crate::record::State::content). During a commit, these are the old and the new generation.
    pub(crate) bases: Vec<Hash>,
    pub(crate) half_restored: Option<HalfRestored>,
    /// The last restore that completed.
    pub(crate) restored: Option<u64>,
    pub(crate) set_back_since: Option<u64>,
    /// A held copy that was released while it was still the standby's generation. It is not held again.
    pub(crate) released: Option<WallTime>,
    /// The disk space that the blocks use.
    pub(crate) bytes: u64,
    next_pack: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) copy: EarlierCopy,
    pub(crate) is_self_contained: bool,
}

/// A restore that has started writing files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HalfRestored {
    /// The copy that holds the files from before the restore.
    pub(crate) before: WallTime,
    /// The names of the roots that the restore writes to.
    pub(crate) roots: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) pack: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

/// One message in the catalog file.
#[derive(Serialize, Deserialize)]
pub(crate) enum CatalogPart {
    Start(Catalog),
    Blocks(Vec<(Hash, Location)>),
    End,
}

impl Message for CatalogPart {
    const NAME: &'static str = "list of earlier copies";
    const TAG: Option<u8> = Some(FORMAT);
}

fn pack_name(pack: u64) -> Vec<u8> {
    format!("{PACK_PREFIX}{pack}").into_bytes()
}

fn index_name(taken: WallTime) -> Vec<u8> {
    format!("{PREFIX}index-{}", taken.0).into_bytes()
}

fn damaged(disk: &Disk) -> Error {
    Error::Unsound(format!("{} is damaged. Remove it, which discards the earlier copies", disk.name(CATALOG)))
}

impl Catalog {
    /// Reads the catalog without the block locations.
    pub(crate) fn load(disk: &Disk) -> Result<Self, Error> {
        let Some(mut input) = Input::open(disk, CATALOG)? else { return Ok(Self::default()) };
        match input.next()? {
            Some(CatalogPart::Start(catalog)) => Ok(catalog),
            _ => Err(damaged(disk)),
        }
    }

    /// The copies that are not held, oldest first.
    pub(crate) fn unheld(&self) -> BTreeSet<WallTime> {
        self.copies.values().filter(|listed| listed.copy.hold.is_none()).map(|listed| listed.copy.taken).collect_set()
    }

    /// Removes the held copies that a takeover could not complete. A note alone is not enough, because an aborted
    /// promotion leaves a note on a copy that a later promotion may complete.
    pub(crate) fn remove_incomplete(&mut self, notes: &Notes) {
        self.copies.retain(|taken, listed| listed.is_self_contained || !notes.incomplete.contains(taken));
    }

    pub(crate) fn held_count(&self) -> usize {
        self.copies.values().filter(|listed| listed.copy.hold.is_some()).count()
    }
}

struct OpenPack {
    number: u64,
    file: Box<dyn File>,
    end: u64,
    write_behind: WriteBehind,
}

pub(crate) struct Vault {
    pub(crate) catalog: Catalog,
    blocks: BTreeMap<Hash, Location>,
    /// The pack that new blocks are appended to until the catalog is stored.
    writing: Option<OpenPack>,
    /// The pack that was read last.
    reading: Option<(u64, Box<dyn File>)>,
    /// The blocks that were read back and found intact since the vault was loaded.
    verified: BTreeSet<Hash>,
    space_budget: SpaceBudget,
    /// The packs that the catalog references but that do not exist, for example because their disk is not mounted.
    missing_packs: BTreeSet<u64>,
    /// Whether new packs may go to another disk.
    pub(crate) may_overflow: bool,
    /// The directory of the new packs, if it is on another disk.
    pub(crate) overflow: Option<String>,
}

impl Vault {
    pub(crate) fn load(disk: &Disk) -> Result<Self, Error> {
        let mut vault = Self {
            catalog: Catalog::default(),
            blocks: BTreeMap::new(),
            writing: None,
            reading: None,
            verified: BTreeSet::new(),
            space_budget: SpaceBudget::default(),
            missing_packs: BTreeSet::new(),
            may_overflow: false,
            overflow: None,
        };
        let Some(mut input) = Input::open(disk, CATALOG)? else { return Ok(vault) };
        loop {
            match input.next()? {
                Some(CatalogPart::Start(catalog)) => vault.catalog = catalog,
                Some(CatalogPart::Blocks(blocks)) => vault.blocks.extend(blocks),
                Some(CatalogPart::End) => break,
                None => return Err(damaged(disk)),
            }
        }
        // The call that stored the catalog may have been interrupted before it synced the directory.
        stored::sync_names(disk)?;
        let mut packs = vault.blocks.values().map(|location| location.pack).collect_set();
        if !packs.is_empty() {
            let entries = disk.at("list", DIRECTORY, |files| files.list(DIRECTORY))?;
            let names = entries.into_iter().map(|(name, _)| name).collect_set();
            packs.retain(|pack| !names.contains(&pack_name(*pack)));
            vault.missing_packs = packs;
        }
        Ok(vault)
    }

    /// Chooses the disk for approximately `bytes` of new blocks.
    pub(crate) fn expect(&mut self, disk: &Disk, bytes: u64) -> Result<(), Error> {
        if !self.may_overflow {
            return Ok(());
        }
        let overflow = disk.at("find space for", DIRECTORY, |files| files.place_packs(bytes))?;
        if overflow != self.overflow {
            self.close_pack(disk)?;
            self.overflow = overflow;
            self.space_budget = SpaceBudget::default();
        }
        Ok(())
    }

    /// The error for a restore that has no disk space for another `bytes` of blocks. `purpose` starts with "to".
    pub(crate) fn shortage(&self, disk: &Disk, bytes: u64, purpose: &str) -> Error {
        let missing = room::shortfall(disk, Root::Own, bytes).unwrap_or(bytes).div_ceil(1 << 20).max(1);
        let place = self.overflow.as_deref().unwrap_or("the node's data directory");
        Error::NoRoom(format!(
            "the restore needs {missing} MiB more on the disk of {place} {purpose}. Free up that much space"
        ))
    }

    fn close_pack(&mut self, disk: &Disk) -> Result<(), Error> {
        let Some(pack) = self.writing.take() else { return Ok(()) };
        disk.at("sync", own(&pack_name(pack.number)), |_| pack.file.sync_data())?;
        stored::sync_names(disk)
    }

    /// Syncs the new blocks to disk, and then writes the catalog.
    pub(crate) fn store(&mut self, disk: &Disk) -> Result<(), Error> {
        self.close_pack(disk)?;
        self.catalog.bytes = self.stored_bytes();
        let mut output = Output::begin(disk, CATALOG)?;
        output.push(&CatalogPart::Start(self.catalog.clone()))?;
        let mut blocks = self.blocks.iter().map(|(hash, location)| (*hash, *location)).peekable();
        while blocks.peek().is_some() {
            output.push(&CatalogPart::Blocks(blocks.by_ref().take(LOCATIONS_PER_MESSAGE).collect()))?;
        }
        output.push(&CatalogPart::End)?;
        output.finish()
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.blocks.values().map(|location| u64::from(location.length)).sum()
    }

    pub(crate) fn has(&self, hash: Hash) -> bool {
        self.blocks.get(&hash).is_some_and(|location| !self.missing_packs.contains(&location.pack))
    }

    /// The copies that have a block in a missing pack.
    pub(crate) fn copies_in_missing_packs(&self, disk: &Disk) -> Result<Vec<WallTime>, Error> {
        let mut copies = Vec::new();
        if self.missing_packs.is_empty() {
            return Ok(copies);
        }
        for taken in self.catalog.copies.keys() {
            let hashes = stored::read_hashes(disk, own(&index_name(*taken)), |_| true)?.unwrap_or_default();
            if hashes.iter().any(|hash| self.blocks.contains_key(hash) && !self.has(*hash)) {
                copies.push(*taken);
            }
        }
        Ok(copies)
    }

    /// Whether the block was read back, or was added since the catalog was stored.
    pub(crate) fn is_verified(&self, hash: Hash) -> bool {
        let Some(location) = self.blocks.get(&hash) else { return false };
        self.verified.contains(&hash) || self.writing.as_ref().is_some_and(|pack| pack.number == location.pack)
    }

    /// Like [`Self::has`], but reads the block back. Use this while the block can still be stored again, because a
    /// pack may have been corrupted since it was written.
    pub(crate) fn has_intact(&mut self, disk: &Disk, hash: Hash) -> bool {
        if self.is_verified(hash) {
            return true;
        }
        let is_intact = self.has(hash) && matches!(self.read(disk, hash), Ok(Some(_)));
        if is_intact {
            self.verified.insert(hash);
        }
        is_intact
    }

    /// Adds a block unless the vault already has it intact. The caller must have verified that `hash` matches `bytes`.
    pub(crate) fn add(&mut self, disk: &Disk, hash: Hash, bytes: &[u8]) -> Result<(), Error> {
        if self.has_intact(disk, hash) {
            return Ok(());
        }
        let compressed = lz4_flex::block::compress(bytes);
        self.space_budget.take(disk, Root::Own, compressed.len() as u64)?;
        let pack = match self.writing.take() {
            Some(pack) => pack,
            None => self.begin_pack(disk)?,
        };
        let pack = self.writing.insert(pack);
        disk.at("write", own(&pack_name(pack.number)), |_| pack.file.write_at(pack.end, &compressed))?;
        self.blocks.insert(hash, Location { pack: pack.number, offset: pack.end, length: compressed.len() as u32 });
        pack.end += compressed.len() as u64;
        pack.write_behind.note_written(&*pack.file, compressed.len());
        Ok(())
    }

    fn begin_pack(&mut self, disk: &Disk) -> Result<OpenPack, Error> {
        let number = self.catalog.next_pack;
        self.catalog.next_pack += 1;
        let name = pack_name(number);
        // A failed call may have left a pack with this number.
        stored::remove(disk, own(&name))?;
        let file = disk.at("write", own(&name), |files| files.open_to_write(own(&name)))?;
        Ok(OpenPack { number, file, end: 0, write_behind: WriteBehind::default() })
    }

    /// Reads a block. Returns `None` if it is missing or corrupt.
    pub(crate) fn read(&mut self, disk: &Disk, retained: Hash) -> Result<Option<Vec<u8>>, Error> {
        let Some(location) = self.blocks.get(&retained).copied() else { return Ok(None) };
        let name = pack_name(location.pack);
        let place = own(&name);
        let file = match self.reading.take() {
            Some((pack, file)) if pack == location.pack => file,
            _ if disk.about(place)?.is_none() => return Ok(None),
            _ => disk.at("read", place, |files| files.open(place))?,
        };
        let mut compressed = vec![0; location.length as usize];
        disk.at("read", place, |_| file.read_at(location.offset, &mut compressed))?;
        self.reading = Some((location.pack, file));

        let mut bytes = vec![0; BLOCK as usize];
        let Ok(length) = lz4_flex::block::decompress_into(&compressed, &mut bytes) else { return Ok(None) };
        bytes.truncate(length);
        Ok(if hash(&bytes) == retained { Some(bytes) } else { None })
    }

    /// Stores a copy's index and adds the copy to the catalog. This takes effect when the catalog is stored.
    pub(crate) fn list(&mut self, disk: &Disk, listed: Listed, index: &Index) -> Result<(), Error> {
        self.space_budget.take(disk, Root::Own, index.weight())?;
        index.store_without_stamps(disk, own(&index_name(listed.copy.taken)))?;
        self.catalog.copies.insert(listed.copy.taken, listed);
        Ok(())
    }

    /// Reads the index of a listed copy, limited to the host's current roots. Returns `None` if it is missing or
    /// corrupt.
    pub(crate) fn index(&self, disk: &Disk, taken: WallTime) -> Result<Option<Index>, Error> {
        if !self.catalog.copies.contains_key(&taken) {
            return Ok(None);
        }
        Index::read(disk, own(&index_name(taken)))
    }

    /// Returns the hashes of a copy's blocks in the host's current roots, or `None` if its index is missing or corrupt.
    pub(crate) fn referenced_hashes(disk: &Disk, taken: WallTime) -> Result<Option<Vec<Hash>>, Error> {
        Self::referenced_hashes_in(disk, taken, disk.files.roots())
    }

    /// Like [`Self::referenced_hashes`], but for the given roots.
    pub(crate) fn referenced_hashes_in(
        disk: &Disk,
        taken: WallTime,
        roots: &[String],
    ) -> Result<Option<Vec<Hash>>, Error> {
        stored::read_hashes(disk, own(&index_name(taken)), |root| roots.contains(root))
    }

    /// Collects garbage: drops the blocks that no listed copy uses, stores the catalog, and frees all disk space that
    /// the catalog does not reference.
    pub(crate) fn collect(&mut self, disk: &Disk) -> Result<(), Error> {
        let mut live = BTreeMap::new();
        for taken in self.catalog.copies.keys() {
            // Keep the blocks of unused roots too, because a rollback may bring those roots back.
            for hash in stored::read_hashes(disk, own(&index_name(*taken)), |_| true)?.unwrap_or_default() {
                if let Some(location) = self.blocks.get(&hash) {
                    live.insert(hash, *location);
                }
            }
        }
        let dead = self.blocks.iter().filter(|(hash, _)| !live.contains_key(*hash));
        let packs_with_dead_blocks = dead.map(|(_, location)| location.pack).collect_set();
        self.blocks = live;
        self.reading = None;
        self.space_budget = SpaceBudget::default();
        self.store(disk)?;

        let packs = self.blocks.values().map(|location| location.pack).collect_set();
        let mut named = packs.iter().copied().map(pack_name).collect_set();
        named.extend(self.catalog.copies.keys().copied().map(index_name));
        remove_files(disk, |name| !named.contains(name))?;
        for pack in packs_with_dead_blocks.intersection(&packs).filter(|pack| !self.missing_packs.contains(pack)) {
            self.punch_gaps(disk, *pack)?;
        }
        Ok(())
    }

    /// Whether a failed call left a pack that the catalog does not reference.
    pub(crate) fn has_orphan_packs(&self, disk: &Disk) -> Result<bool, Error> {
        Ok(disk.about(own(&pack_name(self.catalog.next_pack)))?.is_some())
    }

    /// Frees the disk space between and after a pack's live blocks.
    fn punch_gaps(&self, disk: &Disk, pack: u64) -> Result<(), Error> {
        let locations = self.blocks.values().filter(|location| location.pack == pack);
        let extents = locations.map(|location| (location.offset, u64::from(location.length))).collect_map();
        let name = pack_name(pack);
        disk.at("shrink", own(&name), |files| {
            let file = files.open_to_write(own(&name))?;
            let mut end = 0;
            for (offset, length) in extents {
                if offset > end {
                    file.punch_hole(end, offset - end)?;
                }
                end = offset + length;
            }
            file.set_size(end)
        })
    }

    /// Drops the oldest copy that is not held, and returns whether there was one.
    pub(crate) fn evict_oldest(&mut self, disk: &Disk) -> Result<bool, Error> {
        let Some(oldest) = self.catalog.unheld().pop_first() else { return Ok(false) };
        self.catalog.copies.remove(&oldest);
        self.collect(disk)?;
        Ok(true)
    }

    /// Drops the oldest copy that is not held to free disk space. If it is the last one, leaves a note for the
    /// operator.
    pub(crate) fn free_space(&mut self, disk: &Disk) -> Result<bool, Error> {
        let unheld = self.catalog.unheld();
        if unheld.len() == 1 {
            Notes::update(disk, |notes| notes.dropped_for_space = unheld.first().copied())?;
        }
        self.evict_oldest(disk)
    }

    /// Removes held copies from the catalog until their number is within the limit, and returns whether it removed any.
    /// The caller must then collect garbage.
    pub(crate) fn drop_excess_held(&mut self, disk: &Disk) -> Result<bool, Error> {
        let mut has_dropped = false;
        loop {
            let copies = self.catalog.copies.values();
            let held: Vec<_> = copies.filter_map(|listed| Some((listed.copy.taken, listed.copy.hold?))).collect();
            let Some(taken) = excess_held(&held) else { return Ok(has_dropped) };
            Notes::update(disk, |notes| notes.dropped_at_limit = Some(taken))?;
            self.catalog.copies.remove(&taken);
            has_dropped = true;
        }
    }

    /// Deletes all earlier copies, including the held ones.
    pub(crate) fn delete(disk: &Disk) -> Result<(), Error> {
        stored::remove(disk, NOTES)?;
        stored::remove(disk, CATALOG)?;
        stored::sync_names(disk)?;
        remove_files(disk, |_| true)
    }
}

/// Removes the packs and indexes whose names match `is_unwanted`.
fn remove_files(disk: &Disk, is_unwanted: impl Fn(&Vec<u8>) -> bool) -> Result<(), Error> {
    for (name, _) in disk.at("list", DIRECTORY, |files| files.list(DIRECTORY))? {
        if name.starts_with(PREFIX.as_bytes()) && is_unwanted(&name) {
            stored::remove(disk, own(&name))?;
        }
    }
    Ok(())
}
