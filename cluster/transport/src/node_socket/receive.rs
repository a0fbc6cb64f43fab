//! The receive path of a node's socket. It strips circuit headers in place, and splits buffers that mix circuits and
//! plain QUIC.

use std::{
    collections::VecDeque,
    fmt,
    io::{self, IoSliceMut},
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

use postroad_cluster::{
    id::Challenge,
    limits::{SOCKET_QUEUE_DATAGRAMS, SOCKET_RETRY},
};
use postroad_core::time::Timer;
use quinn::udp::RecvMeta;

use super::{Incoming, NodeSocket, Table, circuit::is_data};
use crate::{
    address::{canonical, mapped},
    packet::{self, HEADER_BYTES, Header, PacketType},
};

/// The maximum number of buffers to keep for reuse.
const SPARE_BUFFERS_MAX: usize = 16;

/// Datagrams that had to be moved out of the buffer that they were received in.
#[derive(Debug)]
struct QueuedDatagrams {
    data: Vec<u8>,
    meta: RecvMeta,
}

/// The state of the receive path.
#[derive(Default)]
pub(super) struct Receiver {
    waiting: VecDeque<QueuedDatagrams>,
    datagrams: usize,
    spare: Vec<Vec<u8>>,
    retry: Option<Timer>,
}

impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("datagrams", &self.datagrams).finish_non_exhaustive()
    }
}

impl Receiver {
    /// Queues a datagram, and appends it to the previous entry if they are compatible. Returns false if the queue is
    /// full.
    fn queue(&mut self, datagram: &[u8], stride: usize, meta: &RecvMeta, address: SocketAddr) -> bool {
        if self.datagrams >= SOCKET_QUEUE_DATAGRAMS {
            return false;
        }
        self.datagrams += 1;
        if let Some(last) = self.waiting.back_mut()
            && last.meta.addr == address
            && last.meta.stride == stride
            && last.meta.ecn == meta.ecn
            && last.data.len().is_multiple_of(stride)
            && last.data.len() + datagram.len() <= meta.len
        {
            last.data.extend_from_slice(datagram);
            return true;
        }
        let mut data = self.spare.pop().unwrap_or_default();
        data.extend_from_slice(datagram);
        self.waiting.push_back(QueuedDatagrams { data, meta: RecvMeta { addr: address, stride, ..*meta } });
        true
    }

    fn deliver(&mut self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let Some(mut waiting) = self.waiting.pop_front() else { break };
            let length = waiting.data.len().min(buffer.len());
            self.datagrams -= waiting.data.len().div_ceil(waiting.meta.stride.max(1));
            buffer[..length].copy_from_slice(&waiting.data[..length]);
            *meta = RecvMeta { len: length, ..waiting.meta };
            count += 1;
            if self.spare.len() < SPARE_BUFFERS_MAX {
                waiting.data.clear();
                self.spare.push(waiting.data);
            }
        }
        count
    }
}

/// Where a segment belongs: the length of the header to strip, and the source address that quinn sees.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Owner {
    header_bytes: usize,
    address: SocketAddr,
}

/// The channel of the previous segment, cached so that a run of segments needs only one lookup.
struct LastChannel {
    header: [u8; HEADER_BYTES],
    incoming: Incoming,
    packets: u64,
    bytes: u64,
}

impl LastChannel {
    fn flush_counts(self) {
        if self.packets > 0 {
            self.incoming.circuit.count_received(self.packets, self.bytes);
        }
    }
}

impl NodeSocket {
    pub(super) fn receive(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut receiver = self.receiver();
        loop {
            let delivered = receiver.deliver(buffers, meta);
            if delivered > 0 {
                return Poll::Ready(Ok(delivered));
            }
            if let Some(retry) = &mut receiver.retry {
                ready!(retry.as_mut().poll(context));
                receiver.retry = None;
            }
            if let Ok(count) = ready!(self.common.socket.poll_receive(context, buffers, meta)) {
                let table = self.read();
                for (buffer, meta) in buffers.iter_mut().zip(meta.iter_mut()).take(count) {
                    self.sort(&table, &mut receiver, buffer, meta);
                }
                return Poll::Ready(Ok(count));
            }
            // Returning an error would stop quinn's driver. Pause instead, so that a failing socket does not spin.
            self.common.receive_errors.fetch_add(1, Ordering::Relaxed);
            let until = self.common.clock.now().saturating_add(SOCKET_RETRY);
            receiver.retry = Some(self.common.clock.sleep_until(until));
        }
    }

