//! Starts writeback of a large file while the copier is still writing it, so that the final sync is fast.

use crate::{files::File, limits::WRITE_BEHIND_BYTES};

/// Counts the bytes written to one file since writeback was last started.
#[derive(Default)]
pub(crate) struct WriteBehind {
    waiting: u64,
}

impl WriteBehind {
    pub(crate) fn note_written(&mut self, file: &dyn File, bytes: usize) {
        self.waiting += bytes as u64;
        if self.waiting >= WRITE_BEHIND_BYTES {
            self.waiting = 0;
            file.begin_write_back();
        }
    }
}
