//! What a host remembers about its earlier copies in addition to the catalog.
//!
//! The notes have a file of their own because the format of the catalog is released. Release 0.4.0 ignores that file, so a
//! node can still go back. Notes are always stored before the catalog that they concern, so a crash can leave a note
//! too many, but never drops a copy without a note.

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
    /// Copies from just before the data shrank in a way that maintenance can explain.
    pub(crate) before_shrinkage: BTreeSet<WallTime>,
    /// The copy whose removal for lack of disk space left no earlier copy.
    pub(crate) dropped_for_space: Option<WallTime>,
    /// The held copy that was removed last because too many were held.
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
    /// A damaged file counts as empty, because no copy depends on it for its contents.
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

    /// Applies a change, and stores the result if it differs.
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
