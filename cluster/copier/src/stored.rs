//! Reads and writes the copier's own files. Each is a sequence of checksummed messages, and is replaced atomically.

use postroad_core::codec::{self, Message, WireError};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    files::{File, Place, Root},
    limits::HEAD_BYTES_MAX,
    operation::{Hash, Operation, Rename, hash, is_contained},
    work::Disk,
};

/// The first byte of every stored or sent message. Changing the encoding of any message requires a new number.
pub(crate) const FORMAT: u8 = 1;

pub(crate) const RECORD: Place<'static> = own(b"record");
pub(crate) const INDEX: Place<'static> = own(b"index");
/// The operations of a journal, whose blocks are in `BLOCKS`.
pub(crate) const JOURNAL: Place<'static> = own(b"journal");
/// The blocks of a standby's journal, or an owner's spool.
pub(crate) const BLOCKS: Place<'static> = own(b"blocks");
/// The temporary file that is renamed to replace one of the other files.
pub(crate) const NEXT: Place<'static> = own(b"next");
/// The catalog of earlier copies.
pub(crate) const CATALOG: Place<'static> = own(b"earlier");
/// Metadata about the earlier copies that is not part of the catalog.
pub(crate) const NOTES: Place<'static> = own(b"earlier.notes");
pub(crate) const DIRECTORY: Place<'static> = own(b"");

pub(crate) const fn own(path: &[u8]) -> Place<'_> {
    Place { root: Root::Own, path }
}

/// The size of the length and hash that precede each message.
const PREFIX: usize = 4 + size_of::<Hash>();

/// A message of the index or of the journal.
#[derive(Serialize, Deserialize)]
pub(crate) enum Part {
    Start {
        roots: Vec<String>,
        epoch: i64,
    },
    Operations(Vec<Operation>),
    End,
    /// In a journal, renames come before all operations. A release without this variant treats the journal as corrupt.
    Renames(Vec<Rename>),
}

impl Part {
    fn is_valid(&self) -> bool {
        match self {
            Self::Operations(operations) => operations.iter().all(Operation::is_valid),
            Self::Renames(renames) => {
                renames.iter().all(|rename| is_contained(&rename.from) && is_contained(&rename.to.path))
            }
            Self::Start { .. } | Self::End => true,
        }
    }
}

impl Message for Part {
    const NAME: &'static str = "list of files";
    const TAG: Option<u8> = Some(FORMAT);
}

/// Prefixes an encoded message with its length and hash, which is how it is stored.
pub fn with_prefix(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes()[..], &hash(body), body].concat()
}

pub(crate) fn remove(disk: &Disk, place: Place<'_>) -> Result<(), Error> {
    if disk.about(place)?.is_some() { disk.at("remove", place, |files| files.remove(place)) } else { Ok(()) }
}

pub(crate) fn sync_names(disk: &Disk) -> Result<(), Error> {
    disk.at("sync", DIRECTORY, |files| files.sync_directory(DIRECTORY))
}

pub(crate) struct Output<'a> {
    disk: &'a Disk,
    place: Place<'a>,
    file: Box<dyn File>,
    end: u64,
}

impl<'a> Output<'a> {
    pub(crate) fn begin(disk: &'a Disk, place: Place<'a>) -> Result<Self, Error> {
        remove(disk, NEXT)?;
        Ok(Self { disk, place, file: disk.at("write", place, |files| files.open_to_write(NEXT))?, end: 0 })
    }

    pub(crate) fn push(&mut self, message: &impl Message) -> Result<(), Error> {
        self.disk.check_cancelled()?;
        let bytes = with_prefix(&codec::encode(message));
        self.disk.at("write", self.place, |_| self.file.write_at(self.end, &bytes))?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<(), Error> {
        self.disk.at("sync", self.place, |_| self.file.sync_data())?;
        self.rename()
    }

    /// Renames the file into place without syncing its contents.
    pub(crate) fn rename(self) -> Result<(), Error> {
        self.disk.check_cancelled()?;
        self.disk.at("replace", self.place, |files| files.rename(Root::Own, NEXT.path, self.place.path))?;
        sync_names(self.disk)
    }
}

pub(crate) struct Input<'a> {
    disk: &'a Disk,
    place: Place<'a>,
    file: Box<dyn File>,
    offset: u64,
}

impl<'a> Input<'a> {
    pub(crate) fn open(disk: &'a Disk, place: Place<'a>) -> Result<Option<Self>, Error> {
        if disk.about(place)?.is_none() {
            return Ok(None);
        }
        Ok(Some(Self { disk, place, file: disk.at("read", place, |files| files.open(place))?, offset: 0 }))
    }

