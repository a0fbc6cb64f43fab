//! Finds blocks and whole files in a standby's current generation, so that they need not be sent or written again.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::StableSort as _;

use crate::{
    error::Error,
    index::{Entry, Index},
    limits::{BLOCK, RENAME_CANDIDATES_MAX},
    operation::{Hash, Key, Rename, Shape, hash, trimmed},
    stored::{self, INDEX},
    work::Disk,
};

/// The location of each block in the current generation.
#[derive(Default)]
pub(crate) struct Sources {
    /// The sorted keys, each with its block count.
    keys: Vec<(Key, u64)>,
    /// Each block's hash, its file's index in `keys`, and its block number, sorted by hash.
    blocks: Vec<(Hash, usize, u64)>,
}

impl Sources {
    pub(crate) fn new(index: &Index) -> Self {
        let mut sources = Self::default();
        for (position, (key, entry)) in index.entries.iter().enumerate() {
            sources.keys.push((key.clone(), entry.hashes.count()));
            sources.blocks.extend(entry.hashes.all().map(|(number, hash)| (hash, position, number)));
        }
        sources.blocks.stable_sort();
        sources
    }

    pub(crate) fn has(&self, target: Hash) -> bool {
        self.blocks.binary_search_by_key(&target, |(hash, ..)| *hash).is_ok()
    }

    pub(crate) fn read(&self, disk: &Disk, target: Hash) -> Result<Vec<u8>, Error> {
        let at = self.blocks.binary_search_by_key(&target, |(hash, ..)| *hash);
        let (_, key, number) =
            self.blocks[at.map_err(|_| Error::protocol_violation("a block without its contents"))?];
        let place = self.keys[key].0.place();
        let mut bytes = vec![0; BLOCK as usize];
        disk.at("read", place, |files| files.open(place)?.read_at(number * BLOCK, &mut bytes))?;
        bytes.truncate(trimmed(&bytes).len());
        if hash(&bytes) != target {
            // Remove the index, so that the next copy rereads every file.
            stored::remove(disk, INDEX)?;
            return Err(Error::Failed(format!("{} is damaged; the next copy will repair it", disk.name(place))));
        }
        Ok(bytes)
    }

    /// Detects renames by matching `files` in the next generation to current files that have the same contents and are
    /// being removed.
    ///
    /// A rename can be replayed after a crash only if its old path stays unused and its new path was unused. If two
    /// directories swap names, their files are therefore written again.
    pub(crate) fn find_renames(&self, disk: &Disk, next: &Index, files: Vec<Key>) -> Result<Vec<Rename>, Error> {
        let mut renames = Vec::new();
        let mut taken = BTreeSet::new();
        // Resume each search where the last one stopped. Otherwise many identical files would make this quadratic.
        let mut first_open = BTreeMap::<Hash, usize>::new();
        for to in files {
            disk.check_cancelled()?;
            let is_new_name = self.keys.binary_search_by(|(key, _)| key.cmp(&to)).is_err();
            if !is_new_name {
                continue;
            }
            let Some(entry) = next.entries.get(&to) else { continue };
            let Some((_, hash)) = entry.hashes.all().next() else { continue };
            let is_open = |at: usize| !taken.contains(&at) && !next.entries.contains_key(&self.keys[at].0);

            let start = first_open.entry(hash).or_insert_with(|| self.blocks.partition_point(|block| block.0 < hash));
            while self.blocks.get(*start).is_some_and(|(other, at, _)| *other == hash && !is_open(*at)) {
                *start += 1;
            }
            let occurrences = self.blocks[*start..].iter().take_while(|(other, ..)| *other == hash);
            let mut found = None;
            for (_, at, _) in occurrences.take(RENAME_CANDIDATES_MAX) {
                if is_open(*at) && self.keys[*at].0.root == to.root && self.has_content(disk, *at, entry)? {
                    found = Some(*at);
                    break;
                }
            }
            if let Some(at) = found {
                taken.insert(at);
                renames.push(Rename { to, from: self.keys[at].0.path.clone() });
            }
        }
        Ok(renames)
    }

    /// Whether a current file has the wanted contents, and no other hard link that would see later writes.
    fn has_content(&self, disk: &Disk, at: usize, target: &Entry) -> Result<bool, Error> {
        let (key, count) = &self.keys[at];
        let Shape::File { size } = target.item.shape else { return Ok(false) };
        let has_block = |(number, hash): (u64, Hash)| self.blocks.binary_search(&(hash, at, number)).is_ok();
        if *count != target.hashes.count() || !target.hashes.all().all(has_block) {
            return Ok(false);
        }
        Ok(disk.about(key.place())?.is_some_and(|about| about.stamp.size == size && about.links == 1))
    }
}
