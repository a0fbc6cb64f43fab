//! Transfers a copy from the standby to the owner.
//!
//! The standby sends the copy's index, the owner requests the blocks that are missing from its vault, and the standby
//! sends those blocks.

use std::mem;

use crate::{
    earlier::vault::Vault,
    error::Error,
    index::Index,
    limits::{BATCH_BYTES, BLOCK, HASHES_PER_FRAME, INDEX_WEIGHT_MAX},
    operation::{Batch, Batches, Block, Hash, Key, Operation, hash},
    record::State,
    send::receive_listing,
    sources::Sources,
    standby::inspect,
    wire::{Fetch, Frame, Stream, Wire, drive, unexpected_frame},
    work::{Disk, Shared, Work},
};

pub(crate) fn no_longer_kept() -> Error {
    Error::Unsound("that copy no longer exists. List the restore points again, and choose another".into())
}

/// Runs the owner's side of a fetch, and returns the copy's index.
pub(crate) async fn fetch(
    work: &Work<'_>,
    stream: &mut (dyn Stream + '_),
    request: Fetch,
    vault: &Shared<Vault>,
) -> Result<Index, Error> {
    let (mut wire, io_loop) = Wire::open(stream, work.clock);
    let exchange = async {
        let fetched = request_blocks(work, &mut wire, request, vault).await;
        wire.close(Some("the owner"), fetched.as_ref().err()).await;
        fetched
    };
    drive(io_loop, Box::pin(exchange)).await
}

async fn request_blocks(
    work: &Work<'_>,
    wire: &mut Wire<'_>,
    request: Fetch,
    vault: &Shared<Vault>,
) -> Result<Index, Error> {
    wire.send(Frame::Fetch(request)).await?;
    let index = receive_listing(work, wire, 2 * INDEX_WEIGHT_MAX).await?;
    let listed = work.on(vault, move |vault, disk| {
        let mut missing_blocks = Vec::new();
        for hash in index.hashes_in_order() {
            disk.check_cancelled()?;
            if !vault.has_intact(disk, hash) {
                missing_blocks.push(hash);
            }
        }
        let stored_bytes: u64 = (0..disk.files.roots().len()).map(|root| index.stored_bytes(root)).sum();
        let bytes = stored_bytes.min(missing_blocks.len() as u64 * BLOCK);
        vault.expect(disk, bytes)?;
        Ok((index, missing_blocks, bytes))
    });
    let (index, missing_blocks, mut bytes_left) = listed.await?;
    for hashes in missing_blocks.chunks(HASHES_PER_FRAME) {
        wire.send(Frame::Want(hashes.to_vec())).await?;
    }
    wire.send(Frame::Listed).await?;

    // Blocks must arrive in the requested order, so that a peer cannot fill the disk with unrequested blocks.
    let mut expected = missing_blocks.into_iter();
    loop {
        let batch = match wire.receive().await? {
            (Frame::Operations(operations), bytes) if !operations.is_empty() => Batch { operations, bytes },
            (Frame::Done, _) => return Ok(index),
            _ => return Err(unexpected_frame()),
        };
        let [Operation::Blocks(_, blocks)] = &batch.operations[..] else { return Err(unexpected_frame()) };
        if blocks.is_empty() || !blocks.iter().all(|block| expected.next() == Some(block.hash)) {
            return Err(Error::protocol_violation("a block that was not requested"));
        }
        let blocks = blocks.clone();
        let bytes_before = bytes_left;
        bytes_left = bytes_left.saturating_sub(batch.bytes.len() as u64);
        let added = work.on(vault, move |vault, disk| {
            for block in blocks {
                let is_intact = |bytes: &&[u8]| bytes.len() as u64 <= BLOCK && hash(bytes) == block.hash;
                let bytes = block.within(&batch.bytes).filter(is_intact);
                match vault.add(disk, block.hash, bytes.ok_or_else(|| Error::protocol_violation("a damaged block"))?) {
                    Err(Error::NoRoom(_)) => {
                        return Err(vault.shortage(disk, bytes_before, "to store the copy (less if it compresses)"));
                    }
                    added => added?,
                }
            }
            Ok(())
        });
        added.await?;
    }
}

/// The places from which the standby reads a copy's blocks.
struct BlockSources {
    vault: Vault,
    sources: Sources,
}

impl BlockSources {
    fn batch(&mut self, disk: &Disk, hashes: &[Hash]) -> Result<Vec<Batch>, Error> {
        let mut batches = Batches::default();
        for hash in hashes {
            let bytes = match self.vault.read(disk, *hash)? {
                Some(bytes) => bytes,
                None if self.sources.has(*hash) => self.sources.read(disk, *hash)?,
                None => {
                    return Err(Error::Unsound(
                        "part of that copy is missing or damaged. Choose another restore point".into(),
                    ));
                }
            };
            batches.push_block(&Key::top(0), Block::without_data(0, *hash), &bytes);
        }
        Ok(batches.finish())
    }
}

/// Runs the standby's side of a fetch.
pub(crate) async fn serve(work: &Work<'_>, wire: &mut Wire<'_>, state: &mut State, fetch: Fetch) -> Result<(), Error> {
    if fetch.workload != state.record.workload || fetch.roots != work.roots() {
        return Err(Error::Failed("the list of volumes and directories does not match the owner's yet".into()));
    }
    if fetch.term < state.record.term {
        return Err(Error::Superseded(state.record.term));
    }
    let current = inspect(work, state, false).await?.index;
    let is_newest = state.reported_record().copy.is_some_and(|copy| copy.taken == fetch.taken);
    let opened = work.on(&current, move |current, disk| {
        let vault = Vault::load(disk)?;
        let sources = Sources::new(current);
        let current = mem::take(current);
        let index = if is_newest { current } else { vault.index(disk, fetch.taken)?.ok_or_else(no_longer_kept)? };
        let mut listing = Vec::new();
        index.list(false, &mut |batch| {
            listing.push(batch);
            Ok(())
        })?;
        Ok((BlockSources { vault, sources }, listing, index.block_count()))
    });
    let (block_sources, listing, block_count) = opened.await?;
    for batch in listing {
        wire.send_batch(batch).await?;
    }
    wire.send(Frame::Listed).await?;

    let mut requested = Vec::new();
    loop {
        match wire.receive().await?.0 {
            Frame::Want(hashes) if !hashes.is_empty() && (requested.len() + hashes.len()) as u64 <= block_count => {
                requested.extend(hashes);
            }
            Frame::Listed => break,
            _ => return Err(unexpected_frame()),
        }
    }
    let block_sources = Shared::new(block_sources);
    for hashes in requested.chunks(BATCH_BYTES / BLOCK as usize) {
        let hashes = hashes.to_vec();
        for batch in work.on(&block_sources, move |block_sources, disk| block_sources.batch(disk, &hashes)).await? {
            wire.send_batch(batch).await?;
        }
    }
    wire.send(Frame::Done).await
}
