//! Pins the contents of the configuration files as they were read at startup. After a crash or a failed reload, the
//! next worker gets these contents, because the files on disk may be half edited or may have caused the failure.

use std::{io, path::Path, sync::Mutex};

use postroad_runtime::locks::lock;
use serde::{Deserialize, Serialize};

/// The content of each file by path, or `None` for a file that did not exist.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Texts(Vec<(String, Option<String>)>);

impl std::fmt::Debug for Texts {
    /// Shows only the paths, because the contents may include passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(path, _)| path)).finish()
    }
}

static PINNED: Mutex<Option<Texts>> = Mutex::new(None);

/// Starts pinning. Until [`end`], reads of these files return `texts`, and any other file is read from disk only once.
pub fn begin(texts: Texts) {
    *lock(&PINNED) = Some(texts);
}

/// Stops pinning, and returns the files that were passed to [`begin`] or read since then.
pub fn end() -> Texts {
    lock(&PINNED).take().unwrap_or_default()
}

pub(super) fn read(path: &Path, from_disk: impl FnOnce() -> io::Result<String>) -> io::Result<String> {
    let mut pinned = lock(&PINNED);
    let Some(Texts(texts)) = &mut *pinned else {
        drop(pinned);
        return from_disk();
    };
    let name = path.to_string_lossy();
    if let Some((_, text)) = texts.iter().find(|(known, _)| *known == name) {
        return text.clone().ok_or_else(|| rustix::io::Errno::NOENT.into());
    }
    let read = from_disk();
    if read.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) {
        texts.push((name.into_owned(), read.as_ref().ok().cloned()));
    }
    read
}
