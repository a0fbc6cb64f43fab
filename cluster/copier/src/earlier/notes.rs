//! Metadata about a host's earlier copies that is not part of the catalog.
//!
//! The notes are in a separate file because the catalog format is released. Release 0.4.0 ignores that file, so a node
//! can still be downgraded. Notes are always stored before the catalog change that they describe, so a crash can leave
//! a stale note, but never drops a copy without a note.

use std::collections::BTreeSet;

use postroad_core::{codec::Message, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    error::Error,
    stored::{FORMAT, Input, NOTES, Output},
    work::Disk,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notes {
    /// Copies taken just before the data shrank in a way that routine maintenance could explain.
    pub(crate) before_shrinkage: BTreeSet<WallTime>,
    /// The last remaining earlier copy, if it was dropped for lack of disk space.
    pub(crate) dropped_for_space: Option<WallTime>,
    /// The held copy that was most recently dropped because too many were held.
    pub(crate) dropped_at_limit: Option<WallTime>,
    /// The held copies that cannot be restored once the standby's files change, and when the last one was added.
    pub(crate) incomplete: BTreeSet<WallTime>,
    pub(crate) incomplete_since: WallTime,
}

impl Message for Notes {
    const NAME: &'static str = "notes on earlier copies";
    const TAG: Option<u8> = Some(FORMAT);
}

impl Notes {
    /// Loads the notes. A corrupt file is treated as empty, because no copy's contents depend on it.
    pub(crate) fn load(disk: &Disk) -> Result<Self, Error> {
        let Some(mut input) = Input::open(disk, NOTES)? else { return Ok(Self::default()) };
        Ok(input.next()?.unwrap_or_default())
    }

    pub(crate) fn add_incomplete(&mut self, copies: BTreeSet<WallTime>, now: WallTime) {
        if !copies.is_empty() {
            self.incomplete.extend(copies);
            self.incomplete_since = now;
        }
    }

    /// Applies `change`, and stores the notes if they changed.
    pub(crate) fn update(disk: &Disk, change: impl FnOnce(&mut Self)) -> Result<Self, Error> {
        let before = Self::load(disk)?;
        let mut notes = before.clone();
        change(&mut notes);
        if notes != before {
            let mut output = Output::begin(disk, NOTES)?;
            output.push(&notes)?;
            output.finish()?;
        }
        Ok(notes)
    }
}
