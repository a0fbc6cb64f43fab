//! What a host records beside the data.

use std::{collections::BTreeMap, time::Duration};

use postroad_core::{codec::Message, collect::Collect as _, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    operation::Hash,
    roots::Identities,
    stored::{FORMAT, Input, Output, RECORD},
    work::{Disk, Work},
};

/// A finished copy. Later ones are greater.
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
    /// It was the owner, and may have writes that no other host has.
    Replaced,
}

/// What a host stores beside the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Tells the workload from an earlier one with its name.
    pub workload: u64,
    /// The highest term that the host knows. It takes no copy of a lower one.
    pub term: u64,
    pub role: Role,
    /// The copy that a standby has whole, or the last one that an owner has sent.
    pub copy: Option<Finished>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    pub generation: Generation,
    /// The moment that it shows, by this host's clock.
    pub taken: WallTime,
    /// The move whose last copy it is.
    pub ends_move: Option<u64>,
    pub files: u64,
    pub bytes: u64,
    /// How many bytes were sent for it.
    pub sent: u64,
    /// The longest freeze that it took.
    pub pause: Duration,
    /// How many files differed unexpectedly when both hosts last hashed everything. They were sent again.
    pub differences: u64,
}

/// The record, and what only the copier needs. Replacing it is the one step by which anything counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) record: Record,
    /// The roots that hold this workload's files, be they a whole copy or not.
    pub(crate) roots: Identities,
    /// What each root holds in a standby's copy, or in the one that an owner has offered.
    pub(crate) digests: BTreeMap<String, Hash>,
    /// The last copy that an owner has ended. The standby may have it, even if its answer was lost.
    pub(crate) offered: Option<Finished>,
    /// The highest counter that this host has given to a generation.
    pub(crate) counter: u64,
    /// The journal is complete, and is the copy in the record.
    pub(crate) is_applying: bool,
    /// The files were not those of the copy when they were last checked.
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
            Error::Lost(format!("{} is damaged. Remove it, and the host counts as one without data", disk.name(RECORD)))
        };
        input.next()?.ok_or_else(damaged).map(Some)
    }

    pub(crate) fn store(&self, disk: &Disk) -> Result<(), Error> {
        let mut output = Output::begin(disk, RECORD)?;
        output.push(self)?;
        output.finish()
    }

    pub(crate) async fn store_on_thread(&self, work: &Work<'_>) -> Result<(), Error> {
        let state = self.clone();
        work.run(move |disk| state.store(disk)).await
    }

    /// Stores a change, if it is one.
    pub(crate) async fn change(&mut self, work: &Work<'_>, change: impl FnOnce(&mut Self)) -> Result<(), Error> {
        let before = self.clone();
        change(self);
        if *self == before { Ok(()) } else { self.store_on_thread(work).await }
    }

    /// Notes what a copy holds. Roots that it lacks were dropped, and are no longer the copier's to touch.
    pub(crate) fn set_digests(&mut self, roots: &[String], digests: &[Hash]) {
        self.digests = roots.iter().cloned().zip(digests.iter().copied()).collect_map();
        self.roots.retain(|name, _| roots.contains(name));
    }

    pub(crate) fn reported_record(&self) -> Record {
        Record { copy: if self.is_damaged { None } else { self.record.copy }, ..self.record.clone() }
    }
}
