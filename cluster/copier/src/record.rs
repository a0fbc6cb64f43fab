//! The record file that a host keeps next to the data. It holds the host's role, its term and its current copy.
//!
//! A copy updates the records of both hosts in this order:
//!
//! 1. The owner sends all operations, stores the copy as [`State::offered`], and sends `Commit`.
//! 2. The standby syncs its journal, reserves disk space for applying it, and saves the blocks that earlier copies
//!    need. It then stores the copy as [`Record::copy`] with [`State::is_applying`] set. From this point, the copy
//!    survives a power failure. A first copy is written in place and needs no journal.
//! 3. The standby applies the journal, clears `is_applying`, and replies with `Done`.
//! 4. The owner stores the copy as its own [`Record::copy`].

use std::{collections::BTreeMap, time::Duration};

use postroad_core::{codec::Message, collect::Collect as _, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    operation::{Hash, hash},
    roots::Identities,
    stored::{FORMAT, Input, Output, RECORD},
    work::{Disk, Work},
};

/// Identifies a finished copy, by the owner's term and a counter. Later copies compare as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation {
    pub term: u64,
    pub counter: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The host has owned the data since this term.
    Owner {
        since: u64,
    },
    Standby,
    /// The host is a former owner, and may have writes that no other host has.
    Replaced,
}

/// The metadata that a host stores next to the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The index of the log entry that added the workload. This distinguishes workloads that reuse a name.
    pub workload: u64,
    /// The highest ownership term that the host has seen. The host rejects copies from a lower term.
    pub term: u64,
    pub role: Role,
    /// A standby's complete copy, or the last copy that an owner sent.
    pub copy: Option<Finished>,
}

/// Describes a finished copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    pub generation: Generation,
    /// The point in time that this copy represents, by this host's clock.
    pub taken: WallTime,
    /// The id of the move, if this is the final copy of a move.
    pub ends_move: Option<u64>,
    pub files: u64,
    pub bytes: u64,
    /// The number of bytes sent for this copy.
    pub sent: u64,
    /// The longest time that the workload was frozen during this copy.
    pub pause: Duration,
    /// How many files differed unexpectedly when both hosts last hashed everything, or in a later verification of the
    /// standby. They were sent again.
    pub differences: u64,
}

/// The contents of the record file: the [`Record`] plus the copier's internal state. The file is replaced atomically,
/// which is the commit point of every copy and every role change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) record: Record,
    /// The name and identity of each root that holds this workload's files, even if they are only part of a copy.
    pub(crate) roots: Identities,
    /// A hash of each root's content in a standby's copy, or in the copy that an owner has offered.
    pub(crate) digests: BTreeMap<String, Hash>,
    /// The last copy for which an owner was about to send `Commit`. The standby may have it even if it did not reply.
    pub(crate) offered: Option<Finished>,
    /// The highest counter that this host has assigned to a generation.
    pub(crate) counter: u64,
    /// Whether the journal contains all changes for `record.copy`, which may not have been applied to the files yet.
    pub(crate) is_applying: bool,
    /// Whether the files differed from the copy when they were last checked.
    pub(crate) is_damaged: bool,
}

impl Message for State {
    const NAME: &'static str = "record of the data";
    const TAG: Option<u8> = Some(FORMAT);
}

impl State {
    pub(crate) const fn new(workload: u64, term: u64, role: Role) -> Self {
        Self {
            record: Record { workload, term, role, copy: None },
            roots: BTreeMap::new(),
            digests: BTreeMap::new(),
            offered: None,
            counter: 0,
            is_applying: false,
            is_damaged: false,
        }
    }

    pub(crate) fn load(disk: &Disk) -> Result<Option<Self>, Error> {
        let Some(mut input) = Input::open(disk, RECORD)? else { return Ok(None) };
        let damaged = || {
            Error::Lost(format!(
                "{} is damaged. If you remove it, the host is treated as having no data",
                disk.name(RECORD)
            ))
        };
        input.next()?.ok_or_else(damaged).map(Some)
    }

    /// Replaces the record file durably. This call blocks.
    pub(crate) fn store(&self, disk: &Disk) -> Result<(), Error> {
        let mut output = Output::begin(disk, RECORD)?;
        output.push(self)?;
        output.finish()
    }

    pub(crate) async fn store_on_thread(&self, work: &Work<'_>) -> Result<(), Error> {
        let state = self.clone();
        work.run(move |disk| state.store(disk)).await
    }

    /// Applies `change`, and stores the state if it changed.
    ///
    /// After an error, `self` may differ from the file and must be dropped. Every `Site` method reloads the state, so a
    /// retry stores the change again.
    pub(crate) async fn change(&mut self, work: &Work<'_>, change: impl FnOnce(&mut Self)) -> Result<(), Error> {
        let before = self.clone();
        change(self);
        if *self == before { Ok(()) } else { self.store_on_thread(work).await }
    }

    /// Records the hashes of a copy's roots. All other roots are forgotten, so the copier no longer touches their
    /// files.
    pub(crate) fn set_digests(&mut self, roots: &[String], digests: &[Hash]) {
        self.digests = roots.iter().cloned().zip(digests.iter().copied()).collect_map();
        self.roots.retain(|name, _| roots.contains(name));
    }

    /// A hash of the contents of a standby's copy. Generations with identical data have the same hash.
    pub(crate) fn content(&self) -> Hash {
        let mut bytes = Vec::new();
        for (name, digest) in &self.digests {
            bytes.extend_from_slice(&hash(name.as_bytes()));
            bytes.extend_from_slice(digest);
        }
        hash(&bytes)
    }

    /// The record as reported to callers, which omits a damaged copy.
    pub(crate) fn reported_record(&self) -> Record {
        Record { copy: if self.is_damaged { None } else { self.record.copy }, ..self.record.clone() }
    }
}
