//! The standby's side of a copy.

use std::{mem, task::Poll};

use postroad_core::time::MonotonicTime;

use crate::{
    earlier::{Keeping, keeping::record_rollback, vault::Catalog},
    error::Error,
    fetch,
    intake::IncomingCopy,
    limits::WRITE_BACK_BYTES,
    mutation::{CopyFault, is_planted},
    operation::Batch,
    ports::Pending,
    record::{Finished, State},
    roots::{self, Identity},
    standby::{Inspected, inspect},
    wire::{Accept, Commit, Frame, Offer, Wire, unexpected_frame},
    work::{Disk, Shared, Work},
};

/// The reason for rejecting an owner whose disk was rolled back. The owner recognizes this text, so it is part of the
/// protocol and must not change.
pub(crate) const OWNER_ROLLED_BACK: &str =
    "the copy is newer than the owner's files, because the owner's disk was rolled back to an earlier state";

/// Receives the copy that the owner offers, or serves the copy that it requests.
pub(crate) async fn receive(
    work: &Work<'_>,
    wire: &mut Wire<'_>,
    state: &mut State,
    platform: &str,
    keeping: &Keeping,
) -> Result<(), Error> {
    let (counter, frame) = match wire.receive().await?.0 {
        Frame::Counter(counter) => (Some(counter), wire.receive().await?.0),
        frame => (None, frame),
    };
    let offer = match frame {
        Frame::Offer(offer) => offer,
        Frame::Fetch(request) => return fetch::serve(work, wire, state, request).await,
        _ => return Err(unexpected_frame()),
    };
    check_offer(&offer, state, work.roots(), platform)?;
    let set_back_since = work.run(Catalog::load).await?.set_back_since;
    if set_back_since.is_some() && set_back_since == keeping.owner_since {
        return Err(rolled_back_error());
    }
    // Check this first, because every attempt increases the owner's counter, even if it fails before the commit.
    if let Some(counter) = counter {
        reject_rolled_back_owner(work, state, keeping, counter.saturating_add(1)).await?;
    }
    claim_roots(work, state, &offer).await?;
    let Inspected { index, digests, fingerprint, undetected_changes } = inspect(work, state, offer.is_thorough).await?;
    let index = mem::take(&mut *index.lock());
    let is_first = state.record.copy.is_none();
    let lists = digests != offer.digests;
    let incoming = Shared::new(IncomingCopy::new(index, is_first, work.roots().len()));
    let (lists, listing) = work.on(&incoming, move |incoming, disk| incoming.begin(disk, lists)).await?;
    let accepted = work.clock.now();
    wire.send(Frame::Accept(Accept { is_first, lists, differences: undetected_changes })).await?;
    if lists {
        for batch in listing {
            wire.send_batch(batch).await?;
        }
        wire.send(Frame::Listed).await?;
    }
    let commit = take_operations(work, wire, &incoming, is_first).await?;
    reject_rolled_back_owner(work, state, keeping, commit.finished.generation.counter).await?;
    let finished = check_commit(work, &commit, state, &offer, accepted)?;

    let mut next = state.clone();
    next.set_digests(work.roots(), &commit.digests);
    next.record.copy = Some(finished);
    next.is_damaged = false;
    let states = [state.clone(), next];
    let keeping = keeping.clone();
    *state =
        work.on(&incoming, move |incoming, disk| incoming.commit(disk, states, &commit, fingerprint, &keeping)).await?;
    // The copy is committed even if the owner never receives the acknowledgement.
    drop(wire.send(Frame::Done).await);
    Ok(())
}

/// Rejects a copy whose counter the owner has already used. An owner reuses a counter only if its disk was rolled back.
/// The standby records the rollback, so that it also rejects this owner's later counters.
async fn reject_rolled_back_owner(
    work: &Work<'_>,
    state: &State,
    keeping: &Keeping,
    counter: u64,
) -> Result<(), Error> {
    let (Some(owner_since), Some(copy)) = (keeping.owner_since, state.record.copy) else { return Ok(()) };
    let is_used = copy.generation.term >= owner_since && counter <= copy.generation.counter;
    if !is_used || is_planted(CopyFault::SetBackUnnoticed) {
        return Ok(());
    }
    work.run(move |disk| record_rollback(disk, Some(owner_since))).await?;
    Err(rolled_back_error())
}

fn rolled_back_error() -> Error {
    Error::Unsound(OWNER_ROLLED_BACK.into())
}

