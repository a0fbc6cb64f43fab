//! An in-memory release store for one host. The simulation acts as the supervisor, and performs the worker replacements
//! that are requested here.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::{Arc, Mutex},
};

use postroad_actors::ports::release::{Attempt, Held, Installation, Outcome, ReleaseFuture, ReleaseStore};
use postroad_cluster::{
    archive::{Archive, Digest, damaged},
    refusal::{Refusal, code},
};
use postroad_runtime::locks::lock;

pub const ARCHITECTURE: &str = "x86_64";

/// The key that every host trusts.
pub const KEY: &str = "0123456789ABCDEF";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseDefect {
    FullDisk,
    /// The new binary does not become healthy.
    NotStarting,
    /// The host sends corrupt bytes instead of the archive.
    WrongBytes,
}

#[derive(Clone, Debug, Default)]
pub struct SimReleases(Arc<Mutex<Releases>>);

#[derive(Debug, Default)]
struct Releases {
    held: BTreeMap<Digest, Held>,
    /// The version of each prepared archive.
    prepared: BTreeMap<Digest, String>,
    installation: Installation,
    /// The version that the supervisor was asked to start.
    asked: Option<(String, Attempt)>,
    defect: Option<ReleaseDefect>,
    received_bytes: u64,
    /// The partial archives that have received corrupt bytes.
    corrupted: BTreeSet<Digest>,
}

fn now<T: Send + 'static>(result: Result<T, Refusal>) -> ReleaseFuture<T> {
    Box::pin(ready(result))
}

impl SimReleases {
    pub fn set_defect(&self, defect: Option<ReleaseDefect>) {
        lock(&self.0).defect = defect;
    }

    #[must_use]
    pub fn defect(&self) -> Option<ReleaseDefect> {
        lock(&self.0).defect
    }

    /// How much the host has fetched from others.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        lock(&self.0).received_bytes
    }

    /// Whether an update has made the host fetch, prepare or install anything.
    #[must_use]
    pub fn is_touched(&self) -> bool {
        let releases = lock(&self.0);
        releases.received_bytes > 0 || !releases.prepared.is_empty() || releases.installation.last.is_some()
    }

    pub(crate) fn upload(&self, archive: &Archive) {
        lock(&self.0).held.insert(archive.id, Held { bytes: archive.bytes, is_whole: true });
    }

    /// Returns the attempt that the next handover should perform.
    pub(crate) fn request(&self) -> Option<Attempt> {
        lock(&self.0).asked.as_ref().map(|(_, attempt)| *attempt)
    }

    /// Takes the pending request, and returns the version that it installs.
    pub(crate) fn take_request(&self) -> Option<String> {
        lock(&self.0).asked.take().map(|(version, _)| version)
    }

    /// Records the outcome of the last attempt, and the version that the host can roll back to.
    pub(crate) fn settle(&self, outcome: Outcome, previous: Option<String>) {
        let installation = &mut lock(&self.0).installation;
        installation.previous = previous;
        if let Some((_, last)) = &mut installation.last {
            *last = outcome;
        }
    }

    fn ask(&self, version: Option<String>, attempt: Attempt) -> ReleaseFuture<()> {
        let Some(version) = version else {
            return now(Err(Refusal::new(code::RELEASE_NO_PREVIOUS, "the host does not have that program", "")));
        };
        let mut releases = lock(&self.0);
        releases.asked = Some((version, attempt));
        releases.installation.last = Some((attempt.number, Outcome::UnderWay));
        now(Ok(()))
    }
}

impl ReleaseStore for SimReleases {
    fn architecture(&self) -> String {
        ARCHITECTURE.to_owned()
    }

    fn keys(&self) -> BTreeSet<String> {
        [KEY.to_owned()].into()
    }

    fn installation(&self) -> Installation {
        lock(&self.0).installation.clone()
    }

    fn held(&self, id: Digest) -> ReleaseFuture<Held> {
        now(Ok(lock(&self.0).held.get(&id).copied().unwrap_or(Held { bytes: 0, is_whole: false })))
    }

    fn read(&self, id: Digest, offset: u64, length: u64) -> ReleaseFuture<Vec<u8>> {
        let total = lock(&self.0).held.get(&id).map_or(0, |held| held.bytes);
        let byte = u8::from(self.defect() == Some(ReleaseDefect::WrongBytes));
        now(Ok(vec![byte; total.saturating_sub(offset).min(length) as usize]))
    }

    fn append(&self, id: Digest, total: u64, offset: u64, bytes: Vec<u8>) -> ReleaseFuture<Held> {
        let releases = &mut *lock(&self.0);
        if releases.defect == Some(ReleaseDefect::FullDisk) {
            return now(Err(Refusal::new(code::RELEASE_NO_SPACE, "the disk is full", "")));
        }
        releases.received_bytes += bytes.len() as u64;
        let held = releases.held.entry(id).or_insert(Held { bytes: 0, is_whole: false });
        if held.bytes == offset {
            held.bytes += bytes.len() as u64;
            held.is_whole = held.bytes == total;
        }
        let held = *held;
        releases.corrupted.extend((bytes.first() == Some(&1)).then_some(id));
        if held.is_whole && releases.corrupted.remove(&id) {
            releases.held.remove(&id);
            return now(Err(damaged("its hash is wrong")));
        }
        now(Ok(held))
    }

    fn verify(&self, archive: Archive) -> ReleaseFuture<()> {
        let is_whole = lock(&self.0).held.get(&archive.id).is_some_and(|held| held.is_whole);
        now(is_whole.then_some(()).ok_or_else(|| damaged("it is cut off")))
    }

    fn prepare(&self, archive: Archive) -> ReleaseFuture<()> {
        let releases = self.clone();
        let verified = self.verify(archive.clone());
        Box::pin(async move {
            verified.await?;
            lock(&releases.0).prepared.insert(archive.id, archive.description.version);
            Ok(())
        })
    }

    fn install(&self, id: Digest, attempt: Attempt) -> ReleaseFuture<()> {
        let version = lock(&self.0).prepared.get(&id).cloned();
        self.ask(version, attempt)
    }

    fn go_back(&self, attempt: Attempt) -> ReleaseFuture<()> {
        self.ask(self.installation().previous, attempt)
    }

    fn retain(&self, ids: BTreeSet<Digest>) -> ReleaseFuture<()> {
        lock(&self.0).held.retain(|id, _| ids.contains(id));
        now(Ok(()))
    }
}
