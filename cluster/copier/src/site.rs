//! [`Site`] manages one workload's data on one host, and makes all changes to the host's record of that data.

use std::sync::{Arc, atomic::AtomicBool};

use postroad_core::time::{Clock, WallTime};
use tokio::sync::RwLock;

use crate::{
    earlier::{
        Keeping, Kept, keeping, takeover,
        vault::{Catalog, Vault},
    },
    error::Error,
    files::Files,
    index::Index,
    journal,
    links::{OutwardLink, find_outward_links},
    ports::Threads,
    receive::receive,
    record::{Generation, Record, Role, State},
    recovery::{clean_up_after_failure, load, recover},
    roots::{self, Identities},
    scan::trusted_until,
    send::{Sending, send},
    standby::{CheckedCopy, digest_of_empty_root, inspect},
    stored::{self, INDEX},
    wire::{Frame, Stream, Wire, drive},
    work::{Work, run_read_only},
};

/// One workload's data on one host.
///
/// There must be only one site per workload, and its calls must not overlap. Any call may be cancelled, or interrupted
/// by a power failure. The next call then waits for any jobs that are still running, and applies a complete journal.
#[derive(Debug)]
pub struct Site {
    threads: Arc<dyn Threads>,
    clock: Arc<dyn Clock>,
    busy: Arc<RwLock<()>>,
    keeping: Keeping,
    outward_links: Vec<OutwardLink>,
    must_verify_standby: AtomicBool,
}

impl Site {
    pub fn new(threads: Arc<dyn Threads>, clock: Arc<dyn Clock>) -> Self {
        Self {
            threads,
            clock,
            busy: Arc::default(),
            keeping: Keeping::default(),
            outward_links: Vec::new(),
            must_verify_standby: AtomicBool::new(false),
        }
    }

    /// Sets the retention of earlier copies and the expected owner for subsequent calls.
    pub fn set_keeping(&mut self, keeping: Keeping) {
        self.keeping = keeping;
    }

    /// Makes the standby hash its files before it accepts the next copy, which then repairs any silent corruption. The
    /// owner does not hash its own files, so that a failing disk on the owner cannot damage or block a good copy.
    #[doc(hidden)]
    pub fn verify_standby_in_next_copy(&mut self) {
        *self.must_verify_standby.get_mut() = true;
    }

    /// A sample of the symbolic links that pointed outside their roots in the last copy that was sent.
    #[must_use]
    pub fn outward_links(&self) -> &[OutwardLink] {
        &self.outward_links
    }

    /// Creates a second site on the same threads. Each site waits for the jobs that the other has left running.
    pub(crate) fn share(&self) -> Self {
        Self { busy: Arc::clone(&self.busy), ..Self::new(Arc::clone(&self.threads), Arc::clone(&self.clock)) }
    }