fn check_offer(offer: &Offer, state: &State, roots: &[String], platform: &str) -> Result<(), Error> {
    let term = state.record.term;
    if offer.workload != state.record.workload {
        return Err(Error::Failed("the data belongs to another workload with the same name".into()));
    }
    if offer.term < term && !is_planted(CopyFault::OldTermAccepted) {
        return Err(Error::Superseded(term));
    }
    // Only the replicated log may raise the term. Otherwise a compromised owner could override every promotion.
    if offer.term > term {
        return Err(Error::Failed(format!("ownership term {} is not known yet", offer.term)));
    }
    if offer.platform != platform {
        let theirs: String = offer.platform.chars().take(100).collect();
        return Err(Error::Unsound(format!("the platform is {platform}, but the owner's is {theirs:?}")));
    }
    if !offer.roots.iter().map(|(name, _)| name).eq(roots) {
        return Err(Error::Failed("the list of volumes and directories does not match the owner's yet".into()));
    }
    Ok(())
}

/// Records the roots before writing to them, so that an incomplete copy is never mistaken for unrelated files.
async fn claim_roots(work: &Work<'_>, state: &mut State, offer: &Offer) -> Result<(), Error> {
    let mut next = state.clone();
    let offered_roots = offer.roots.clone();
    let claimed = work.run(move |disk| {
        let is_other_kind = |(name, is_file): &(String, bool)| {
            next.roots.get(name).is_some_and(|identity| (*identity == Identity::File) != *is_file)
        };
        let changed: Vec<_> = offered_roots.iter().filter(|root| is_other_kind(root)).map(|(name, _)| name).collect();
        next.roots.retain(|name, _| !changed.contains(&name));
        for root in roots::vacant(disk, &next.roots)? {
            let (name, is_file) = &offered_roots[root];
            next.roots.insert(name.clone(), roots::claim(disk, root, *is_file)?);
            if next.digests.contains_key(name) {
                next.record.copy = None;
                next.digests.clear();
            }
        }
        Ok(next)
    });
    let next = claimed.await?;
    state.change(work, |state| *state = next).await
}

async fn take_operations(
    work: &Work<'_>,
    wire: &mut Wire<'_>,
    incoming: &Shared<IncomingCopy>,
    is_first: bool,
) -> Result<Commit, Error> {
    let mut unsynced = 0;
    let mut syncing = None::<Pending<Result<(), Error>>>;
    loop {
        match wire.receive().await? {
            (Frame::Operations(operations), bytes) => {
                unsynced += bytes.len() as u64;
                work.on(incoming, move |incoming, disk| incoming.take(disk, &Batch { operations, bytes })).await?;
            }
            (Frame::Expect(sizes), _) => work.on(incoming, move |incoming, disk| incoming.expect(disk, &sizes)).await?,
            (Frame::Flush, _) => {
                work.on(incoming, IncomingCopy::flush).await?;
                wire.send(Frame::Flushed).await?;
            }
            (Frame::Commit(commit), _) => {
                // A writeback error is reported only once, so a later sync would not detect it.
                if let Some(syncing) = syncing {
                    syncing.await?;
                }
                return Ok(commit);
            }
            _ => return Err(unexpected_frame()),
        }
        if let Some(job) = &mut syncing
            && let Poll::Ready(synced) = std::future::poll_fn(|context| Poll::Ready(job.as_mut().poll(context))).await
        {
            syncing = None;
            synced?;
        }
        if is_first && unsynced >= WRITE_BACK_BYTES && syncing.is_none() {
            unsynced = 0;
            syncing = Some(work.run(Disk::sync_all));
        }
    }
}

/// Validates the commit, and returns the copy as this host will record it.
fn check_commit(
    work: &Work<'_>,
    commit: &Commit,
    state: &State,
    offer: &Offer,
    accepted: MonotonicTime,
) -> Result<Finished, Error> {
    let generation = commit.finished.generation;
    let is_later = state.record.copy.is_none_or(|copy| copy.generation < generation);
    if generation.term != offer.term || !(is_later || is_planted(CopyFault::OldTermAccepted)) {
        return Err(Error::protocol_violation("a generation that is not newer than the local one"));
    }
    // Network delay makes the owner's `age` too small and the local measurement too large. Use the larger value.
    let age = commit.age.max(work.clock.now().duration_since(accepted.saturating_add(commit.after_accept)));
    Ok(Finished { taken: work.clock.wall().before(age), ..commit.finished })
}