    /// Keeps the segments that have the same owner as the first segment in the buffer, and queues the rest.
    fn sort(&self, table: &Table, receiver: &mut Receiver, buffer: &mut [u8], meta: &mut RecvMeta) {
        if self.common.is_blocked(meta.addr) {
            meta.len = 0;
            return;
        }
        let length = meta.len.min(buffer.len());
        let stride = meta.stride.max(1);
        let original = RecvMeta { len: length, ..*meta };
        let mut last: Option<LastChannel> = None;
        let mut first: Option<Owner> = None;
        let mut read = 0;
        let mut write = 0;
        while read < length {
            let end = (read + stride).min(length);
            if let Some(owner) = self.owner(table, &mut last, &mut buffer[read..end], original.addr) {
                let start = read + owner.header_bytes;
                if *first.get_or_insert(owner) == owner {
                    if start != write {
                        buffer.copy_within(start..end, write);
                    }
                    write += end - start;
                } else {
                    let stripped =
                        RecvMeta { dst_ip: if owner.header_bytes == 0 { original.dst_ip } else { None }, ..original };
                    let stride = (stride - owner.header_bytes).max(1);
                    if !receiver.queue(&buffer[start..end], stride, &stripped, owner.address) {
                        self.common.queue_full.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
            read = end;
        }
        if let Some(last) = last {
            last.flush_counts();
        }
        meta.len = write;
        if let Some(owner) = first {
            meta.addr = owner.address;
            meta.stride = (stride - owner.header_bytes).max(1);
            if owner.header_bytes > 0 {
                meta.dst_ip = None;
            }
        }
    }

    /// Returns the owner of a segment. Probes and echoes are handled here and have no owner.
    fn owner(
        &self,
        table: &Table,
        last: &mut Option<LastChannel>,
        segment: &mut [u8],
        source: SocketAddr,
    ) -> Option<Owner> {
        if !segment.first().copied().is_some_and(packet::is_channel_packet) {
            return Some(Owner { header_bytes: 0, address: mapped(source) });
        }
        let known = last.as_ref().is_some_and(|last| segment.starts_with(&last.header));
        if !known {
            let header = Header::parse(segment);
            if let Some(Header { packet_type: PacketType::Challenge, token, .. }) = header {
                self.common.challenged(canonical(source), Challenge(token));
                return None;
            }
            let incoming = header
                .and_then(|header| table.by_token.get(&header.token))
                .filter(|incoming| incoming.source == canonical(source));
            let (Some(header), Some(incoming)) = (header, incoming) else {
                self.common.unknown.fetch_add(1, Ordering::Relaxed);
                return None;
            };
            incoming.circuit.receive_header(incoming.relay, &header);
            if !is_data(&header) {
                match header.packet_type {
                    PacketType::Probe => incoming.circuit.reply_to_probe(incoming.relay, segment),
                    _ => incoming.circuit.handle_echo(incoming.relay, segment),
                }
                return None;
            }
            let incoming = Incoming { circuit: Arc::clone(&incoming.circuit), ..incoming.clone() };
            let new = LastChannel { header: header.encode(), incoming, packets: 0, bytes: 0 };
            if let Some(old) = last.replace(new) {
                old.flush_counts();
            }
        }
        let last = last.as_mut()?;
        let payload = segment.len() - HEADER_BYTES;
        if payload == 0 {
            return None;
        }
        last.packets += 1;
        last.bytes += payload as u64;
        Some(Owner { header_bytes: HEADER_BYTES, address: last.incoming.circuit.address() })
    }
}