    pub(crate) fn work(&self, files: &Arc<dyn Files>) -> Work<'_> {
        Work::new(files, &*self.threads, &*self.clock, Arc::clone(&self.busy))
    }

    /// Returns the host's record. This does not need the data, so `files` may have no roots.
    pub async fn record(&mut self, files: &Arc<dyn Files>) -> Result<Option<Record>, Error> {
        Ok(recover(&self.work(files)).await?.as_ref().map(State::reported_record))
    }

    /// Returns the copies that can be restored from this host. This does not need the data, so `files` may have no
    /// roots.
    pub async fn kept(&mut self, files: &Arc<dyn Files>) -> Result<Kept, Error> {
        let work = self.work(files);
        work.idle().await;
        // A damaged record must not hide the copies from which the data could be restored.
        work.run(|disk| keeping::kept(disk, State::load(disk).ok().flatten().as_ref())).await
    }

    /// Deletes the held copies in `released` and the expired earlier copies. This does not need the data.
    pub async fn tidy(&mut self, files: &Arc<dyn Files>, released: Vec<WallTime>) -> Result<(), Error> {
        let work = self.work(files);
        work.idle().await;
        let ages = self.keeping.ages.clone();
        let now = work.clock.wall();
        work.run(move |disk| keeping::tidy(disk, State::load(disk)?.as_ref(), &released, &ages, now)).await
    }

    /// Checks that a standby's files match its generation. Call this before and after another program reads them.
    pub async fn check_files(&mut self, files: &Arc<dyn Files>) -> Result<CheckedCopy, Error> {
        let work = self.work(files);
        let mut state = recover(&work).await?.ok_or_else(unrecorded_error)?;
        let no_copy_error = || Error::Lost("this host has no complete copy of the data".into());
        let has_all_roots = work.roots().iter().all(|name| state.digests.contains_key(name));
        if state.record.role != Role::Standby || !has_all_roots {
            return Err(no_copy_error());
        }
        let fingerprint = inspect(&work, &mut state, false).await?.fingerprint;
        Ok(CheckedCopy { copy: state.reported_record().copy.ok_or_else(no_copy_error)?, fingerprint })
    }

    /// Transfers the record of a removed workload to the workload that replaces it and takes over its data.
    pub async fn pass_on(&mut self, files: &Arc<dyn Files>, removed: u64, added: u64) -> Result<(), Error> {
        let work = self.work(files);
        let Some(mut state) = load(&work).await?.filter(|state| state.record.workload == removed) else {
            return Ok(());
        };
        state.change(&work, |state| state.record.workload = added).await
    }

    /// Records this host as the owner of whatever the roots contain. Fails if a root is missing.
    pub async fn found(&mut self, files: &Arc<dyn Files>, workload: u64, since: u64) -> Result<Record, Error> {
        let work = self.work(files);
        let mut next = State::new(workload, since, Role::Owner { since });
        let before = recover(&work).await?.filter(|state| state.record.workload == workload);
        let was_standby = before.as_ref().is_some_and(|state| state.record.role == Role::Standby);
        match before {
            Some(state) if state.record.role == next.record.role => return confirmed(&work, state, 0).await,
            Some(state) if state.record.term > since => return Err(Error::Superseded(state.record.term)),
            Some(state) => next.counter = state.counter,
            None => {}
        }
        let wall = work.clock.wall();
        let became_owner = work.run(move |disk| {
            next.roots = roots::check_all_owned(disk, Identities::new())?;
            if was_standby {
                takeover::prepare(disk, &Index::read(disk, INDEX).ok().flatten().unwrap_or_default(), wall)?;
            }
            // The files may have been restored from anywhere.
            stored::remove(disk, INDEX)?;
            stored::sync_names(disk)?;
            next.store(disk)?;
            drop(takeover::finish(disk));
            Ok(next.reported_record())
        });
        became_owner.await
    }

    /// Makes a standby the owner, provided that it has a complete and unmodified copy of generation `of`.
    pub async fn take_over(&mut self, files: &Arc<dyn Files>, of: Generation, since: u64) -> Result<Record, Error> {
        self.become_owner(files, of, since, false).await
    }

    /// Like [`Self::take_over`], but allows roots that were added after the generation. They must be empty or missing.
    pub async fn take_over_incomplete(
        &mut self,
        files: &Arc<dyn Files>,
        of: Generation,
        since: u64,
    ) -> Result<Record, Error> {
        self.become_owner(files, of, since, true).await
    }

    async fn become_owner(
        &self,
        files: &Arc<dyn Files>,
        of: Generation,
        since: u64,
        may_lack_roots: bool,
    ) -> Result<Record, Error> {
        let work = self.work(files);
        let mut state = recover(&work).await?.ok_or_else(unrecorded_error)?;
        if state.record.role == (Role::Owner { since }) {
            return confirmed(&work, state, 0).await;
        }
        if state.record.term > since {
            return Err(Error::Superseded(state.record.term));
        }
        let has_generation = state.record.copy.is_some_and(|copy| copy.generation == of) && !state.is_applying;
        if state.record.role != Role::Standby || !has_generation {
            return Err(Error::Lost("this host does not have the copy that it should start from".into()));
        }
        if may_lack_roots {
            // An incomplete copy may have recorded such a root. Forget it, so that the inspection rejects any file
            // there.
            state.roots.retain(|name, _| state.digests.contains_key(name));
        } else if let Some(name) = work.roots().iter().find(|name| !state.digests.contains_key(*name)) {
            return Err(Error::Lost(format!("{name} was added after the last copy")));
        }
        let index = match inspect(&work, &mut state, false).await {
            Ok(inspected) if !state.is_damaged => inspected.index,
            Ok(_) | Err(Error::Occupied(_)) => {
                return Err(Error::Lost("the copy on this host was changed or removed".into()));
            }
            Err(error) => return Err(error),
        };
        let mut next = State::new(state.record.workload, since, Role::Owner { since });
        next.roots = state.roots;
        next.counter = state.counter.max(of.counter.min(u64::MAX / 2));
        let now = work.now();
        let epoch = work.epoch();
        let wall = work.clock.wall();
        let taken = work.on(&index, move |index, disk| {
            takeover::prepare(disk, index, wall)?;
            // Clear the rollback mark, or this host would needlessly hold a copy when it becomes a standby again.
            if Catalog::load(disk).is_ok_and(|catalog| catalog.set_back_since.is_some()) {
                drop(keeping::record_rollback(disk, None));
            }
            // The workload will write here, so apply an owner's rules for trusting stamps.
            index.trust_only(epoch, |observed| trusted_until(observed.stamp, now));
            index.forget_stored(disk)?;
            index.store_if_space(disk)?;
            next.store(disk)?;
            drop(takeover::finish(disk));
            Ok(next.reported_record())
        });
        taken.await
    }

    /// Checks that an owner's roots match its record. Also records new roots and a higher term.
    pub async fn confirm(&mut self, files: &Arc<dyn Files>, term: u64) -> Result<Record, Error> {
        let work = self.work(files);
        confirmed(&work, owner(&work, term).await?, term).await
    }

    /// Makes the host a standby that rejects lower terms, and checks that its copy is complete and unmodified.
    ///
    /// Unrecorded roots must be empty or missing. An owner can become a standby only if it sent `moved` as the final
    /// copy of a move.
    pub async fn stand_by(
        &mut self,
        files: &Arc<dyn Files>,
        workload: u64,
        term: u64,
        moved: Option<Generation>,
    ) -> Result<Record, Error> {
        let work = self.work(files);
        let loaded = load(&work).await?;
        let has_owned = loaded.as_ref().is_some_and(|state| state.record.role != Role::Standby);
        let Some(mut state) = loaded.filter(|state| state.record.workload == workload) else {
            let state = State::new(workload, term, Role::Standby);
            let created = work.run(move |disk| {
                match roots::vacant(disk, &state.roots) {
                    Err(Error::Occupied(_)) if has_owned => return Err(previously_owned_error()),
                    vacant => vacant?,
                };
                stored::remove(disk, INDEX)?;
                state.store(disk)?;
                journal::clear(disk)?;
                Ok(state.reported_record())
            });
            return created.await;
        };
        let last = state.offered.filter(|last| last.ends_move.is_some() && Some(last.generation) == moved);
        match (state.record.role, last) {
            (Role::Standby, _) => state.change(&work, |state| raise_term(state, term)).await?,
            (Role::Owner { .. }, Some(last)) if term > last.generation.term => {
                let epoch = work.epoch();
                let index_checked = work.run(move |disk| {
                    let mut index = Index::load(disk)?;
                    index.follow_clock(epoch);
                    if index.is_changed { index.forget_stored(disk) } else { Ok(()) }
                });
                index_checked.await?;
                raise_term(&mut state, term);
                state.record.role = Role::Standby;
                state.record.copy = Some(last);
                state.offered = None;
                // The last writes may not be on disk yet, so the copy is not valid until it has been checked.
                state.is_damaged = true;
                state.store_on_thread(&work).await?;
            }
            (Role::Owner { .. } | Role::Replaced, _) => return Err(kept()),
        }
        let mut state = recover(&work).await?.ok_or_else(unrecorded_error)?;
        if state.record.copy.is_some() && !work.roots().is_empty() {
            inspect(&work, &mut state, false).await?;
        } else {
            let known = state.roots.clone();
            work.run(move |disk| roots::vacant(disk, &known)).await?;
        }
        Ok(state.reported_record())
    }

    /// Records that an owner was replaced. Its data is not modified.
    pub async fn step_down(&mut self, files: &Arc<dyn Files>, term: u64) -> Result<Record, Error> {
        let work = self.work(files);
        let mut state = load(&work).await?.ok_or_else(unrecorded_error)?;
        let step_down = |state: &mut State| {
            raise_term(state, term);
            if state.record.role != Role::Standby {
                state.record.role = Role::Replaced;
            }
        };
        state.change(&work, step_down).await?;
        Ok(state.reported_record())
    }

    /// Empties the recorded roots of a standby or of a replaced owner. The host is then a standby without a copy.
    pub async fn discard(&mut self, files: &Arc<dyn Files>) -> Result<Option<Record>, Error> {
        let work = self.work(files);
        let Some(state) = load(&work).await? else { return Ok(None) };
        if matches!(state.record.role, Role::Owner { .. }) {
            return Err(Error::Occupied("cannot discard the data, because this host owns it".into()));
        }
        let discarded = work.run(move |disk| {
            let mut next = State::new(state.record.workload, state.record.term, state.record.role);
            next.roots = state.roots;
            next.counter = state.counter;
            // Store the record first, so that a partly deleted copy is never considered valid.
            next.store(disk)?;
            stored::remove(disk, INDEX)?;
            journal::clear(disk)?;
            Vault::delete(disk)?;
            roots::empty(disk, &next.roots)?;
            // Forget the roots, because any files created there from now on belong to somebody else.
            next.roots.retain(|name, _| !disk.files.roots().contains(name));
            next.record.role = Role::Standby;
            next.store(disk)?;
            Ok(Some(next.reported_record()))
        });
        discarded.await
    }

    /// Sends a copy. Succeeds once the standby has stored it durably.
    pub async fn send(
        &mut self,
        files: &Arc<dyn Files>,
        stream: &mut (dyn Stream + '_),
        sending: Sending,
    ) -> Result<Record, Error> {
        let work = self.work(files);
        let (mut wire, io_loop) = Wire::open(stream, work.clock);
        let exchange = async {
            let sent = async {
                let mut state = owner(&work, sending.term).await?;
                let known = state.roots.clone();
                reject_half_restored(&work).await?;
                let roots = work.run(move |disk| roots::check_all_owned(disk, known)).await?;
                state
                    .change(&work, |state| {
                        state.roots = roots;
                        state.record.term = sending.term;
                    })
                    .await?;
                if self.keeping.tells_counter {
                    wire.send(Frame::Counter(state.counter)).await?;
                }
                let index = send(&work, &mut wire, &mut state, sending, &self.must_verify_standby).await?;
                Ok((state, index))
            };
            let sent = sent.await;
            wire.close(Some("the owner"), sent.as_ref().err()).await;
            sent
        };
        let (state, index) = clean_up_after_failure(&work, drive(io_loop, Box::pin(exchange)).await).await?;
        state.store_on_thread(&work).await?;
        let stored = work.on(&index, |index, disk| index.store_if_space(disk).map(|()| find_outward_links(index)));
        let outward_links = stored.await?;
        drop(work);
        self.outward_links = outward_links;
        Ok(state.reported_record())
    }

    /// Receives a copy as a standby. The caller must have verified that the peer is the owner.
    pub async fn receive(
        &mut self,
        files: &Arc<dyn Files>,
        stream: &mut (dyn Stream + '_),
        platform: &str,
    ) -> Result<Record, Error> {
        self.receive_as(Some("the standby"), files, stream, platform).await
    }

    /// Like [`Self::receive`], but `side` sets the prefix of errors that are sent to the peer. See [`Wire::close`].
    pub(crate) async fn receive_as(
        &mut self,
        side: Option<&str>,
        files: &Arc<dyn Files>,
        stream: &mut (dyn Stream + '_),
        platform: &str,
    ) -> Result<Record, Error> {
        let work = self.work(files);
        let (mut wire, io_loop) = Wire::open(stream, work.clock);
        let exchange = async {
            let received = async {
                let mut state = match recover(&work).await? {
                    Some(state) if state.record.role == Role::Standby && !state.is_applying => state,
                    Some(State { record: Record { role: Role::Replaced, .. }, .. }) => return Err(kept()),
                    _ => return Err(Error::Failed("the host is not ready to receive copies yet".into())),
                };
                receive(&work, &mut wire, &mut state, platform, &self.keeping).await?;
                Ok(state.reported_record())
            };
            let received = received.await;
            wire.close(side, received.as_ref().err()).await;
            received
        };
        clean_up_after_failure(&work, drive(io_loop, Box::pin(exchange)).await).await
    }
}

/// Fails with `Lost` whenever [`Site::confirm`] would. This is read-only, so it may run concurrently with any call of a
/// [`Site`].
pub async fn check_roots(files: &Arc<dyn Files>, threads: &dyn Threads) -> Result<(), Error> {
    let checked = run_read_only(files, threads, |disk| match State::load(disk)? {
        Some(state) if matches!(state.record.role, Role::Owner { .. }) => roots::check(disk, &state.roots),
        Some(_) => Err(Error::Lost("this host does not own the data".into())),
        None => Err(unrecorded_error()),
    });
    checked.await
}

/// Fails with `Lost` if a root of a standby's copy is missing, or was replaced or emptied. This is cheap and read-only,
/// so it may run often and concurrently with any call of a [`Site`].
pub async fn check_copy(files: &Arc<dyn Files>, threads: &dyn Threads) -> Result<(), Error> {
    let checked = run_read_only(files, threads, |disk| {
        let Some(state) = State::load(disk)? else { return Ok(()) };
        if state.record.role != Role::Standby || state.is_applying || state.reported_record().copy.is_none() {
            return Ok(());
        }
        roots::check(disk, &state.roots)?;
        for (root, name) in disk.files.roots().iter().enumerate() {
            if let Some(digest) = state.digests.get(name)
                && roots::is_empty(disk, root)?
                && digest_of_empty_root(disk, root)? != *digest
            {
                return Err(Error::Lost(format!("the copy of {name} on this host was deleted")));
            }
        }
        Ok(())
    });
    checked.await
}

/// Fails if a restore was interrupted, because the standby must never receive a mix of old and restored files.
async fn reject_half_restored(work: &Work<'_>) -> Result<(), Error> {
    if work.run(Catalog::load).await?.half_restored.is_some() {
        return Err(Error::Failed("an interrupted restore has not been rolled back yet".into()));
    }
    Ok(())
}

fn previously_owned_error() -> Error {
    Error::Occupied(
        "this host owned the data of an earlier workload with this name, and its files may be the newest. To use them, \
         remove the workload and add it again with this node listed first. Otherwise, move them elsewhere"
            .into(),
    )
}

fn unrecorded_error() -> Error {
    Error::Lost("this host has no record of the data".into())
}

fn kept() -> Error {
    Error::Occupied("a former owner's data is still there, and is kept until you discard it".into())
}

fn raise_term(state: &mut State, term: u64) {
    state.record.term = state.record.term.max(term);
}

async fn owner(work: &Work<'_>, term: u64) -> Result<State, Error> {
    let state = load(work).await?.ok_or_else(unrecorded_error)?;
    match state.record.role {
        _ if state.record.term > term => Err(Error::Superseded(state.record.term)),
        Role::Owner { .. } => Ok(state),
        Role::Replaced => Err(Error::Superseded(state.record.term)),
        Role::Standby => Err(Error::Lost("this host has only a copy of the data".into())),
    }
}

async fn confirmed(work: &Work<'_>, mut state: State, term: u64) -> Result<Record, Error> {
    let known = state.roots.clone();
    let roots = work.run(move |disk| roots::check_owned(disk, known)).await?;
    let confirm = |state: &mut State| {
        state.roots = roots;
        raise_term(state, term);
    };
    state.change(work, confirm).await?;
    Ok(state.reported_record())
}
