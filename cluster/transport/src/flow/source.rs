//! Reads a flow's outgoing data from the application. The stream, the trunk and lanes all read through the source, so
//! it is also where the flow waits for credit.

use std::{
    cell::Cell,
    io,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use postroad_cluster::{limits::FLOW_COPY_BYTES, relays::credit::Carrier};
use tokio::sync::Semaphore;

use super::{counters::FlowCounters, last_words::ResetDelay, tether::Tether};
use crate::{credit::FlowCredit, network::TcpRead};

thread_local! {
    /// An empty read buffer that the flows of a thread share. Allocating one for each small message would cost more
    /// than copying the message.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The reading side of a flow. It reports EOF when the application does, or when a handover stops the flow.
pub(super) struct Source {
    pub(super) peer: SocketAddr,
    pub(super) read: Box<dyn TcpRead>,
    /// What will carry the data of the next read.
    pub(super) carrier: Carrier,
    /// Whether the last read found the credit window full.
    awaits_credit: bool,
    reset_delay: ResetDelay,
    tether: Arc<Tether>,
}

impl Source {
    pub(super) fn new(
        peer: SocketAddr,
        read: Box<dyn TcpRead>,
        reset_delay: ResetDelay,
        tether: &Arc<Tether>,
        counters: &FlowCounters,
    ) -> Self {
        if let Some(credit) = &tether.credit {
            credit.skip_to(counters.sent_bytes());
        }
        Self { peer, read, carrier: Carrier::Circuit, awaits_credit: false, reset_delay, tether: Arc::clone(tether) }
    }

    /// Whether a handover has stopped the flow, in which case the next read is the last.
    pub(super) fn is_stopped(&self) -> bool {
        self.tether.stops()
    }

    /// The semaphore that limits the circuit's queued bulk data, or `None` if the other end does not support credit.
    pub(super) fn circuit_capacity(&self) -> Option<&Arc<Semaphore>> {
        self.tether.credit.as_ref().map(FlowCredit::circuit_capacity)
    }

    /// How many permits of that semaphore `bytes` requires.
    pub(super) fn permits_for(&self, bytes: usize) -> usize {
        bytes * self.tether.credit.as_ref().map_or(1, FlowCredit::permits_per_byte)
    }

    /// Reads the available data. An empty result means EOF. A small read is copied out of the thread's buffer, because
    /// it would otherwise pin the whole buffer until it is acknowledged.
    pub(super) fn read_chunk(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        let mut buffer = SPARE_BUFFER.take();
        if buffer.capacity() < bytes_max {
            buffer = Vec::with_capacity(bytes_max);
        }
        let read = self.try_read_behind(&mut buffer);
        if buffer.len() >= FLOW_COPY_BYTES.max(buffer.capacity() / 2) {
            return Ok(buffer.into());
        }
        let bytes = read.map(|_| Bytes::copy_from_slice(&buffer));
        buffer.clear();
        SPARE_BUFFER.set(buffer);
        bytes
    }

    /// Reads through `read`, which receives the maximum number of bytes that it may read.
    fn read_by(&mut self, read: impl FnOnce(&mut dyn TcpRead, usize) -> io::Result<usize>) -> io::Result<usize> {
        let Self { read: socket, carrier, awaits_credit, reset_delay, tether, .. } = self;
        reset_delay.read(tether.was_reset(), || {
            if tether.stops() {
                return Ok(0);
            }
            let Some(credit) = &tether.credit else { return read(&mut **socket, usize::MAX) };
            let allowance = credit.room(*carrier);
            *awaits_credit = allowance == 0;
            if allowance == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let count = read(&mut **socket, allowance)?;
            credit.note_sent(count, *carrier);
            Ok(count)
        })
    }
}

impl TcpRead for Source {
    fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let tether = &self.tether;
        // A handover does not wait for the data of a flow that is about to be reset.
        let is_data_in_transit =
            || !tether.stops() && tether.credit.as_ref().is_some_and(FlowCredit::request_confirmation);
        if ready!(self.reset_delay.poll_reset(context, is_data_in_transit)) || self.tether.stops() {
            return Poll::Ready(Ok(()));
        }
        // The tether wakes the task when credit arrives.
        if self.awaits_credit && self.tether.credit.as_ref().is_some_and(|credit| credit.room(self.carrier) == 0) {
            return Poll::Pending;
        }
        self.read.poll_readable(context)
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_by(|socket, allowance| {
            let length = buffer.len().min(allowance);
            socket.try_read(&mut buffer[..length])
        })
    }

    fn try_read_behind(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.read_by(|socket, allowance| {
            // A read fills the buffer's whole capacity, so shrink it to the credit. A new buffer is cheaper than
            // zeroing part of this one.
            if buffer.capacity() - buffer.len() > allowance {
                let mut smaller = Vec::with_capacity(buffer.len() + allowance);
                smaller.extend_from_slice(buffer);
                *buffer = smaller;
            }
            socket.try_read_behind(buffer)
        })
    }
}