    /// Reads the next message. Returns `None` if the file is corrupt at this position.
    pub(crate) fn next<M: Message>(&mut self) -> Result<Option<M>, Error> {
        self.disk.check_cancelled()?;
        let Some(prefix) = self.take(PREFIX)? else { return Ok(None) };
        let length = u32::from_le_bytes(std::array::from_fn(|at| prefix[at])) as usize;
        if length > HEAD_BYTES_MAX {
            return Ok(None);
        }
        let Some(body) = self.take(length)?.filter(|body| hash(body) == prefix[4..]) else { return Ok(None) };
        match codec::decode(&body) {
            Err(WireError::Version { found, .. }) => Err(Error::Unsound(format!(
                "{} was written by a later release, in format {found}. Update this node",
                self.disk.name(self.place)
            ))),
            decoded => Ok(decoded.ok()),
        }
    }

    fn take(&mut self, length: usize) -> Result<Option<Vec<u8>>, Error> {
        let mut bytes = vec![0; length];
        let read = self.disk.at("read", self.place, |_| self.file.read_at(self.offset, &mut bytes))?;
        self.offset += read as u64;
        Ok((read == length).then_some(bytes))
    }
}

/// Reads the operations of an index or a journal, limited to the host's current roots. Returns the epoch from its
/// header, or `None` if the file is missing or corrupt.
pub(crate) fn read_operations(
    disk: &Disk,
    place: Place<'_>,
    each: &mut dyn FnMut(Vec<Operation>) -> Result<(), Error>,
) -> Result<Option<i64>, Error> {
    let Some(mut input) = Input::open(disk, place)? else { return Ok(None) };
    let Some(Part::Start { roots, epoch }) = input.next()? else { return Ok(None) };
    let numbers = current_root_indexes(disk, &roots);
    loop {
        match input.next::<Part>()? {
            // A journal is applied to the files, so validate its contents as well as its checksum.
            Some(part) if place.path == JOURNAL.path && !part.is_valid() => return Ok(None),
            Some(Part::Operations(mut operations)) => {
                operations.retain_mut(|operation| {
                    let key = operation.key_mut();
                    numbers.get(key.root).copied().flatten().map(|root| key.root = root).is_some()
                });
                each(operations)?;
            }
            Some(Part::Renames(_)) => {}
            Some(Part::End) => return Ok(Some(epoch)),
            Some(Part::Start { .. }) | None => return Ok(None),
        }
    }
}

/// Maps each of `roots` to its index among the host's current roots.
fn current_root_indexes(disk: &Disk, roots: &[String]) -> Vec<Option<usize>> {
    roots.iter().map(|name| disk.files.roots().iter().position(|root| root == name)).collect()
}

/// Reads the journal's renames, limited to the host's current roots.
pub(crate) fn read_renames(disk: &Disk) -> Result<Vec<Rename>, Error> {
    let mut all = Vec::new();
    let Some(mut input) = Input::open(disk, JOURNAL)? else { return Ok(all) };
    let Some(Part::Start { roots, .. }) = input.next()? else { return Ok(all) };
    let numbers = current_root_indexes(disk, &roots);
    while let Some(Part::Renames(renames)) = input.next()? {
        for mut rename in renames {
            if let Some(root) = numbers.get(rename.to.root).copied().flatten() {
                rename.to.root = root;
                all.push(rename);
            }
        }
    }
    Ok(all)
}

/// Reads an index's hashes in file order, for the roots that match `is_wanted`. Returns `None` if the file is missing
/// or corrupt. This uses far less memory than loading the whole index.
pub(crate) fn read_hashes(
    disk: &Disk,
    place: Place<'_>,
    is_wanted: impl Fn(&String) -> bool,
) -> Result<Option<Vec<Hash>>, Error> {
    let Some(mut input) = Input::open(disk, place)? else { return Ok(None) };
    let Some(Part::Start { roots, .. }) = input.next()? else { return Ok(None) };
    let wanted: Vec<bool> = roots.iter().map(is_wanted).collect();
    let mut hashes = Vec::new();
    loop {
        match input.next()? {
            Some(Part::Operations(operations)) => {
                for operation in operations {
                    if let Operation::Blocks(key, blocks) = operation
                        && wanted.get(key.root) == Some(&true)
                    {
                        hashes.extend(blocks.iter().map(|block| block.hash));
                    }
                }
            }
            Some(Part::End) => return Ok(Some(hashes)),
            Some(Part::Start { .. } | Part::Renames(_)) | None => return Ok(None),
        }
    }
}
