//! The list of a host's earlier copies, and the blocks that only they have.
//!
//! Blocks are compressed and appended to *packs*, which are never overwritten. One file, the *catalog*, lists the copies
//! and says where each block is. Its replacement is the commit point of every change here. Whatever it does not name is
//! removed by the next [`Vault::collect`].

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
    room::{self, Room},
    stored::{self, CATALOG, DIRECTORY, FORMAT, Input, NOTES, Output, own},
    work::Disk,
    write_behind::WriteBehind,
};

/// How the names of the packs and of the copies' indexes begin.
const PREFIX: &str = "earlier-";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) copies: BTreeMap<WallTime, Listed>,
    /// The generations, by [`State::content`](crate::record::State::content), whose files have all blocks that the
    /// vault lacks. While a copy is committed, these are the old one and the new one.
    pub(crate) bases: Vec<Hash>,
    pub(crate) half_restored: Option<HalfRestored>,
    /// The last restore that was finished.
    pub(crate) restored: Option<u64>,
    pub(crate) set_back_since: Option<u64>,
    /// A held copy that was released while it was still the standby's generation. It is not held again.
    pub(crate) released: Option<WallTime>,
    /// The room that the blocks take.
    pub(crate) bytes: u64,
    next_pack: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) copy: EarlierCopy,
    pub(crate) is_self_contained: bool,
}

/// A restore that has begun to write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HalfRestored {
    /// The copy that has the files from before.
    pub(crate) before: WallTime,
    /// The names of the roots that it writes.
    pub(crate) roots: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) pack: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

/// A message of the catalog's file.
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
    Error::Unsound(format!("{} is damaged. Remove it, which gives up the earlier copies", disk.name(CATALOG)))
}

impl Catalog {
    /// Reads the list without the locations of the blocks.
    pub(crate) fn load(disk: &Disk) -> Result<Self, Error> {
        let Some(mut input) = Input::open(disk, CATALOG)? else { return Ok(Self::default()) };
        match input.next()? {
            Some(CatalogPart::Start(catalog)) => Ok(catalog),
            _ => Err(damaged(disk)),
        }
    }

    /// The copies that are not held, the oldest first.
    pub(crate) fn unheld(&self) -> BTreeSet<WallTime> {
        self.copies.values().filter(|listed| listed.copy.hold.is_none()).map(|listed| listed.copy.taken).collect_set()
    }

    /// Removes the held copies that a takeover could not complete. An aborted promotion leaves a note on a copy that a
    /// later one may complete.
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
    /// The pack that gets new blocks, until the catalog is stored.
    writing: Option<OpenPack>,
    /// The pack that was read last.
    reading: Option<(u64, Box<dyn File>)>,
    room: Room,
    /// The packs that the catalog names and that do not exist, as when their disk is not mounted.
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
            room: Room::default(),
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
        // The call that has stored it may have ended before its name was on the disk.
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

    /// Chooses the disk for about this many bytes of new blocks.
    pub(crate) fn expect(&mut self, disk: &Disk, bytes: u64) -> Result<(), Error> {
        if !self.may_overflow {
            return Ok(());
        }
        let overflow = disk.at("find space for", DIRECTORY, |files| files.place_packs(bytes))?;
        if overflow != self.overflow {
            self.close_pack(disk)?;
            self.overflow = overflow;
            self.room = Room::default();
        }
        Ok(())
    }

    /// The error of a restore that has no space for `bytes` of further blocks. `purpose` starts with "to".
    pub(crate) fn shortage(&self, disk: &Disk, bytes: u64, purpose: &str) -> Error {
        let missing = room::shortfall(disk, Root::Own, bytes).unwrap_or(bytes).div_ceil(1 << 20).max(1);
        let place = self.overflow.as_deref().unwrap_or("the node's data directory");
        Error::NoRoom(format!(
            "the restore needs {missing} MiB more on the disk of {place}, {purpose}. Free that space"
        ))
    }

    fn close_pack(&mut self, disk: &Disk) -> Result<(), Error> {
        let Some(pack) = self.writing.take() else { return Ok(()) };
        disk.at("sync", own(&pack_name(pack.number)), |_| pack.file.sync_data())?;
        stored::sync_names(disk)
    }

    /// Puts the new blocks on the disk, and then the catalog.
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

    /// Whether the block was added since the catalog was stored.
    pub(crate) fn has_just_added(&self, hash: Hash) -> bool {
        let pack = self.blocks.get(&hash).map(|location| location.pack);
        pack.is_some() && pack == self.writing.as_ref().map(|pack| pack.number)
    }

    /// Adds a block, unless it is there. The caller has checked that the hash is that of the bytes.
    pub(crate) fn add(&mut self, disk: &Disk, hash: Hash, bytes: &[u8]) -> Result<(), Error> {
        if self.has(hash) {
            return Ok(());
        }
        let compressed = lz4_flex::block::compress(bytes);
        self.room.take(disk, Root::Own, compressed.len() as u64)?;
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
        // A call that failed may have left a pack of this number.
        stored::remove(disk, own(&name))?;
        let file = disk.at("write", own(&name), |files| files.open_to_write(own(&name)))?;
        Ok(OpenPack { number, file, end: 0, write_behind: WriteBehind::default() })
    }

