//! The sender's buffer of unacknowledged records. Records stay encrypted and are resent unchanged, so a nonce is never
//! used for two different plaintexts.

use std::collections::VecDeque;

use postroad_cluster::{
    limits::{LANE_RECORD_BYTES_MAX, LANE_RECORD_BYTES_MIN, LANE_WINDOW_BYTES_MIN},
    relays::lane::Violation,
};

use super::record::{HEADER_BYTES, LaneKey, record_length};

/// The length of a block.
const BLOCK_BYTES: usize = LANE_RECORD_BYTES_MAX;

/// Records packed back to back, so that small records waste no memory.
struct Block {
    bytes: Box<[u8]>,
    filled: usize,
    written: usize,
    /// The range of flow offsets that the block's records cover.
    begin: u64,
    end: u64,
}

pub(super) struct Ring {
    blocks: VecDeque<Block>,
    /// Blocks kept for reuse, because allocating fresh memory takes as long as filling it.
    spare: Vec<Box<[u8]>>,
    blocks_max: usize,
    end: u64,
}

impl Ring {
    /// Creates a ring of the minimum size for records from `offset` on.
    pub(super) const fn new(offset: u64) -> Self {
        let blocks_max = LANE_WINDOW_BYTES_MIN / BLOCK_BYTES;
        Self { blocks: VecDeque::new(), spare: Vec::new(), blocks_max, end: offset }
    }

    /// The memory in blocks that hold records.
    pub(super) fn used_bytes(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES
    }

    /// The ring's memory minus the bytes in flight, which their flows have already charged to the budget.
    pub(super) fn unfilled_bytes(&self) -> usize {
        let held = self.blocks.front().map_or(0, |first| self.end - first.begin);
        self.used_bytes() + self.spare.len() * BLOCK_BYTES - held as usize
    }

    /// Limits the ring to `bytes` of memory. It accepts no new records beyond that.
    pub(super) fn resize(&mut self, bytes: usize) {
        self.blocks_max = bytes / BLOCK_BYTES;
        self.spare.truncate(self.blocks_max.saturating_sub(self.blocks.len()));
    }

    /// Returns up to `bytes_max` bytes of space for the next record's content, or `None` if the ring is full.
    pub(super) fn room(&mut self, bytes_max: usize) -> Option<&mut [u8]> {
        if self.blocks.back().is_none_or(|block| block.filled + LANE_RECORD_BYTES_MIN > BLOCK_BYTES) {
            if self.blocks.len() >= self.blocks_max {
                return None;
            }
            let bytes = self.spare.pop().unwrap_or_else(|| vec![0; BLOCK_BYTES].into());
            self.blocks.push_back(Block { bytes, filled: 0, written: 0, begin: self.end, end: self.end });
        }
        let block = self.blocks.back_mut()?;
        let start = block.filled + HEADER_BYTES;
        Some(&mut block.bytes[start..BLOCK_BYTES.min(start + bytes_max)])
    }

    /// Encrypts the `bytes` that were written to that space as a record.
    pub(super) fn seal(&mut self, key: &mut LaneKey, bytes: usize) {
        let block = self.blocks.back_mut().expect("the reserved space is in a block");
        key.seal(self.end, &mut block.bytes[block.filled..][..HEADER_BYTES + bytes]);
        self.end += bytes as u64;
        block.filled = block.filled + HEADER_BYTES + bytes;
        block.end = self.end;
    }

    /// The next bytes to write.
    pub(super) fn unwritten(&self) -> &[u8] {
        let block = self.blocks.iter().find(|block| block.written < block.filled);
        block.map_or(&[], |block| &block.bytes[block.written..block.filled])
    }

    /// Marks `bytes` as written.
    pub(super) fn written(&mut self, bytes: usize) {
        if let Some(block) = self.blocks.iter_mut().find(|block| block.written < block.filled) {
            block.written += bytes;
        }
    }

    /// Frees the blocks that end at or before `offset`, which has been acknowledged.
    pub(super) fn release(&mut self, offset: u64) {
        while let Some(block) = self.blocks.pop_front_if(|block| block.end <= offset) {
            self.spare.push(block.bytes);
        }
    }

    /// Marks everything from `offset` on as unwritten, so that it is resent. A record must start at `offset`.
    pub(super) fn rewind(&mut self, offset: u64) -> Result<(), Violation> {
        self.release(offset);
        for block in &mut self.blocks {
            block.written = 0;
        }
        let Some(first) = self.blocks.front_mut() else { return Ok(()) };
        let mut at = first.begin;
        while at < offset {
            let length = record_length(&first.bytes[first.written..first.filled]).ok().flatten().ok_or(Violation)?;
            first.written += length;
            at += (length - HEADER_BYTES) as u64;
        }
        if at == offset { Ok(()) } else { Err(Violation) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{super::record::RecordReader, *};

    fn key() -> LaneKey {
        LaneKey::of_secret(&[7; 32])
    }

    /// Transfers up to `bytes` in chunks of `piece`, and appends the content of each complete record to `arrived`.
    fn transfer(ring: &mut Ring, reader: &mut RecordReader, mut bytes: usize, piece: usize, arrived: &mut Vec<u8>) {
        let mut key = key();
        while bytes > 0 && !ring.unwritten().is_empty() {
            let unfilled = reader.room();
            let count = unfilled.len().min(ring.unwritten().len()).min(piece).min(bytes);
            assert!(count > 0);
            unfilled[..count].copy_from_slice(&ring.unwritten()[..count]);
            reader.filled(count);
            ring.written(count);
            bytes -= count;
            while let Some(length) = reader.open(&mut key, arrived.len() as u64).unwrap() {
                arrived.extend_from_slice(reader.content());
                reader.taken(length);
            }
        }
    }

    proptest! {
        #[test]
        fn lane_cut_at_any_byte_neither_loses_nor_duplicates_data(
            lengths in prop::collection::vec(prop_oneof![1_usize..50, 1..=BLOCK_BYTES], 1..8),
            cut in 0.0..=1.0_f64,
            piece in 1_000..2 * BLOCK_BYTES,
        ) {
            let mut ring = Ring::new(0);
            let mut reader = RecordReader::default();
            let mut sent = Vec::new();
            let mut arrived = Vec::new();
            for (number, length) in lengths.iter().enumerate() {
                let unfilled = ring.room(*length).unwrap();
                unfilled.fill(number as u8);
                sent.extend_from_slice(unfilled);
                let length = unfilled.len();
                ring.seal(&mut key(), length);
            }
            let cut = ((sent.len() + lengths.len() * HEADER_BYTES) as f64 * cut) as usize;
            transfer(&mut ring, &mut reader, cut, piece, &mut arrived);
            ring.release(arrived.len() as u64 / 2);
            reader.discard_sealed();
            ring.rewind(arrived.len() as u64).unwrap();
            transfer(&mut ring, &mut reader, usize::MAX, piece, &mut arrived);
            prop_assert!(arrived == sent);
        }
    }

    #[test]
    fn small_records_take_no_more_memory_than_the_window() {
        let mut ring = Ring::new(0);
        let mut key = key();
        let mut records = 0;
        while ring.room(100).is_some() {
            ring.seal(&mut key, 100);
            records += 1;
        }
        assert!(records > 16_000 && ring.used_bytes() == LANE_WINDOW_BYTES_MIN, "{records}");
        assert_eq!(ring.rewind(150), Err(Violation), "the offset is not a record boundary");
    }
}
