//! The owner's side of a copy.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{
    error::Error,
    index::Index,
    limits::{INDEX_WEIGHT_MAX, LISTING_WEIGHT_SPARE, RACY_STAMP_WINDOW},
    operation::Operation,
    passes::{Passes, Progress, TimedWalk, empty_spool, flush},
    ports::{Freezer, Pending},
    record::{Finished, Generation, State},
    roots::{self, Identity},
    walk::{Activity, too_large},
    wire::{Commit, Frame, Offer, Wire, unexpected_frame},
    work::{Shared, Work},
};

pub struct Sending {
    pub term: u64,
    /// The architecture and user ID mapping, which must match the receiver's.
    pub platform: String,
    pub freezer: Arc<dyn Freezer>,
    pub max_pause: Duration,
    /// Whether both hosts hash everything.
    pub is_thorough: bool,
    pub ending: Ending,
    pub progress: Arc<Progress>,
}

/// How writes are stopped for the last pass.
pub enum Ending {
    Freeze,
    /// `stopped` is first polled when the remaining data stops shrinking. It completes when no process is running or
    /// can start.
    Move {
        id: u64,
        stopped: Pending<Result<(), String>>,
    },
}

/// Sends a copy and sets it in `state`. Returns the index, which now matches the standby's. `must_verify_standby` is
/// cleared once the standby's files are known to be intact.
pub(crate) async fn send(
    work: &Work<'_>,
    wire: &mut Wire<'_>,
    state: &mut State,
    sending: Sending,
    must_verify_standby: &AtomicBool,
) -> Result<Shared<Index>, Error> {
    let Sending { term, platform, freezer, max_pause, is_thorough, ending, progress } = sending;
    let clock = work.clock;
    let count = work.roots().len();
    let index = Shared::<Index>::default();
    let loaded = work.on(&index, move |index, disk| {
        *index = Index::load(disk)?;
        Ok((index.digests(count), index.weight()))
    });
    let (digests, weight) = loaded.await?;
    let roots =
        work.roots().iter().map(|name| (name.clone(), state.roots.get(name) == Some(&Identity::File))).collect();
    let workload = state.record.workload;
    let verifies_standby = is_thorough || must_verify_standby.load(Ordering::Relaxed);
    wire.send(Frame::Offer(Offer { workload, term, platform, roots, digests, is_thorough: verifies_standby })).await?;

    // Walk the files while the standby checks its own.
    let mut walked = TimedWalk::scan_roots(work, 0..count, Activity::Running).await?;
    let Frame::Accept(accept) = wire.receive().await?.0 else { return Err(unexpected_frame()) };
    let accepted = clock.now();
    // If the standby found damage, keep the request until this copy has repaired it. A standby with a full disk cannot
    // store its index, and would not remember the damage.
    if accept.differences == 0 {
        must_verify_standby.store(false, Ordering::Relaxed);
    }
    if accept.lists {
        let most = weight.max(walked.walk.weight()).min(INDEX_WEIGHT_MAX) * 2 + LISTING_WEIGHT_SPARE;
        // Use the standby's index as the base for this copy. The paths in its listing are never opened on this host.
        let theirs = receive_listing(work, wire, most).await?;
        let adopted = work.on(&index, |index, _| {
            index.adopt(theirs);
            Ok(())
        });
        adopted.await?;
    }
    // The standby completes its earlier copies on the first flush. Flush now, because that delay between two passes of
    // a move would leave more to send after the stop.
    if matches!(ending, Ending::Move { .. }) && !accept.is_first {
        flush(wire).await?;
    }
    if clock.now().duration_since(walked.started_at) > walked.took + Duration::from_nanos(RACY_STAMP_WINDOW as u64) {
        walked = TimedWalk::scan_roots(work, 0..count, Activity::Running).await?;
    }

    // The standby can find these blocks locally, so renamed or duplicated files are not sent again.
    let known =
        if accept.is_first { Vec::new() } else { work.on(&index, |index, _| Ok(index.sorted_hashes())).await? };
    let mut passes = Passes {
        work,
        wire,
        index: &index,
        freezer: &*freezer,
        max_pause,
        progress: &progress,
        is_first: accept.is_first,
        is_thorough,
        known: Arc::new(known),
        spool: Shared::new(empty_spool()),
        longest_pause: Duration::ZERO,
        undetected_changes: 0,
    };
    let (moment, ends_move) = match ending {
        Ending::Freeze => (passes.with_freeze(walked).await?, None),
        Ending::Move { id, stopped } => (passes.with_stop(walked, stopped).await?, Some(id)),
    };
    let pause = passes.longest_pause;
    let undetected_changes = passes.undetected_changes;
    drop(passes);

    let recorded = state.roots.clone();
    let checked = work.on(&index, move |index, disk| {
        roots::check_all_owned(disk, recorded)?;
        if index.weight() > INDEX_WEIGHT_MAX {
            return Err(too_large());
        }
        if !index.is_complete(count) {
            return Err(Error::Failed("the files changed while writes were supposed to be paused".into()));
        }
        Ok((index.digests(count), index.totals()))
    });
    let (digests, (files, bytes)) = checked.await?;
    let earlier_differences = state.record.copy.map_or(0, |copy| copy.differences);
    let finished = Finished {
        generation: Generation { term, counter: state.counter + 1 },
        taken: clock.wall().before(clock.now().duration_since(moment)),
        ends_move,
        files,
        bytes,
        sent: wire.bytes_sent,
        pause,
        differences: if is_thorough {
            undetected_changes.saturating_add(accept.differences)
        } else {
            earlier_differences.max(accept.differences)
        },
    };
    // Once `Commit` is sent, the standby may have this generation. Record first that its counter is used, and that it
    // may have completed a move.
    state.offered = Some(finished);
    state.counter = finished.generation.counter;
    state.set_digests(work.roots(), &digests);
    state.store_on_thread(work).await?;
    let age = clock.now().duration_since(moment);
    let after_accept = moment.duration_since(accepted);
    wire.send(Frame::Commit(Commit { finished, digests, age, after_accept })).await?;
    progress.sent.store(wire.bytes_sent, Ordering::Relaxed);
    let Frame::Done = wire.receive().await?.0 else { return Err(unexpected_frame()) };
    must_verify_standby.store(false, Ordering::Relaxed);
    state.record.copy = Some(finished);
    Ok(index)
}

/// Receives the standby's index. Fails if its estimated memory usage exceeds `most`.
pub(crate) async fn receive_listing(work: &Work<'_>, wire: &mut Wire<'_>, most: u64) -> Result<Index, Error> {
    let mut theirs = Index::default();
    let mut weight = 0;
    loop {
        let operations = match wire.receive().await?.0 {
            Frame::Operations(operations) => operations,
            Frame::Listed => return Ok(theirs),
            _ => return Err(unexpected_frame()),
        };
        weight += 1 + operations.iter().map(Operation::weight).sum::<u64>();
        if weight > most {
            return Err(Error::Occupied(
                "the standby has far more files than the owner. Check that the owner has not lost any files. Only \
                 then discard the standby's data, which deletes that copy"
                    .into(),
            ));
        }
        for operation in &operations {
            theirs.validate(operation, work.roots().len())?;
            theirs.apply(operation);
        }
    }
}