    /// A block's bytes. Nothing if the vault lacks it, or has it damaged.
    pub(crate) fn read(&mut self, disk: &Disk, wanted: Hash) -> Result<Option<Vec<u8>>, Error> {
        let Some(location) = self.blocks.get(&wanted).copied() else { return Ok(None) };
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
        Ok(if hash(&bytes) == wanted { Some(bytes) } else { None })
    }

    /// Stores the index of a copy and lists that copy, which counts once the catalog is stored.
    pub(crate) fn list(&mut self, disk: &Disk, listed: Listed, index: &Index) -> Result<(), Error> {
        self.room.take(disk, Root::Own, index.weight())?;
        index.store_without_stamps(disk, own(&index_name(listed.copy.taken)))?;
        self.catalog.copies.insert(listed.copy.taken, listed);
        Ok(())
    }

    /// The index of a listed copy, for the roots that the host has now. Nothing if it is missing or damaged.
    pub(crate) fn index(&self, disk: &Disk, taken: WallTime) -> Result<Option<Index>, Error> {
        if !self.catalog.copies.contains_key(&taken) {
            return Ok(None);
        }
        Index::read(disk, own(&index_name(taken)))
    }

    /// The blocks that a copy has in the roots that the host has now. Nothing if its index is missing or damaged.
    pub(crate) fn needs(disk: &Disk, taken: WallTime) -> Result<Option<Vec<Hash>>, Error> {
        Self::needs_in(disk, taken, disk.files.roots())
    }

    /// The same for the roots with these names.
    pub(crate) fn needs_in(disk: &Disk, taken: WallTime, roots: &[String]) -> Result<Option<Vec<Hash>>, Error> {
        stored::read_hashes(disk, own(&index_name(taken)), |root| roots.contains(root))
    }

    /// Forgets the blocks that no listed copy has, stores the catalog, and frees the room of all that it does not name.
    pub(crate) fn collect(&mut self, disk: &Disk) -> Result<(), Error> {
        let mut live = BTreeMap::new();
        for taken in self.catalog.copies.keys() {
            // A root that is not in use may return with a rollback, so its blocks stay too.
            for hash in stored::read_hashes(disk, own(&index_name(*taken)), |_| true)?.unwrap_or_default() {
                if let Some(location) = self.blocks.get(&hash) {
                    live.insert(hash, *location);
                }
            }
        }
        let dead = self.blocks.iter().filter(|(hash, _)| !live.contains_key(*hash));
        let thinned = dead.map(|(_, location)| location.pack).collect_set();
        self.blocks = live;
        self.reading = None;
        self.room = Room::default();
        self.store(disk)?;

        let packs = self.blocks.values().map(|location| location.pack).collect_set();
        let mut named = packs.iter().copied().map(pack_name).collect_set();
        named.extend(self.catalog.copies.keys().copied().map(index_name));
        remove_files(disk, |name| !named.contains(name))?;
        for pack in thinned.intersection(&packs).filter(|pack| !self.missing_packs.contains(pack)) {
            self.punch_gaps(disk, *pack)?;
        }
        Ok(())
    }

    /// Whether a call that failed has left a pack, which the catalog does not name.
    pub(crate) fn has_strays(&self, disk: &Disk) -> Result<bool, Error> {
        Ok(disk.about(own(&pack_name(self.catalog.next_pack)))?.is_some())
    }

    /// Frees the room between the blocks that a pack still has, and after them.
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

    /// Gives up the oldest copy that is not held, and returns whether there was one.
    pub(crate) fn give_up_oldest(&mut self, disk: &Disk) -> Result<bool, Error> {
        let Some(oldest) = self.catalog.unheld().pop_first() else { return Ok(false) };
        self.catalog.copies.remove(&oldest);
        self.collect(disk)?;
        Ok(true)
    }

    /// The same for lack of disk space, which the operator is told if it leaves no earlier copy.
    pub(crate) fn free_space(&mut self, disk: &Disk) -> Result<bool, Error> {
        let unheld = self.catalog.unheld();
        if unheld.len() == 1 {
            Notes::update(disk, |notes| notes.dropped_for_space = unheld.first().copied())?;
        }
        self.give_up_oldest(disk)
    }

    /// Takes held copies off the list while there are too many, and returns whether it did. The caller collects them.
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

    /// Deletes all earlier copies, the held ones too.
    pub(crate) fn delete(disk: &Disk) -> Result<(), Error> {
        stored::remove(disk, NOTES)?;
        stored::remove(disk, CATALOG)?;
        stored::sync_names(disk)?;
        remove_files(disk, |_| true)
    }
}

/// Removes the packs and indexes whose names meet a condition.
fn remove_files(disk: &Disk, is_unwanted: impl Fn(&Vec<u8>) -> bool) -> Result<(), Error> {
    for (name, _) in disk.at("list", DIRECTORY, |files| files.list(DIRECTORY))? {
        if name.starts_with(PREFIX.as_bytes()) && is_unwanted(&name) {
            stored::remove(disk, own(&name))?;
        }
    }
    Ok(())
}
