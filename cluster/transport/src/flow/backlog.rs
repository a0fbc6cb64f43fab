//! Buffers data that has arrived for an application but that the application has not read yet.
//!
//! The data is copied, because a chunk from quinn shares its memory with all packets that arrived in the same batch,
//! including those of other flows.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    task::{Context, Poll, ready},
};

use postroad_cluster::limits::{CREDIT_BYTES_MIN, FLOW_CHUNKS};

use crate::{credit::Charge, network::TcpWrite};

/// Memory is allocated and freed in blocks of this size, so that it shrinks with the backlog.
const BLOCK_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    blocks: VecDeque<Vec<u8>>,
    /// How much of the first block was written.
    written: usize,
    length: usize,
    charge: Option<Charge>,
}

impl Backlog {
    pub(super) const fn len(&self) -> usize {
        self.length
    }

    pub(super) fn charge_to(&mut self, charge: Charge) {
        self.charge = Some(charge);
        self.set_length(self.length);
    }

    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        self.set_length(self.length + bytes.len());
        if let Some(last) = self.blocks.back_mut() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(last.capacity() - last.len()));
            last.extend_from_slice(fitting);
            bytes = rest;
        }
        for part in bytes.chunks(BLOCK_BYTES) {
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            block.extend_from_slice(part);
            self.blocks.push_back(block);
        }
    }

    /// Moves all bytes into the first block.
    pub(super) fn make_contiguous(&mut self) {
        let all = self.blocks.make_contiguous().concat();
        self.blocks = VecDeque::from([all]);
    }

    /// The unwritten bytes of the first block.
    pub(super) fn front(&self) -> &[u8] {
        self.blocks.front().map_or(&[], |block| &block[self.written..])
    }

    /// Writes the backlog to `write`. Returns `Ready` once it is empty.
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>, write: &mut dyn TcpWrite) -> Poll<io::Result<()>> {
        while self.length > 0 {
            let mut slices = [IoSlice::new(self.front()); FLOW_CHUNKS];
            for (slice, block) in slices.iter_mut().zip(&self.blocks).skip(1) {
                *slice = IoSlice::new(block);
            }
            let count = self.blocks.len().min(FLOW_CHUNKS);
            match ready!(write.poll_write(context, &slices[..count]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, bytes: usize) {
        self.set_length(self.length - bytes);
        self.written += bytes;
        while let Some(block) = self.blocks.pop_front_if(|block| block.len() <= self.written) {
            self.written -= block.len();
        }
    }

    fn set_length(&mut self, length: usize) {
        self.length = length;
        if let Some(charge) = &mut self.charge {
            charge.set((length as u64).saturating_sub(CREDIT_BYTES_MIN));
        }
    }
}
